"""When the active gateway's web app counts as dead."""

from __future__ import annotations

import socket
import threading
from unittest.mock import MagicMock, Mock

import pytest

from flask_hsmx_cluster.core.decision.model import WEB_APP_DOWN
from flask_hsmx_cluster.core.node import web_app
from flask_hsmx_cluster.core.rpc.http_client import PeerRoute

DIES = [True, *[False] * 7]


@pytest.mark.parametrize(
    ("answers", "situation", "alarmed", "moves"),
    [
        (DIES, "", True, True),
        (DIES[:-1], "", False, False),
        ([*DIES, True], "", False, False),
        ([False] * 20, "", False, False),
        ([True, *[False, False, None] * 9], "", False, False),
        (DIES, "peer not ready", True, False),
        (DIES, "both dead", True, False),
        (DIES, "migrating", False, False),
        (DIES, "passive", False, False),
    ],
)
def test_app_is_dead_after_30_s_of_refusals_where_it_answered(answers, situation, alarmed, moves, monkeypatch) -> None:
    agent, readiness, probe = MagicMock(), Mock(), Mock()
    agent.rpc.peer().routes = [PeerRoute("10.99.0.1", "10.99.0.2")]
    agent.managers = [Mock(is_migrating=lambda: situation == "migrating" and probe.called)]
    agent.heartbeat.role = "passive" if situation == "passive" else "active"
    readiness.watch().ready = situation != "peer not ready"
    readiness.get_report.return_value = None if situation == "both dead" else Mock()
    monitor = web_app.WebAppMonitor(agent, readiness, probe)
    for number, probe.return_value in enumerate(answers):
        monkeypatch.setattr(web_app, "boot_time_s", Mock(return_value=number * web_app.INTERVAL_S))
        monitor.check()
    assert [alarm.key for alarm in monitor.alarms()] == ["web_app"] * alarmed
    agent.heartbeat.report_health.assert_called_with(WEB_APP_DOWN, moves)
    agent.heartbeat.report_app.assert_called_with(bool(answers[-1]))


@pytest.mark.parametrize(("status", "answers"), [(200, True), (403, True), (500, True), (502, False)])
def test_only_a_502_is_no_answer(status: int, answers: bool, monkeypatch) -> None:
    monkeypatch.setattr(web_app, "TIMEOUT_S", 60)

    def answer() -> None:
        with server.accept()[0] as line:
            line.recv(1000)
            line.sendall(b"HTTP/1.0 %d X\r\n\r\n" % status)

    with socket.create_server(("127.0.0.1", 0)) as server:
        thread = threading.Thread(target=answer)
        thread.start()
        assert web_app.probe_web_app(*server.getsockname(), "/peer") is answers
        thread.join()


def test_refusal_is_no_answer_and_a_slow_app_is_unknown(monkeypatch) -> None:
    with socket.socket() as server:
        server.bind(("127.0.0.1", 0))
        assert web_app.probe_web_app(*server.getsockname(), "/peer") is False
        server.listen()
        monkeypatch.setattr(web_app, "TIMEOUT_S", 0.01)
        assert web_app.probe_web_app(*server.getsockname(), "/peer") is None
