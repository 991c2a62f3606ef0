"""Services, hooks and checks with real programs: when they run, how they stop, and what happens if one hangs."""

import os
import signal
import sys
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pytest

from flask_hsmx_cluster.core.decision import events
from flask_hsmx_cluster.core.decision.model import NEVER, Term
from flask_hsmx_cluster.core.heartbeat.worker_clients import ACTIVE, BEFORE_ACTIVE, BEFORE_PASSIVE, ServicesClient
from flask_hsmx_cluster.core.linux.clock import boot_time_s
from flask_hsmx_cluster.errors import ClusterError, ConfigError
from flask_hsmx_cluster.services import hooks as services_hooks
from flask_hsmx_cluster.services.config import ServicesConfig, parse_hook, parse_service
from flask_hsmx_cluster.services.health_checks import Checks
from flask_hsmx_cluster.services.hooks import AppNotLoaded, Hooks, Runner
from flask_hsmx_cluster.services.interface import Stage, Transition
from flask_hsmx_cluster.services.managed_services import FirmwareServices
from flask_hsmx_cluster.services.process import ServicesProcess
from flask_hsmx_cluster.services.subprocesses import CommandFailed, Program, _read_environment, kill_leftovers
from tests.support.waiting import within
from tests.support.workers import run_first_in_workers

from .processes import SLEEP, find_marked_processes, is_running


def find_top_level_processes(mark: str) -> list[int]:
    """Return the marked processes whose parent is not marked."""
    pids = find_marked_processes(mark)
    with suppress(OSError):
        parents = {item: int(Path(f"/proc/{item}/stat").read_text().rpartition(")")[2].split()[1]) for item in pids}
        return [item for item in pids if parents[item] not in pids]
    return find_top_level_processes(mark)  # the process has just exited


# What is stated -------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("declared", "text"),
    [
        ({"run": SLEEP}, "name is missing"),
        ({"name": "x"}, "exactly one way to run it"),
        ({"name": "x", "run": SLEEP, "unit": "x.service"}, "exactly one way to run it"),
        ({"name": "x", "run": "sleep 1"}, "run must be a list"),
        ({"name": "x", "run": ["sleep"]}, "absolute path"),
        ({"name": "x", "run": ["/bin/sleep", "a\0b"]}, "run must be a list"),
        ({"name": "x", "start": SLEEP}, "belong together"),
        ({"name": "x", "unit": "--now x.service"}, "not a valid systemd unit name"),
        ({"name": "x", "run": SLEEP, "runs_on": "passive"}, "runs_on must not be 'passive'"),
        ({"name": "x", "run": SLEEP, "when": "later"}, "when must not be"),
        ({"name": "x", "run": SLEEP, "limit_s": 0}, "limit_s must be"),
        ({"name": "x", "run": SLEEP, "limit_s": float("nan")}, "limit_s must be"),
        ({"name": "x", "run": SLEEP, "shell": True}, "unknown field 'shell'"),
        ({"name": "", "run": SLEEP}, "its name must"),
        (["x"], "is not a mapping"),
    ],
)
def test_invalid_service_is_refused_with_a_reason(declared: Any, text: str) -> None:
    with pytest.raises(ConfigError, match=text) as caught:
        parse_service(declared)
    assert caught.value.remedy


@pytest.mark.parametrize(
    ("declared", "is_awaited"),
    [({"when": "after"}, False), ({"runs_on": "both"}, False), ({"when": "before"}, True)],
)
def test_claim_waits_only_for_services_with_a_step_before_it(tmp_path: Path, declared: Any, is_awaited: bool) -> None:
    services = FirmwareServices()
    services.configure({"owner": str(tmp_path), "services": [{"name": "x", "run": SLEEP, **declared}]})
    assert services.is_awaited(Stage.BEFORE_ACTIVE) == is_awaited


def test_hooks_declared_in_the_configuration_are_parsed_as_commands() -> None:
    assert parse_hook({"name": "x", "step": "after_active", "command": SLEEP}).command == tuple(SLEEP)
    for declared in (
        {"name": "x", "step": "after_active"},
        {"name": "x", "step": "after_active", "number": 0},
        {"name": "x", "step": "later", "command": SLEEP},
    ):
        with pytest.raises(ConfigError):
            parse_hook(declared)


def test_services_config_survives_a_json_round_trip() -> None:
    hook = parse_hook({"name": "y", "step": "after_active", "command": SLEEP})
    declared = ServicesConfig((parse_service({"name": "x", "run": SLEEP}),), (hook,), (), ("/bin/flask",))
    assert ServicesConfig.from_json(declared.to_json()) == declared
    with pytest.raises(ConfigError, match="twice"):
        ServicesConfig((declared.services[0], declared.services[0]))
    for text in ("{", "[]", '{"services": [1], "hooks": [], "checks": [], "runner": []}'):
        with pytest.raises(ConfigError):
            ServicesConfig.from_json(text)


# Programs ---------------------------------------------------------------------------------------------------


def test_program_that_times_out_is_killed_with_its_children(tmp_path: Path) -> None:
    program = Program(["/bin/sh", "-c", "sleep 3600 & wait"], str(tmp_path))
    assert within(10, lambda: len(find_marked_processes(str(tmp_path))) == 2)
    with pytest.raises(CommandFailed, match="did not finish within"):
        program.wait_for_success(0)
    assert within(10, lambda: not find_marked_processes(str(tmp_path)))


def test_program_is_awaited_by_a_python_without_pidfd(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delattr("os.pidfd_open", raising=False)
    assert Program(["/bin/sh", "-c", "sleep 0.05; exit 3"], "").wait(10) == 3


def test_failed_program_reports_its_cause() -> None:
    with pytest.raises(CommandFailed, match="failed with status 3: no lease file"):
        Program(["/bin/sh", "-c", "echo first; echo no lease file. >&2; exit 3"], "").wait_for_success(10)


def test_leftover_processes_are_found_by_their_environment_marker(tmp_path: Path) -> None:
    Program(["/bin/sh", "-c", "setsid sleep 3600 & exit 0"], str(tmp_path)).wait_for_success(10)
    assert within(
        10, lambda: [Path(f"/proc/{at}/comm").read_text() for at in find_marked_processes(str(tmp_path))] == ["sleep\n"]
    )
    assert kill_leftovers(str(tmp_path)) == 1
    assert within(10, lambda: not find_marked_processes(str(tmp_path)))


@pytest.mark.slow
@pytest.mark.parametrize("padding", [0, 100_000])
def test_leftover_process_is_found_while_it_changes_its_program(
    tmp_path: Path, padding: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("flask_hsmx_cluster.services.subprocesses.SEARCH_TIMEOUT_S", 10)  # a busy machine may stall it
    chain = ["/bin/sh", "-c", f"setsid {'env ' * 500} sleep 60 & exit 0"]
    for _ in range(40):
        Program(chain, str(tmp_path), environment={"PADDING": "x" * padding}).wait_for_success(10)
        assert kill_leftovers(str(tmp_path)) >= 1
        assert within(10, lambda: not find_marked_processes(str(tmp_path)))


def test_process_without_an_environment_is_not_waited_for() -> None:
    bare = Program(["env", "-i", "/bin/sleep", "60"], "")
    try:
        assert within(10, lambda: _read_environment(str(bare._process.pid)) == [])
    finally:
        bare.send(signal.SIGKILL)
        bare.wait(10)


# The firmware's services ------------------------------------------------------------------------------------


@pytest.fixture
def firmware(tmp_path: Path) -> Iterator[FirmwareServices]:
    services = FirmwareServices()
    yield services
    with suppress(ClusterError):  # some tests declare a service that cannot be stopped
        services.configure({"services": []})


def configure(services: FirmwareServices, tmp_path: Path, *declared: dict[str, Any]) -> None:
    services.configure({"owner": str(tmp_path), "services": list(declared)})


def list_running_services(services: FirmwareServices) -> list[str]:
    return [item["name"] for item in services.status()["services"] if item["runs"]]


def test_services_run_only_in_their_declared_role_and_start_at_their_declared_time(
    firmware: FirmwareServices, tmp_path: Path
) -> None:
    configure(
        firmware,
        tmp_path,
        {"name": "late", "run": SLEEP},
        {"name": "early", "run": SLEEP, "when": "before"},
        {"name": "both", "run": SLEEP, "runs_on": "both"},
    )
    firmware.tick(boot_time_s())
    assert list_running_services(firmware) == ["both"]
    firmware.before_active()
    assert list_running_services(firmware) == ["early", "both"]
    firmware.after_active()
    assert list_running_services(firmware) == ["late", "early", "both"]
    firmware.tick(boot_time_s())
    firmware.before_passive()
    assert list_running_services(firmware) == ["both"]
    firmware.after_passive()
    firmware.tick(boot_time_s())
    assert list_running_services(firmware) == ["both"]
    assert not find_marked_processes(f"{tmp_path}:late")


def test_crashing_service_restarts_with_back_off_and_raises_an_alarm(
    firmware: FirmwareServices, tmp_path: Path
) -> None:
    configure(firmware, tmp_path, {"name": "dies", "run": ["/bin/false"]})
    firmware.after_active()
    now = boot_time_s()
    for again in (1, 2, 3):

        def died(again: int = again, now: float = now) -> bool:
            firmware.tick(now)
            return bool(firmware.status()["services"][0]["restarts"] == again)

        assert within(10, died)
        firmware.tick(now)
        assert list_running_services(firmware) == [], "not at once"
        now += 2 ** (again - 1)
        firmware.tick(now)
    [alarm] = firmware.status()["alarms"]
    assert "exited with status 1" in alarm["text"]
    assert alarm["remedy"]


def test_no_service_starts_after_an_emergency_stop(firmware: FirmwareServices, tmp_path: Path) -> None:
    """The agent falls silent during a start. That service is stopped, and no other service starts."""
    started = tmp_path / "started"
    stopped = tmp_path / "stopped"
    configure(
        firmware,
        tmp_path,
        {
            "name": "slow",
            "start": ["/bin/sh", "-c", f"touch {started}; sleep 3600"],
            "limit_s": 60,
            "stop": ["/bin/touch", str(stopped)],
            "status": ["/bin/false"],
        },
        {"name": "next", "run": SLEEP},
    )
    refused: list[ClusterError] = []

    def become_active() -> None:
        try:
            firmware.after_active()
        except ClusterError as error:
            refused.append(error)

    thread = threading.Thread(target=become_active)
    thread.start()
    assert within(10, started.exists)
    firmware.stop_now()
    thread.join(30)
    assert refused
    assert list_running_services(firmware) == []
    assert within(10, stopped.exists)
    assert within(10, lambda: all(item.code() is not None for item in firmware._detached))
    firmware.tick(boot_time_s())
    assert list_running_services(firmware) == []
    assert not find_marked_processes(f"{tmp_path}:next")


def test_children_of_a_service_are_stopped_with_it(firmware: FirmwareServices, tmp_path: Path) -> None:
    """Leftover children would be a second daemon, beside the peer's or beside the restarted one."""
    child = tmp_path / "child"
    deaf = f'trap "" TERM; touch {child}; while :; do sleep 0.05; done'
    leaves = f"sh -c '{deaf}' & while [ ! -e {tmp_path}/end ]; do sleep 0.02; done"
    configure(firmware, tmp_path, {"name": "x", "run": ["/bin/sh", "-c", leaves]})
    firmware.after_active()
    assert within(10, child.exists)
    (tmp_path / "end").touch()

    def died() -> bool:
        firmware.tick(0.0)
        return bool(firmware.status()["services"][0]["problem"])

    assert within(10, died)
    assert within(10, lambda: not find_marked_processes(f"{tmp_path}:x"))
    (tmp_path / "end").unlink()
    child.unlink()
    firmware.after_active()
    assert within(10, child.exists)
    firmware.stop_now()
    assert within(10, lambda: not find_marked_processes(f"{tmp_path}:x"))


def test_service_whose_status_command_reports_running_is_stopped_on_the_passive_gateway(
    firmware: FirmwareServices, tmp_path: Path
) -> None:
    flag = tmp_path / "runs"
    flag.touch()
    declared = {
        "name": "x",
        "start": ["/usr/bin/touch", str(flag)],
        "stop": ["/bin/rm", str(flag)],
        "status": ["/usr/bin/test", "-e", str(flag)],
    }
    configure(firmware, tmp_path, declared)
    firmware.tick(boot_time_s())
    assert not flag.exists()
    assert list_running_services(firmware) == []
    firmware.after_active()
    assert flag.exists()
    assert list_running_services(firmware) == ["x"]
    firmware.before_passive()
    assert not flag.exists()


def test_service_that_cannot_be_stopped_raises_an_alarm(firmware: FirmwareServices, tmp_path: Path) -> None:
    declared = {
        "name": "x",
        "start": ["/bin/true"],
        "stop": ["/bin/sh", "-c", "echo busy; exit 1"],
        "status": ["/bin/true"],
    }
    configure(firmware, tmp_path, declared)
    firmware.after_active()
    with pytest.raises(CommandFailed, match="could not be stopped"):
        firmware.before_passive()
    [alarm] = firmware.status()["alarms"]
    assert "is still running on the passive gateway" in alarm["text"]
    assert "busy" in alarm["text"]


# Hooks ------------------------------------------------------------------------------------------------------


def test_hooks_run_in_order_with_their_context_and_without_privileges(tmp_path: Path) -> None:
    hooks = Hooks(Transition("because", 7), Runner())
    notes = tmp_path / "notes"
    text = f'echo {{}} $HSMX_CLUSTER_ROLE $HSMX_CLUSTER_TERM "$HSMX_CLUSTER_REASON" >> {notes}'

    def hook(name: str, order: int) -> dict[str, Any]:
        command = ["/bin/sh", "-c", text.format(name)]
        return {"name": name, "step": "after_active", "order": order, "command": command, "limit_s": 30}

    broken = {"name": "broken", "step": "after_active", "order": 2, "command": ["/bin/false"]}
    hooks.configure({"owner": str(tmp_path), "hooks": [hook("last", 3), broken, hook("first", 1)], "runner": []})
    with pytest.raises(CommandFailed, match="Hook broken"):
        hooks.after_active()
    hooks.before_passive()
    assert notes.read_text() == "first active 7 because\nlast active 7 because\n"
    [alarm] = hooks.status()["alarms"]
    assert alarm["key"] == "hook_after_active_broken"
    assert alarm["remedy"]


@pytest.mark.parametrize(("stays_active", "calls"), [(True, 2), (False, 1)])
def test_after_active_hooks_run_once_more_when_writes_no_longer_wait(tmp_path, stays_active, calls) -> None:
    transition = Transition(writes_wait=True)
    hooks = Hooks(transition, Runner())
    hook = {"name": "note", "step": "after_active", "command": ["/bin/sh", "-c", f"echo >> {tmp_path}/notes"]}
    hooks.configure({"owner": str(tmp_path), "hooks": [hook | {"limit_s": 30}], "runner": []})
    hooks.before_active()
    hooks.after_active()
    hooks.tick(0.0)
    if not stays_active:
        hooks.after_passive()
    transition.writes_wait = False
    hooks.tick(1.0)
    hooks.tick(2.0)
    assert (tmp_path / "notes").read_text() == "\n" * calls


def test_after_passive_hook_may_outlast_the_drain_and_runs_once(tmp_path) -> None:
    hooks = Hooks(Transition(), Runner())
    script = f"cd {tmp_path}; until [ -e drained ]; do sleep 0.01; done; echo >> notes"
    hook = {"name": "slow", "step": "after_passive", "command": ["/bin/sh", "-c", script], "limit_s": 30}
    hooks.configure({"owner": str(tmp_path), "hooks": [hook], "runner": []})
    with ThreadPoolExecutor(1) as pool:
        pool.submit(hooks.at_drain)
        assert within(10, lambda: hooks._running is not None)
        hooks.stop_now()
        (tmp_path / "drained").touch()
    hooks.after_passive()
    assert (tmp_path / "notes").read_text() == "\n"


@pytest.mark.slow
def test_wait_of_the_first_commits_does_not_count_against_a_hooks_limit(tmp_path) -> None:
    hooks = Hooks(Transition(commits_wait_until=boot_time_s() + 60), Runner())
    hook = {"name": "slow", "step": "after_active", "command": ["/bin/sleep", "0.2"], "limit_s": 0.1}
    hooks.configure({"owner": str(tmp_path), "hooks": [hook], "runner": []})
    hooks.after_active()
    assert hooks.status()["hooks"][0]["state"] == "done"


# The process ------------------------------------------------------------------------------------------------


@pytest.fixture
def link(monkeypatch: pytest.MonkeyPatch) -> Iterator[ServicesProcess]:
    run_first_in_workers(
        monkeypatch,
        "from flask_hsmx_cluster.services import orchestrator\n"
        "orchestrator.BEFORE_STEP_TIMEOUT_S = orchestrator.BEFORE_STAGE_TIMEOUT_S = 60",
    )
    link = ServicesProcess()
    link.start()
    yield link
    link.stop()


def receive_stage_events(client: ServicesClient, seconds: float = 20) -> list[events.Event]:
    pids: list[events.Event] = []

    def received() -> bool:
        pids.extend(client.receive() or [])
        return bool(pids)

    within(seconds, received)
    return pids


@pytest.mark.slow
def test_worker_starts_and_stops_services_on_role_changes_and_stops_them_on_exit(
    link: ServicesProcess, tmp_path: Path
) -> None:
    notes: list[str] = []
    client = ServicesClient(link, lambda kind, severity, text, evidence: notes.append(text))
    client.awaited = {BEFORE_ACTIVE, BEFORE_PASSIVE}
    services = [{"name": "x", "run": SLEEP}, {"name": "bad", "run": ["/not/there"]}]
    setup = {"bound_s": 600.0, "participants": {"services": {"owner": str(tmp_path), "services": services}}}
    link._exchange("configure", {"setup": setup}, 20)
    term = Term(4, "a")
    assert client.send_role_change_stage(BEFORE_ACTIVE, "why", term)
    assert receive_stage_events(client) == [events.ServicesReady(term, False)]
    assert not client.send_role_change_stage(ACTIVE, "why", term)
    assert within(20, lambda: find_marked_processes(f"{tmp_path}:x"))
    for _ in range(3):
        client.feed_watchdog(boot_time_s())
    assert client.send_role_change_stage(BEFORE_PASSIVE, "why", term)
    assert receive_stage_events(client) == [events.ServicesReady(term, True)]
    assert not find_marked_processes(f"{tmp_path}:x")
    client.send_role_change_stage(ACTIVE, "why", term)
    assert within(20, lambda: is_running("sleep", f"{tmp_path}:x"))
    os.kill(link._process.pid, signal.SIGKILL)  # type: ignore[union-attr]
    assert within(20, lambda: not find_marked_processes(f"{tmp_path}:x"))


@pytest.mark.parametrize("stage", [BEFORE_ACTIVE, BEFORE_PASSIVE])
def test_both_gateways_await_their_step_of_a_drain_but_only_the_former_one_drains(stage: Any) -> None:
    reached = {"event": "reached", "stage": stage, "turn": 2, "silenced": True}
    client = ServicesClient(Mock(receive=lambda: [reached]), Mock())
    client.can_drain = True
    term = Term(4, "a")
    assert not client.send_role_change_stage(stage, "why", term)
    assert client.send_role_change_stage(stage, "why", term, drains=True)
    assert client.receive() == [events.ServicesReady(term, stage == BEFORE_PASSIVE)]
    assert (client.drained_at != NEVER) == (stage == BEFORE_PASSIVE)


@pytest.mark.slow
def test_the_watchdog_follows_a_changed_lease_from_its_first_renewal(link: ServicesProcess, tmp_path: Path) -> None:
    client = ServicesClient(link, lambda *_args: None)
    participants = {"services": {"owner": str(tmp_path), "services": [{"name": "x", "run": SLEEP}]}}
    link._exchange("configure", {"setup": {"bound_s": 600.0, "participants": participants}}, 20)
    client.send_role_change_stage(ACTIVE, "why", Term(4, "a"))
    assert within(20, lambda: find_marked_processes(f"{tmp_path}:x"))
    client.feed_watchdog(boot_time_s(), lease_s=0.01)
    assert within(20, lambda: not find_marked_processes(f"{tmp_path}:x"))
    client.feed_watchdog(boot_time_s(), lease_s=600)
    assert within(20, lambda: find_marked_processes(f"{tmp_path}:x"))


@pytest.mark.slow
def test_worker_stops_services_when_the_agent_is_silent(link: ServicesProcess, tmp_path: Path) -> None:
    client = ServicesClient(link, lambda *_args: None)
    services = [{"name": "x", "run": SLEEP}]
    setup = {"bound_s": 600.0, "participants": {"services": {"owner": str(tmp_path), "services": services}}}
    link._exchange("configure", {"setup": setup}, 20)
    client.send_role_change_stage(ACTIVE, "why", Term(4, "a"))
    assert within(20, lambda: find_marked_processes(f"{tmp_path}:x"))
    link._exchange("configure", {"setup": {**setup, "bound_s": 0.01}}, 20)
    # A message that waited in the socket for too long does not reset the watchdog.
    client.feed_watchdog(boot_time_s() - 5)
    assert within(20, lambda: not find_marked_processes(f"{tmp_path}:x"))
    assert within(20, lambda: link._exchange("look", {}, 20)["stage"] == "after_passive")
    link._exchange("configure", {"setup": setup}, 20)
    assert within(20, lambda: client.feed_watchdog(boot_time_s()) or find_marked_processes(f"{tmp_path}:x")), (
        "it has only stood still"
    )


@pytest.mark.slow
@pytest.mark.own_process
def test_hook_runner_loads_the_app_once_and_forks_a_process_for_each_call(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("flask_hsmx_cluster.services.hooks.REPLY_GRACE_S", 20)  # a busy runner reports late
    app = tmp_path / "hooked.py"
    app.write_text(
        "import os, subprocess\nfrom flask import Flask, current_app\nfrom flask_hsmx_cluster import HSMXCluster\n"
        "app = Flask(__name__)\napp.config['HSMX_CLUSTER_FIRMWARE_VERSION'] = '1'\n"
        "cluster = HSMXCluster(app, allow_unprotected=True)\n"
        "@cluster.hook('after_active')\n"
        f"def good(change): open({str(tmp_path / 'notes')!r}, 'a').write(f'{{current_app.name}} {{change}}\\n')\n"
        "@cluster.hook('after_active', order=-1, limit_s=0.2)\ndef hangs(change): subprocess.run(['sleep', '3600'])\n"
        "@cluster.hook('after_active', order=-2)\ndef crashes(change): os.abort()\n"
        "@cluster.hook('after_active', order=-3)\ndef fails(change): raise ValueError('no good')\n"
        "cluster.health_check('fine', lambda: None)\ncluster.health_check('poor', lambda: False)\n"
    )
    command = [sys.executable, "-m", "flask", "--app", str(app), "cluster", "hooks"]
    names = ("good", "hangs", "crashes", "fails")
    declared = [
        {
            "name": name,
            "step": "after_active",
            "order": -number,
            "number": number,
            "limit_s": 0.2 if name == "hangs" else 20.0,
        }
        for number, name in enumerate(names)
    ]
    looks = [
        {"name": name, "every_s": 0.1, "limit_s": 20.0, "number": number} for number, name in ((4, "fine"), (5, "poor"))
    ]
    runner = Runner()
    hooks = Hooks(Transition("because", 7), runner)
    checks = Checks(runner)
    hooks.configure({"owner": str(tmp_path), "hooks": declared, "runner": command})
    checks.configure({"owner": str(tmp_path), "checks": looks, "runner": command})
    try:
        assert within(60, lambda: hooks.status()["ready"])
        [program] = find_top_level_processes(f"{tmp_path}:app")  # hooks and checks share one runner
        with pytest.raises(CommandFailed) as caught:
            hooks.after_active()
        for text in ("ValueError: no good", "status -6", "exceeded its time limit"):
            assert text in caught.value.message
        assert "role='active', reason='because', term=7" in (tmp_path / "notes").read_text()
        assert within(20, lambda: not is_running("sleep", f"{tmp_path}:app"))
        assert within(60, lambda: [item["state"] for item in checks.status()["checks"]] == ["good", "bad"])
        [alarm] = checks.status()["alarms"]
        assert "Check poor fails on this gateway: it returned False." in alarm["text"]
        monkeypatch.setattr(services_hooks, "MIN_RESTART_DELAY_S", 3600.0)
        assert within(20, lambda: runner._restarts.delay_s == 3600), "from the next answer on"
        os.kill(program, signal.SIGKILL)
        assert within(60, lambda: hooks.tick(boot_time_s()) or not hooks.status()["ready"])
        with pytest.raises(AppNotLoaded):
            runner.call(4, 20.0, None)
        assert checks.status()["checks"][0]["state"] == "good", "that says nothing of this gateway's health"
        assert "hooks_app" in str(hooks.status()["alarms"]), "that nobody is called is known"
        runner._restarts.reset()

        def again() -> bool:
            hooks.tick(boot_time_s())
            return len(find_top_level_processes(f"{tmp_path}:app")) == 1 and bool(hooks.status()["ready"])

        assert within(60, again), "it is started again"
    finally:
        checks.configure({})
        hooks.configure({})
    assert within(10, lambda: not find_marked_processes(f"{tmp_path}:app"))


@pytest.mark.slow
def test_hook_runner_exit_is_detected_even_if_its_child_processes_survive(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A callable's child process keeps the connection open, and could be mistaken for the dead runner."""
    monkeypatch.setattr(services_hooks, "MIN_RESTART_DELAY_S", 3600.0)
    app = tmp_path / "hooked.py"
    app.write_text(
        "import os, signal\nfrom flask import Flask\nfrom flask_hsmx_cluster import HSMXCluster\n"
        "app = Flask(__name__)\napp.config['HSMX_CLUSTER_FIRMWARE_VERSION'] = '1'\n"
        "cluster = HSMXCluster(app, allow_unprotected=True)\n"
        "@cluster.hook('after_active')\ndef forks(change):\n    if os.fork() == 0: signal.pause()\n"
    )
    command = [sys.executable, "-m", "flask", "--app", str(app), "cluster", "hooks"]
    declared = [{"name": "forks", "step": "after_active", "number": 0}]
    runner = Runner()
    hooks = Hooks(Transition("because", 7), runner)
    hooks.configure({"owner": str(tmp_path), "hooks": declared, "runner": command})
    try:
        assert within(60, lambda: hooks.status()["ready"])
        [program] = find_top_level_processes(f"{tmp_path}:app")
        hooks.after_active()
        assert within(20, lambda: len(find_marked_processes(f"{tmp_path}:app")) == 3), "loader, runner and child"
        os.kill(program, signal.SIGKILL)
        assert within(20, lambda: hooks.tick(boot_time_s()) or not hooks.status()["ready"])
        with pytest.raises(AppNotLoaded):
            runner.call(0, 20.0, None)
        assert within(20, lambda: not find_marked_processes(f"{tmp_path}:app")), "nobody looks after it any more"
    finally:
        hooks.configure({})


@pytest.mark.slow
@pytest.mark.own_process
def test_health_check_that_runs_a_command_reports_whether_the_command_succeeded(tmp_path: Path) -> None:
    checks = Checks(Runner())
    flag = tmp_path / "flag"
    command = ["/usr/bin/test", "-e", str(flag)]
    checks.configure({"checks": [{"name": "flag", "every_s": 0.1, "command": command, "moves_role": True}]})
    assert within(20, lambda: checks.status()["checks"][0]["state"] == "bad")
    assert checks.status()["alarms"][0]["severity"] == "critical"
    flag.touch()
    assert within(20, lambda: checks.status()["checks"][0]["state"] == "good")
    checks.configure({})
