"""The nftables table in which the kernel notes guests' new connections. It changes no packet.

A TCP connection counts as served when the guest acknowledges a SYN-ACK that was forwarded from outside. Only that
acknowledgement shows that the answer has reached the guest. A ping has none, so it can only be bad news.

The rules use no connection tracking, because that would switch it on at a site that has none. The sets are bounded, and
are read over netlink, because starting ``nft`` every second would cost a hundred times as much.
"""

from __future__ import annotations

import logging
import socket
from collections.abc import Iterator, Sequence
from functools import cached_property
from ipaddress import ip_address
from typing import Literal, NamedTuple

from pyroute2.netlink import NETLINK_NETFILTER

from ..core.linux import nftables
from ..core.linux.clock import boot_time_s
from ..core.linux.netlink import (
    NLM_F_DUMP,
    RequestSocket,
    pack_attribute,
    pack_request,
    parse_attributes,
    split_attributes,
)
from ..core.linux.virtual_mac import device_name
from ..core.logs import FailureLog
from .model import OUTSIDE, GuestInternetPath

TABLE = "hsmx_traffic"
#: Seconds for which the kernel remembers an unanswered attempt, and a guest who got an answer.
ATTEMPT_MEMORY_S = 8
ANSWER_MEMORY_S = 60
#: Seconds between attempts to install a table that ``nft`` has refused.
RETRY_INTERVAL_S = 30.0
#: Destinations that do not lead to the internet: private, link-local and multicast addresses.
_INSIDE = {
    4: ("10.0.0.0/8", "169.254.0.0/16", "172.16.0.0/12", "192.168.0.0/16", "224.0.0.0/3"),
    6: ("fc00::/6",),
}
_SYN = "tcp flags & (syn | ack) == syn"
_SYN_ACK = "tcp flags & (syn | ack) == syn | ack"
_ACK = "tcp flags & (syn | rst | ack) == ack"
_VIA_MASTER = 'meta iifkind { "bridge", "bond" }'
#: Stands for a ping. With ``icmp`` in the same rule, ``nft`` would list its key in a form that it cannot load again.
_NOT_TCP = "meta l4proto != tcp"
# From linux/netfilter.h and linux/netfilter/nf_tables.h.
_GET_RULES = 0xA07
_GET_ELEMENTS = 0xA0D
_GET_OBJECTS = 0xA13
_INET_FAMILY = bytes((1, 0, 0, 0))
_TABLE_NAME = 1
_NAME = 2
_ELEMENTS = 3
_COUNTS = 4
_PACKETS = 2
_KEY = 1
_EXPIRATION = 5
_VALUE = 1


class Guest(NamedTuple):
    """A guest's use of TCP or of pings. They are kept apart, because a portal may let only pings through.

    :param is_local: the guest pings the gateway itself, or connects to it. A site may ignore that on purpose.
    """

    address: bytes
    pings: bool = False
    is_local: bool = False


class TrafficTable:
    """Keeps the table in the kernel, and reads it. Networks are named by their position. Not thread-safe.

    Times are seconds on the boot clock. A read raises ``NetworkError`` if the kernel does not answer.
    """

    def __init__(self) -> None:
        self._paths: Sequence[GuestInternetPath] | None = None
        self._retry_at = 0.0
        self._trouble = FailureLog(logging.getLogger(__name__), "Guests' traffic is observed again", logging.WARNING)
        self._counters: dict[bytes, int] = {}

    @cached_property
    def _requests(self) -> RequestSocket:
        return RequestSocket(NETLINK_NETFILTER)

    def close(self) -> None:
        self._requests.close()

    def maintain(self, paths: Sequence[GuestInternetPath]) -> bool:
        """Install, restore or remove the table. Return whether it has observed these paths since the last call."""
        exists = bool(self._dump(_GET_RULES, "arriving"))
        if paths == self._paths and exists == bool(paths):
            return exists
        self._paths = None
        if not paths and not exists:
            self._paths = paths
        elif boot_time_s() >= self._retry_at:
            self._retry_at = boot_time_s() + RETRY_INTERVAL_S
            try:
                nftables.replace_table(TABLE, render_table(paths))
            except nftables.ToolFailed as error:
                self._trouble.failed(f"Guests' traffic cannot be observed: {error}")
            else:
                self._trouble.over()
                self._paths = paths
                self._retry_at = 0.0
        return False

    def read_changes(self) -> tuple[set[int], set[int]]:
        """Return the networks in which a guest was served since the last call, and those in which one has tried."""
        objects = (parse_attributes(reply[len(_INET_FAMILY) :]) for reply in self._dump(_GET_OBJECTS))
        counters = {one[_NAME]: int.from_bytes(parse_attributes(memoryview(one[_COUNTS]))[_PACKETS]) for one in objects}
        changed = [name[:-1].split(b"_") for name, count in counters.items() if count > self._counters.get(name, count)]
        self._counters = counters
        served = {int(number) for kind, number in changed if kind == b"served"}
        return served, {int(number) for kind, number in changed if kind == b"attempts"}

    def read_guests(self, name: Literal["tried", "owed", "asked", "answered"], network: int) -> dict[Guest, float]:
        """Return guests of a network, each with the time of the last attempt or answer.

        :param name: ``tried`` has the unanswered attempts, and ``owed`` those that should get an answer.
            ``asked`` has the unanswered requests to the network's shared address.
        """
        guests: dict[Guest, float] = {}
        for key, at in self._read(f"{name}_{network}", ANSWER_MEMORY_S if name == "answered" else ATTEMPT_MEMORY_S):
            size = 4 if len(key) < 16 else 16
            if name == "asked":  # a connection begins with a DNS query
                guest = Guest(key[:size], is_local=key[size] != socket.IPPROTO_UDP)
            else:
                guest = Guest(key[:size], pings=key[size] != socket.IPPROTO_TCP)
            guests[guest] = max(at, guests.get(guest, at))
        return guests

    def _read(self, name: str, timeout_s: float) -> Iterator[tuple[bytes, float]]:
        replies = self._dump(_GET_ELEMENTS, name)
        oldest = boot_time_s() - timeout_s
        for reply in replies:
            elements = memoryview(parse_attributes(reply[len(_INET_FAMILY) :]).get(_ELEMENTS, b""))
            for _kind, entry in split_attributes(elements):
                element = parse_attributes(memoryview(entry))
                key = parse_attributes(memoryview(element[_KEY]))[_VALUE]
                yield key, oldest + int.from_bytes(element.get(_EXPIRATION, b"")) / 1000

    def _dump(self, kind: int, name: str = "") -> list[memoryview]:
        names = pack_attribute(_TABLE_NAME, f"{TABLE}\0".encode())
        names += pack_attribute(_NAME, f"{name}\0".encode()) if name else b""
        return self._requests.query(pack_request(kind, NLM_F_DUMP, _INET_FAMILY + names))


def render_table(paths: Sequence[GuestInternetPath]) -> str:
    """Return the table's sets and chains; nothing if there is no guest network.

    :raises ToolFailed: a port's name is invalid.
    """
    if not paths:
        return ""
    ports = ", ".join(sorted({f'"{nftables.validate_port(path.port)}"' for path in paths}))
    return "\n".join(
        (
            # Before every rule that could drop or redirect a packet, after all that could stop it, and after NAT.
            "chain arriving { type filter hook prerouting priority -350; }",
            "chain passing { type filter hook forward priority 1000; }",
            "chain leaving { type filter hook postrouting priority 1000; }",
            "chain from_guests { }\nchain to_outside { }\nchain to_guests { }",
            "chain to_gateway { }\nchain from_gateway { }\nchain enslaved { }",
            *(_render_version(version, paths) for version in sorted({path.address.version for path in paths})),
            *(_render_network(number, path) for number, path in enumerate(paths)),
            # A port that was put into a bridge or bond may still serve its guests, under that device's name.
            f"chain from_guests {{ {_ACK} {_VIA_MASTER} iifname != {{ {ports} }} goto enslaved; }}",
        )
    )


def _render_set(name: str, key: str, size: int, timeout_s: int) -> str:
    return f"set {name} {{ type {key}; flags dynamic, timeout; size {size}; timeout {timeout_s}s; }}"


def _name_protocols(version: int) -> tuple[str, str]:
    return ("ip", "icmp") if version == 4 else ("ip6", "icmpv6")


def _render_version(version: int, paths: Sequence[GuestInternetPath]) -> str:
    """Return the rules that every packet meets. They pick out the handshakes and the pings."""
    ip, icmp = _name_protocols(version)
    address = f"ipv{version}_addr"
    networks = [str(network) for path in paths for network in path.networks if network.version == version]
    inside = ", ".join((*_INSIDE[version], str(ip_address(OUTSIDE[version])), *networks))
    gateways = ", ".join(str(path.address.ip) for path in paths if path.address.version == version)
    outwards = f"{ip} daddr != @inside{version}"
    inwards = f"{ip} saddr != @inside{version}"
    return f"""
set inside{version} {{ type {address}; flags interval; auto-merge; elements = {{ {inside} }}; }}
set gateways{version} {{ type {address}; elements = {{ {gateways} }}; }}
{_render_set(f"handshakes{version}", f"{address} . inet_service", 16384, 3)}
{_render_set(f"echoed{version}", address, 4096, 3)}
{_render_set(f"intercepted{version}", address, 4096, ANSWER_MEMORY_S)}
chain arriving {{
    {_ACK} {ip} saddr . tcp sport @handshakes{version} {outwards} goto from_guests
    {_SYN} {outwards} fib daddr type != local goto from_guests
    {icmp} type echo-request {outwards} {ip} saddr != @echoed{version} fib daddr type != local goto from_guests
    {_SYN} {ip} daddr @gateways{version} goto to_gateway
    udp dport 53 {ip} daddr @gateways{version} goto to_gateway
    {icmp} type echo-request {ip} daddr @gateways{version} goto to_gateway
}}
chain passing {{
    {_SYN_ACK} {inwards} update @handshakes{version} {{ {ip} daddr . tcp dport }}
    {_SYN} {outwards} {ip} saddr != @intercepted{version} goto to_outside
    {icmp} type echo-request {outwards} {ip} saddr != @intercepted{version} {ip} saddr != @echoed{version} \
goto to_outside
}}
chain leaving {{
    {_SYN_ACK} {inwards} {ip} daddr . tcp dport != @handshakes{version} goto to_guests
    {icmp} type echo-reply {inwards} goto to_guests
    {_SYN_ACK} {ip} saddr @gateways{version} goto from_gateway
    udp sport 53 {ip} saddr @gateways{version} goto from_gateway
    {icmp} type echo-reply {ip} saddr @gateways{version} goto from_gateway
}}"""


def _render_network(number: int, path: GuestInternetPath) -> str:
    """Return the sets and rules of one network.

    A SYN-ACK that is missing from ``handshakes`` ends the attempt without being good news. It comes from a portal or a
    proxy, or the set was full.
    """
    version = path.address.version
    ip, _icmp = _name_protocols(version)
    guests = "{ " + ", ".join(map(str, path.networks)) + " }"
    ports = f'{{ "{nftables.validate_port(path.port)}", "{device_name(path.port)}" }}'
    sender = f"{ip} saddr . meta l4proto"
    receiver = f"{ip} daddr . meta l4proto"
    # A ping has no port, so its attempts are all noted under port 0.
    request, ping = f"{{ {sender} . tcp dport }}", f"{{ {sender} . th dport & 0 }}"
    reply, echo = f"{{ {receiver} . tcp sport }}", f"{{ {receiver} . th dport & 0 }}"
    tried, owed, answered = f"@tried_{number}", f"@owed_{number}", f"@answered_{number}"
    guest = f"ipv{version}_addr . inet_proto"
    return f"""
counter served_{number} {{ }}
counter attempts_{number} {{ }}
{_render_set(f"tried_{number}", f"{guest} . inet_service", 1024, ATTEMPT_MEMORY_S)}
{_render_set(f"owed_{number}", f"{guest} . inet_service", 256, ATTEMPT_MEMORY_S)}
{_render_set(f"asked_{number}", guest, 1024, ATTEMPT_MEMORY_S)}
{_render_set(f"answered_{number}", guest, 128, ANSWER_MEMORY_S)}
chain from_{number} {{
    {_ACK} delete @handshakes{version} {{ {ip} saddr . tcp sport }} delete {tried} {request} delete {owed} {request}
    {_ACK} counter name "served_{number}" update {answered} {{ {sender} }}
    {_ACK} return
    counter name "attempts_{number}"
    {_SYN} update {tried} {request}
    {_SYN} {sender} {answered} update {owed} {request}
    {_NOT_TCP} update {tried} {ping}
    {_NOT_TCP} {sender} {answered} update {owed} {ping}
}}
chain outwards_{number} {{
    {_SYN} update {owed} {request}
    {_NOT_TCP} update {owed} {ping}
}}
chain to_{number} {{
    oifname != {ports} return
    {_SYN_ACK} delete {tried} {reply} delete {owed} {reply} update @intercepted{version} {{ {ip} daddr }}
    {_NOT_TCP} delete {tried} {echo} delete {owed} {echo} update @echoed{version} {{ {ip} daddr }}
    {_NOT_TCP} update {answered} {{ {receiver} }}
}}
chain from_guests {{ {ip} saddr {guests} iifname {ports} goto from_{number}; }}
chain enslaved {{ {ip} saddr {guests} goto from_{number}; }}
chain to_outside {{ {ip} saddr {guests} iifname {ports} goto outwards_{number}; }}
chain to_gateway {{
    {ip} saddr {guests} {ip} saddr != {ip_address(path.guest)} iifname {ports} \
counter name "attempts_{number}" update @asked_{number} {{ {sender} }}
}}
chain from_gateway {{ {ip} daddr {guests} oifname {ports} delete @asked_{number} {{ {receiver} }}; }}
chain to_guests {{ {ip} daddr {guests} goto to_{number}; }}"""
