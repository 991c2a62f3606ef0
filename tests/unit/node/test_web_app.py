"""When either gateway's web app counts as dead."""

from __future__ import annotations

import math
import socket
import threading
from unittest.mock import MagicMock, Mock

import pytest

from flask_hsmx_cluster.core.decision.model import WEB_APP_DOWN
from flask_hsmx_cluster.core.node import web_app
from flask_hsmx_cluster.core.rpc.http_client import PeerRoute

DIES = [True, *[False] * 7]


def watch(answers: list[bool | None], situation: str, monkeypatch) -> tuple[web_app.WebAppMonitor, Mock]:
    """Let the own app give these answers. Return the monitor, and the heartbeat service that it reports to."""
    agent, readiness, own_app = MagicMock(), Mock(asked_at=-math.inf), Mock()
    agent.rpc.peer().routes = [PeerRoute("own", "spare")]
    agent.managers = [Mock(is_migrating=lambda: situation == "migrating" and own_app.called)]
    agent.heartbeat.role = "passive" if situation == "passive" else "active"
    agent.heartbeat.snapshot.return_value = {
        "peer": {"role": "unknown" if situation == "spare off" else "passive"},
        "paths": [{"kind": "sync", "state": "down" if situation in ("spare off", "no cable") else "up"}],
    }
    spare = {"spare dead": False, "spare hung": None, "no cable": False, "only relays": False}.get(situation, True)
    readiness.reach_peer_app.return_value = bool(spare) or situation == "only relays"
    proofs = [{"state": "failed" if situation == "spare not ready" else "proven"}]
    monkeypatch.setattr(web_app, "list_proofs_for_guests", Mock(return_value=proofs))
    monitor = web_app.WebAppMonitor(agent, readiness, Mock(), lambda host, *_: own_app() if host == "own" else spare)
    for number, own_app.return_value in enumerate(answers):
        monkeypatch.setattr(web_app, "boot_time_s", Mock(return_value=number * web_app.INTERVAL_S))
        if situation == "only relays" and number % 3 == 0:
            readiness.asked_at = web_app.boot_time_s()
        monitor.check_spare()
        monitor.check()
    return monitor, agent.heartbeat


@pytest.mark.parametrize(
    ("answers", "situation", "alarmed", "moves"),
    [
        (DIES, "", True, True),
        (DIES[:-1], "", False, False),
        ([*DIES, True], "", False, False),
        ([False] * 7, "", True, True),
        ([False] * 20, "spare dead", False, False),
        ([False] * 20, "only relays", False, False),
        (DIES, "only relays", False, False),
        ([True, *[False, False, None] * 9], "", False, False),
        (DIES, "spare not ready", True, False),
        (DIES, "spare dead", True, False),
        (DIES, "migrating", False, False),
        (DIES, "passive", False, False),
    ],
)
def test_own_app_is_dead_after_30_s_of_refusals(answers, situation, alarmed, moves, monkeypatch) -> None:
    monitor, heartbeat = watch(answers, situation, monkeypatch)
    assert [alarm.key for alarm in monitor.alarms()] == ["web_app"] * alarmed
    heartbeat.report_health.assert_called_with(WEB_APP_DOWN, moves)
    heartbeat.report_app.assert_called_with(bool(answers[-1]), is_peer_down=False)
    snapshot = {"node": {}, "peer": {"name": "gateway-b", "role": "passive"}}
    monitor.amend_snapshot(snapshot)
    assert ("why_stays" in snapshot["node"]) == (alarmed and not moves)


@pytest.mark.parametrize("answers", [[True], [True, None], DIES[:-1]], ids=["answers", "slow", "restarts"])
@pytest.mark.parametrize(
    ("situation", "is_down"),
    [("spare dead", True), ("spare hung", True), ("spare off", True), ("no cable", False), ("only relays", False)],
)
def test_spare_cannot_sell_while_only_the_own_app_is_alive(answers, situation, is_down, monkeypatch) -> None:
    _, heartbeat = watch(answers, situation, monkeypatch)
    heartbeat.report_app.assert_called_with(bool(answers[-1]), is_peer_down=is_down)


@pytest.mark.parametrize("header", ["Server", web_app.APP_HEADER.lower()])
@pytest.mark.parametrize(("status", "answers"), [(200, True), (405, True), (500, False), (502, False), (503, False)])
def test_only_the_web_servers_error_is_no_answer(status: int, answers: bool, header: str, monkeypatch) -> None:
    monkeypatch.setattr(web_app, "TIMEOUT_S", 60)

    def answer() -> None:
        with server.accept()[0] as line:
            if line.recv(1000).startswith(b"HEAD /peer "):
                line.sendall(f"HTTP/1.0 {status} X\r\n{header}: 1\r\n\r\n".encode())

    with socket.create_server(("127.0.0.1", 0)) as server:
        thread = threading.Thread(target=answer)
        thread.start()
        assert web_app.probe_web_app(*server.getsockname(), "/peer") is (answers or header != "Server")
        thread.join()


def test_refusal_is_no_answer_and_a_slow_app_is_unknown(monkeypatch) -> None:
    with socket.socket() as server:
        server.bind(("127.0.0.1", 0))
        assert web_app.probe_web_app(*server.getsockname(), "/peer") is False
        server.listen()
        monkeypatch.setattr(web_app, "TIMEOUT_S", 0.01)
        assert web_app.probe_web_app(*server.getsockname(), "/peer") is None
