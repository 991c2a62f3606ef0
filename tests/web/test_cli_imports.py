"""A command that only asks the agent starts without the large libraries, and without the other commands."""

import json
import os
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

import click
import pytest
from flask import Flask, current_app

from flask_hsmx_cluster.cli import cluster
from flask_hsmx_cluster.cli.catalog import SECTIONS
from flask_hsmx_cluster.core.cli.app_use import needs_only_agent
from flask_hsmx_cluster.core.cli.lazy_group import MODULES, LazyGroup
from tests.support import imports

from .real_agent import RealAgent
from .replies import alarm

PACKAGE = "flask_hsmx_cluster."
LIBRARIES = {
    *("alembic", "apscheduler", "asyncio", "blinker", "cryptography", "flask", "flask_wtf", "jinja2", "psycopg"),
    *("pyroute2", "scapy", "sqlalchemy", "ssl", "werkzeug", "wtforms"),
}
PROGRAM = """
import json, runpy, sys
try:
    runpy.run_module("flask_hsmx_cluster.cli")
finally:
    print(json.dumps(list(sys.modules)), file=sys.stderr)
"""


class Run(NamedTuple):
    code: int
    output: str
    modules: set[str]

    @property
    def commands(self) -> set[str]:
        """The imported modules that declare commands."""
        declaring = {module for modules in MODULES.values() for module in modules.values()}
        return {module.removeprefix(PACKAGE) for module in declaring & self.modules}


def hsmx_cluster(state_dir: Path, command: str) -> Run:
    environment = os.environ | {"HSMX_CLUSTER_STATE_DIR": str(state_dir)}
    done = subprocess.run(
        [sys.executable, "-c", PROGRAM, *command.split()], env=environment, capture_output=True, text=True
    )
    assert "Traceback" not in done.stderr
    return Run(done.returncode, done.stdout, set(json.loads(done.stderr.splitlines()[-1])))


def walk(group: click.Command, path: tuple[str, ...] = ()) -> Iterator[tuple[tuple[str, ...], click.Command]]:
    for name, command in getattr(group, "commands", {}).items():
        yield (*path, name), command
        yield from walk(command, (*path, name))


def get_module(command: click.Command) -> str:
    return command.callback.__module__


def test_only_these_commands_need_more_than_the_agent() -> None:
    assert {" ".join(path) for path, _command in walk(cluster) if not needs_only_agent(path)} == {
        *("agent", "agent install", "agent uninstall", "check", "hooks", "load-app", "setup", "upgrade", "migrate"),
        *("coverage", "database backup", "database prepare", "database unprepare"),
        *("files open", "firewall check", "support", "watch"),
    }


def test_no_command_that_only_asks_the_agent_imports_a_large_library() -> None:
    for module in {get_module(command) for path, command in walk(cluster) if needs_only_agent(path)}:
        loaded = ["cli.console", module.removeprefix(PACKAGE)]
        for name in loaded:
            loaded += set(imports.list_imports(name) if name in imports.MODULES else ()).difference(loaded)
        assert {name.strip("<>") for name in loaded} & LIBRARIES == set(), module


def test_the_catalog_has_each_commands_module_and_short_help() -> None:
    for feature in imports.MODULES:
        if feature.rpartition(".")[2].startswith("cli") and not feature.endswith("client"):
            __import__(PACKAGE + feature)
    for group in (cluster, *(command for _path, command in walk(cluster) if isinstance(command, LazyGroup))):
        for name, command in group.commands.items():
            assert get_module(command) == (MODULES[group.name].get(name) or get_module(group)), name
    for entry in (entry for entries in SECTIONS.values() for entry in entries):
        assert entry.summary == cluster.commands[entry.name].get_short_help_str()


@pytest.mark.slow
@pytest.mark.parametrize(("command", "code"), [("--help", 0), ("--version", 2), ("statsu", 2)])
def test_help_and_mistakes_import_no_command(tmp_path: Path, command: str, code: int) -> None:
    run = hsmx_cluster(tmp_path, command)
    assert (run.code, run.modules & LIBRARIES, run.commands) == (code, set(), set())


@pytest.mark.slow
def test_a_command_imports_only_its_own_module_and_no_large_library(paired: RealAgent, tmp_path: Path) -> None:
    for command, modules in {
        "status": {"status.cli_status"},
        "status --json": {"status.cli_status"},
        "status --check": {"status.cli_status"},
        "promise": {"status.cli_promise"},
        "events": {"history.cli"},
        "history": {"history.cli"},
        "services": {"services.cli"},
        "settings": {"settings.cli"},
        "settings --set stale_wait_s=never": {"settings.cli"},
        "network list": {"network.cli"},
        "notify list": {"notify.cli"},
        "pppoe list": {"pppoe.cli"},
        "firewall rules": {"firewall.cli"},
        "files status": {"files.cli"},
        "database status": {"replication.cli"},
        "maintenance off": {"status.cli"},
        "failover": {"status.cli"},
    }.items():
        run = hsmx_cluster(tmp_path, command)
        assert (run.code, run.modules & LIBRARIES, run.commands) == (0, set(), modules), command


@pytest.mark.slow
@pytest.mark.parametrize("command", ["status", "status --check"])
def test_the_alarms_of_a_feature_that_is_not_loaded_are_understood(
    app: Flask, paired: RealAgent, tmp_path: Path, command: str
) -> None:
    paired.amend("status", alarms=[alarm("uplink_wan0", "critical", "The uplink is down.", "Check it.")])
    run = hsmx_cluster(tmp_path, command)
    assert f"{PACKAGE}uplink.api" in run.modules
    in_app = app.test_cli_runner().invoke(args=["cluster", *command.split()])
    assert (run.code, run.output.splitlines()[0]) == (in_app.exit_code, in_app.output.splitlines()[0])


def test_commands_and_groups_that_a_host_adds_run_in_its_app(app: Flask, monkeypatch: pytest.MonkeyPatch) -> None:
    network = cluster.commands["network"]
    monkeypatch.setattr(network.commands, "loaded", dict(network.commands.loaded))
    network.command("tidy")(lambda: print(current_app.name))
    network.group("own")(lambda: None).command("tidy")(lambda: print(current_app.name))
    for path in (["tidy"], ["own", "tidy"]):
        assert app.test_cli_runner().invoke(cluster, ["network", *path]).output == f"{app.name}\n"
