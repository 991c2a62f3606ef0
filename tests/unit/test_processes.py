"""A file's name says in which process it runs, and each process loads only what belongs there."""

import graphlib
import subprocess
import sys

import pytest

from tests.support.imports import MODULES, PACKAGE, list_imports

NAME = PACKAGE.name
#: The names of files and folders that belong to one process.
PROCESSES = {
    "web app": {"web", "cli", "forms", "edit", "text", "extension"},
    "agent": {"agent", "heartbeat", "node", "store", "manager"},
    "worker": {"worker", "__main__", "participant"},
}
PURE = {"__future__", "collections", "dataclasses", "enum", "functools", "typing"}


GRAPH = {module: set(list_imports(module)) for module in MODULES}


def list_loaded_modules(module):
    loaded = [module]
    for name in loaded:
        loaded += GRAPH.get(name, set()).difference(loaded)
    return set(loaded)


def get_process(module):
    # Both the sender and the receiver import these.
    if module in ("core.rpc.worker", "core.node.api") or module.endswith("__init__"):
        return None
    parts = ["cli" if part.startswith("cli_") else part for part in module.split(".")]
    return next((process for process, names in PROCESSES.items() if names & set(parts)), None)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("process", "libraries"),
    [
        ("web app", {"<psycopg>", "<pyroute2>"}),
        ("agent", {"<flask>", "<psycopg>", "<ssl>"}),
        ("worker", {"<flask>", "<pyroute2>"}),
    ],
)
def test_no_process_imports_modules_that_belong_to_another_process(process, libraries):
    modules = [module for module in MODULES if get_process(module) == process]
    assert modules
    for module in modules:
        assert not {name for name in list_loaded_modules(module) if get_process(name) not in (None, process)}, module
        assert not list_loaded_modules(module) & libraries, module


def test_config_and_rules_modules_can_be_imported_by_every_process():
    for module in (module for module in MODULES if module.endswith((".config", ".rules"))):
        assert not {name for name in list_loaded_modules(module) if get_process(name)}, module
        assert not list_loaded_modules(module) & {"<flask>", "<psycopg>", "<ssl>"}, module


def test_there_is_no_import_cycle():
    assert set(graphlib.TopologicalSorter(GRAPH).static_order()) >= set(MODULES)


def test_decision_core_imports_no_io_modules():
    for module in (module for module in MODULES if module.startswith("core.decision.")):
        for name in list_imports(module, lazy=True):
            assert name.startswith(("core.decision.", "core.i18n.sentence")) or name.strip("<>") in PURE, (
                f"{module} imports {name}"
            )


def test_scapy_is_imported_in_one_module():
    assert [module for module in MODULES if "<scapy>" in list_imports(module, lazy=True)] == ["linux.frames"]


@pytest.mark.slow
def test_the_agent_loads_neither_flask_nor_scapy_nor_psycopg():
    code = (
        f"import sys, {NAME}.agent.main; print([name for name in ('flask', 'scapy', 'psycopg') if name in sys.modules])"
    )
    done = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, check=True)
    assert done.stdout.strip() == "[]"


@pytest.mark.slow
def test_the_replicator_does_not_load_sqlalchemy():
    """That would cost 11 MB, and a third of its start-up time."""
    modules = f"{NAME}.replication.in_replicator.worker, {NAME}.quarantine.replicator_handlers"
    code = f"import sys, {modules}; print('sqlalchemy' in sys.modules)"
    assert subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, check=True).stdout == "False\n"


@pytest.mark.slow
def test_the_host_gets_the_whole_of_pyroute2_after_the_package_has_used_it():
    code = f"import {NAME}.core.linux.address_lease, pyroute2; pyroute2.netlink.exceptions.NetlinkError"
    subprocess.run([sys.executable, "-c", code], check=True)


@pytest.mark.slow
def test_a_web_worker_loads_neither_the_node_store_nor_the_command_line():
    """They would cost each worker 5 MB for SQLAlchemy's ORM, which the host may not use, and 2.6 MB."""
    code = (
        f"import sys, flask, {NAME}; app = flask.Flask('host'); app.config['HSMX_CLUSTER_FIRMWARE_VERSION'] = '1'; "
        f"{NAME}.HSMXCluster(app, allow_unprotected=True); print(*sys.modules)"
    )
    loaded = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, check=True).stdout.split()
    assert f"{NAME}.web.blueprint" in loaded
    assert not {f"{NAME}.models", "sqlalchemy.orm", f"{NAME}.cli"} & set(loaded)
