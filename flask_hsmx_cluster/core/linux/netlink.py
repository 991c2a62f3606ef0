"""The kernel's routing netlink: one socket for requests, and one for notifications.

pyroute2's classes build and parse the messages. They are sent as prebuilt bytes on an open socket, which takes tens of
microseconds where a call through the library takes 0.4 to 0.9 ms. Only links and addresses have their own parsers: a
takeover begins with a link's message, and pyroute2 would take 0.2 s for a thousand addresses.

This module does not import pyroute2, so that a worker need not load it.
"""

import contextlib
import errno
import os
import socket
import struct
import sys
from collections.abc import Iterator, Mapping, Sequence
from typing import Any, NamedTuple

from ...errors import NetworkError, cause_of, cause_of_errno
from ..i18n.sentence import Sentence
from .packets import attach_filter

_HEADER = struct.Struct("=IHHII")
_ERROR = struct.Struct("=i")
_SEQUENCE = struct.Struct("=I")
#: Larger than any reply, but below malloc's mmap threshold.
_RECEIVE = 1 << 16
#: A small buffer for an acknowledgement or one route; the large buffer would make malloc resize the heap at each read.
_RECEIVE_ONE = 1 << 12
#: Multicast groups: links, IPv4 addresses, IPv6 addresses.
_GROUPS = 0x1 | 0x10 | 0x100
#: Messages per send. All their replies must fit into the socket's buffer.
_CHUNK = 128
_SOL_NETLINK = 270
_NETLINK_CAP_ACK = 10
_NETLINK_GET_STRICT_CHK = 12
#: These errors say nothing about whether the requested thing exists.
_PASSING_ERRORS = (errno.ENOMEM, errno.ENOBUFS, errno.EBUSY, errno.EAGAIN, errno.EINTR)
_SO_DETACH_FILTER = 27
# From linux/netlink.h, linux/rtnetlink.h, linux/if_link.h and linux/if_addr.h.
_ATTRIBUTE = struct.Struct("=HH")
_ADDRESS = struct.Struct("=BBBBI")
_LINK = struct.Struct("=BxHiII")
_IFLA_ADDRESS = 1
_IFLA_IFNAME = 3
_IFLA_MTU = 4
_IFLA_LINKINFO = 18
_IFLA_INFO_KIND = 1
_IFLA_INFO_SLAVE_KIND = 4
_IFF_UP = 0x1
_IFF_LOOPBACK = 0x8
_IFF_LOWER_UP = 0x10000
_LIFETIMES = struct.Struct("=II")
_IFA_ADDRESS = 1
_IFA_LOCAL = 2
_IFA_CACHEINFO = 6
_IFA_F_PERMANENT = 0x80
_FOREVER = 0xFFFFFFFF
NLM_F_REQUEST = 0x1
NLM_F_ACK = 0x4
NLM_F_DUMP = 0x300
NLMSG_ERROR = 2
NLMSG_DONE = 3
_RTM_GETLINK = 18
_RTM_NEWADDR = 20
_RTM_GETADDR = 22

#: The values of a message's attributes, by their type.
Attributes = dict[int, bytes]


class KernelAddress(NamedTuple):
    """An address in the kernel.

    :param device: interface index.
    :param valid_s: remaining lifetime; None if permanent.
    :param peer: the remote end of a point-to-point address.
    """

    device: int
    address: str
    prefixlen: int
    valid_s: int | None
    peer: str = ""

    def __str__(self) -> str:
        return f"{self.address}/{self.prefixlen}"


class KernelLink(NamedTuple):
    """A network interface in the kernel.

    :param device: interface index.
    :param mac: b"" if it has none.
    :param carrier: it is up and has a link.
    :param part_of: the kind of its master device, such as "bridge" or "bond", or "".
    :param kind: such as "macvlan", or "loopback". A network card is "ethernet".
    """

    device: int
    name: str
    mac: bytes
    carrier: bool
    part_of: str = ""
    is_up: bool = True
    kind: str = "ethernet"
    mtu: int = 0


def encode(
    message_class: Any, kind: int, header_flags: int, attributes: Mapping[str, object], **fields: int
) -> bytearray:
    """Return a request of one of pyroute2's classes, ready to be sent any number of times. None is left out."""
    message = message_class()
    message.update(fields, attrs=[(name, value) for name, value in attributes.items() if value is not None])
    message["header"].update(type=kind, flags=header_flags | NLM_F_REQUEST)
    message.encode()
    return bytearray(message.data)


def decode(message_class: Any, body: memoryview) -> Any:
    """Return the body of a reply as an object of one of pyroute2's classes."""
    message = message_class(pack_request(0, 0, bytes(body)))
    message.decode()
    return message


def pack_request(kind: int, flags: int, body: bytes) -> bytearray:
    """Return a request with a body that the caller has packed."""
    return bytearray(_HEADER.pack(_HEADER.size + len(body), kind, flags | NLM_F_REQUEST, 0, 0) + body)


def pack_attribute(kind: int, value: bytes) -> bytes:
    """Return an attribute with its header and padding."""
    return _ATTRIBUTE.pack(_ATTRIBUTE.size + len(value), kind) + value + bytes(-len(value) % 4)


def get_address_family(address: bytes) -> int:
    """Return the address family of a packed address."""
    return socket.AF_INET if len(address) == 4 else socket.AF_INET6


def split_messages(data: bytes) -> Iterator[tuple[int, int, memoryview]]:
    """Yield (type, sequence number, body) of each netlink message in a datagram."""
    view = memoryview(data)
    offset = 0
    while offset + 16 <= len(view):
        length, kind, _flags, sequence, _pid = _HEADER.unpack_from(view, offset)
        if length < 16 or offset + length > len(view):
            return
        yield kind, sequence, view[offset + 16 : offset + length]
        offset += (length + 3) & ~3


@contextlib.contextmanager
def report_silent_kernel() -> Iterator[None]:
    """Raise :class:`NetworkError` for an error of a netlink socket."""
    try:
        yield
    except OSError as error:
        raise NetworkError(
            Sentence("The kernel did not answer a netlink request: %(error)s", error=cause_of(error))
        ) from error


class RequestSocket:
    """Sends requests and waits for the kernel's reply. Not thread-safe."""

    def __init__(self, protocol: int = 0) -> None:
        """:param protocol: the netlink family. The default is ``NETLINK_ROUTE``."""
        self._socket = socket.socket(socket.AF_NETLINK, socket.SOCK_RAW, protocol)
        self._socket.setsockopt(_SOL_NETLINK, _NETLINK_CAP_ACK, 1)
        self._socket.bind((0, 0))
        self._socket.settimeout(2.0)
        self._sequence = 0

    def close(self) -> None:
        self._socket.close()

    def enable_filters(self) -> None:
        """Let the kernel filter each dump by the fields of its request."""
        self._socket.setsockopt(_SOL_NETLINK, _NETLINK_GET_STRICT_CHK, 1)

    def transact(self, batch: Sequence[bytearray], tolerate: frozenset[int] = frozenset()) -> int:
        """Send prebuilt messages in one batch and wait until the kernel has processed them.

        :param tolerate: errno values to ignore.
        :return: the number of ignored errors.
        :raises NetworkError: the kernel refused a message, or did not answer within 2 s.
        """
        refusals = self.attempt(batch)
        if failed := set(refusals.values()) - tolerate:
            raise NetworkError(
                Sentence("The kernel rejected an address: %(why)s", why=cause_of_errno(failed.pop())),
                Sentence("Check that the agent has CAP_NET_ADMIN and that the interface exists."),
            )
        return len(refusals)

    def attempt(self, batch: Sequence[bytearray]) -> dict[int, int]:
        """Send prebuilt messages in one batch; return the errno of each rejected message by its position.

        Only the last message of a chunk requests an acknowledgement, since errors are always reported.

        :raises NetworkError: the kernel did not answer within 2 s.
        """
        with report_silent_kernel():
            return {
                at + place: number
                for at in range(0, len(batch), _CHUNK)
                for place, number in self._send_chunk(batch[at : at + _CHUNK]).items()
            }

    def _send_chunk(self, chunk: Sequence[bytearray]) -> dict[int, int]:
        if self._sequence > 0x7FFFFFFF - len(chunk):
            self._sequence = 0
        first = self._sequence + 1
        last = self._sequence = self._sequence + len(chunk)
        for sequence, message in enumerate(chunk, first):
            _SEQUENCE.pack_into(message, 8, sequence)
        chunk[-1][6] |= NLM_F_ACK
        errors: dict[int, int] = {}
        try:
            self._socket.send(b"".join(chunk))
            while True:
                for kind, sequence, body in split_messages(self._socket.recv(_RECEIVE_ONE)):
                    if kind == NLMSG_ERROR and first <= sequence <= last:
                        if number := -_ERROR.unpack_from(body)[0]:
                            errors[sequence - first] = number
                        if sequence == last:
                            return errors
        finally:
            chunk[-1][6] &= ~NLM_F_ACK

    def carriers(self) -> dict[str, KernelLink]:
        """Return all ports by name."""
        return {link.name: link for link in self.links()}

    def links(self) -> list[KernelLink]:
        bodies = self.query(pack_request(_RTM_GETLINK, NLM_F_DUMP, bytes(_LINK.size)), may_refuse=False)
        return list(filter(None, map(parse_link, bodies)))

    def addresses(self) -> list[KernelAddress]:
        bodies = self.query(pack_request(_RTM_GETADDR, NLM_F_DUMP, bytes(_ADDRESS.size)), may_refuse=False)
        return list(filter(None, map(parse_address, bodies)))

    def query(self, request: bytearray, may_refuse: bool = True) -> list[memoryview]:
        """Return all of :meth:`stream` at once."""
        return list(self.stream(request, may_refuse))

    def stream(self, request: bytearray, may_refuse: bool = True) -> Iterator[memoryview]:
        """Yield the bodies of the replies to a request; none if the kernel refuses it.

        :raises NetworkError: the kernel could not answer, or refused although it may not.
        """
        self._sequence = (self._sequence + 1) & 0x7FFFFFFF
        _SEQUENCE.pack_into(request, 8, self._sequence)
        is_dump = _HEADER.unpack_from(request)[2] & NLM_F_DUMP
        with report_silent_kernel():
            self._socket.send(request)
            while True:
                for kind, sequence, body in split_messages(self._socket.recv(_RECEIVE if is_dump else _RECEIVE_ONE)):
                    if sequence != self._sequence:
                        continue
                    if kind == NLMSG_ERROR and not may_refuse:
                        raise NetworkError(Sentence("The kernel refused to list its interfaces or addresses."))
                    if kind in (NLMSG_ERROR, NLMSG_DONE):
                        if (number := -_ERROR.unpack_from(body)[0]) in _PASSING_ERRORS:
                            raise OSError(number, os.strerror(number))
                        return
                    yield body
                    if not is_dump:
                        return


def parse_link(body: memoryview) -> KernelLink | None:
    """Parse a link message. Return None for a bridge's messages, which report membership instead of carrier."""
    family, _type, index, flags, _change = _LINK.unpack_from(body)
    if family != socket.AF_UNSPEC:
        return None
    attrs = parse_attributes(body[_LINK.size :])
    info = parse_attributes(memoryview(attrs.get(_IFLA_LINKINFO, b"")))
    name, kind, master = (
        text.rstrip(b"\0").decode(errors="replace")
        for text in (attrs.get(_IFLA_IFNAME, b""), info.get(_IFLA_INFO_KIND, b""), info.get(_IFLA_INFO_SLAVE_KIND, b""))
    )
    return KernelLink(
        index,
        name,
        mac=attrs.get(_IFLA_ADDRESS, b""),
        carrier=bool(flags & _IFF_UP and flags & _IFF_LOWER_UP),
        part_of="" if master == "vrf" else master,  # a VRF's ports keep their addresses
        is_up=bool(flags & _IFF_UP),
        kind="loopback" if flags & _IFF_LOOPBACK else kind or "ethernet",
        mtu=int.from_bytes(attrs.get(_IFLA_MTU, b""), sys.byteorder),
    )


def parse_address(body: memoryview) -> KernelAddress | None:
    """Parse an address message; None if it is malformed."""
    family, prefixlen, _flags, _scope, index = _ADDRESS.unpack_from(body)
    attrs = parse_attributes(body[_ADDRESS.size :])
    try:
        local = attrs.get(_IFA_LOCAL) or attrs[_IFA_ADDRESS]
        text = socket.inet_ntop(family, local)
        peer = "" if attrs.get(_IFA_ADDRESS, local) == local else socket.inet_ntop(family, attrs[_IFA_ADDRESS])
    except KeyError, ValueError, OSError:
        return None
    _preferred, valid = _LIFETIMES.unpack_from(attrs.get(_IFA_CACHEINFO, b"\xff" * 8))
    return KernelAddress(index, text, prefixlen, None if valid == _FOREVER else valid, peer)


def parse_list(data: bytes) -> Iterator[Attributes]:
    """Yield the attributes of each item in a nested list."""
    return (parse_attributes(item) for _kind, item in split_attributes(data))


def parse_attributes(body: bytes | memoryview) -> dict[int, bytes]:
    """Return a message's attributes by type. Nested attributes stay unparsed."""
    return dict(split_attributes(body))


def split_attributes(body: bytes | memoryview) -> Iterator[tuple[int, bytes]]:
    """Yield each attribute's type and value. The entries of a list all have the same type."""
    offset = 0
    while offset + 4 <= len(body):
        length, kind = _ATTRIBUTE.unpack_from(body, offset)
        if length < 4 or offset + length > len(body):
            break
        yield kind & 0x3FFF, bytes(body[offset + 4 : offset + length])
        offset += (length + 3) & ~3


class MonitorSocket:
    """Receives carrier and address changes without blocking. A lost event sets :attr:`overrun`."""

    def __init__(self) -> None:
        self._socket = socket.socket(socket.AF_NETLINK, socket.SOCK_RAW | socket.SOCK_NONBLOCK, socket.NETLINK_ROUTE)
        self._socket.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 1 << 20)
        self._socket.bind((0, _GROUPS))
        self.overrun = False

    def fileno(self) -> int:
        return self._socket.fileno()

    def close(self) -> None:
        self._socket.close()

    def watch_added_addresses(self, on: bool) -> None:
        """Receive all added addresses, or only permanent ones: the kernel reports each renewal as an addition."""
        if on:
            # Detaching fails harmlessly if no filter is attached.
            with contextlib.suppress(OSError):
                self._socket.setsockopt(socket.SOL_SOCKET, _SO_DETACH_FILTER, 0)
            return
        kind = int.from_bytes(struct.pack("=H", _RTM_NEWADDR), "big")  # BPF loads are big-endian
        program = (
            (0x28, 0, 0, 4),  # load the message's type
            (0x15, 0, 3, kind),  # not RTM_NEWADDR: accept
            (0x30, 0, 0, _HEADER.size + 2),  # load its flags
            (0x45, 1, 0, _IFA_F_PERMANENT),  # accept
            (0x06, 0, 0, 0),  # drop
            (0x06, 0, 0, 0xFFFFFFFF),  # accept
        )
        attach_filter(self._socket, program)

    def receive(self) -> list[tuple[int, int, memoryview]]:
        """Return the pending messages of at most 64 datagrams."""
        pending: list[tuple[int, int, memoryview]] = []
        for _ in range(64):
            try:
                pending.extend(split_messages(self._socket.recv(_RECEIVE)))
            except BlockingIOError:
                break
            except OSError:  # ENOBUFS: events were lost; the caller rereads the state
                self.overrun = True
                break
        return pending
