"""What a trace asks of the kernel: devices, neighbours, and the routes that a passive gateway lacks."""

from __future__ import annotations

import struct
import sys
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from typing import NamedTuple

from ..core.linux.netlink import (
    NDA_DST,
    NDA_LLADDR,
    NEIGHBOUR,
    NLM_F_CREATE,
    NLM_F_REPLACE,
    RTM_DELROUTE,
    RTM_GETLINK,
    RTM_GETNEIGH,
    RTM_GETROUTE,
    RTM_NEWNEIGH,
    RTM_NEWROUTE,
    KernelLink,
    RequestSocket,
    get_address_family,
    pack_attribute,
    pack_request,
    parse_attributes,
    parse_link,
)
from ..core.linux.virtual_mac import device_name
from .model import OUTSIDE

#: Identifies the host routes for test packets (``ip route show proto 75``).
ROUTE_PROTOCOL = 75
# From linux/rtnetlink.h and linux/neighbour.h.
_NUD_INCOMPLETE = 0x01
_NUD_FAILED = 0x20
_NUD_NOARP = 0x40
_NUD_PERMANENT = 0x80
_RTA_DST = 1
_RTA_OIF = 4
_RTA_PRIORITY = 6
_MAIN_TABLE = 254
_SCOPE_LINK = 253
_UNICAST = 1
_RTM_F_CLONED = 0x200
_IFLA_IFNAME = 3
_LINK = struct.Struct("=4xi8x")
_ROUTE = struct.Struct("=BB2xBBBBI")
#: The value of ``arp_ignore`` with which the kernel answers no request.
_IGNORE_ALL = 8


class Neighbour(NamedTuple):
    """An entry of the ARP or neighbour cache.

    :param permanent_mac: the MAC of a static entry, which the kernel never verifies; empty for a dynamic entry.
    :param unanswered: the kernel's requests for this neighbour got no reply.
    """

    permanent_mac: bytes = b""
    unanswered: bool = False


class Kernel:
    """Looks up the kernel's devices, routes and neighbours during one uplink test.

    Addresses are passed as packed bytes. A timeout raises ``NetworkError``.
    """

    def __init__(self, requests: RequestSocket) -> None:
        self._requests = requests
        self._links: dict[str | int, KernelLink] = {}
        self.look_up_route = requests.look_up_route
        self.addresses = requests.addresses

    def get_link(self, device: str | int) -> KernelLink | None:
        """Return a network device by name or index, or None if it does not exist. The result is cached."""
        if device in self._links:
            return self._links[device]
        if isinstance(device, int):
            request = _LINK.pack(device)
        else:
            request = _LINK.pack(0) + pack_attribute(_IFLA_IFNAME, device.encode() + b"\0")
        replies = self._requests.query(RTM_GETLINK, request)
        link = parse_link(replies[0]) if replies else None
        if link is not None:
            self._links[link.name] = self._links[link.device] = link
        return link

    def get_neighbour(self, address: bytes, device: int) -> Neighbour:
        request = NEIGHBOUR.pack(get_address_family(address), device, 0) + pack_attribute(NDA_DST, address)
        for body in self._requests.query(RTM_GETNEIGH, request):
            state = NEIGHBOUR.unpack_from(body)[2]
            if state & _NUD_PERMANENT:
                return Neighbour(parse_attributes(body[NEIGHBOUR.size :]).get(NDA_LLADDR, b""))
            return Neighbour(unanswered=bool(state & (_NUD_INCOMPLETE | _NUD_FAILED)))
        return Neighbour()

    def add_blackhole_neighbour(self, address: bytes, link: KernelLink) -> None:
        """Map an unused address to the port's own MAC, so that the switch discards packets sent to that address.

        The kernel does not check such an entry, and forgets it when it is no longer used.
        """
        body = NEIGHBOUR.pack(get_address_family(address), link.device, _NUD_NOARP)
        body += pack_attribute(NDA_DST, address) + pack_attribute(NDA_LLADDR, link.mac)
        self._requests.attempt([pack_request(RTM_NEWNEIGH, NLM_F_CREATE | NLM_F_REPLACE, body)])

    def has_higher_priority_route(self, address: bytes, prefixlen: int, metric: int) -> bool:
        """Return whether the main table has a route to an address that takes precedence over the given route."""
        request = _ROUTE.pack(get_address_family(address), 0, 0, 0, 0, 0, 0)
        for body in self._requests.query(RTM_GETROUTE, request, dump=True):
            _family, length, table, protocol, _scope, _kind, flags = _ROUTE.unpack_from(body)
            if table != _MAIN_TABLE or length < prefixlen or protocol == ROUTE_PROTOCOL or flags & _RTM_F_CLONED:
                continue
            values = parse_attributes(body[_ROUTE.size :])
            difference = int.from_bytes(values.get(_RTA_DST, b"")) ^ int.from_bytes(address)
            if difference >> (8 * len(address) - length):
                continue
            if length > prefixlen or int.from_bytes(values.get(_RTA_PRIORITY, b""), sys.byteorder) <= metric:
                return True
        return False

    @contextmanager
    def add_temporary_host_route(self, address: bytes, device: int) -> Iterator[None]:
        """Add a temporary host route to a device. Errors are ignored, because the test packet then fails."""
        body = _ROUTE.pack(
            get_address_family(address), 8 * len(address), _MAIN_TABLE, ROUTE_PROTOCOL, _SCOPE_LINK, _UNICAST, 0
        )
        body += pack_attribute(_RTA_DST, address) + pack_attribute(_RTA_OIF, device.to_bytes(4, sys.byteorder))
        self._requests.attempt([pack_request(RTM_NEWROUTE, NLM_F_CREATE | NLM_F_REPLACE, body)])
        try:
            yield
        finally:
            self._requests.attempt([pack_request(RTM_DELROUTE, 0, body)])


def has_negotiated_route(port: str) -> bool:
    """Return whether the default route leaves through the DHCP lease on a port, or through a PPP session."""
    with closing(RequestSocket()) as requests:
        device = requests.look_up_route(OUTSIDE[4]).device
        link = Kernel(requests).get_link(device) if device else None
    return link is not None and (link.name == device_name(port) or not link.mac)


def would_answer_arp(port: str) -> bool:
    """Return whether a port without an address would answer ARP if it had one."""
    try:
        values = [int(Path("/proc/sys/net/ipv4/conf", name, "arp_ignore").read_bytes()) for name in ("all", port)]
    except OSError:  # the port has no IPv4, as with an MTU below 68
        return False
    return max(values) != _IGNORE_ALL
