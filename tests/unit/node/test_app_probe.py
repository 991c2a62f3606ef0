"""What counts as a web app's answer."""

import select
import socket
import threading
from collections.abc import Iterator

import pytest

from flask_hsmx_cluster.core.node import app_probe
from flask_hsmx_cluster.core.node.api import APP_HEADER
from flask_hsmx_cluster.core.node.app_probe import probe_web_app


@pytest.fixture
def server(monkeypatch) -> Iterator[socket.socket]:
    monkeypatch.setattr(app_probe, "TIMEOUT_S", 60)
    with socket.create_server(("127.0.0.1", 0)) as server:
        yield server


@pytest.fixture
def pending(monkeypatch) -> Iterator[app_probe.Pending]:
    """The open probes of a caller that waits for no answer."""
    await_response = app_probe._await_response
    monkeypatch.setattr(app_probe, "_await_response", lambda connection, _: await_response(connection, 0))
    yield (probes := [])
    for probe in probes:
        probe.close()


def answer(server: socket.socket, status: int, header: str) -> None:
    with server.accept()[0] as line:
        if line.recv(1000).startswith(b"HEAD /peer "):
            line.sendall(f"HTTP/1.0 {status} X\r\n{header}: 1\r\n\r\n".encode())


@pytest.mark.parametrize("header", ["Server", APP_HEADER.lower()])
@pytest.mark.parametrize("status", [200, 301, 404, 502, 503])
def test_only_the_apps_own_answer_counts(server, status: int, header: str) -> None:
    thread = threading.Thread(target=answer, args=(server, status, header))
    thread.start()
    assert probe_web_app(*server.getsockname(), "/peer") is (header != "Server")
    thread.join()


def test_refusal_is_no_answer() -> None:
    with socket.socket() as server:
        server.bind(("127.0.0.1", 0))
        assert not probe_web_app(*server.getsockname(), "/peer")


def test_late_answer_counts_once(server, pending) -> None:
    assert not probe_web_app(*server.getsockname(), "/peer", pending)
    answer(server, 200, APP_HEADER)
    select.select([pending[0].sock], [], [], 60)
    assert [probe_web_app(*server.getsockname(), "/peer", pending) for _ in range(2)] == [True, False]


def test_hung_app_holds_a_limited_number_of_probes(server, pending) -> None:
    for _ in range(2 * app_probe.MAX_PENDING):
        assert not probe_web_app(*server.getsockname(), "/peer", pending)
    assert len(pending) == app_probe.MAX_PENDING
