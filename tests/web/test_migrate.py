"""``flask cluster migrate`` runs the host's program between the agent's steps, and never as root."""

import os
import pwd
import shlex
import shutil
import sys
from collections.abc import Iterator
from itertools import repeat
from pathlib import Path
from typing import Any

import pytest
from click.testing import Result
from flask import Flask

from flask_hsmx_cluster.core.decision.model import MAX_RESTART_S
from flask_hsmx_cluster.core.health.proofs import DECLARATIONS
from flask_hsmx_cluster.core.node.api import FailOver
from flask_hsmx_cluster.core.rpc.request import ControlRequest
from flask_hsmx_cluster.core.values import Json
from flask_hsmx_cluster.errors import AgentUnavailable, ClusterError, PeerUnavailable, RequestRefused
from flask_hsmx_cluster.installation import host_app
from flask_hsmx_cluster.installation.web_app import WebApp
from flask_hsmx_cluster.replication.migration import cli
from flask_hsmx_cluster.replication.migration.cli_directory import choose_directory
from flask_hsmx_cluster.replication.storage.migration_config import RENEW_TIMEOUT_S

from .calls import run

APP_USER = pwd.getpwnam("nobody") if os.geteuid() == 0 else pwd.getpwuid(os.geteuid())


class Agent:
    """Answers the command's calls, and lists them."""

    def __init__(self) -> None:
        self.mode = "lead"
        self.changed = True
        self.refusals: dict[str, ClusterError] = {}
        self.obstacles: Iterator[str] = iter(())
        self.proofs: list[Json] = []
        self.calls: list[str] = []
        self.node: Json = {"role": "passive", "maintenance_left_s": None}

    def call(self, verb: str, **arguments: Any) -> Json:
        name = arguments.get("step", verb)
        if name in self.refusals:
            raise self.refusals[name]
        if name == "migration_obstacle":
            return {"text": next(self.obstacles, "")}
        if name == "status":
            data = {"follows": True, "following": {"under_way": False}}
            return {"node": dict(self.node), "data": data, "readiness": {"proofs": self.proofs}}
        if name == "maintenance":
            self.node["maintenance_left_s"] = arguments["duration_s"] if arguments["on"] else None
        if name != "renew":
            self.calls.append(name)
        return {"mode": self.mode, "changed": self.changed, "revision": "2", "active": "failover" in self.calls}


@pytest.fixture
def steps(monkeypatch: pytest.MonkeyPatch) -> Agent:
    agent = Agent()
    monkeypatch.setattr(cli, "send", lambda request: agent.call(request.wire_name, **request.to_json()))
    return agent


def migrate(app: Flask, script: str, *options: str) -> Result:
    return run(app, "migrate", "--user", APP_USER.pw_name, *options, "--", "sh", "-c", script)


def test_migration_runs_as_the_app_user_and_only_the_migration_may_write_to_the_database(
    app: Flask, steps: Agent, tmp_path: Path
) -> None:
    restarted = tmp_path / "restarted"
    restart = shlex.join(["sh", "-c", f'echo "$(id -u) $PGOPTIONS" >{restarted}'])
    script = (
        f'[ "$(id -u)" = {APP_USER.pw_uid} ] && [ "${{PGOPTIONS##*=}}" = "${{PGAPPNAME##* }}" ] && [ "$PGOPTIONS" ]'
    )
    result = migrate(app, script, "--then", restart)
    assert result.exit_code == 0, result.output
    assert steps.calls == ["begin", "close", "publish", "maintenance", "failover", "end"]
    assert restarted.read_text().split() == [str(os.geteuid())]


@pytest.mark.parametrize(
    ("options", "message"),
    [
        (("--user", "root"), "do not run as root"),
        (("--user", "0"), "do not run as root"),
        (("--user", "no such user"), "There is no user"),
        (("--user", APP_USER.pw_name, "--then", "'"), "is not a command"),
    ],
)
def test_invalid_migrate_arguments_are_refused_before_database_writes_are_paused(
    app: Flask, steps: Agent, options: tuple[str, ...], message: str
) -> None:
    result = run(app, "migrate", *options, "--", "true")
    assert message in result.output
    assert (result.exit_code, steps.calls) == (1, [])


def test_migration_runs_in_the_apps_directory_unless_the_caller_is_in_a_release(
    app: Flask, steps: Agent, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(host_app, "get_web_app", lambda: WebApp(directory="/usr"))
    monkeypatch.chdir(tmp_path)
    assert migrate(app, f'[ "$(pwd)" = {tmp_path} ]').exit_code == 0
    monkeypatch.setenv("HOME", str(tmp_path))
    assert migrate(app, '[ "$(pwd)" = /usr ]').exit_code == 0
    (tmp_path / "migrations").mkdir()
    assert migrate(app, f'[ "$(pwd)" = {tmp_path} ]').exit_code == 0


def test_migration_begins_once_the_pair_is_ready(app: Flask, steps: Agent, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(cli, "READY_INTERVAL_S", 0)
    steps.obstacles = iter(["The files are behind."] * 3)
    result = migrate(app, "true")
    assert (result.exit_code, result.output.count("Waiting: The files are behind.")) == (0, 1)
    assert "failover" in steps.calls


def test_migration_is_refused_before_any_step_if_the_pair_stays_unready(
    app: Flask, steps: Agent, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(cli, "READY_TIMEOUT_S", -1)
    steps.obstacles = repeat("The files are behind.")
    result = migrate(app, "true")
    assert (result.exit_code, steps.calls) == (1, [])
    assert "would not work now. The files are behind." in result.output
    assert "force" not in result.output
    assert "`hsmx-cluster upgrade --in-place`" in result.output


UNDECLARED = "Only the active gateway declares these: Directory receipts."


@pytest.mark.parametrize(
    ("obstacle", "script", "begins"),
    [
        pytest.param(UNDECLARED, "true", True, id="nothing to migrate"),
        pytest.param(UNDECLARED, 'case "$PGOPTIONS" in *read_only=on) exit 1;; esac', False, id="a migration"),
        pytest.param("b does not have every row of a yet.", "true", False, id="another obstacle comes first"),
    ],
)
def test_gateway_that_lacks_declarations_is_refused_only_if_it_would_take_over(
    app: Flask, steps: Agent, monkeypatch: pytest.MonkeyPatch, obstacle: str, script: str, begins: bool
) -> None:
    monkeypatch.setattr(cli, "READY_TIMEOUT_S", -1)
    steps.changed = False
    steps.obstacles = repeat(obstacle)
    steps.proofs = [{"key": DECLARATIONS, "text": UNDECLARED}]
    result = migrate(app, script)
    assert (result.exit_code, steps.calls) == ((0, ["begin", "close", "publish", "end"]) if begins else (1, []))


def test_migration_runs_with_an_agent_that_cannot_tell_obstacles(app: Flask, steps: Agent) -> None:
    steps.refusals["migration_obstacle"] = RequestRefused("The agent does not know this request.")
    assert migrate(app, "true").exit_code == 0


def test_missing_program_pauses_no_writes(app: Flask, steps: Agent) -> None:
    result = run(app, "migrate", "--user", APP_USER.pw_name, "--", "./missing")
    assert "./missing was not found" in result.output
    assert (result.exit_code, steps.calls) == (1, [])


@pytest.mark.slow
@pytest.mark.parametrize("arguments", [["app.py"], ["-m", "flask", "routes"]])
def test_script_or_app_is_sought_in_both_directories(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, arguments: list[str]
) -> None:
    monkeypatch.chdir(tmp_path)
    (release := tmp_path / "release").mkdir()
    with pytest.raises(RequestRefused, match="cannot work in"):
        choose_directory([sys.executable, *arguments], {"env": {}}, [None])
    (release / "app.py").write_text("raise SystemExit('no such column')")
    assert choose_directory([sys.executable, *arguments], {"env": {}}, [None, str(release)]) == str(release)


@pytest.mark.skipif(not shutil.which("make"), reason="make is not installed")
@pytest.mark.parametrize("line", ["make migrate", "make"])
def test_makefile_is_sought_and_no_recipe_runs(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, line: str) -> None:
    monkeypatch.chdir(tmp_path)
    (release := tmp_path / "release").mkdir()
    with pytest.raises(RequestRefused, match=f"cannot work in {release}: Makefile was not found"):
        choose_directory(shlex.split(line), {"env": {}}, [None, str(release)])
    (release / "Makefile").write_text("migrate:\n\t+touch migrated\n")
    assert choose_directory(shlex.split(line), {"env": {}}, [None, str(release)]) == str(release)
    assert not (release / "migrated").exists()


@pytest.mark.slow
def test_alembic_is_asked_whether_it_finds_its_migrations(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    (tmp_path / "alembic.ini").write_text("[alembic]\nscript_location = history\n")
    with pytest.raises(RequestRefused, match=f"cannot work in {tmp_path}: Path doesn't exist"):
        choose_directory([sys.executable, "-m", "alembic", "upgrade", "head"], {"env": {}}, [None])


def test_plain_shell_command_is_asked_too(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    (flask := tmp_path / "flask").write_text('#!/bin/sh\necho "Could not locate a Flask application for $2"; exit 1')
    flask.chmod(0o755)
    with pytest.raises(RequestRefused, match="for heads"):
        choose_directory(["sh", "-c", "./flask db upgrade"], {"env": {}}, [None])


def test_app_that_fails_on_the_old_schema_is_migrated_where_its_migrations_are(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    (tmp_path / "history").mkdir()
    (flask := tmp_path / "flask").write_text("""#!/bin/sh
        [ "$2" = heads ] && [ -d "$4" ] && echo "no such column" || echo "Path doesn't exist"; exit 1""")
    flask.chmod(0o755)
    assert choose_directory([str(flask), "db", "upgrade", "r2", "-d", "history"], {"env": {}}, [None, "/"]) is None


@pytest.mark.slow
@pytest.mark.parametrize(("mode", "changed"), [("lead", False), ("follow", True), ("in_place", True)])
def test_migration_takes_over_only_if_this_gateway_migrates_first_and_the_schema_changed(
    app: Flask, steps: Agent, mode: str, changed: bool
) -> None:
    steps.mode = mode
    steps.changed = changed
    assert migrate(app, "true").exit_code == 0
    assert steps.calls == ["begin", "close", "publish", "end"]


@pytest.mark.parametrize(("mode", "summary"), [("lead", "migrated and active"), ("in_place", "but it is not active")])
def test_migration_summary_names_the_role_that_the_agent_reports(
    app: Flask, steps: Agent, mode: str, summary: str
) -> None:
    steps.mode = mode
    assert summary in migrate(app, "true").output


@pytest.mark.parametrize(("changed", "remedy"), [(False, "was not changed"), (True, "--in-place")])
def test_failed_migration_program_ends_the_migration_and_tells_the_operator_what_to_do(
    app: Flask, steps: Agent, changed: bool, remedy: str
) -> None:
    steps.changed = changed
    result = migrate(app, "exit 3")
    assert "has failed with status 3" in result.output
    assert remedy in result.output
    assert (result.exit_code, steps.calls) == (1, ["begin", "end"])


@pytest.mark.slow
@pytest.mark.parametrize(("before_s", "after_s"), [(1800.5, 1800), (5.0, 60), (None, None)])
def test_failed_takeover_restores_the_maintenance_that_it_has_ended(
    app: Flask, steps: Agent, monkeypatch: pytest.MonkeyPatch, before_s: float | None, after_s: int | None
) -> None:
    monkeypatch.setattr(cli, "FAILOVER_TIMEOUT_S", -1.0)
    monkeypatch.setattr(cli, "POLL_INTERVAL_S", 0.0)
    steps.node["maintenance_left_s"] = before_s
    steps.refusals["failover"] = RequestRefused("A failover would not work now.")
    result = migrate(app, "true")
    assert "would not work now" in result.output
    assert (result.exit_code, steps.node["maintenance_left_s"]) == (1, after_s)


@pytest.mark.parametrize("has_taken_over", [True, False])
def test_maintenance_stays_off_after_a_late_takeover_and_the_operator_is_told_if_it_is_refused(
    app: Flask, steps: Agent, monkeypatch: pytest.MonkeyPatch, has_taken_over: bool
) -> None:
    def send(request: ControlRequest[Any]) -> Json:
        if isinstance(request, FailOver):
            steps.node["role"] = "active" if has_taken_over else "passive"
            steps.refusals["maintenance"] = RequestRefused("The other gateway is in maintenance.")
            raise ClusterError("The agent does not answer.")
        return steps.call(request.wire_name, **request.to_json())

    monkeypatch.setattr(cli, "send", send)
    monkeypatch.setattr(cli, "FAILOVER_TIMEOUT_S", -1.0)
    steps.node["maintenance_left_s"] = 1800.0
    result = migrate(app, "true")
    assert result.exit_code == 1
    assert ("Run `flask cluster maintenance on`" in result.output) is not has_taken_over


def test_migration_program_is_stopped_when_the_other_gateway_writes_again(app: Flask, steps: Agent) -> None:
    steps.refusals["renew"] = RequestRefused("gateway-a has resumed its writes.")
    result = migrate(app, "exec sleep 600")
    assert "has resumed its writes" in result.output
    assert (result.exit_code, steps.calls) == (1, ["begin", "end"])


AWAY = AgentUnavailable("The agent is not running.")
SILENT = PeerUnavailable("gateway-a does not answer.")


def fail_after_close(steps: Agent, monkeypatch: pytest.MonkeyPatch, *errors: ClusterError) -> list[ClusterError]:
    """After the step ``close``, each of these errors answers one request, and takes a second. Return those left."""
    left = list(errors)

    def send(request: ControlRequest[Any]) -> Json:
        if "close" in steps.calls and left:
            raise left.pop(0)
        return steps.call(request.wire_name, **request.to_json())

    monkeypatch.setattr(cli, "send", send)
    monkeypatch.setattr(cli, "boot_time_s", lambda: len(errors) - len(left))
    monkeypatch.setattr(cli, "POLL_INTERVAL_S", 0.0)
    monkeypatch.setattr(cli, "RENEW_INTERVAL_S", 0.001)
    return left


@pytest.mark.slow
@pytest.mark.parametrize("then", ["true", "sleep 0.2"])
def test_migration_outlasts_the_longest_restart_of_the_agent(
    app: Flask, steps: Agent, monkeypatch: pytest.MonkeyPatch, then: str
) -> None:
    fail_after_close(steps, monkeypatch, *[AWAY] * (MAX_RESTART_S + 5))
    result = migrate(app, "true", "--then", then)
    assert result.exit_code == 0, result.output
    assert steps.calls == ["begin", "close", "publish", "maintenance", "failover", "end"]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("errors", "limit_s"),
    [
        ([AWAY] * 200, MAX_RESTART_S + RENEW_TIMEOUT_S),
        ([SILENT] * 200, RENEW_TIMEOUT_S),
        ([AWAY] * 30 + [SILENT] * 200, 30 + RENEW_TIMEOUT_S),
        ([AWAY] * 30 + [RequestRefused("gateway-a has resumed its writes.")] * 200, 30),
    ],
)
def test_command_gives_up_once_the_pair_cannot_be_waiting_for_it(
    app: Flask, steps: Agent, monkeypatch: pytest.MonkeyPatch, errors: list[ClusterError], limit_s: float
) -> None:
    left = fail_after_close(steps, monkeypatch, *errors)
    result = migrate(app, "true", "--then", "sleep 600")
    assert (result.exit_code, steps.calls) == (1, ["begin", "close"])
    assert len(errors) - len(left) == limit_s + 2  # the keep-alive that is too late, and the step "end"


def test_program_that_fails_on_the_second_gateway_is_run_again_without_the_shared_rows(
    app: Flask, steps: Agent
) -> None:
    steps.mode = "follow"
    result = migrate(app, "exit 3")
    assert result.output.count("has failed with status 3") == 2
    assert (result.exit_code, steps.calls) == (1, ["begin", "set_aside", "end"])
