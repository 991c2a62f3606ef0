"""What fuzzing has found, each once: input from a taken gateway or a broken process, and what becomes of it."""

from __future__ import annotations

import base64
import json
import logging
import socket
from pathlib import Path
from typing import Any

import pytest

from flask_hsmx_cluster.agent.workers import ReplicatorProcess, ServicesProcess, WorkerDown, WorkerProcess
from flask_hsmx_cluster.control import read_json
from flask_hsmx_cluster.core.rpc.envelope import open_answer, seal_request
from flask_hsmx_cluster.errors import PairingFailed
from flask_hsmx_cluster.files import dry_run
from flask_hsmx_cluster.files.config import Tree
from flask_hsmx_cluster.files.manifest import Manifest
from flask_hsmx_cluster.heartbeat.worker_clients import DatabaseClient, ServicesClient
from flask_hsmx_cluster.peer import pairing
from flask_hsmx_cluster.peer.join import JoinManager, _Conversation
from flask_hsmx_cluster.peer.own_facts import describe_self
from flask_hsmx_cluster.values import write
from tests.unit.gateways import ENDS_OF_B, HeardWindow, World, in_memory, settings_of_one, without_real_links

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
def test_json_that_cannot_be_written_again_is_none(data: bytes) -> None:
    with pytest.raises(ValueError):
        read_json(data)


def test_other_json_is_read_as_ever() -> None:
    found = {"a": [1, -2.5, 1e3, None, True], "ü": "\ud83d\ude00 \\ud800 é"}
    found = json.loads(json.dumps(found))
    assert read_json(json.dumps(found).encode()) == read_json(json.dumps(found, ensure_ascii=False).encode()) == found


def asked(world: World, payload: bytes) -> Any:
    """Let gateway B ask A for something, whatever it is."""
    rpc = world.a.agent.rpc
    keys = world.b.store.keys()
    own = world.a.agent.cluster.node_id
    other = world.b.agent.cluster.node_id
    data, request = seal_request(keys[0], other, own, rpc._receiver_of(own).incarnation, payload)
    answer = world.a.service.peer(base64.b64encode(data).decode(), "10.9.0.2")["message"]
    return json.loads(open_answer(base64.b64decode(answer), request))


def test_half_a_character_of_the_other_gateway_is_not_understood(
    world: World, caplog: pytest.LogCaptureFixture
) -> None:
    facts = {**world.b.agent.cluster.own_info().__dict__, "name": "\ud800"}
    before = world.a.store.peer()
    answer = asked(world, json.dumps({"verb": "hello", "arguments": {}, "facts": facts}).encode())
    assert not answer["ok"]
    assert "does not understand" in answer["error"]["message"]
    assert world.a.store.peer() == before
    assert not [one for one in caplog.records if one.levelno >= logging.ERROR]


def test_no_port_of_the_other_gateway_is_remembered_that_is_none(world: World) -> None:
    """Read from the node store it would count as damage."""
    facts = {**world.b.agent.cluster.own_info().__dict__, "http_port": 0}
    before = world.a.store.peer()
    asked(world, json.dumps({"verb": "hello", "arguments": {}, "facts": facts}).encode())
    assert world.a.store.peer() == before
    world.a.store.check_integrity()


def test_nesting_without_end_of_a_joiner_is_not_understood(caplog: pytest.LogCaptureFixture) -> None:
    with in_memory() as root:
        world = World(root)
        code = world.a.service.create(settings_of_one())["code"]

        def post(data: bytes) -> bytes:
            return base64.b64decode(world.a.service.pair(base64.b64encode(data).decode())["message"])

        joiner = pairing.Joiner("bb" * 16, pairing.code_hash(code))
        joiner.on_offer(post(joiner.hello()))
        answer = json.loads(joiner.on_answer(post(joiner.request(DEEP))))
        world.close()
    assert "does not understand" in answer["error"]["message"]
    assert not [one for one in caplog.records if one.levelno >= logging.ERROR]


def test_a_joiner_that_asks_for_echoes_again_and_again_gets_one_at_a_time(monkeypatch: pytest.MonkeyPatch) -> None:
    running: list[str] = []
    most = 0

    class Window(HeardWindow):
        def start(self, duration_s: float = 0) -> None:
            nonlocal most
            running.append("window")
            most = max(most, len(running))

        def result(self) -> list[str]:
            running.clear()
            return super().result()

    with in_memory() as root:
        without_real_links(monkeypatch)
        monkeypatch.setattr("flask_hsmx_cluster.peer.invitation.EchoWindow", Window)
        world = World(root)
        code = world.a.service.create(settings_of_one())["code"]

        def post(data: bytes) -> bytes:
            return base64.b64decode(world.a.service.pair(base64.b64encode(data).decode())["message"])

        cluster = world.b.agent.cluster
        joiner = pairing.Joiner(cluster.node_id, pairing.code_hash(code))
        joiner.on_offer(post(joiner.hello()))
        facts = write(describe_self(cluster, world.b.heartbeat, world.b.config))
        for _ in range(5):
            for verb, arguments in (("introduce", {"facts": facts, "ends": ENDS_OF_B}), ("echo", {"token": "5" * 64})):
                asked = json.dumps({"verb": verb, "arguments": arguments}).encode()
                assert json.loads(joiner.on_answer(post(joiner.request(asked))))["ok"]
        world.close()
    assert most == 1


class _Talk:
    """A gateway with a code that answers the same to everything."""

    def __init__(self, answer: bytes) -> None:
        self.answer = answer

    def request(self, payload: bytes) -> bytes:
        return payload

    def on_answer(self, data: bytes) -> bytes:
        return self.answer


@pytest.mark.parametrize("answer", [DEEP, b'{"ok": true, "result": {"heard": 5}}'])
def test_an_answer_of_a_gateway_with_a_code_that_makes_no_sense_fails_the_join(answer: bytes) -> None:
    joiner: Any = _Talk(answer)
    talk = _Conversation(joiner, lambda *words: b"", None, 80, "/pair")  # type: ignore[arg-type]
    with pytest.raises(PairingFailed, match="invalid"):
        JoinManager._exchange_echoes(talk, {}, 5555)


def ended(kind: type[WorkerProcess], said: bytes) -> WorkerProcess:
    """Return the agent's end of a process that has said something."""
    child = kind()
    (prompt, far) = socket.socketpair()
    prompt.setblocking(False)
    child._prompt = prompt
    far.sendall(said + b"\n")
    far.close()
    return child


@pytest.mark.parametrize(
    "said",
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
def test_a_process_that_makes_no_sense_is_given_up_and_the_heartbeat_goes_on(
    kind: type[WorkerProcess], said: bytes
) -> None:
    child: Any = ended(kind, said)
    hand = DatabaseClient(child) if kind is ReplicatorProcess else ServicesClient(child, lambda *words: None)
    if (found := hand.receive()) is not None:
        assert found == [], "it says nothing that concerns the core"
        assert hand.receive() is None, "it has gone"
    assert child.fileno() is None
    assert not child.alive()


def test_words_of_a_process_are_recorded_as_words() -> None:
    recorded: list[Any] = []
    child: Any = ended(ServicesProcess, b'{"event": "failed", "error": {"message": 5, "remedy": ["x"]}}')
    ServicesClient(child, lambda *words: recorded.append(words)).receive()
    child.stop()
    assert recorded == [("service_failed", "warning", "5", ("['x']",))]


@pytest.mark.parametrize("said", [b"{", b"[]", b'{"id": 1}', b'{"id": 1, "ok": true, "result": 5}', DEEP])
def test_an_answer_of_a_process_that_makes_no_sense_is_none(said: bytes) -> None:
    child = ReplicatorProcess()
    (patient, far) = socket.socketpair()
    child._patient = patient
    with far:
        far.sendall(said + b"\n")
        with pytest.raises(WorkerDown, match="invalid"):
            child.ask("look")
    assert not child.alive()
    child.stop()


def test_names_of_files_that_are_no_text_can_be_shown(tmp_path: Path) -> None:
    manifest = Manifest(Tree("portal", str(tmp_path)))
    manifest._unreadable = {b"caf\xe9"}
    (name,) = manifest.summary().unreadable
    assert name.encode() == b"caf\\xe9"


MANY = "9" * 5000


@pytest.mark.parametrize("line", [f"recv {MANY} x", f"{MANY} 50% 1MB/s 0:00:01 (xfr#{MANY}, to-chk=0/1)"])
def test_a_number_without_end_in_what_rsync_says_is_none(line: str) -> None:
    assert dry_run.planned(dry_run.items([line])) == dry_run.DryRun()
    assert dry_run.progress(line) is None
