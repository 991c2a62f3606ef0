"""The kernel's routes. Each function raises ``NetworkError`` if the kernel does not answer."""

from __future__ import annotations

import socket
from collections.abc import Iterator, Mapping
from ipaddress import IPv4Address, ip_address
from typing import Any, NamedTuple

from pyroute2.netlink import NLM_F_CREATE, NLM_F_DUMP, NLM_F_REPLACE
from pyroute2.netlink.rtnl import RTM_GETROUTE, RTM_NEWROUTE, rt_scope, rt_type
from pyroute2.netlink.rtnl.rtmsg import RTNH_F_DEAD, rtmsg

from ..values import AnyNetwork
from .netlink import RequestSocket, decode, encode, get_address_family

MAIN_TABLE = 254
#: It has a route for each address of this machine.
_LOCAL_TABLE = 255


class KernelRoute(NamedTuple):
    """The result of a route lookup.

    :param device: index of the outgoing interface; 0 if packets are discarded.
    :param local: the address belongs to this machine.
    :param via: the packed next hop, or b"".
    :param source: the packed address that this machine would send from, or b"".
    """

    device: int
    local: bool = False
    via: bytes = b""
    source: bytes = b""


class DefaultRoute(NamedTuple):
    """One next hop of an IPv4 default route.

    :param device: index of the outgoing interface.
    :param is_dead: the kernel skips this next hop.
    """

    device: int
    via: IPv4Address | None
    table: int
    metric: int
    is_dead: bool = False


def build_route_message(
    kind: int, destination: AnyNetwork, protocol: int, attributes: Mapping[str, object], flags: int = 0
) -> bytearray:
    """Return the message that adds, replaces or deletes a route of the main table."""
    return encode(
        rtmsg,
        kind,
        NLM_F_CREATE | NLM_F_REPLACE if kind == RTM_NEWROUTE else 0,
        {"RTA_DST": str(destination.network_address) if destination.prefixlen else None, **attributes},
        family=get_address_family(destination.network_address.packed),
        dst_len=destination.prefixlen,
        table=MAIN_TABLE,
        proto=protocol,
        scope=rt_scope["universe" if attributes.get("RTA_GATEWAY") else "link"],
        type=rt_type["unicast"],
        flags=flags,
    )


def look_up_route(requests: RequestSocket, address: bytes, source: bytes = b"", incoming: int = 0) -> KernelRoute:
    """Look up the route to a packed address, including policy rules.

    :param source: the packet's source. Without ``incoming``, it must be an address of this machine.
    :param incoming: index of the interface on which a packet to be forwarded arrives.
    """
    attributes = {
        "RTA_DST": str(ip_address(address)),
        "RTA_SRC": str(ip_address(source)) if source else None,
        "RTA_IIF": incoming or None,
    }
    lengths = {"dst_len": 8 * len(address), "src_len": 8 * len(source)}
    for body in requests.query(
        encode(rtmsg, RTM_GETROUTE, 0, attributes, family=get_address_family(address), **lengths)
    ):
        route = decode(rtmsg, body)
        via, own = (
            ip_address(text).packed if text else b"" for text in map(route.get_attr, ("RTA_GATEWAY", "RTA_PREFSRC"))
        )
        return KernelRoute(route.get_attr("RTA_OIF") or 0, route["type"] == rt_type["local"], via, own)
    return KernelRoute(0)


def list_routes(requests: RequestSocket, family: int, prefixlens: range) -> list[Any]:
    """Return the routes of the given lengths as pyroute2's ``rtmsg``, from all tables but the local one."""
    bodies = requests.query(encode(rtmsg, RTM_GETROUTE, NLM_F_DUMP, {}, family=family))
    return [decode(rtmsg, body) for body in bodies if body[1] in prefixlens and body[4] != _LOCAL_TABLE]


def list_default_routes(requests: RequestSocket) -> Iterator[DefaultRoute]:
    """Yield the IPv4 default routes of all tables, one for each next hop."""
    for route in list_routes(requests, socket.AF_INET, range(1)):
        table, metric = (route.get_attr(name) or 0 for name in ("RTA_TABLE", "RTA_PRIORITY"))
        hops = [
            (route.get_attr("RTA_OIF"), route),
            *((hop["oif"], hop) for hop in route.get_attr("RTA_MULTIPATH") or ()),
        ]
        for device, hop in hops:
            if device and route["type"] == rt_type["unicast"]:
                via = hop.get_attr("RTA_GATEWAY")
                yield DefaultRoute(device, via and IPv4Address(via), table, metric, bool(hop["flags"] & RTNH_F_DEAD))
