"""The kernel's routes. Each function raises ``NetworkError`` if the kernel does not answer."""

import errno
import socket
from collections.abc import Iterator, Mapping
from contextlib import closing
from ipaddress import IPv4Address, ip_address
from typing import Any, NamedTuple

from pyroute2.netlink import NLM_F_CREATE, NLM_F_DUMP, NLM_F_REPLACE
from pyroute2.netlink.rtnl import RTM_GETROUTE, RTM_NEWROUTE, rt_scope, rt_type
from pyroute2.netlink.rtnl.rtmsg import RTNH_F_DEAD, rtmsg

from ..values import AnyNetwork
from .netlink import RequestSocket, decode, encode, get_address_family, parse_attributes

MAIN_TABLE = 254
#: Reading this many routes takes about ten milliseconds.
_ROUTES_PER_STEP = 4000
# From linux/rtnetlink.h. The first three are offsets in a route's message.
_DST_LEN, _TABLE, _ATTRIBUTES = 1, 4, 12
_RTA_DST = 1
_RTM_F_LOOKUP_TABLE, _RTM_F_FIB_MATCH = 0x1000, 0x2000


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


def list_routes_to(requests: RequestSocket, address: bytes) -> list[Any]:
    """Return routes of the main table to a packed address, among them its best one, as pyroute2's ``rtmsg``.

    The table may hold a block list. It is read only if a lookup ends in another table, or at a route that discards.
    """
    family = get_address_family(address)
    fields = {"family": family, "dst_len": 8 * len(address), "flags": _RTM_F_LOOKUP_TABLE | _RTM_F_FIB_MATCH}
    lookup = encode(rtmsg, RTM_GETROUTE, 0, {"RTA_DST": str(ip_address(address))}, **fields)
    bodies = [body for body in requests.query(lookup) if body[_TABLE] == MAIN_TABLE]
    if not bodies and errno.ENETUNREACH not in requests.attempt([lookup]).values():
        dump = requests.stream(encode(rtmsg, RTM_GETROUTE, NLM_F_DUMP, {}, family=family))
        bodies = [body for body in dump if body[_TABLE] == MAIN_TABLE and _leads_to(body, address)]
    return [decode(rtmsg, body) for body in bodies]


def _leads_to(body: memoryview, address: bytes) -> bool:
    destination = parse_attributes(body[_ATTRIBUTES:]).get(_RTA_DST, b"")
    host_bits = 8 * len(address) - body[_DST_LEN]
    return int.from_bytes(destination) >> host_bits == int.from_bytes(address) >> host_bits


def read_default_routes() -> Iterator[list[DefaultRoute] | None]:
    """Read the IPv4 default routes of all tables in short steps. The last step yields them, and the others None."""
    request = encode(rtmsg, RTM_GETROUTE, NLM_F_DUMP, {}, family=socket.AF_INET, type=rt_type["unicast"])
    routes: list[DefaultRoute] = []
    with closing(RequestSocket()) as requests:
        requests.enable_filters()
        for count, body in enumerate(requests.stream(request), 1):
            if body[_DST_LEN] == 0:
                routes += _list_next_hops(decode(rtmsg, body))
            if count % _ROUTES_PER_STEP == 0:
                yield None
    yield routes


def _list_next_hops(route: Any) -> Iterator[DefaultRoute]:
    table, metric = (route.get_attr(name) or 0 for name in ("RTA_TABLE", "RTA_PRIORITY"))
    hops = [(route.get_attr("RTA_OIF"), route), *((hop["oif"], hop) for hop in route.get_attr("RTA_MULTIPATH") or ())]
    for device, hop in hops:
        if device:
            via = hop.get_attr("RTA_GATEWAY")
            yield DefaultRoute(device, via and IPv4Address(via), table, metric, bool(hop["flags"] & RTNH_F_DEAD))
