"""Finds the routing rules and routes that could keep this machine's replies from a neighbour.

A route lookup tells whether they do, but only while the machine has the address that replies.
"""

from __future__ import annotations

import struct
import sys
from ipaddress import IPv4Address, IPv6Address, ip_network

from .netlink import RTM_GETROUTE, RequestSocket, get_address_family, parse_attributes

Address = IPv4Address | IPv6Address

# From linux/rtnetlink.h and linux/fib_rules.h. Rules and routes have the same header.
_HEADER = struct.Struct("=BBBxB3xI")
_RTM_GETRULE = 34
_DESTINATION = 1
_SOURCE = 2
_FRA_IIFNAME = 3
_RTA_OIF = 4
_FRA_FWMARK = 10
_FIB_RULE_INVERT = 0x2
_TABLE_DEFAULT = 253
_TABLE_MAIN = 254
_TABLE_LOCAL = 255


def may_divert(requests: RequestSocket, source: Address, neighbour: Address, prefixlen: int, device: int) -> bool:
    """Return whether a rule or route could take precedence over the route to the neighbour's network.

    :param prefixlen: the prefix length of the route to the neighbour's network.
    :param device: the device of that route.
    :raises NetworkError: the kernel did not answer.
    """
    request = _HEADER.pack(get_address_family(neighbour.packed), 0, 0, 0, 0)
    rules = requests.query(_RTM_GETRULE, request, dump=True)
    if any(_rule_may_redirect_traffic(rule, source, neighbour) for rule in rules):
        return True
    routes = requests.query(RTM_GETROUTE, request, dump=True)
    return any(_route_may_redirect_traffic(route, neighbour, prefixlen, device) for route in routes)


def _rule_may_redirect_traffic(body: memoryview, source: Address, neighbour: Address) -> bool:
    _family, destination_length, source_length, table, flags = _HEADER.unpack_from(body)
    attrs = parse_attributes(body[_HEADER.size :])
    if table in (_TABLE_DEFAULT, _TABLE_MAIN, _TABLE_LOCAL):
        return False
    matches = (
        attrs.get(_FRA_IIFNAME, b"lo\0") == b"lo\0"
        and _FRA_FWMARK not in attrs
        and _prefix_covers(attrs.get(_SOURCE), source_length, source)
        and _prefix_covers(attrs.get(_DESTINATION), destination_length, neighbour)
    )
    return matches != bool(flags & _FIB_RULE_INVERT)


def _route_may_redirect_traffic(body: memoryview, neighbour: Address, prefixlen: int, device: int) -> bool:
    _family, length, _source_length, table, _flags = _HEADER.unpack_from(body)
    attrs = parse_attributes(body[_HEADER.size :])
    return (
        table == _TABLE_MAIN
        and length >= prefixlen
        and _prefix_covers(attrs.get(_DESTINATION), length, neighbour)
        and int.from_bytes(attrs.get(_RTA_OIF, b""), sys.byteorder) != device
    )


def _prefix_covers(prefix: bytes | None, length: int, address: Address) -> bool:
    return prefix is None or address in ip_network((prefix, length), strict=False)
