"""Stand-ins for what surrounds an agent: its store, a monitor and systemd."""

import contextlib
import hashlib
import hmac
import http.server
import json
import socket
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from ipaddress import ip_interface
from typing import Any

from flask_hsmx_cluster.core.health.data_freshness import DataFreshness
from flask_hsmx_cluster.core.settings.model import Link, LinkEnd, Node, Settings, VirtualIP
from sample_app.lab import Gateway
from sample_app.lab.namespace import TIMEOUT_S, Namespace

A = "a" * 32
B = "b" * 32
SETTINGS = Settings(
    "c" * 32,
    (Node(A, "gateway-a"), Node(B, "gateway-b")),
    (VirtualIP(ip_interface("10.0.0.100/24"), "lan0"),),
    (
        Link(
            "sync",
            {A: LinkEnd("sync0", ip_interface("10.99.0.1/24")), B: LinkEnd("sync0", ip_interface("10.99.0.2/24"))},
        ),
    ),
)
KEY = "a key that both know"


class SlowStore:
    """A node store that is slow: something happens while it writes the terms."""

    def __init__(self, meanwhile: Callable[[], None]) -> None:
        self._meanwhile = meanwhile
        self.terms = self

    def highest_reserved(self) -> int:
        return 0

    def reserve(self, _upto: int) -> None:
        self._meanwhile()

    def data_freshness(self) -> DataFreshness:
        return DataFreshness()

    def ports_with_guests(self) -> frozenset[str]:
        return frozenset()

    def has_failed_takeover(self) -> bool:
        return False

    def peer_macs(self) -> dict[str, bytes]:
        return {}

    def __getattr__(self, _name: str) -> Any:
        return lambda *_: None


class Monitor:
    """Notes the news that a webhook gets, and whether each message was signed."""

    def __init__(self) -> None:
        self.news: list[dict[str, Any]] = []
        self.signed: list[bool] = []

    def count(self, state: str, key: str) -> int:
        return sum((notice["state"], notice["key"]) == (state, key) for notice in self.news)

    def take(self, headers: Any, body: bytes) -> None:
        expected = hmac.new(KEY.encode(), headers["X-HSMX-Timestamp"].encode() + b"." + body, hashlib.sha256)
        self.signed.append(headers["X-HSMX-Signature"] == f"sha256={expected.hexdigest()}")
        self.news += json.loads(body)["news"]

    @contextlib.contextmanager
    def listening(self, where: Namespace, port: int) -> Iterator[None]:
        take = self.take

        class Handler(http.server.BaseHTTPRequestHandler):
            def do_POST(self) -> None:
                take(self.headers, self.rfile.read(int(self.headers["Content-Length"])))
                self.send_response(204)
                self.end_headers()

            def log_message(self, *_: Any) -> None: ...

        with http.server.HTTPServer(("", 0), Handler, bind_and_activate=False) as server:
            server.socket.close()
            server.socket = where.socket(socket.AF_INET, socket.SOCK_STREAM)
            server.socket.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            server.server_address = ("0.0.0.0", port)
            server.socket.bind(server.server_address)
            server.server_activate()
            thread = threading.Thread(target=server.serve_forever, args=(0.05,))
            thread.start()
            try:
                yield
            finally:
                server.shutdown()
                thread.join()


@contextmanager
def service_manager(gateway: Gateway) -> Iterator[None]:
    """Start the agent again when it has ended, once, as systemd does."""
    before = gateway.agent
    assert before is not None

    def start() -> None:
        before.wait()
        gateway.start_agent()

    thread = threading.Thread(target=start, daemon=True)
    thread.start()
    yield
    thread.join(TIMEOUT_S)
    gateway.wait_until_ready()
