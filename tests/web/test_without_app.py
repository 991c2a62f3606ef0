"""The agent's start and the operator's commands while the host's app fails or hangs."""

import json
import os
import subprocess
import sys
import time
from collections.abc import Callable
from dataclasses import replace
from functools import partial
from importlib.util import module_from_spec, spec_from_file_location
from pathlib import Path
from typing import Any

import click
import pytest
from click.testing import CliRunner, Result
from flask import Flask
from flask.cli import FlaskGroup
from psycopg.errors import ReadOnlySqlTransaction
from sqlalchemy.exc import InternalError, OperationalError

from flask_hsmx_cluster import failover_requested
from flask_hsmx_cluster.cli import agent as agent_cli
from flask_hsmx_cluster.cli import console
from flask_hsmx_cluster.core.agent_config import AgentConfig
from flask_hsmx_cluster.core.cli.app_use import find_app_use
from flask_hsmx_cluster.installation import checks, host_app
from flask_hsmx_cluster.replication import commands
from flask_hsmx_cluster.replication.prepare.prepare import UnprepareResult
from flask_hsmx_cluster.startup.config import LAST_GOOD, NEXT, AppConfig
from flask_hsmx_cluster.startup.loader import LAUNCH_FD, Launch, Loader, LoadReport

from .database import make_change
from .real_agent import OWN_ID, RealAgent
from .scenes import list_successes

URL = "postgresql+psycopg://hsmx:password-in-url@/hsmx"
SLOW_APP = """
import os, sys, time
from flask import Flask
from flask_hsmx_cluster import HSMXCluster, settings_saved

time.sleep(0.5)
app = Flask(__name__)
app.config["HSMX_CLUSTER_STATE_DIR"] = os.environ["HSMX_CLUSTER_STATE_DIR"]
HSMXCluster(app, allow_unprotected=True, firmware_version="hotel-1.0")
settings_saved.connect(lambda *_, **__: print("the receiver was called", file=sys.stderr), weak=False)
"""
# The test process has threads; the real ``flask cluster agent`` has none.
pytestmark = pytest.mark.filterwarnings("ignore:.*use of fork.*:DeprecationWarning")


@pytest.fixture(autouse=True)
def last_good(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> AppConfig:
    monkeypatch.setenv("HSMX_CLUSTER_STATE_DIR", str(tmp_path))
    for module in (host_app, agent_cli):  # a loaded machine may stall a test for seconds
        monkeypatch.setattr(module, "APP_TIMEOUT_S", 120)
    agent = AgentConfig(str(tmp_path), str(tmp_path / "agent.sock"), "last good", database_url=URL)
    config = AppConfig(agent, {"FIRMWARE_MODE": "saved"})
    config.save(LAST_GOOD)
    return config


def broken() -> Flask:
    raise KeyError("FIRMWARE_KEY")


def writes() -> Flask:
    refusal = ReadOnlySqlTransaction("This gateway is not the active one: started is shared data\nHINT: none")
    try:
        raise InternalError("UPDATE started SET pin = %s", ("1234",), refusal)
    except InternalError:
        sys.exit(1)  # as Flask-Migrate does


def flask(create_app: Callable[[], Flask], *arguments: str) -> Result:
    return CliRunner().invoke(FlaskGroup(create_app=create_app), ["cluster", *arguments])


def hsmx_cluster(*arguments: str) -> Result:
    return CliRunner().invoke(click.Command("", callback=lambda: console.main(arguments)))


@pytest.fixture
def start(
    monkeypatch: pytest.MonkeyPatch,
) -> Callable[[Callable[[], Flask]], tuple[AgentConfig, Launch, dict[str, str]]]:
    """Return a function that runs ``flask cluster agent`` up to the exec, and returns the agent's input."""

    def start(create_app: Callable[[], Flask]) -> tuple[AgentConfig, Launch, dict[str, str]]:
        environment: dict[str, str] = {}
        monkeypatch.setattr(os, "execve", lambda _path, _arguments, given: environment.update(given))
        result = flask(create_app, "agent")
        assert result.exit_code == 0, result.output
        with open(int(environment[agent_cli.CONFIG_FD])) as config, open(int(environment[LAUNCH_FD])) as launch:
            return AgentConfig.from_json(config.read()), Launch.from_json(launch.read()), environment

    return start


@pytest.mark.slow
def test_agent_uses_the_apps_configuration_and_inherits_its_environment(start: Any, make_app: Any) -> None:
    def create_app() -> Flask:
        os.environ["FIRMWARE_MODE"] = "loaded"
        return make_app()

    config, launch, environment = start(create_app)
    assert config.firmware_version == "5.2.03"
    assert (launch.failure, launch.loader) == (None, None)
    assert environment["FIRMWARE_MODE"] == "loaded"
    assert "FIRMWARE_MODE" not in launch.environment


@pytest.mark.slow
@pytest.mark.parametrize(
    ("create_app", "cause"),
    [
        (broken, f"KeyError: 'FIRMWARE_KEY' ({__file__}, line"),
        (lambda: sys.exit("settings are missing"), "SystemExit: settings are missing"),
        (lambda: os._exit(9), "its process ended with status 9"),
        (lambda: Flask("without the extension"), "HSMXCluster is not set up"),
        (writes, "started is shared data"),
    ],
    ids=["exception", "exit", "crash", "no extension", "write"],
)
def test_agent_gets_the_last_good_configuration_and_the_error_if_the_app_fails_to_load(
    start: Any, last_good: AppConfig, create_app: Any, cause: str
) -> None:
    config, launch, environment = start(create_app)
    assert config == last_good.agent
    assert cause in launch.failure.cause
    assert launch.failure.refused_write == (create_app is writes)
    assert environment["FIRMWARE_MODE"] == "saved"


def test_agent_starts_with_the_last_good_configuration_while_a_hanging_app_keeps_loading(
    start: Any, last_good: AppConfig, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(agent_cli, "APP_TIMEOUT_S", 0.0)
    config, launch, _ = start(lambda: time.sleep(60))
    assert config == last_good.agent
    assert launch.loader.poll() is None
    launch.loader.kill()
    assert launch.loader.wait(50).failure.cause == "its process ended with status -9"


def test_loader_can_be_killed_before_it_has_run(monkeypatch: pytest.MonkeyPatch) -> None:
    fork = os.fork
    monkeypatch.setattr(os, "fork", lambda: fork() or time.sleep(60))
    loader = Loader.fork(LoadReport)
    loader.kill()
    assert loader.wait(50).failure.cause == "its process ended with status -9"


def test_agent_starts_without_loading_the_app_if_its_predecessor_saved_the_configuration(
    start: Any, last_good: AppConfig
) -> None:
    last_good.save(NEXT)
    assert start(broken)[1].failure is None
    assert start(broken)[1].failure is not None


def test_agent_refuses_a_configuration_file_that_other_users_can_write(tmp_path: Path) -> None:
    (tmp_path / LAST_GOOD).chmod(0o666)
    result = flask(broken, "agent")
    assert result.exit_code == 1
    assert "The app cannot be loaded: KeyError" in result.stderr


def test_app_load_error_text_contains_no_password_and_no_database_row_values(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("MAIL_PASSWORD", "from-the-environment")
    error = OperationalError("SELECT %s", ("a value",), Exception(f"{URL} and from-the-environment fail\nline 2"))
    assert host_app.describe_failure(error).cause == (
        "OperationalError: postgresql+psycopg://[redacted]@/hsmx and [redacted] fail"
    )


@pytest.mark.parametrize("folder", ["firmware", "lib/site-packages/firmware"])
@pytest.mark.parametrize(
    "line",
    [
        "logging.FileHandler('/no/such/file')",
        "contextlib.ExitStack().enter_context(None)",
        "sqlalchemy.create_engine('nothing://')",
        "def (",
    ],
)
def test_a_load_error_names_the_apps_own_line(tmp_path: Path, folder: str, line: str) -> None:
    file = tmp_path / folder / "app.py"
    file.parent.mkdir(parents=True)
    file.write_text(f"import contextlib, logging, sqlalchemy\n{line}\n")
    spec = spec_from_file_location("app", file)
    with pytest.raises(host_app.AppNotLoaded) as raised:
        host_app.load(partial(spec.loader.exec_module, module_from_spec(spec)))
    assert raised.value.failure.cause.endswith(f"({file}, line 2)")


@pytest.mark.skipif(os.geteuid() != 0, reason="only root can give a directory away")
@pytest.mark.own_process
def test_root_does_not_connect_to_a_database_socket_of_the_agents(tmp_path: Path, last_good: AppConfig) -> None:
    replace(last_good, agent=replace(last_good.agent, database_url=f"{URL}?host={tmp_path}")).save(LAST_GOOD)
    os.chown(tmp_path, 65534, -1)
    assert "has no PostgreSQL database" in hsmx_cluster("database", "prepare").stderr


def test_refused_database_login_names_the_remedy() -> None:
    def create_app() -> Flask:
        raise OperationalError(None, None, Exception('FATAL:  Peer authentication failed for user "firmware"'))

    assert "pg_ident.conf" in flask(create_app, "agent", "install").stderr


@pytest.mark.slow
@pytest.mark.parametrize("run", [hsmx_cluster, lambda *command: flask(broken, *command)], ids=["console", "flask"])
@pytest.mark.parametrize("command", ["status", "support", "failover", "leave --yes", "maintenance on", "settings"])
def test_cluster_command_works_without_loading_the_flask_app(paired: RealAgent, run: Any, command: str) -> None:
    result = run(*command.split(), "--json")
    assert result.exit_code == 0, result.output
    assert json.loads(result.stdout)
    assert ("KeyError: 'FIRMWARE_KEY'" in result.stderr) == (run is not hsmx_cluster)


@pytest.mark.slow
def test_cluster_command_uses_the_flask_app_if_the_app_loads(paired: RealAgent, app: Flask) -> None:
    senders = []
    with failover_requested.connected_to(lambda sender, **_: senders.append(sender)):
        assert flask(lambda: app, "failover").exit_code == 0
    assert senders == [app]


@pytest.mark.slow
def test_cluster_command_works_with_only_the_agents_socket(paired: RealAgent, tmp_path: Path) -> None:
    (tmp_path / LAST_GOOD).unlink()
    assert flask(broken, "status").exit_code == 0
    assert LAST_GOOD in hsmx_cluster("check").stderr


@pytest.mark.parametrize(
    "command",
    [
        *("coverage", "agent install", "setup", "watch --once", "firewall check", "database backup saved.dump"),
        *("database restore saved.dump --yes", "database restore --yes --on gateway-b -"),
        *("database -- restore saved.dump --yes", "firewall -- check"),
    ],
)
def test_command_that_requires_the_flask_app_reports_that_it_is_missing(command: str) -> None:
    refusal = hsmx_cluster(*command.split()).stderr
    assert "This command needs the app to " in refusal
    assert f"Run it as: flask cluster {command}" in refusal
    assert "Error: The app cannot be loaded" in flask(broken, *command.split()).stderr


@pytest.mark.parametrize("command", ["tidy", "network tidy", "settings tidy"])
def test_a_command_that_the_host_may_add_needs_the_app(command: str) -> None:
    assert find_app_use(command.split()).needed


@pytest.mark.slow
@pytest.mark.parametrize("run", [hsmx_cluster, lambda *command: flask(broken, *command)], ids=["console", "flask"])
def test_each_features_commands_need_only_the_agent(with_database: RealAgent, run: Any) -> None:
    with_database.keep(OWN_ID, make_change(1), make_change(2))
    with_database.dictate(**{verb: list_successes()[verb] for verb in ("pppoe", "files_allow", "files_sync")})
    for command in (
        *("network add 10.6.0.1/24 lan0", "network list", "network interfaces", "network remove 10.6.0.1"),
        *("notify add syslog log --address 127.0.0.1", "notify list", "notify remove log"),
        *("pppoe list", "pppoe connect dsl", "firewall rules", "rehearsal status", "renewal status"),
        *("files status", "files allow-deletions portal", "files sync-now", "database aside"),
        *("database discard 1", "database restore 1", "database discard 2", "database delete 2 --yes"),
    ):
        result = run(*command.split(), "--json")
        assert result.exit_code == 0, f"{command}: {result.output}"


def test_database_unprepare_command_finds_the_database_without_the_flask_app(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    calls = []
    monkeypatch.setattr(commands, "unprepare", lambda *given: calls.append(given) or UnprepareResult((), (), False))
    assert hsmx_cluster("database", "unprepare").exit_code == 0
    assert calls == [(None, URL, tmp_path / "database.json", False)]


def test_check_command_recommends_a_write_guard_if_the_app_writes_to_the_database_at_startup(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(checks, "STEPS", {"firmware": checks.STEPS["firmware"]})
    monkeypatch.setattr(checks, "check_packages", list)
    result = flask(writes, "check", "--json")
    (finding,) = json.loads(result.stdout)["findings"]
    assert result.exit_code == 1
    assert finding["key"] == "app_writes_at_start"
    assert "may_write" in finding["remedy"]
    assert "1234" not in result.output


@pytest.mark.slow
def test_a_command_does_not_wait_for_an_app_that_hangs(paired: RealAgent, tmp_path: Path) -> None:
    (tmp_path / "hanging.py").write_text("import time\ntime.sleep(100)")
    code = (
        "import flask.cli; from flask_hsmx_cluster.installation import host_app; "
        "host_app.APP_TIMEOUT_S = 0.1; flask.cli.main()"
    )
    command = [sys.executable, "-c", code, "--app", str(tmp_path / "hanging.py"), "cluster", "status", "--json"]
    result = subprocess.run(command, capture_output=True, text=True, check=True, timeout=90)
    assert json.loads(result.stdout)["node"]["role"] == "active"
    assert "it takes more than" in result.stderr


@pytest.mark.slow
def test_a_command_that_sends_a_signal_waits_for_a_slow_app(editable: RealAgent, tmp_path: Path) -> None:
    (tmp_path / "slow.py").write_text(SLOW_APP)
    code = (
        "import flask.cli; from flask_hsmx_cluster.installation import host_app; "
        "host_app.APP_TIMEOUT_S = 0.01; flask.cli.main()"
    )
    command = [sys.executable, "-c", code, "--app", str(tmp_path / "slow.py"), "cluster"]
    command += ["network", "add", "10.6.0.1/24", "lan0"]
    result = subprocess.run(command, capture_output=True, text=True, check=True, timeout=90)
    assert "the receiver was called" in result.stderr
