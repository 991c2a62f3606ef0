"""Watches PPPoE at the provider's port of a switch: which gateway was engaged there, and from when to when."""

import contextlib
import itertools
import select
import socket
import threading
import time
from dataclasses import dataclass
from types import TracebackType

from .concentrator import Concentrator
from .namespace import Namespace

_DISCOVERY = 0x8863
_SESSION = 0x8864
_PADI = 0x09
_PADT = 0xA7
_EVERYTHING = 0x0003
#: IPCP, Configure-Ack.
_ADDRESS_AGREED = b"\x80\x21\x02"


@dataclass
class Engagement:
    """A gateway's PPPoE connection, from its first discovery frame to its last frame before the PADT.

    :param mac: the gateway's.
    :param began: time.monotonic(), as all times here.
    :param session_at: when the first frame of a session was seen; None: there was none.
    :param up_at: when the provider agreed to the gateway's address.
    """

    mac: str
    began: float
    last: float
    session_at: float | None = None
    up_at: float | None = None
    ended: bool = False


class PPPoEWatch:
    """Captures PPPoE frames for the length of a ``with`` block."""

    def __init__(self, switch: Namespace, port: str, provider_mac: str) -> None:
        self.engagements: list[Engagement] = []
        self._provider = provider_mac
        self._socket = switch.socket(socket.AF_PACKET, socket.SOCK_RAW, socket.htons(_EVERYTHING))
        self._socket.bind((port, _EVERYTHING))
        self._socket.setblocking(False)
        self._stop = threading.Event()
        self._thread = threading.Thread(target=self._run, daemon=True)

    @classmethod
    def at(cls, provider: Concentrator) -> PPPoEWatch:
        """Return a capture on the provider's switch port."""
        return cls(provider.switch, f"{provider.lan}-provider", provider.mac())

    def __enter__(self) -> PPPoEWatch:
        self._thread.start()
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._stop.set()
        self._thread.join()
        self._socket.close()

    def overlaps(self) -> list[tuple[Engagement, Engagement]]:
        """Return the pairs of PPPoE connections of different gateways that overlapped in time."""
        engagements = list(self.engagements)
        return [
            (engagement, other)
            for engagement, other in itertools.combinations(engagements, 2)
            if engagement.mac != other.mac and engagement.began <= other.last and other.began <= engagement.last
        ]

    def _run(self) -> None:
        while not self._stop.is_set():
            if select.select([self._socket], [], [], 0.1)[0]:
                with contextlib.suppress(BlockingIOError):
                    while True:
                        self._take(self._socket.recv(2048), time.monotonic())

    def _take(self, frame: bytes, at: float) -> None:
        if len(frame) < 20 or (kind := int.from_bytes(frame[12:14], "big")) not in (_DISCOVERY, _SESSION):
            return
        to = frame[:6].hex(":")
        sender = frame[6:12].hex(":")
        code = frame[15]
        mac = to if sender == self._provider else sender
        running = next(
            (engagement for engagement in reversed(self.engagements) if engagement.mac == mac and not engagement.ended),
            None,
        )
        if kind == _SESSION and sender == mac and all(engagement.mac != mac for engagement in self.engagements):
            self.engagements.append(Engagement(mac, at, at, at))  # the session began before the capture
        elif kind == _DISCOVERY and code == _PADI:
            if running is None or running.session_at is not None:
                self.engagements.append(Engagement(mac, at, at))
            else:
                running.last = at
        elif running is not None:
            running.ended = (kind, code) == (_DISCOVERY, _PADT)
            if sender == mac and not running.ended:  # the other gateway may send the PADT in this one's name
                running.last = at
            if kind == _SESSION and running.session_at is None:
                running.session_at = at
            if sender == self._provider and frame[20:23] == _ADDRESS_AGREED and running.up_at is None:
                running.up_at = at
