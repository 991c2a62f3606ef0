"""Both ends of a telephone call, for the probe. They send numbered UDP packets to each other at a fixed rate."""

import contextlib
import os
import socket
import struct
import time
from collections.abc import Sequence
from typing import Any

from .namespace import Namespace

_PACKET = struct.Struct("!Q164x")  # as long as 20 ms of G.711 in RTP
#: A socket holds the packets of more than ten seconds of a fast stream, bytes.
_BUFFER = 16 << 20
_SO_SNDBUFFORCE = 32
_SO_RCVBUFFORCE = 33


class Voice:
    """Prints ``[sent, outward, inward]``: when each new pair of packets was sent, and the numbers that have arrived.

    The far end talks only to the address and port from which it heard the guest first. So a call is lost for good if
    the NAT gives it another port. Packets count from that first one on.
    """

    #: No packet wakes the probe. It reads them in batches, which costs much less.
    sockets: Sequence[Any] = ()

    def __init__(self, guest: Namespace, far: Namespace, address: str, interval_s: float) -> None:
        self.interval_s = interval_s
        family = socket.AF_INET6 if ":" in address else socket.AF_INET
        self._ends = self._guest, self._far = _open(guest, family), _open(far, family)
        self._far.bind((address, 0))
        self._targets = [self._far.getsockname()]
        self._count = 0
        self._sent: list[float] = []
        # A telephone has its own processor. A sender that waited for the gateways would skip the packets at risk.
        with contextlib.suppress(PermissionError):
            os.sched_setscheduler(0, os.SCHED_FIFO, os.sched_param(1))

    def turn(self, number: int) -> None:
        if len(self._targets) == 1:
            with contextlib.suppress(OSError):
                self._guest.sendto(b"", self._targets[0])
                self._targets.append(self._far.recvfrom(1)[1])
            return
        packet = _PACKET.pack(self._count)
        self._count += 1
        self._sent.append(round(time.monotonic(), 6))
        for end, target in zip(self._ends, self._targets, strict=True):
            with contextlib.suppress(OSError):  # without a route or a neighbour, the packet is lost
                end.sendto(packet, target)

    def read(self) -> list[list[Any]]:
        if len(self._targets) == 1:
            return []
        far_address, guest_address = self._targets
        sent, self._sent = self._sent, []
        return [[sent, _receive(self._far, guest_address), _receive(self._guest, far_address)]]


def _open(namespace: Namespace, family: int) -> socket.socket:
    """Open an end. It is not connected, so an ICMP error fails none of its later packets."""
    end = namespace.socket(family, socket.SOCK_DGRAM)
    for option in (_SO_SNDBUFFORCE, _SO_RCVBUFFORCE):
        end.setsockopt(socket.SOL_SOCKET, option, _BUFFER)
    end.setblocking(False)
    return end


def _receive(end: socket.socket, sender: object) -> list[int]:
    numbers: list[int] = []
    with contextlib.suppress(BlockingIOError):
        while True:
            packet, source = end.recvfrom(_PACKET.size)
            if source == sender and len(packet) == _PACKET.size:
                numbers += _PACKET.unpack(packet)
    return numbers
