"""Simulated sockets, with the methods of :class:`socket.socket` that the agent uses."""

import ctypes
import errno
import os
import socket
import struct
from collections import deque
from functools import lru_cache
from ipaddress import ip_address
from typing import TYPE_CHECKING, Self

from .bpf import Program, run_filter
from .linux import SOCKET
from .network import MTU, Interface
from .process import Descriptor, Process, get_process

if TYPE_CHECKING:
    from .machine import Machine

Endpoint = tuple[str, int]

#: A socket drops further packets while so many are unread.
MAX_UNREAD = 512
_ATTACH_FILTER = (socket.SOL_SOCKET, 26)
_DETACH_FILTER = (socket.SOL_SOCKET, 27)
_IGNORE_OUTGOING = (263, 23)
_ETH_ALL = 3


def build_error(number: int) -> OSError:
    return OSError(number, os.strerror(number))


class Socket(Descriptor):
    """A socket that receives packets. This base class sends them nowhere."""

    def __init__(self, machine: Machine, kind: int = 0) -> None:
        super().__init__()
        self.machine = machine
        self.scheduler = machine.scheduler
        self.stack = machine.stack
        self.packets: deque[tuple[bytes, object]] = deque()
        self._timeout_s = 0.0 if kind & SOCKET.SOCK_NONBLOCK else None
        self._options: dict[tuple[int, int], object] = {}
        self._filter: Program = ()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_error: object) -> None:
        self.close()

    def release(self, process: Process | None) -> None:
        was_closed = self.is_closed
        super().release(process)
        if self.is_closed and not was_closed:
            self.detach()

    def detach(self) -> None:
        """Stop receiving."""

    def settimeout(self, timeout_s: float | None) -> None:
        self._timeout_s = timeout_s

    def setblocking(self, is_blocking: bool) -> None:
        self._timeout_s = None if is_blocking else 0.0

    def setsockopt(self, level: int, option: int, value: object) -> None:
        self._options[level, option] = value
        if (level, option) == _ATTACH_FILTER and isinstance(value, bytes):
            length, pointer = struct.unpack("@HP", value)
            self._filter = list(struct.iter_unpack("=HBBI", ctypes.string_at(pointer, 8 * length)))
        elif (level, option) == _DETACH_FILTER:
            self._filter = ()

    def deliver(self, packet: bytes, sender: object = None) -> None:
        packet = run_filter(self._filter, packet) if self._filter else packet
        if packet and len(self.packets) < MAX_UNREAD:
            self.packets.append((packet, sender))

    def is_readable(self) -> bool:
        return bool(self.packets)

    def await_input(self, flags: int = 0) -> None:
        timeout_s = 0.0 if flags & socket.MSG_DONTWAIT else self._timeout_s
        if self.is_closed:
            raise build_error(errno.EBADF)
        if not self.scheduler.wait(self.is_readable, timeout_s):
            raise TimeoutError("timed out") if timeout_s else build_error(errno.EAGAIN)

    def recvfrom(self, size: int, flags: int = 0) -> tuple[bytes, object]:
        self.await_input(flags)
        packet, sender = self.packets.popleft()
        return packet[:size], sender

    def recv(self, size: int, flags: int = 0) -> bytes:
        return self.recvfrom(size, flags)[0]

    def recv_into(self, buffer: bytearray, size: int = 0, flags: int = 0) -> int:
        packet = self.recv(1 << 16, flags)
        start = packet[: len(buffer)]
        buffer[: len(start)] = start
        return len(packet if flags & socket.MSG_TRUNC else start)

    def recvmsg(self, *_sizes: int) -> None:
        raise build_error(errno.EAGAIN)

    def sendmsg(self, *_message: object) -> None:
        """Drop a router advertisement: no guest listens."""

    def sendto(self, data: bytes, *flags_and_address: object) -> int:
        return len(data)


class Stream(Socket):
    """One end of a Unix socket or a pipe, or a listening Unix socket."""

    def __init__(self, machine: Machine, kind: int = 0) -> None:
        super().__init__(machine, kind)
        self.other = self
        self.backlog: deque[Stream] = deque()
        self._buffer = bytearray()
        self._has_ended = False

    @classmethod
    def create_pair(cls, machine: Machine) -> tuple[Stream, Stream]:
        near = cls(machine)
        far = cls(machine)
        near.other = far
        far.other = near
        return near, far

    def bind(self, path: str) -> None:
        self.machine.resolve(path).touch()

    def listen(self, backlog: int) -> None:
        self.machine.listener = self

    def connect(self, path: str) -> None:
        raise build_error(errno.ECONNREFUSED)

    def accept(self) -> tuple[Stream, str]:
        self.await_input()
        if not self.backlog:
            raise build_error(errno.EINVAL)
        connection = self.backlog.popleft()
        get_process().own(connection)
        return connection, ""

    def getsockopt(self, level: int, option: int, size: int) -> bytes:
        """Return the caller's credentials, which are root's."""
        return bytes(size)

    def shutdown(self, how: int) -> None:
        self._has_ended |= how != socket.SHUT_WR
        self.other._has_ended |= how != socket.SHUT_RD

    def detach(self) -> None:
        self.shutdown(socket.SHUT_RDWR)
        for connection in self.backlog:
            connection.detach()

    def is_readable(self) -> bool:
        return self._has_ended or bool(self._buffer or self.backlog)

    def send(self, data: bytes, flags: int = 0) -> int:
        if self.is_closed or self.other.is_closed:
            raise build_error(errno.EPIPE)
        self.other._buffer += data
        return len(data)

    sendall = send

    def recv(self, size: int, flags: int = 0) -> bytes:
        self.await_input(flags)
        data = bytes(self._buffer[:size])
        del self._buffer[:size]
        return data

    def makefile(self, mode: str) -> Self:
        return self

    def readline(self, limit: int = -1) -> bytes:
        if not self.scheduler.wait(lambda: self._has_ended or b"\n" in self._buffer, self._timeout_s):
            raise TimeoutError("timed out")
        return self.recv(self._buffer.find(b"\n") + 1 or len(self._buffer))


class UdpSocket(Socket):
    def __init__(self, machine: Machine, kind: int) -> None:
        super().__init__(machine, kind)
        self._local: Endpoint = ("", self.number % 28000 + 32768)
        self._remote: Endpoint | None = None
        machine.udp_sockets.append(self)

    def detach(self) -> None:
        self.machine.udp_sockets.remove(self)

    def bind(self, address: Endpoint) -> None:
        if address[0] and not self.stack.is_local(pack_address(address[0])):
            raise build_error(errno.EADDRNOTAVAIL)
        self._local = (address[0], address[1] or self._local[1])

    def connect(self, address: Endpoint) -> None:
        self._remote = address

    def getpeername(self) -> Endpoint | None:
        return self._remote

    def getsockopt(self, level: int, option: int) -> int:
        """Return the path's MTU."""
        return MTU

    def send(self, data: bytes, flags: int = 0) -> int:
        return self.sendto(data, self._remote)

    def sendto(self, data: bytes, *flags_and_address: object) -> int:
        get_process()
        target = flags_and_address[-1]
        assert isinstance(target, tuple)
        if host := self.machine.find_host(target[0]):
            listeners = [
                other for other in host.udp_sockets if other._local == target and other._remote in (self._local, None)
            ]
            if listeners:
                min(listeners, key=lambda other: other._remote is None).deliver(data, self._local)
        return len(data)


class TcpSocket(Socket):
    """A test of a port. Every port of a gateway is open, and answers as PostgreSQL does."""

    def bind(self, address: Endpoint) -> None:
        if address[0] and not self.stack.is_local(pack_address(address[0])):
            raise build_error(errno.EADDRNOTAVAIL)

    def connect(self, address: Endpoint) -> None:
        if self.machine.find_host(address[0]) is None:
            raise build_error(errno.EHOSTUNREACH)

    def sendall(self, data: bytes) -> None:
        self.deliver(b"S")


class PacketSocket(Socket):
    """Sends and receives Ethernet frames: whole ones, or without the header if it is a datagram socket."""

    def __init__(self, machine: Machine, kind: int, protocol: int) -> None:
        super().__init__(machine, kind)
        self._has_header = kind & 0xF == socket.SOCK_RAW
        self._protocol = socket.ntohs(protocol)
        self._port = ""
        self.stack.taps.append(self._tap)

    def detach(self) -> None:
        self.stack.taps.remove(self._tap)

    def bind(self, address: Endpoint) -> None:
        self._get_interface(address[0])
        self._port, self._protocol = address

    def send(self, frame: bytes) -> int:
        return self.sendto(frame, (self._port, 0))

    def sendto(self, data: bytes, *flags_and_address: object) -> int:
        get_process()
        target = flags_and_address[-1]
        assert isinstance(target, tuple)
        interface = self._get_interface(target[0])
        header = b"" if self._has_header else target[4] + interface.mac + target[1].to_bytes(2)
        self.stack.send_frame(interface, header + data)
        return len(data)

    def _get_interface(self, name: str) -> Interface:
        if (interface := self.stack.find_interface(name)) is None:
            raise build_error(errno.ENODEV)
        return interface

    def _tap(self, interface: Interface, frame: bytes, is_outgoing: bool) -> None:
        name = (interface.parent or interface).name
        ethertype = int.from_bytes(frame[12:14])
        is_wanted = self._protocol == _ETH_ALL or (self._protocol == ethertype and not is_outgoing)
        if is_wanted and self._port in ("", name) and not (is_outgoing and _IGNORE_OUTGOING in self._options):
            direction = SOCKET.PACKET_OUTGOING if is_outgoing else SOCKET.PACKET_HOST
            self.deliver(frame if self._has_header else frame[14:], (name, ethertype, direction, 1, frame[6:12]))


@lru_cache(maxsize=256)
def pack_address(text: str) -> bytes:
    return ip_address(text).packed
