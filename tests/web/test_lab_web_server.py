"""The lab's web server: a client that sends half a request does not block other clients for long."""

import http.client
import os
import socket
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest

from sample_app.lab import web_server
from sample_app.lab.namespace import TIMEOUT_S

REPOSITORY = Path(__file__).parents[2]
APP = """
SIZE = 16 * 1024**2  # more than kernels hold for a connection

def app(environ, start):
    environ["wsgi.input"].read()
    start("200 OK", [("Content-Length", str(SIZE))])
    return [b"x" * SIZE]
"""
HALF = b"POST / HTTP/1.1\r\nHost: gateway\r\nContent-Length: 5\r\n\r\n"
UNREAD = b"GET / HTTP/1.1\r\nHost: gateway\r\n\r\n"


@pytest.fixture
def port(tmp_path: Path) -> Iterator[int]:
    (tmp_path / "app.py").write_text(APP)
    with socket.create_server(("127.0.0.1", 0)) as listener:
        port = int(listener.getsockname()[1])
    options = ("--config", "python:sample_app.lab.web_server", "--bind", f"127.0.0.1:{port}")
    environment = {**os.environ, "PYTHONPATH": str(REPOSITORY)}
    server = subprocess.Popen((sys.executable, "-m", "gunicorn", *options, "app:app"), cwd=tmp_path, env=environment)
    try:
        yield port
    finally:
        server.terminate()
        server.wait(TIMEOUT_S)


def connect(port: int) -> socket.socket:
    deadline = time.monotonic() + TIMEOUT_S
    while True:
        try:
            return socket.create_connection(("127.0.0.1", port), timeout=TIMEOUT_S)
        except ConnectionRefusedError:
            assert time.monotonic() < deadline
            time.sleep(0.1)


@pytest.mark.slow
@pytest.mark.parametrize("sent", [HALF, UNREAD], ids=["half a request", "an answer that nobody takes"])
def test_stalled_clients_do_not_block_the_server_threads(port: int, sent: bytes) -> None:
    with connect(port) as first:  # the limit applies only to connections that the server was ready for
        first.sendall(b"HEAD / HTTP/1.0\r\n\r\n")
        assert first.recv(4) == b"HTTP"
    stalled = [connect(port) for _ in range(web_server.threads)]
    try:
        for connection in stalled:
            connection.sendall(sent)
        time.sleep(0.5)
        asking = http.client.HTTPConnection("127.0.0.1", port, timeout=TIMEOUT_S)
        asking.request("GET", "/")
        assert asking.getresponse().status == 200
        asking.close()
    finally:
        for connection in stalled:
            connection.close()


@pytest.mark.parametrize("header", [b"", b"Connection: close\r\n"], ids=["keep-alive", "close"])
def test_clients_that_never_close_do_not_block_the_server(port: int, header: bytes) -> None:
    """Those are the clients of a virtual IP that has moved. Waiting 2 s for each would take twice the timeout."""
    with ExitStack() as silent:
        connections = [silent.enter_context(connect(port)) for _ in range(int(TIMEOUT_S))]
        for connection in connections:
            connection.sendall(b"HEAD / HTTP/1.1\r\nHost: gateway\r\n" + header + b"\r\n")
        deadline = time.monotonic() + TIMEOUT_S
        for connection in connections:
            while connection.recv(4096):  # the server's main thread closes each in turn
                pass
            assert time.monotonic() < deadline
