"""Services, hooks and checks that misbehave affect no others, and nothing grows without bound."""

import json
import os
import socket
import sys
import threading
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import Any, ClassVar

import pytest

from flask_hsmx_cluster.config import Config
from flask_hsmx_cluster.core.linux import nftables
from flask_hsmx_cluster.core.linux.clock import boot_time_s
from flask_hsmx_cluster.core.settings.pppoe import Connection
from flask_hsmx_cluster.errors import ClusterError, ConfigError
from flask_hsmx_cluster.pppoe import pppd
from flask_hsmx_cluster.pppoe.pppd import Pppd
from flask_hsmx_cluster.services import conntrack, hooks, managed_services, subprocesses
from flask_hsmx_cluster.services.config import parse_service
from flask_hsmx_cluster.services.health_checks import Checks
from flask_hsmx_cluster.services.hooks import AppNotLoaded, Hooks, Runner
from flask_hsmx_cluster.services.interface import Transition
from flask_hsmx_cluster.services.managed_services import FirmwareServices
from flask_hsmx_cluster.services.orchestrator import Orchestrator
from flask_hsmx_cluster.services.subprocesses import CommandFailed, Program
from flask_hsmx_cluster.services.worker import ServicesWorker
from tests.support.waiting import within
from tests.unit.services.fakes import LoggingParticipant
from tests.unit.services.processes import SLEEP, find_marked_processes


@pytest.fixture
def services(tmp_path: Path) -> Iterator[FirmwareServices]:
    services = FirmwareServices()
    yield services
    with suppress(ClusterError):
        services.configure({"services": []})


# Programs ---------------------------------------------------------------------------------------------------


def test_captured_output_of_a_child_process_is_limited_in_size(tmp_path: Path) -> None:
    done = tmp_path / "done"
    program = Program(["/bin/sh", "-c", f"yes no good | head -c 9000000; touch {done}; sleep 3600"], str(tmp_path))
    assert within(60, done.exists)
    assert program._output is not None
    assert os.fstat(program._output.fileno()).st_size == subprocesses.MAX_OUTPUT
    with pytest.raises(CommandFailed, match="did not finish within"):
        program.wait_for_success(0)


def test_error_quotes_only_a_short_line_of_large_output() -> None:
    for printed in ("yes 'no good' | head -c 3000000", "head -c 3000000 /dev/zero", "printf 'x%.0s' $(seq 9000)"):
        with pytest.raises(CommandFailed) as caught:
            Program(["/bin/sh", "-c", f"{printed} 2>/dev/null; exit 3"], "").wait_for_success(60)
        assert "failed with status 3" in caught.value.message
        assert len(caught.value.message) < 300


@pytest.mark.parametrize("part", ["\ud800", "a\0b"])
def test_command_argument_with_invalid_characters_gives_a_readable_error(part: str) -> None:
    with pytest.raises(ConfigError, match="list of strings"):
        parse_service({"name": "x", "run": ["/bin/echo", part]})
    with pytest.raises(CommandFailed, match="cannot be started"):
        Program(["/bin/echo", part], "")
    with pytest.raises(CommandFailed, match="cannot be started"):
        Program(["/bin/echo"], "", environment={"HSMX_CLUSTER_REASON": part})


@pytest.mark.parametrize("unit", [5, ["a.service"], {}, True])
def test_systemd_unit_name_that_is_not_a_string_is_refused(unit: Any) -> None:
    if unit:
        with pytest.raises(ConfigError, match="unit must be a string"):
            parse_service({"name": "x", "unit": unit})
    else:
        with pytest.raises(ConfigError):
            parse_service({"name": "x", "unit": unit})


@pytest.mark.parametrize("key", ["SERVICES", "HOOKS", "CONNTRACK", "PASSIVE_INTERNET", "PPPD", "OWN_ADDRESSES"])
@pytest.mark.parametrize(
    "value", ["[" * 100_000, "9" * 5000, b"[]", {"a": 1}, [[]], ["[["], 7, object(), "NaN", "\ud800"]
)
def test_error_names_the_declaration_key_that_has_a_wrong_type(key: str, value: Any) -> None:
    with pytest.raises(ConfigError, match=f"HSMX_CLUSTER_{key} "):
        Config.load({"HSMX_CLUSTER_FIRMWARE_VERSION": "1", f"HSMX_CLUSTER_{key}": value})


# Services ---------------------------------------------------------------------------------------------------


def test_failing_stop_command_does_not_block_other_services(
    services: FirmwareServices, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """No process can be created, as after a service's fork bomb."""
    declarations = [
        {"name": "loop", "run": SLEEP},
        {"name": "x", "start": ["/bin/true"], "stop": ["/bin/true"], "status": ["/bin/true"]},
    ]
    services.configure({"owner": str(tmp_path), "services": declarations})

    def none(*_arguments: Any, **_options: Any) -> Program:
        raise CommandFailed("/bin/true cannot be started: Resource temporarily unavailable.")

    for stop in (services.before_passive, services.stop_now):
        services.after_active()
        assert within(10, lambda: find_marked_processes(f"{tmp_path}:loop"))
        with monkeypatch.context() as patched:
            patched.setattr(managed_services, "Program", none)
            if stop == services.before_passive:
                with pytest.raises(CommandFailed, match="x could not be stopped"):
                    stop()
            else:
                stop()
            assert within(10, lambda: not find_marked_processes(f"{tmp_path}:loop"))
        services.tick(boot_time_s())


def test_restarting_a_daemonising_service_leaves_no_duplicate_processes(
    services: FirmwareServices, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(subprocesses, "SEARCH_TIMEOUT_S", 10)  # a busy machine may stall the daemon's start
    starts = tmp_path / "starts"
    forks = ["/bin/sh", "-c", f"setsid sleep 3600 & echo >> {starts}; exit 0"]
    services.configure({"owner": str(tmp_path), "services": [{"name": "forks", "run": forks}]})
    services.after_active()
    [managed] = services._services
    for at in range(1, 9):
        assert within(10, lambda: managed.program is None or managed.program.code() is not None)
        services.tick(boot_time_s() + 100 * at)
        assert within(10, lambda: len(find_marked_processes(f"{tmp_path}:forks")) <= 1)
    assert within(10, lambda: len(starts.read_text()) >= 4)
    services.before_passive()
    assert within(10, lambda: not find_marked_processes(f"{tmp_path}:forks"))


@pytest.mark.own_process
def test_one_components_configuration_error_does_not_reconfigure_the_other_components() -> None:
    class Broken(LoggingParticipant):
        def configure(self, setup: Any) -> None:
            raise PermissionError(13, "permission was denied")

    log: list[str] = []
    orchestrator = Orchestrator(
        [Broken("first", log), LoggingParticipant("second", log)], lambda *_: None, lambda *_: None
    )
    for _ in range(2):
        with pytest.raises(ClusterError, match="permission was denied"):
            orchestrator.configure({"first": {"a": 1}, "second": {"b": 2}})
    assert [line for line in log if "configure" in line] == ["second configure {'b': 2}"]


@pytest.mark.own_process
def test_repeated_failures_of_a_periodic_task_are_reported_in_one_event() -> None:
    class FakeSocket:
        messages: ClassVar[list[dict[str, Any]]] = []

        def write(self, message: dict[str, Any]) -> None:
            if message.get("participant") == "x":
                self.messages.append(message)

    process = ServicesWorker(FakeSocket(), FakeSocket(), [], Transition())  # type: ignore[arg-type]
    for at in range(100):
        process._report_failure("x", "tick", ClusterError(f"It failed at {at}."))
    assert [item["error"]["message"] for item in FakeSocket.messages] == ["It failed at 0."]
    process._report_failure("x", "after_active", ClusterError("It failed at a change."))
    assert len(FakeSocket.messages) == 2, "changes of the role are always told"


# Callables of the app ---------------------------------------------------------------------------------------


def test_malformed_replies_of_the_hook_runner_are_ignored() -> None:
    runner = Runner()
    ours, theirs = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
    runner._socket = ours
    reader = threading.Thread(target=runner._read_replies, args=(ours, runner._waiting), daemon=True)
    reader.start()

    def answer() -> None:
        number = json.loads(theirs.recv(65536))["id"]
        for data in (b"\xff", b"[]", b"{}", b"[" * 60_000, b'{"id": [], "error": ""}', b'{"id": 1e999, "error": 1}'):
            theirs.send(data)
        for _ in range(2):  # a callable that has forked replies twice
            theirs.send(json.dumps({"id": number, "error": "no\x1b good" + "!" * 1000}).encode())

    for _ in range(2):
        answering = threading.Thread(target=answer, daemon=True)
        answering.start()
        with pytest.raises(CommandFailed, match=r"^no good!{293}"):
            runner.call(0, 20.0, None)
        answering.join(10)  # the thread sends one reply more than the call expects
    theirs.close()
    reader.join(10)
    assert not reader.is_alive()


def test_hook_runner_that_exits_with_unread_requests_is_detected_as_down() -> None:
    """Unread requests make the kernel reset the connection instead of closing it."""
    runner = Runner()
    ours, theirs = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
    runner._socket = ours
    runner.ready = True
    ours.send(b"never read")
    theirs.close()
    runner._read_replies(ours, runner._waiting)
    assert not runner.ready
    with pytest.raises(AppNotLoaded):
        runner.call(0, 20.0, None)


@pytest.mark.slow
def test_calling_a_hook_after_the_hook_runner_exited_raises_app_not_loaded() -> None:
    """A child process of the runner keeps the connection open."""
    runner = Runner()
    runner._socket, theirs = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
    runner._program = Program(["/bin/true"], "nobody")
    runner._program.wait(20)
    with theirs, runner._socket, pytest.raises(AppNotLoaded):
        runner.call(0, 0.0, None)


def test_hook_calls_are_not_blocked_by_the_cleanup_of_leftover_processes(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    looking = threading.Event()
    looked = threading.Event()
    runner = Runner()
    runner.register_participant("hooks", ("/bin/true",), str(tmp_path))
    runner.ensure_running()
    assert runner._program is not None
    runner._program.wait(20)
    monkeypatch.setattr(hooks, "kill_leftovers", lambda mark: looking.set() or looked.wait(10))
    keeper = threading.Thread(target=runner.ensure_running, daemon=True)
    keeper.start()
    assert looking.wait(20)
    with pytest.raises(AppNotLoaded):
        runner.call(0, 20.0, None)
    runner.ensure_running()
    assert keeper.is_alive()
    assert runner._program is None, "nor is a new one started, which would be ended, too"
    looked.set()
    keeper.join(20)
    runner.register_participant("hooks", (), str(tmp_path))


def test_hook_runner_that_cannot_load_the_app_restarts_with_back_off(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    now = [1000.0]
    starts = tmp_path / "starts"
    monkeypatch.setattr(hooks, "boot_time_s", lambda: now[0])
    runner = Runner()
    runner.register_participant("hooks", ("/bin/sh", "-c", f"echo >> {starts}"), str(tmp_path))
    for _ in range(3600):
        runner.ensure_running()
        if runner._program is not None:
            runner._program.wait(60)
        now[0] += 1
    runner.register_participant("hooks", (), str(tmp_path))
    assert 20 <= len(starts.read_text()) <= 30, "in an hour"


def test_hook_call_times_out_when_the_hook_runner_stops_reading_requests() -> None:
    runner = Runner()
    ours, theirs = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
    runner._socket = ours
    with theirs, suppress(BlockingIOError):
        while True:
            ours.send(b"x" * 1000, socket.MSG_DONTWAIT)
    with ours, pytest.raises(CommandFailed, match="did not finish within"):
        runner.call(0, 0.0, None)


@pytest.mark.slow
def test_runner_survives_hooks_that_fork_block_signals_or_close_descriptors(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("flask_hsmx_cluster.services.hooks.REPLY_GRACE_S", 20)  # a busy runner reports late
    app = tmp_path / "hooked.py"
    app.write_text(
        "import os, signal, sys, time\nfrom flask import Flask\nfrom flask_hsmx_cluster import HSMXCluster\n"
        "app = Flask(__name__)\napp.config['HSMX_CLUSTER_FIRMWARE_VERSION'] = '1'\n"
        "cluster = HSMXCluster(app, allow_unprotected=True)\n"
        "@cluster.hook('after_active')\ndef forks(change): os.fork(); os.fork()\n"
        "@cluster.hook('after_active')\ndef frees(change):\n"
        "    signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGALRM})\n"
        "    time.sleep(3600)\n"
        "@cluster.hook('after_active')\ndef closes(change): os.closerange(0, 1000)\n"
        "@cluster.hook('after_active')\ndef exits(change): sys.exit(0)\n"
        "@cluster.hook('after_active')\ndef odd(change):\n"
        "    class Odd(Exception):\n        def __str__(self): raise ValueError\n    raise Odd\n"
        "@cluster.hook('after_active')\ndef prints(change): print('x' * 1_000_000); sys.stderr.write('y' * 10)\n"
    )
    command = [sys.executable, "-m", "flask", "--app", str(app), "cluster", "hooks"]
    names = ("forks", "frees", "closes", "exits", "odd", "prints")
    declarations = [
        {
            "name": name,
            "step": "after_active",
            "order": number,
            "number": number,
            "limit_s": 0.3 if name == "frees" else 20.0,
        }
        for number, name in enumerate(names)
    ]
    hooks = Hooks(Transition("because", 7), Runner())
    hooks.configure({"owner": str(tmp_path), "hooks": declarations, "runner": command})
    try:
        assert within(60, lambda: hooks.status()["ready"])
        for _ in range(2):
            with pytest.raises(CommandFailed):
                hooks.after_active()
            outcome = {item["name"]: item["problem"] for item in hooks.status()["hooks"]}
            assert outcome["forks"] == outcome["prints"] == ""
            assert "exceeded its time limit" in outcome["frees"]
            assert "status 1" in outcome["closes"]
            assert "SystemExit" in outcome["exits"]
            assert "status 1" in outcome["odd"]
            assert within(10, lambda: len(find_marked_processes(f"{tmp_path}:app")) == 2), (
                "only the runner and what remains of its loader are left"
            )
    finally:
        hooks.configure({})
    assert within(10, lambda: not find_marked_processes(f"{tmp_path}:app"))


@pytest.mark.slow
@pytest.mark.own_process
def test_check_that_cannot_start_does_not_stop_other_checks(tmp_path: Path) -> None:
    checks = Checks(Runner())
    declarations = [{"name": name, "every_s": 0.1, "command": ["/bin/true"]} for name in ("broken", "fine")]
    checks.configure({"owner": "x\0", "checks": declarations[:1]})
    assert within(20, lambda: "cannot be started" in checks.status()["checks"][0]["problem"])
    checks.configure({"owner": str(tmp_path), "checks": declarations[1:]})
    assert within(20, lambda: checks.status()["checks"][0]["state"] == "good")
    checks.configure({})


# Tools ------------------------------------------------------------------------------------------------------


def test_binary_tool_output_is_decoded_with_replacements(tmp_path: Path) -> None:
    tool = tmp_path / "conntrackd"
    tool.write_text("#!/bin/sh\nprintf '\\377 \\000 7'\n")
    tool.chmod(0o755)
    assert nftables.run(str(tool)) == "\ufffd \0 7"
    tool.write_text("#!/bin/sh\nprintf '\\377' >&2; exit 3\n")
    with pytest.raises(ClusterError, match="conntrackd: \ufffd"):
        nftables.run(str(tool))


def test_only_the_tail_of_conntrackds_log_is_read(tmp_path: Path) -> None:
    file = tmp_path / "output"
    assert conntrack._read_file_tail(file) == ""
    file.write_bytes(b"x" * 5_000_000 + b"\n\xff no\n")
    assert conntrack._read_file_tail(file).endswith("\n\ufffd no\n")
    assert len(conntrack._read_file_tail(file)) <= 4096


# pppd -------------------------------------------------------------------------------------------------------


@pytest.mark.slow
def test_pppd_that_floods_its_log_is_killed(tmp_path: Path) -> None:
    program = tmp_path / "pppd"
    program.write_text("#!/bin/sh\nexec yes 'PPP session is 7'\n")
    program.chmod(0o755)
    run = Pppd(Connection("fibre", "lo", "hotel", "geheim"), str(program), tmp_path)
    assert within(60, lambda: not run.read())
    assert run.log.fault == "pppd was killed because it flooded its log."
    assert run.code is not None
    assert len(run._rest) <= pppd.MAX_LOG_LINE_LENGTH
