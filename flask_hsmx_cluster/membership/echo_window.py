"""Finds out, during a join, whether heartbeats will get through. :func:`.check_heartbeats` judges the result."""

import socket
import threading
import time
from collections.abc import Mapping
from contextlib import nullcontext, suppress

from ..core.rpc.http_client import PeerRoute

#: Duration of the heartbeat port test and interval between its datagrams, in seconds.
ECHO_WINDOW_S = 0.6
ECHO_INTERVAL_S = 0.05


class EchoWindow:
    """Tests the heartbeat port by exchanging UDP datagrams with the peer for a short time.

    Both gateways run this test at the same time, over all links. Datagrams are sent from a different source port, so a
    firewall that admits only replies fails the test.

    :param routes: the route to the peer, by kind of link.
    :param port: the heartbeat port on both gateways.
    :param token: a value that both gateways share during pairing. Datagrams without it are ignored.
    """

    def __init__(self, routes: Mapping[str, PeerRoute], port: int, token: bytes) -> None:
        self._routes = dict(routes)
        self._port = port
        self._token = token
        self._heard: set[str] = set()
        self._listeners: dict[str, socket.socket] = {}
        self._threads: list[threading.Thread] = []

    def open(self) -> None:
        """Start listening. A link whose address cannot be bound counts as silent."""
        for kind, route in self._routes.items():
            listener = socket.socket(_get_address_family(route.local), socket.SOCK_DGRAM)
            try:
                listener.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
                listener.bind((route.local, self._port))
                listener.settimeout(ECHO_INTERVAL_S)
            except OSError:
                listener.close()
                continue
            self._listeners[kind] = listener

    def start(self, duration_s: float = ECHO_WINDOW_S) -> None:
        """Send and receive test datagrams in the background for the given number of seconds."""
        for kind in self._routes:
            thread = threading.Thread(
                target=self._exchange_datagrams, args=(kind, duration_s), name=f"echo {kind}", daemon=True
            )
            thread.start()
            self._threads.append(thread)

    def result(self) -> list[str]:
        """Wait until the test ends, and return the kinds of links over which the peer's datagrams arrived."""
        for thread in self._threads:
            thread.join(10)
        for listener in self._listeners.values():
            listener.close()
        return sorted(self._heard)

    def _exchange_datagrams(self, kind: str, duration_s: float) -> None:
        route = self._routes[kind]
        listener = self._listeners.get(kind)
        end = time.monotonic() + duration_s
        with listener or nullcontext(), socket.socket(_get_address_family(route.local), socket.SOCK_DGRAM) as sender:
            try:
                sender.bind((route.local, 0))
            except OSError:
                return
            while time.monotonic() < end:
                # If sending fails (no route, or a local firewall), the peer reports the link as silent.
                with suppress(OSError):
                    sender.sendto(self._token, (route.remote, self._port))
                self._listen(kind, route, listener)

    def _listen(self, kind: str, route: PeerRoute, listener: socket.socket | None) -> None:
        if listener is None:
            time.sleep(ECHO_INTERVAL_S)
            return
        until = time.monotonic() + ECHO_INTERVAL_S
        while time.monotonic() < until:
            try:
                data, source = listener.recvfrom(2048)
            except OSError:
                return
            if data == self._token and source[0] == route.remote:
                self._heard.add(kind)


def _get_address_family(address: str) -> socket.AddressFamily:
    return socket.AF_INET6 if ":" in address else socket.AF_INET
