"""Regression tests for malformed input that fuzzing has found, from the peer or from a worker."""

import base64
import json
import logging
import socket
from pathlib import Path
from typing import Any

import pytest

from flask_hsmx_cluster.core.heartbeat.worker_clients import DatabaseClient, ServicesClient
from flask_hsmx_cluster.core.rpc.client import read_json
from flask_hsmx_cluster.core.rpc.envelope import open_answer, seal_request
from flask_hsmx_cluster.core.rpc.worker_process import WorkerDown, WorkerProcess
from flask_hsmx_cluster.core.values import write
from flask_hsmx_cluster.errors import PairingFailed
from flask_hsmx_cluster.files.config import Tree
from flask_hsmx_cluster.files.tracking.manifest import Manifest
from flask_hsmx_cluster.files.transport import dry_run
from flask_hsmx_cluster.membership import pairing
from flask_hsmx_cluster.membership.introduction import describe_this_gateway
from flask_hsmx_cluster.membership.join import JoinManager, _PairingClient
from flask_hsmx_cluster.replication.in_agent.process import ReplicatorProcess
from flask_hsmx_cluster.services.process import ServicesProcess
from tests.unit.gateways import (
    ENDS_OF_B,
    FakeEchoWindow,
    World,
    make_memory_directory,
    make_single_node_settings,
    stub_link_checks,
)

DEEP = b"[" * 100_000


@pytest.mark.parametrize(
    "data",
    [
        b'"\\ud800"',
        b'{"\\udc00": 1}',
        b'"\xed\xa0\x80"',
        b"NaN",
        b"[Infinity]",
        b"1e999",
        DEEP,
        b"1" * 5000,
        b"\xff",
        b"",
    ],
)
def test_received_json_is_refused_if_its_values_cannot_be_encoded_back_to_json(data: bytes) -> None:
    with pytest.raises(ValueError):
        read_json(data)


def test_valid_json_is_read_unchanged() -> None:
    data = {"a": [1, -2.5, 1e3, None, True], "ü": "\ud83d\ude00 \\ud800 é"}
    data = json.loads(json.dumps(data))
    assert read_json(json.dumps(data).encode()) == read_json(json.dumps(data, ensure_ascii=False).encode()) == data


def send_raw_request(world: World, payload: bytes) -> Any:
    """Send an unchecked request from gateway B to gateway A."""
    rpc = world.a.agent.rpc
    keys = world.b.store.keys()
    own = world.a.agent.cluster.node_id
    other = world.b.agent.cluster.node_id
    data, request = seal_request(keys[0], other, own, rpc._get_request_decrypter(own).incarnation, payload)
    answer = world.a.service.peer(base64.b64encode(data).decode(), "10.9.0.2")["message"]
    return json.loads(open_answer(base64.b64decode(answer), request))


def test_a_lone_surrogate_from_the_peer_is_refused(world: World, caplog: pytest.LogCaptureFixture) -> None:
    joiner_info = {**world.b.agent.cluster.own_info().__dict__, "name": "\ud800"}
    before = world.a.store.peer()
    answer = send_raw_request(world, json.dumps({"verb": "hello", "arguments": {}, "facts": joiner_info}).encode())
    assert not answer["ok"]
    assert "does not understand" in answer["error"]["message"]
    assert world.a.store.peer() == before
    assert not [record for record in caplog.records if record.levelno >= logging.ERROR]


def test_an_invalid_http_port_of_the_peer_is_not_stored(world: World) -> None:
    """A stored invalid port would make the node store count as damaged."""
    joiner_info = {**world.b.agent.cluster.own_info().__dict__, "http_port": 0}
    before = world.a.store.peer()
    send_raw_request(world, json.dumps({"verb": "hello", "arguments": {}, "facts": joiner_info}).encode())
    assert world.a.store.peer() == before
    world.a.store.check_integrity()


def test_a_deeply_nested_pairing_request_is_refused(caplog: pytest.LogCaptureFixture) -> None:
    with make_memory_directory() as root:
        world = World(root)
        code = world.a.service.create(make_single_node_settings())["code"]

        def post(data: bytes) -> bytes:
            return base64.b64decode(world.a.service.pair(base64.b64encode(data).decode())["message"])

        joiner = pairing.JoiningPairingClient("bb" * 16, pairing.code_hash(code))
        joiner.complete_key_exchange(post(joiner.hello()))
        answer = json.loads(joiner.on_answer(post(joiner.request(DEEP))))
        world.close()
    assert "does not understand" in answer["error"]["message"]
    assert not [record for record in caplog.records if record.levelno >= logging.ERROR]


def test_repeated_link_test_requests_of_a_joining_gateway_run_one_at_a_time(monkeypatch: pytest.MonkeyPatch) -> None:
    running: list[str] = []
    max_running = 0

    class Window(FakeEchoWindow):
        def start(self, duration_s: float = 0) -> None:
            nonlocal max_running
            running.append("window")
            max_running = max(max_running, len(running))

        def result(self) -> list[str]:
            running.clear()
            return super().result()

    with make_memory_directory() as root:
        stub_link_checks(monkeypatch)
        monkeypatch.setattr("flask_hsmx_cluster.membership.invitation.EchoWindow", Window)
        world = World(root)
        code = world.a.service.create(make_single_node_settings())["code"]

        def post(data: bytes) -> bytes:
            return base64.b64decode(world.a.service.pair(base64.b64encode(data).decode())["message"])

        cluster = world.b.agent.cluster
        joiner = pairing.JoiningPairingClient(cluster.node_id, pairing.code_hash(code))
        joiner.complete_key_exchange(post(joiner.hello()))
        joiner_info = write(describe_this_gateway(cluster, world.b.heartbeat, world.b.config))
        for _ in range(5):
            for verb, arguments in (
                ("introduce", {"facts": joiner_info, "ends": ENDS_OF_B}),
                ("echo", {"token": "5" * 64}),
            ):
                payload = json.dumps({"verb": verb, "arguments": arguments}).encode()
                assert json.loads(joiner.on_answer(post(joiner.request(payload))))["ok"]
        world.close()
    assert max_running == 1


class _FixedReplyJoiner:
    """A fake pairing client that returns the same reply to every request."""

    def __init__(self, answer: bytes) -> None:
        self.answer = answer

    def request(self, payload: bytes) -> bytes:
        return payload

    def on_answer(self, data: bytes) -> bytes:
        return self.answer


@pytest.mark.parametrize("answer", [DEEP, b'{"ok": true, "result": {"heard": 5}}'])
def test_a_malformed_pairing_reply_fails_the_join(answer: bytes) -> None:
    joiner: Any = _FixedReplyJoiner(answer)
    talk = _PairingClient(joiner, lambda *arguments: b"", None, 80, "/pair")  # type: ignore[arg-type]
    with pytest.raises(PairingFailed, match="invalid"):
        JoinManager._test_links_with_echo_packets(talk, {}, 5555)


def worker_with_output(kind: type[WorkerProcess], output: bytes) -> WorkerProcess:
    """Return the agent's client of a worker process that has written the given output."""
    child = kind()
    (fast, far) = socket.socketpair()
    fast.setblocking(False)
    child._fast = fast
    far.sendall(output + b"\n")
    far.close()
    return child


@pytest.mark.parametrize(
    "output",
    [
        b"{",
        b"[]",
        b"{}",
        DEEP,
        b'{"ok": true}',
        b'{"event": "follower"}',
        b'{"event": "failed", "error": 1}',
        b'{"ok": true, "verb": "yield", "result": []}',
        b'{"ok": true, "verb": "set_synchronous", "result": 7}',
    ],
)
@pytest.mark.parametrize("kind", [ReplicatorProcess, ServicesProcess])
def test_a_worker_with_malformed_output_is_stopped_without_an_exception(
    kind: type[WorkerProcess], output: bytes
) -> None:
    child: Any = worker_with_output(kind, output)
    client = DatabaseClient(child) if kind is ReplicatorProcess else ServicesClient(child, lambda *arguments: None)
    if (events := client.receive()) is not None:
        assert events == [], "it says nothing that concerns the core"
        assert client.receive() is None, "it has gone"
    assert child.fileno() is None
    assert not child.alive()


def test_malformed_error_report_from_a_worker_process_is_recorded_as_plain_text() -> None:
    recorded: list[Any] = []
    child: Any = worker_with_output(ServicesProcess, b'{"event": "failed", "error": {"message": 5, "remedy": ["x"]}}')
    ServicesClient(child, lambda *arguments: recorded.append(arguments)).receive()
    child.stop()
    assert recorded == [("service_failed", "warning", "5", ("['x']",))]


@pytest.mark.parametrize("output", [b"{", b"[]", b'{"id": 1}', b'{"id": 1, "ok": true, "result": 5}', DEEP])
def test_a_malformed_worker_reply_raises_worker_down(output: bytes) -> None:
    child = ReplicatorProcess()
    (slow, far) = socket.socketpair()
    child._slow = slow
    with far:
        far.sendall(output + b"\n")
        with pytest.raises(WorkerDown, match="invalid"):
            child._exchange("look", {}, 20)
    assert not child.alive()
    child.stop()


def test_a_file_name_that_is_not_utf8_is_escaped(tmp_path: Path) -> None:
    manifest = Manifest(Tree("portal", str(tmp_path)))
    manifest.unreadable = {b"caf\xe9"}
    (name,) = manifest.summary().unreadable
    assert name.encode() == b"caf\\xe9"


MANY = "9" * 5000


@pytest.mark.parametrize("line", [f"recv {MANY} x", f"{MANY} 50% 1MB/s 0:00:01 (xfr#{MANY}, to-chk=0/1)"])
def test_an_overlong_number_in_rsync_output_is_ignored(line: str) -> None:
    assert dry_run.summarise_dry_run(dry_run.items([line])) == dry_run.DryRun()
    assert dry_run.progress(line) is None
