"""The control socket: who may ask, what is accepted, and that nobody can wear it out."""

import contextlib
import json
import os
import select
import socket
import stat
import threading
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from flask_hsmx_cluster import signals
from flask_hsmx_cluster.control import VERBS, ControlClient
from flask_hsmx_cluster.core.agent_config import AgentConfig
from flask_hsmx_cluster.core.heartbeat.selector import LoopCallTimedOut, LoopEnded
from flask_hsmx_cluster.core.node import control_server
from flask_hsmx_cluster.core.node.control_server import ControlServer
from flask_hsmx_cluster.core.rpc import restart_note
from flask_hsmx_cluster.core.rpc.client import MAX_FINDINGS, MAX_LINE, MAX_WORDS, error_from_dict, result_from_dict
from flask_hsmx_cluster.core.rpc.dispatch import Dispatcher
from flask_hsmx_cluster.core.rpc.request import ControlRequest
from flask_hsmx_cluster.core.values import read
from flask_hsmx_cluster.errors import AgentUnavailable, ChecksFailed, ConfigError, Finding, NotAllowed, RequestRefused
from flask_hsmx_cluster.renewal.steps import KINDS
from tests.support.declarations import list_request_classes
from tests.support.waiting import wait_until
from tests.unit.gateways import World


class EchoDispatcher(Dispatcher):
    """Answers every request with its name and arguments, unless a test has set ``reply``."""

    def __init__(self) -> None:
        super().__init__(ControlRequest)
        self._declarations = {
            declaration.wire_name: declaration for declaration in list_request_classes(ControlRequest)
        }
        self.gate = threading.Event()
        self.gate.set()
        self.failure: Exception | None = None
        self.reply: Any = None

    def dispatch(self, request: Any) -> Any:
        self.gate.wait(10)
        if self.failure:
            raise self.failure
        return self.reply or {"verb": request.wire_name, "arguments": request.to_json()}


@pytest.fixture
def service() -> EchoDispatcher:
    return EchoDispatcher()


@pytest.fixture
def server(tmp_path: Path, service: EchoDispatcher) -> Iterator[ControlServer]:
    config = AgentConfig(str(tmp_path), str(tmp_path / "agent.sock"), "5.3", node_name="A")
    server = ControlServer(config, service, lambda address: address == "10.9.0.2")
    server.start()
    yield server
    service.gate.set()
    server.stop()


@pytest.fixture
def rated(tmp_path: Path, service: EchoDispatcher) -> Iterator[ControlServer]:
    """A server with a frozen clock, so that rate limits never refill, however slow the machine is."""
    config = AgentConfig(str(tmp_path), str(tmp_path / "agent.sock"), "5.3", node_name="A")
    server = ControlServer(config, service, lambda address: address == "10.9.0.2", clock=lambda: 0.0)
    server.start()
    yield server
    server.stop()


@pytest.fixture
def prompt_callers(monkeypatch: pytest.MonkeyPatch) -> None:
    """No caller counts as slow, even if a busy machine holds its thread up between connecting and sending."""
    monkeypatch.setattr(control_server, "FAST_READ_TIMEOUT_S", 60.0)


def make_client(server: ControlServer) -> ControlClient:
    return ControlClient(server._path)


def send_raw(server: ControlServer, data: bytes, close: bool = False) -> dict[str, Any]:
    with socket.socket(socket.AF_UNIX, socket.SOCK_STREAM) as connection:
        connection.settimeout(10)
        connection.connect(str(server._path))
        try:
            connection.sendall(data)
            if close:
                connection.shutdown(socket.SHUT_WR)
        except OSError:
            pass
        answer = b""
        while chunk := connection.recv(65536):
            answer += chunk
    reply: dict[str, Any] = json.loads(answer)
    return reply


def send_request(server: ControlServer, verb: Any, **arguments: Any) -> dict[str, Any]:
    return send_raw(server, json.dumps({"verb": verb, "arguments": arguments}).encode() + b"\n")


def test_signals_and_argument_choices_that_requests_declare_exist() -> None:
    assert all(hasattr(signals, verb.signal[0]) for verb in VERBS.values() if verb.signal)
    assert set(VERBS["renewal_begin"].arguments["kind"].schema["enum"]) == set(KINDS)


def test_the_server_passes_arguments_and_returns_the_reply(server: ControlServer) -> None:
    assert make_client(server).call("events", limit=5) == {"verb": "events", "arguments": {"limit": 5}}
    assert make_client(server).call("leave", force=True)["arguments"] == {"force": True}


def test_the_socket_has_the_documented_mode_and_owner(server: ControlServer) -> None:
    socket_stat = server._path.stat()
    assert stat.S_IMODE(socket_stat.st_mode) == 0o660
    assert socket_stat.st_gid == server._path.parent.stat().st_gid


def test_unlisted_user_ids_are_refused(server: ControlServer) -> None:
    server._allowed.clear()
    with pytest.raises(NotAllowed, match=f"User id {os.getuid()}"):
        make_client(server).call("status")


@pytest.mark.parametrize(
    "line",
    [
        b"\n",
        b"{}\n",
        b"[]\n",
        b"null\n",
        b"7\n",
        b'{"verb": 7}\n',
        b'{"verb": "status", "arguments": []}\n',
        b"\xff\xfe\n",
        b'{"verb": "__class__"}\n',
        b'{"verb": "_cluster"}\n',
        b'{"verb": "membership"}\n',
        b'{"verb": "start"}\n',
        b"[" * 100_000 + b"\n",
    ],
)
def test_malformed_lines_are_refused(server: ControlServer, line: bytes) -> None:
    answer = send_raw(server, line)
    assert answer["ok"] is False
    assert answer["error"]["code"] == "refused"


@pytest.mark.parametrize(
    ("verb", "arguments"),
    [
        ("status", {"x": 1}),
        ("events", {"limit": 0}),
        ("events", {"limit": 10**9}),
        ("events", {"limit": True}),
        ("events", {"limit": "5"}),
        ("events", {"before": -1}),
        ("propose", {"settings": {}}),
        ("propose", {"settings": [], "base_revision": 1}),
        ("propose", {"settings": {}, "base_revision": 1.5}),
        ("create", {}),
        ("join", {"address": "x" * 65, "code": "", "ends": {}}),
        ("leave", {"force": 1}),
        ("join", {"address": 7, "code": "", "ends": {}}),
        ("maintenance", {"on": "yes"}),
        ("maintenance", {"on": True, "duration_s": 1}),
        ("maintenance", {"on": True, "duration_s": 10**9}),
        ("resolve_conflict", {"keep": "both"}),
        ("resolve_conflict", {"keep": ["mine"]}),
        ("pair", {"message": None}),
    ],
)
def test_control_server_refuses_invalid_request_arguments(
    server: ControlServer, verb: str, arguments: dict[str, Any]
) -> None:
    answer = send_request(server, verb, **arguments)
    assert answer["ok"] is False
    assert answer["error"]["code"] == "refused"


def test_optional_arguments_may_be_null_where_documented(server: ControlServer) -> None:
    assert send_request(server, "preflight", settings=None)["ok"]
    assert send_request(server, "events", before=None)["ok"]


def test_request_line_length_is_limited(server: ControlServer) -> None:
    assert "too long" in send_raw(server, b"x" * (MAX_LINE + 100_000))["error"]["message"]


def test_a_truncated_line_is_refused(server: ControlServer) -> None:
    assert "cut off" in send_raw(server, b'{"verb": "sta', close=True)["error"]["message"]


@pytest.mark.slow
def test_client_that_sends_its_request_too_slowly_is_disconnected(
    server: ControlServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(control_server, "READ_TIMEOUT_S", 0.2)
    assert "in time" in send_raw(server, b'{"verb"')["error"]["message"]


def test_server_survives_a_client_that_disconnects(server: ControlServer) -> None:
    for _ in range(20):
        with socket.socket(socket.AF_UNIX, socket.SOCK_STREAM) as connection:
            connection.connect(str(server._path))
    _wait_until_free(server)
    assert make_client(server).call("status")


@pytest.mark.usefixtures("prompt_callers")
def test_concurrent_requests_are_limited_so_that_operator_requests_still_get_through(
    server: ControlServer, service: EchoDispatcher
) -> None:
    service.gate.clear()
    answers: list[dict[str, Any]] = []
    threads = [
        threading.Thread(target=lambda: answers.append(send_request(server, "pair", message="AAAA")))
        for _ in range(control_server.MAX_RELAYED + 3)
    ]
    for thread in threads:
        thread.start()
    wait_until(lambda: len(answers) == 3)
    assert all("Too many messages" in answer["error"]["message"] for answer in answers)
    operator = threading.Thread(target=lambda: answers.append(send_request(server, "status")))
    operator.start()
    service.gate.set()
    for thread in (*threads, operator):
        thread.join()
    assert sum(answer["ok"] for answer in answers) == control_server.MAX_RELAYED + 1


@pytest.mark.usefixtures("prompt_callers")
def test_slow_requests_do_not_block_other_control_requests(server: ControlServer, service: EchoDispatcher) -> None:
    """Pages poll slow requests. With a silent peer, these must not take all request slots."""
    service.gate.clear()
    verbs = [("verified", {}), ("quarantine", {}), ("quarantine_row", {"row_id": 1}), ("peer_ports", {})] * 4
    answers: list[dict[str, Any]] = []

    def look(verb: str, arguments: dict[str, Any]) -> None:
        answers.append(send_request(server, verb, **arguments))

    threads = [threading.Thread(target=look, args=each) for each in verbs]
    for thread in threads:
        thread.start()
    wait_until(lambda: len(answers) == len(verbs) - control_server.MAX_SLOW_REQUESTS)
    assert all("are waiting" in answer["error"]["message"] for answer in answers)
    # A refused request frees its slot only after its caller has the answer.
    wait_until(lambda: server._free_slots._value >= control_server.MAX_RELAYED + 2)
    assert not any(answer["ok"] for answer in answers), "the slow ones still wait"
    service.gate.set()
    for thread in threads:
        thread.join(10)
    assert sum(answer["ok"] for answer in answers) == control_server.MAX_SLOW_REQUESTS


@pytest.mark.usefixtures("prompt_callers")
def test_requests_beyond_the_concurrency_limit_are_queued(server: ControlServer, service: EchoDispatcher) -> None:
    service.gate.clear()
    answers: list[dict[str, Any]] = []

    def look() -> None:
        answers.append(send_request(server, "status"))

    threads = [threading.Thread(target=look) for _ in range(control_server.MAX_CONCURRENT + 1)]
    for thread in threads:
        thread.start()
    wait_until(lambda: server._free_slots._value == 0)
    threads[-1].join(0.1)
    assert not answers
    service.gate.set()
    for thread in threads:
        thread.join(10)
    assert len(answers) == len(threads)
    assert all(answer["ok"] for answer in answers)


@pytest.mark.slow
def test_incomplete_requests_do_not_block_other_clients(server: ControlServer, monkeypatch: pytest.MonkeyPatch) -> None:
    for name, seconds in (("FAST_READ_TIMEOUT_S", 0.2), ("READ_TIMEOUT_S", 600.0), ("DRAIN_TIMEOUT_S", 600.0)):
        monkeypatch.setattr(control_server, name, seconds)
    with contextlib.ExitStack() as stack:
        connections = [stack.enter_context(socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)) for _ in range(20)]
        for connection in connections:
            connection.connect(str(server._path))
            connection.sendall(b'{"verb"')
        assert make_client(server).call("status"), "who sends in one go is served meanwhile, also the same user"
        wait_until(
            lambda: len(select.select(connections, [], [], 0)[0]) >= len(connections) - control_server.MAX_SLOW_CALLERS
        )
        answers = [json.loads(connection.recv(65536)) for connection in select.select(connections, [], [], 0)[0]]
    assert len(answers) == len(connections) - control_server.MAX_SLOW_CALLERS
    assert {answer["error"]["code"] for answer in answers} == {"refused"}
    assert all("half-sent" in answer["error"]["message"] for answer in answers)
    slow = server._slow_callers[os.getuid()]
    wait_until(lambda: slow._value == control_server.MAX_SLOW_CALLERS)


def test_request_line_may_arrive_in_fragments(server: ControlServer) -> None:
    with socket.socket(socket.AF_UNIX, socket.SOCK_STREAM) as connection:
        connection.settimeout(10)
        connection.connect(str(server._path))
        for piece in (b'{"verb"', b': "sta', b'tus"}', b"\n"):
            time.sleep(2 * control_server.FAST_READ_TIMEOUT_S)
            connection.sendall(piece)
        assert json.loads(connection.recv(65536))["ok"]


def test_control_server_limits_the_request_rate(rated: ControlServer) -> None:
    bucket = rated._buckets[os.getuid(), control_server._RequestSource.OPERATOR]
    assert sum(bucket.take(0.0) for _ in range(500)) == 100
    assert "Too many" in send_request(rated, "status")["error"]["message"]
    assert bucket.take(0.1)


def test_errors_keep_their_type_and_bugs_show_no_traceback(
    server: ControlServer, service: EchoDispatcher, caplog: pytest.LogCaptureFixture
) -> None:
    service.failure = ChecksFailed([Finding("key", "text", "remedy", "field")])
    with pytest.raises(ChecksFailed) as failed:
        make_client(server).call("create", settings={})
    assert failed.value.findings[0].field == "field"
    service.failure = ZeroDivisionError("secret detail")
    with pytest.raises(RequestRefused) as refused:
        make_client(server).call("status")
    assert "secret" not in str(refused.value)
    assert "secret detail" in caplog.text


def test_a_stopping_agent_appears_as_unavailable(server: ControlServer, service: EchoDispatcher) -> None:
    service.failure = LoopEnded("The agent is being stopped.")
    with pytest.raises(AgentUnavailable, match="cut off"):
        make_client(server).call("status")
    service.failure = LoopCallTimedOut("The agent's heartbeat had no time.")
    with pytest.raises(AgentUnavailable, match="no time"):
        make_client(server).call("status")


def test_malformed_findings_in_an_error_reply_are_made_safe_to_display() -> None:
    """Findings may come from the peer, so they are untrusted."""
    odd: dict[str, Any] = {"key": [1], "text": {"a": "x" * 10**4}, "field": 7, "blocking": "no", "more": 1}
    error_json = {"code": "findings", "message": ["x" * 10**4], "findings": [odd] * 10_000}
    error = error_from_dict(error_json)
    assert isinstance(error, ChecksFailed)
    assert len(error.message) <= MAX_WORDS
    assert len(error.findings) == MAX_FINDINGS
    assert error.findings[0].field.split(".") == ["7"]
    assert len(error.findings[0].text) <= MAX_WORDS
    assert error.findings[0].blocking is True
    for junk in (None, 7, "abc", [7], ["abc"], {"a": 1}):
        with pytest.raises((ValueError, ChecksFailed)):
            result_from_dict({"ok": False, "error": {**error_json, "findings": junk}})


def test_stale_socket_is_replaced_but_a_listening_one_is_not(server: ControlServer, tmp_path: Path) -> None:
    config = AgentConfig(str(tmp_path), str(tmp_path / "agent.sock"), "5.3", node_name="A")
    second = ControlServer(config, EchoDispatcher())
    with pytest.raises(ConfigError, match="Another agent"):
        second.start()
    server.stop()
    stale = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
    stale.bind(str(tmp_path / "agent.sock"))
    stale.close()
    second.start()
    assert make_client(second).call("status")
    second.stop()
    assert not (tmp_path / "agent.sock").exists()


def test_stopping_the_control_server_ends_its_thread(tmp_path: Path) -> None:
    config = AgentConfig(str(tmp_path), str(tmp_path / "s"), "5.3", node_name="A")
    server = ControlServer(config, EchoDispatcher())
    server.start()
    server.stop()
    assert not server._thread.is_alive()
    server.stop()


def _wait_until_free(server: ControlServer) -> None:
    """One request slot is reserved for the next caller."""
    wait_until(lambda: server._free_slots._value == control_server.MAX_CONCURRENT - 1)


@pytest.mark.parametrize("verb", ["pair", "peer"])
def test_network_flood_does_not_use_up_the_operators_rate_limit(rated: ControlServer, verb: str) -> None:
    _flood(rated, verb, "192.0.2.9")
    for _ in range(20):
        make_client(rated).call("status")


def _flood(server: ControlServer, verb: str, address: str) -> None:
    arguments = {"message": "", **({"address": address} if verb == "peer" else {})}
    burst = int(control_server.BURST)
    taken = [send_request(server, verb, **arguments)["ok"] for _ in range(burst + 20)]
    assert taken == [True] * burst + [False] * 20, "the flood itself is limited"


@pytest.mark.slow
@pytest.mark.parametrize("verb", ["pair", "peer"])
def test_network_flood_does_not_use_up_the_peers_rate_limit(rated: ControlServer, verb: str) -> None:
    _flood(rated, verb, "192.0.2.9")
    _flood(rated, "peer", "10.9.0.2")


def test_an_oversized_reply_is_refused(server: ControlServer, service: EchoDispatcher) -> None:
    service.reply = {"text": "x" * MAX_LINE}
    with pytest.raises(RequestRefused, match="too long"):
        make_client(server).call("status")
    service.reply = {"text": "x" * (MAX_LINE // 2)}
    assert len(make_client(server).call("status")["text"]) == MAX_LINE // 2


@pytest.mark.parametrize("verb", ["quarantine", "sweep"])
def test_batch_argument_must_be_a_uuid(verb):
    batch = VERBS[verb].arguments["batch"]
    for valid in ("0f8fad5b-d9cb-469f-a165-70867728950e", "0f" * 16):
        assert read(batch.hint, valid) == valid
    with pytest.raises(ValueError, match="expected"):
        read(batch.hint, "0f-")


def test_agent_counts_as_restarting_until_it_listens_again_or_its_time_is_up(
    tmp_path: Path, service: EchoDispatcher
) -> None:
    path = tmp_path / "agent.sock"

    def expect(message: str) -> None:
        with pytest.raises(AgentUnavailable, match=message):
            ControlClient(path).call("status")

    restart_note.leave(path, -1)
    expect("is not running")
    restart_note.leave(path, 3600)
    expect("is restarting")
    server = ControlServer(AgentConfig(str(tmp_path), str(path), "5.3", node_name="A"), service)
    server.start()
    server.stop()
    expect("is not running")


def test_restart_leaves_the_note_for_callers(world: World) -> None:
    world.a.service.restart(within_s=60)
    with pytest.raises(AgentUnavailable, match="is restarting"):
        ControlClient(Path(world.a.config.control_socket)).call("status")
