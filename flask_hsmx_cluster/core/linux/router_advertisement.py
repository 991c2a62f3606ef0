"""Router advertisements (RFC 4861, DNS servers by RFC 8106), and the socket that sends them.

Guests identify a router by its link-local address. Both gateways share one per port, and only the active gateway leases
it. The kernel only sends from addresses that it has, so advertisements stop when the lease expires.
"""

import contextlib
import hashlib
import socket
import struct
from dataclasses import dataclass
from ipaddress import IPv6Address, IPv6Interface, IPv6Network

from ...errors import NetworkError, cause_of
from ..i18n.sentence import Sentence

#: The router lifetime is three times the longest advertisement interval (RFC 4861).
ROUTER_LIFETIME_S = 1800
#: Preferred and valid lifetime of a prefix (RFC 9096).
PREFERRED_LIFETIME_S = 2700
VALID_LIFETIME_S = 5400
HOP_LIMIT = 64
#: Messages read per loop iteration.
MESSAGES_PER_TURN = 16

_ALL_NODES = "ff02::1"
_ALL_ROUTERS = "ff02::2"
_SOLICITATION = 133
_ADVERTISEMENT = 134
_HEAD = struct.Struct("!BBHBBHII")
_SOURCE = struct.Struct("!BB6s")
_PREFIX = struct.Struct("!BBBBIII16s")
_DNS = struct.Struct("!BBHI")
_PKTINFO = struct.Struct("=16sI")
_ICMP6_FILTER = 1
_IPV6_MULTICAST_ALL = 29
#: An ICMPv6 filter: each set bit blocks one message type.
_ONLY_ROUTERS = struct.pack(
    "=8I",
    *(0xFFFFFFFF & ~((1 << _SOLICITATION % 32 | 1 << _ADVERTISEMENT % 32) if word == 4 else 0) for word in range(8)),
)


@dataclass(frozen=True)
class Prefix:
    """An advertised network.

    :param autonomous: guests configure their own addresses (SLAAC).
    :param ended: deprecated; guests use it for no new connections.
    """

    network: IPv6Network
    autonomous: bool
    ended: bool = False


@dataclass(frozen=True)
class Advertisement:
    """The content of a port's router advertisements. ``managed`` and ``other`` are the M and O flags for DHCPv6."""

    prefixes: tuple[Prefix, ...] = ()
    managed: bool = False
    other: bool = False
    dns: tuple[IPv6Address, ...] = ()


@dataclass(frozen=True)
class Solicitation:
    """A router solicitation, received on the interface ``index``."""

    index: int


@dataclass(frozen=True)
class OtherRouter:
    """Another router's advertisement. ``lifetime_s`` is 0 if it is not a default router."""

    index: int
    address: str
    lifetime_s: int


def derive_link_local(cluster_id: str, port: str) -> IPv6Interface:
    """Derive a port's shared link-local address, which is the same on both gateways."""
    digest = hashlib.sha256(f"{cluster_id} {port} link-local".encode()).digest()
    return IPv6Interface((b"\xfe\x80" + bytes(6) + digest[:8], 64))


def encode(content: Advertisement, mac: bytes, lifetime_s: int) -> bytes:
    """Encode an advertisement as ICMPv6. The kernel adds the checksum.

    :param mac: the MAC of the device that carries the source address.
    :param lifetime_s: lifetime of the default route and the DNS servers; 0 withdraws both.
    """
    flags = 0x80 * content.managed | 0x40 * content.other
    parts = [
        _HEAD.pack(_ADVERTISEMENT, 0, 0, HOP_LIMIT, flags, lifetime_s, 0, 0),
        _SOURCE.pack(1, 1, mac),
        *(
            _PREFIX.pack(
                3,
                4,
                prefix.network.prefixlen,
                0x80 | 0x40 * prefix.autonomous,
                VALID_LIFETIME_S,
                0 if prefix.ended else PREFERRED_LIFETIME_S,
                0,
                prefix.network.network_address.packed,
            )
            for prefix in content.prefixes
        ),
    ]
    if content.dns:
        parts += [_DNS.pack(25, 1 + 2 * len(content.dns), 0, lifetime_s), *(server.packed for server in content.dns)]
    return b"".join(parts)


class AdvertisingSocket:
    """Sends and receives router solicitations and advertisements on all ports.

    :raises NetworkError: CAP_NET_RAW is missing, or the kernel has no IPv6.
    """

    def __init__(self) -> None:
        try:
            self._socket = socket.socket(socket.AF_INET6, socket.SOCK_RAW | socket.SOCK_NONBLOCK, socket.IPPROTO_ICMPV6)
        except OSError as error:
            raise NetworkError(
                Sentence("An ICMPv6 socket cannot be opened: %(why)s", why=cause_of(error)),
                Sentence("The agent needs CAP_NET_RAW."),
            ) from error
        self._socket.setsockopt(socket.IPPROTO_ICMPV6, _ICMP6_FILTER, _ONLY_ROUTERS)
        for option, value in (
            (socket.IPV6_RECVPKTINFO, 1),
            (socket.IPV6_RECVHOPLIMIT, 1),
            (socket.IPV6_MULTICAST_HOPS, 255),
            (socket.IPV6_MULTICAST_LOOP, 0),
            (_IPV6_MULTICAST_ALL, 0),
        ):
            self._socket.setsockopt(socket.IPPROTO_IPV6, option, value)

    def fileno(self) -> int:
        return self._socket.fileno()

    def close(self) -> None:
        self._socket.close()

    def listen(self, index: int) -> None:
        """Join the router multicast groups on a port, unless the port is missing or has no IPv6."""
        for group in (_ALL_ROUTERS, _ALL_NODES):
            with contextlib.suppress(OSError):
                self._socket.setsockopt(
                    socket.IPPROTO_IPV6,
                    socket.IPV6_JOIN_GROUP,
                    socket.inet_pton(socket.AF_INET6, group) + struct.pack("=I", index),
                )

    def solicit(self, index: int) -> None:
        """Send a router solicitation."""
        with contextlib.suppress(OSError):
            self._socket.sendto(bytes((_SOLICITATION, *bytes(7))), (_ALL_ROUTERS, 0, 0, index))

    def send(self, message: bytes, source: IPv6Address, index: int) -> str:
        """Send to all nodes on a port; return the error, or ""."""
        control = [(socket.IPPROTO_IPV6, socket.IPV6_PKTINFO, _PKTINFO.pack(source.packed, index))]
        try:
            self._socket.sendmsg([message], control, 0, (_ALL_NODES, 0, 0, index))
        except OSError as error:
            return cause_of(error)
        return ""

    def receive(self) -> list[Solicitation | OtherRouter]:
        """Return at most :data:`MESSAGES_PER_TURN` pending messages, skipping malformed ones."""
        received: list[Solicitation | OtherRouter] = []
        for _ in range(MESSAGES_PER_TURN):
            try:
                data, ancillary, _flags, sender = self._socket.recvmsg(64, 128)
            except OSError:
                break
            control = {kind: value for _level, kind, value in ancillary}
            if control.get(socket.IPV6_HOPLIMIT) != struct.pack("=i", 255):
                continue  # ignore a message that was routed here from another network
            _address, index = _PKTINFO.unpack(control.get(socket.IPV6_PKTINFO, bytes(_PKTINFO.size)))
            if message := parse(data, sender[0].partition("%")[0], index):
                received.append(message)
        return received


def parse(data: bytes, sender: str, index: int) -> Solicitation | OtherRouter | None:
    """Parse an ICMPv6 message; None if it is malformed or irrelevant."""
    if len(data) >= 8 and data[:2] == bytes((_SOLICITATION, 0)):
        return Solicitation(index)
    if len(data) >= _HEAD.size and data[:2] == bytes((_ADVERTISEMENT, 0)) and IPv6Address(sender).is_link_local:
        return OtherRouter(index, sender, int.from_bytes(data[6:8], "big"))
    return None
