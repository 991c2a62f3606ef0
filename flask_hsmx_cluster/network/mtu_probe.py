"""Probes of many sizes over one path, to find the largest packet that arrives. Sizes count as an MTU does."""

from __future__ import annotations

import fcntl
import socket
import struct
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass

#: IEEE 802 local experimental EtherType 2. Heartbeats have the first, so their socket hears no probe.
ETHERTYPE = 0x88B6
#: What switches, tunnels and PPPoE commonly pass, bytes; the last one passes wherever a heartbeat does.
SIZES = (9000, 4000, 1500, 1492, 1450, 1400, 1280, 1000, 576, 128)
#: The probe that fills the MTU is sent this often: a lost packet is no black hole.
COPIES = 4
LARGEST = 65535
#: Packets that a listener reads at most: a guest may flood it.
MOST_READ = 256

_SIOCGIFMTU = 0x8921
_IFREQ = struct.Struct("16si20x")
#: Level, then the kernel's options MTU_DISCOVER and MTU.
_IPV4, _IPV6 = (socket.IPPROTO_IP, 10, 14), (socket.IPPROTO_IPV6, 23, 24)
_DONT_FRAGMENT = 2


@dataclass(frozen=True)
class OverUdp:
    """Probes to the heartbeat's UDP port, which firewalls let through.

    They come from another source port than heartbeats, so the heartbeat's connected socket hears none.
    """

    port: str
    local: str
    remote: str
    udp_port: int

    @property
    def headers(self) -> int:
        return 48 if ":" in self.local else 28

    def send(self, token: bytes) -> int:
        """Send the probes, and return the MTU. A router that has reported a smaller one is heeded."""
        level, discover, mtu_option = _IPV6 if ":" in self.local else _IPV4
        with self._bound(0) as sender:
            sender.setsockopt(level, discover, _DONT_FRAGMENT)
            sender.connect((self.remote, self.udp_port))
            return _send(sender, sender.getpeername(), token, sender.getsockopt(level, mtu_option), self.headers)

    @contextmanager
    def listener(self) -> Iterator[socket.socket]:
        with self._bound(self.udp_port) as listener:
            yield listener

    @contextmanager
    def _bound(self, udp_port: int) -> Iterator[socket.socket]:
        with socket.socket(socket.AF_INET6 if ":" in self.local else socket.AF_INET, socket.SOCK_DGRAM) as one:
            one.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, bool(udp_port))
            one.setsockopt(socket.SOL_SOCKET, socket.SO_BINDTODEVICE, self.port.encode() + b"\0")
            one.bind((self.local, udp_port))
            yield one


@dataclass(frozen=True)
class OverEthernet:
    """Probes to the other gateway's MAC, on a port that needs no address."""

    port: str
    mac: str
    headers = 0

    def send(self, token: bytes) -> int:
        """Send the probes, and return the MTU."""
        with socket.socket(socket.AF_PACKET, socket.SOCK_DGRAM, 0) as sender:
            _, mtu = _IFREQ.unpack(fcntl.ioctl(sender, _SIOCGIFMTU, _IFREQ.pack(self.port.encode(), 0)))
            to = (self.port, ETHERTYPE, 0, 0, bytes.fromhex(self.mac.replace(":", "")))
            return _send(sender, to, token, mtu, self.headers)

    @contextmanager
    def listener(self) -> Iterator[socket.socket]:
        with socket.socket(socket.AF_PACKET, socket.SOCK_DGRAM, 0) as listener:
            listener.bind((self.port, ETHERTYPE))
            yield listener


Probe = OverUdp | OverEthernet


def largest(listener: socket.socket, token: bytes, mtu: int, headers: int, deadline: float) -> int:
    """Return the size of the largest probe that has arrived; 0 if none has.

    :param mtu: the sender's; nothing larger is waited for.
    :param deadline: by :func:`time.monotonic`. What is there by then is read, however late it is.
    """
    found, beginning = 0, bytearray(len(token))
    with suppress(OSError):
        for _ in range(MOST_READ):
            listener.settimeout(max(0.0, deadline - time.monotonic()))
            size = listener.recv_into(beginning, 0, socket.MSG_TRUNC) + headers
            if beginning == token:
                found = max(found, size)
            if found >= mtu:
                return mtu
    return found


def _send(sender: socket.socket, to: tuple[object, ...], token: bytes, mtu: int, headers: int) -> int:
    mtu = min(mtu, LARGEST)
    # The largest go first: a queue that runs full must not look like a black hole.
    for size in [mtu] * COPIES + [size for size in SIZES if size < mtu]:
        with suppress(OSError):  # it does not arrive, and that is the finding
            sender.sendto(token.ljust(size - headers, b"\0"), socket.MSG_DONTWAIT, to)
    return mtu
