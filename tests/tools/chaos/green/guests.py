"""Two guests, one behind the virtual IP and one in a guest network, and the server outside that they use."""

from __future__ import annotations

import contextlib
import socket
import threading
import time
from dataclasses import dataclass

from sample_app.lab import Lab

#: Several full packets, so that a wrong MTU shows.
_PAGE = bytes(20_000)
_PORT = 8080
_TIMEOUT_S = 2.0
#: The kernel delays an answer by proxy ARP for up to 0.8 s.
_LATE_ARP_S = 1.0


@dataclass(frozen=True)
class Guest:
    port: str
    address: str
    router: str


LOBBY = Guest("lan0", "10.0.0.50", Lab.virtual_ip)
ROOM = Guest("lan1", "10.5.255.50", "10.5.0.1")
ROOMS = "10.5.0.0/16"


class Guests:
    """Serves the outside until :meth:`close`. The outside answers only what a gateway has masqueraded."""

    def __init__(self, lab: Lab) -> None:
        self._lab = lab
        lab.router.ip(f"rule add from {lab.outside} to 10.0.0.0/8 blackhole")
        lab.client.ip(
            f"route add default via {ROOM.router} dev {ROOM.port} table 5", f"rule add from {ROOM.address} lookup 5"
        )
        # The client acts as two devices. Like many phones, they believe the last answer to an ARP request.
        lab.client.sysctl({"net/ipv4/conf/all/arp_ignore": 1, "net/ipv4/conf/all/arp_announce": 2})
        lab.client.sysctl({f"net/ipv4/neigh/{guest.port}/locktime": 0 for guest in (LOBBY, ROOM)})
        with lab.router.entered():
            self._server = socket.create_server((lab.outside, _PORT))
        self._thread = threading.Thread(target=self._serve, daemon=True)
        self._thread.start()

    def close(self) -> None:
        self._server.shutdown(socket.SHUT_RDWR)
        self._thread.join()
        self._server.close()

    def find_complaints(self) -> list[str]:
        """Return what does not work, for guests who were there already or else for guests who arrive now."""
        if complaints := self._browse():
            return complaints
        self._lab.client.ip(*(f"neigh flush dev {guest.port}" for guest in (LOBBY, ROOM)))
        self._browse()
        time.sleep(_LATE_ARP_S)
        return self._browse()

    def _browse(self) -> list[str]:
        complaints = []
        for guest in (LOBBY, ROOM):
            if not self._fetches(guest, (self._lab.outside, _PORT), len(_PAGE)):
                complaints.append(f"guests on {guest.port} are offline")
            elif not self._fetches(guest, (guest.router, 80), 0):  # where their DNS server and portal are
                complaints.append(f"guests on {guest.port} do not reach their router")
        return complaints

    def _fetches(self, guest: Guest, server: tuple[str, int], size: int) -> bool:
        with self._lab.client.socket(socket.AF_INET, socket.SOCK_STREAM) as connection:
            connection.settimeout(_TIMEOUT_S)
            try:
                connection.bind((guest.address, 0))
                connection.connect(server)
                with connection.makefile("rb") as answer:
                    return len(answer.read(size)) == size
            except OSError:
                return False

    def _serve(self) -> None:
        while True:
            try:
                connection, _ = self._server.accept()
            except OSError:
                return
            with connection, contextlib.suppress(OSError):
                connection.settimeout(_TIMEOUT_S)
                connection.sendall(_PAGE)
