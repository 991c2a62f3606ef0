"""The HTTP client to the other gateway: own source addresses, next route on failure, bounds. Loopback only."""

import contextlib
import gc
import socket
import threading
import time
import tracemalloc
from collections.abc import Callable, Iterator

import pytest

from flask_hsmx_cluster.core.rpc import http_client
from flask_hsmx_cluster.core.rpc.client import MAX_MESSAGE
from flask_hsmx_cluster.core.rpc.http_client import PeerRoute, parse_address, post, reachable
from flask_hsmx_cluster.errors import PeerUnavailable, RequestRefused

CHUNKED = b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n"
OK = b"HTTP/1.1 200 OK\r\nContent-Length: 5\r\n\r\nhello"


class Server:
    """A minimal HTTP server."""

    def __init__(self, address: str = "127.0.0.2") -> None:
        self.answer: bytes | Callable[[], bytes] = OK
        self.requests: list[bytes] = []
        self.callers: list[str] = []
        self._listener = socket.create_server((address, 0))
        self.port = self._listener.getsockname()[1]
        self._thread = threading.Thread(target=self._run, daemon=True)
        self._thread.start()

    def _run(self) -> None:
        while True:
            try:
                connection, caller = self._listener.accept()
            except OSError:
                return
            with connection:
                self.callers.append(caller[0])
                connection.settimeout(60)
                request = b""
                try:
                    while b"\r\n\r\nbody" not in request and (chunk := connection.recv(65536)):
                        request += chunk
                    self.requests.append(request)
                    connection.sendall(self.answer if isinstance(self.answer, bytes) else self.answer())
                except OSError:
                    continue

    def close(self) -> None:
        self._listener.shutdown(socket.SHUT_RDWR)
        self._thread.join(60)
        self._listener.close()


@pytest.fixture
def server() -> Iterator[Server]:
    server = Server()
    yield server
    server.close()


GOOD = PeerRoute("127.0.0.9", "127.0.0.2")
DEAD = PeerRoute("127.0.0.9", "127.0.0.3")


def test_a_request_is_sent_from_the_routes_local_address(server: Server) -> None:
    assert post([GOOD], server.port, "/x/peer", b"body", 30) == b"hello"
    assert server.callers == ["127.0.0.9"]
    head = server.requests[0].split(b"\r\n")
    assert head[0] == b"POST /x/peer HTTP/1.1"
    assert b"Content-Type: application/octet-stream" in head


def test_next_route_is_tried_after_a_failure(server: Server) -> None:
    absent = PeerRoute("192.0.2.77", "127.0.0.2")  # this local address is not configured
    assert post([DEAD, absent, GOOD], server.port, "/", b"body", 30) == b"hello"


def test_the_error_names_the_failure_of_each_route(server: Server) -> None:
    with pytest.raises(PeerUnavailable, match=r"127\.0\.0\.3: connection refused") as failed:
        post([DEAD], server.port, "/", b"body", 30)
    assert failed.value.remedy
    with pytest.raises(PeerUnavailable, match="no link"):
        post([], server.port, "/", b"body", 30)


@pytest.mark.slow
def test_a_failed_request_leaves_nothing_for_the_garbage_collector(server: Server) -> None:
    gc.collect()
    gc.disable()
    try:
        with contextlib.suppress(PeerUnavailable):
            post([DEAD], server.port, "/", b"body", 30)
        assert not [each for each in gc.get_objects() if type(each) is http_client._RouteAttempts]
    finally:
        gc.enable()


def test_a_non_repeatable_request_is_sent_once(server: Server) -> None:
    server.answer = b""
    with pytest.raises(PeerUnavailable):
        post([GOOD, GOOD], server.port, "/", b"body", 30, repeatable=False)
    assert len(server.requests) == 1
    with pytest.raises(PeerUnavailable):
        post([GOOD, GOOD], server.port, "/", b"body", 30)
    assert len(server.requests) == 3


def test_a_non_repeatable_request_skips_a_route_that_cannot_connect(server: Server) -> None:
    assert post([DEAD, GOOD], server.port, "/", b"body", 30, repeatable=False) == b"hello"


@pytest.mark.parametrize(
    "answer",
    [
        b"HTTP/1.1 403 Forbidden\r\nContent-Length: 0\r\n\r\n",
        b"HTTP/1.1 302 Found\r\nLocation: http://evil/\r\nContent-Length: 0\r\n\r\n",
        b"garbage\r\n\r\n",
        b"HTTP/1.1 200 OK\r\nContent-Length: 99\r\n\r\nshort",
        b"HTTP/1.1 200 OK\r\n" + b"X: y\r\n" * 5000 + b"\r\n",
        b"HTTP/1.1 200 OK\r\nContent-Length: %d\r\n\r\n" % (MAX_MESSAGE + 1) + bytes(MAX_MESSAGE + 1),
        CHUNKED + b"-1\r\n" + bytes(5 * MAX_MESSAGE),
        CHUNKED + b"-5\r\nhello\r\n0\r\n\r\n",
        CHUNKED + b"5\r\nhel",
        CHUNKED + b"five\r\nhello\r\n0\r\n\r\n",
    ],
)
def test_unusable_http_responses_from_the_peer_raise_an_error(server: Server, answer: bytes) -> None:
    server.answer = answer
    with pytest.raises(PeerUnavailable):
        post([GOOD], server.port, "/", b"body", 30)


def test_a_chunked_reply_is_accepted(server: Server) -> None:
    server.answer = CHUNKED + b"4\r\nhell\r\n1\r\no\r\n0\r\n\r\n"
    assert post([GOOD], server.port, "/", b"body", 30) == b"hello"


def test_a_chunked_reply_cannot_exceed_the_size_limit(server: Server) -> None:
    """A chunk size of -1 must not mean "read until the end", which would allow a reply of any size."""
    size = 64 * 2**20
    server.answer = CHUNKED + b"-1\r\n" + bytes(size)
    tracemalloc.start()
    with pytest.raises(PeerUnavailable):
        post([GOOD], server.port, "/", b"body", 5)
    _, peak = tracemalloc.get_traced_memory()
    tracemalloc.stop()
    assert peak < size / 2


@pytest.mark.slow
def test_a_hanging_server_times_out(server: Server) -> None:
    given_up = threading.Event()

    def hang() -> bytes:
        assert given_up.wait(30), "still waited for"
        return b""

    server.answer = hang
    with pytest.raises(PeerUnavailable, match="in time"):
        post([GOOD, GOOD, GOOD], server.port, "/", b"body", 0.4)
    given_up.set()


@pytest.mark.slow
def test_request_uses_the_next_route_if_one_stalls_and_later_tries_the_stalled_route_last(server: Server) -> None:
    stalled: set[PeerRoute] = set()
    with socket.create_server((DEAD.remote, server.port)) as mute:
        for timeout_s in (1, 4, 30):  # the longer timeouts are for an overloaded machine
            with contextlib.suppress(PeerUnavailable):
                assert post([DEAD, GOOD], server.port, "/", b"body", timeout_s, stalled=stalled) == b"hello"
                break
        assert stalled == {DEAD}
        assert post([DEAD, GOOD], server.port, "/", b"body", 30, repeatable=False, stalled=stalled) == b"hello"
        with mute.accept()[0] as taken:
            assert taken.getsockopt(socket.IPPROTO_TCP, socket.TCP_MAXSEG) <= 536, "answers are small, too"
        with pytest.raises(PeerUnavailable) as failed:
            post([DEAD], server.port, "/", b"body", 0.3)
    assert "MTU" in failed.value.remedy


def test_reachable_reports_whether_a_port_accepts_connections(server: Server) -> None:
    assert reachable(GOOD, server.port) == ""
    assert "refused" in reachable(DEAD, server.port)
    assert http_client.CONNECT_TIMEOUT_S <= 1


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("192.0.2.1", ("192.0.2.1", 80)),
        (" 192.0.2.1:8080 ", ("192.0.2.1", 8080)),
        ("2001:db8::1", ("2001:db8::1", 80)),
        ("[2001:db8::1]", ("2001:db8::1", 80)),
        ("[2001:db8::1]:8080", ("2001:db8::1", 8080)),
    ],
)
def test_parse_address_returns_host_and_port(text: str, expected: tuple[str, int]) -> None:
    assert parse_address(text, 80) == expected


@pytest.mark.parametrize(
    "text",
    [
        "",
        "gateway-b",
        "192.0.2.1:0",
        "192.0.2.1:99999",
        "0.0.0.0",
        "192.0.2.1:x",
        "192.0.2.1/24",
        "[::",
        "::",
        "\n" * 9,
        "fe80::1%lan0",
        "fe80::1%a\r\nX: y",
        "192.0.2.1:+80",
        "192.0.2.1:8_0",
        "192.0.2.1:８０",
        "192.0.2.1:",
    ],
)
def test_parse_address_refuses_invalid_input(text: str) -> None:
    with pytest.raises(RequestRefused):
        parse_address(text, 80)


@pytest.mark.slow
@pytest.mark.parametrize("drop", [b"X: y\r\n", b"HTTP/1.1 100 Continue\r\n\r\n", b""])
def test_a_trickling_reply_times_out(drop: bytes) -> None:
    listener = socket.create_server(("127.0.0.2", 0))
    dried_up = threading.Event()

    def drip() -> None:
        connection, _ = listener.accept()
        with connection, contextlib.suppress(OSError):
            connection.sendall(drop and b"HTTP/1.1 100 Continue\r\n\r\n" if b"100" in drop else b"HTTP/1.1 200 OK\r\n")
            for _ in range(600):
                connection.sendall(drop or b"x")
                time.sleep(0.05)
            dried_up.set()

    threading.Thread(target=drip, daemon=True).start()
    with listener, pytest.raises(PeerUnavailable, match="in time"):
        post([GOOD], listener.getsockname()[1], "/", b"body", 0.4)
    assert not dried_up.is_set()


@pytest.mark.parametrize(("status", "refuses"), [(None, True), (502, True), (403, False), (504, False)])
def test_an_app_that_refuses_connections_is_told_from_other_failures(server: Server, status: int, refuses) -> None:
    server.answer = f"HTTP/1.1 {status} No\r\nContent-Length: 0\r\n\r\n".encode()
    with pytest.raises(PeerUnavailable) as failed:
        post([PeerRoute("", "127.0.0.2" if status else "127.0.0.3")], server.port, "/peer", b"body", 60)
    assert isinstance(failed.value, http_client.AppRefuses) is refuses
