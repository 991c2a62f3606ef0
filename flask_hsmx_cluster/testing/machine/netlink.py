"""The kernel's end of the routing netlink."""

import errno
import math
import socket
import struct
import sys
from collections.abc import Iterator
from ipaddress import ip_network

from pyroute2.netlink.rtnl import (
    RTM_DELADDR,
    RTM_DELLINK,
    RTM_DELROUTE,
    RTM_GETADDR,
    RTM_GETLINK,
    RTM_GETROUTE,
    RTM_NEWADDR,
    RTM_NEWLINK,
    RTM_NEWROUTE,
    rt_type,
)
from pyroute2.netlink.rtnl.ifaddrmsg import IFA_F_PERMANENT
from pyroute2.netlink.rtnl.ifinfmsg import IFF_LOWER_UP, IFF_UP

from ...core.linux.netlink import (
    NLM_F_ACK,
    NLM_F_DUMP,
    NLMSG_DONE,
    NLMSG_ERROR,
    get_address_family,
    pack_attribute,
    parse_attributes,
)
from .network import MTU, Interface, Lease, Route
from .process import get_process
from .sockets import Socket

# From linux/netlink.h, linux/rtnetlink.h, linux/if_addr.h and linux/if_link.h.
_HEADER = struct.Struct("=IHHII")
_LINK = struct.Struct("=BxHiII")
_ADDRESS = struct.Struct("=BBBBI")
_ROUTE = struct.Struct("=BB5xB4x")
_IFLA_ADDRESS = 1
_IFLA_IFNAME = 3
_IFLA_MTU = 4
_IFLA_LINK = 5
_IFLA_LINKINFO = 18
_IFLA_INFO_KIND = 1
_IFA_ADDRESS = 1
_IFA_LOCAL = 2
_IFA_CACHEINFO = 6
_RTA_DST = 1
_RTA_OIF = 4
_RTA_GATEWAY = 5
_RTA_PRIORITY = 6
_RTA_PREFSRC = 7
_FOREVER = 0xFFFFFFFF


class NetlinkSocket(Socket):
    """Answers requests about interfaces, addresses and routes. Every other list is empty."""

    def bind(self, address: tuple[int, int]) -> None:
        if address[1]:
            self.stack.watchers.append(self._notify)

    def detach(self) -> None:
        if self._notify in self.stack.watchers:
            self.stack.watchers.remove(self._notify)

    def _notify(self, interface: Interface, address: bytes, lease: Lease | None) -> None:
        if lease is None:
            kind = RTM_NEWLINK if interface.index in self.stack.interfaces else RTM_DELLINK
            self.deliver(_pack(kind, 0, _describe_link(interface)))
        else:
            kind = RTM_NEWADDR if address in interface.addresses else RTM_DELADDR
            self.deliver(_pack(kind, 0, self._describe_address(interface, address, lease)))

    def send(self, data: bytes, flags: int = 0) -> int:
        get_process()
        offset = 0
        while offset < len(data):
            length, kind, request_flags, sequence, _pid = _HEADER.unpack_from(data, offset)
            body = memoryview(data[offset + _HEADER.size : offset + length])
            for reply_kind, reply in self._answer(kind, request_flags, body):
                self.packets.append((_pack(reply_kind, sequence, reply), (0, 0)))
            offset += (length + 3) & ~3
        return len(data)

    def _answer(self, kind: int, flags: int, body: memoryview) -> Iterator[tuple[int, bytes]]:
        if flags & NLM_F_DUMP == NLM_F_DUMP:
            if kind == RTM_GETLINK:
                yield from ((RTM_NEWLINK, _describe_link(interface)) for interface in self.stack.interfaces.values())
            elif kind == RTM_GETADDR:
                yield from ((RTM_NEWADDR, self._describe_address(*entry)) for entry in self.stack.list_addresses())
            elif kind == RTM_GETROUTE and body[0] == socket.AF_INET:
                yield from map(_describe_default_route, filter(_is_default_route, self.stack.routes))
            yield NLMSG_DONE, bytes(4)
        elif kind == RTM_GETROUTE:
            yield self._look_up_route(parse_attributes(body[_ROUTE.size :])[_RTA_DST])
        elif (number := self._change(kind, body)) or flags & NLM_F_ACK:
            yield NLMSG_ERROR, struct.pack("=i16x", -number)

    def _change(self, kind: int, body: memoryview) -> int:
        """Carry out a request, and return its errno."""
        if kind in (RTM_NEWLINK, RTM_DELLINK):
            return self._change_link(kind, body)
        if kind in (RTM_NEWADDR, RTM_DELADDR):
            return self._change_address(kind, body)
        return self._change_route(kind, body) if kind in (RTM_NEWROUTE, RTM_DELROUTE) else errno.EOPNOTSUPP

    def _change_link(self, kind: int, body: memoryview) -> int:
        _family, _type, index, flags, _change = _LINK.unpack_from(body)
        attributes = parse_attributes(body[_LINK.size :])
        interface = self.stack.interfaces.get(index or _to_int(attributes.get(_IFLA_LINK, b"")))
        if interface is None:
            return errno.ENODEV
        if not index:
            name = attributes[_IFLA_IFNAME].rstrip(b"\0").decode()
            interface = self.stack.add_interface(name, attributes[_IFLA_ADDRESS], interface.segment, interface)
            self.machine.create_sysctls(name)
        elif kind == RTM_DELLINK:
            self.stack.remove_interface(interface)
        elif interface.is_up == bool(flags & IFF_UP):
            return 0
        interface.is_up = bool(flags & IFF_UP)
        self.stack.report(interface)
        return 0

    def _change_address(self, kind: int, body: memoryview) -> int:
        _family, prefixlen, _flags, _scope, index = _ADDRESS.unpack_from(body)
        attributes = parse_attributes(body[_ADDRESS.size :])
        address = attributes.get(_IFA_LOCAL) or attributes[_IFA_ADDRESS]
        if (interface := self.stack.interfaces.get(index)) is None:
            return errno.ENODEV
        if kind == RTM_NEWADDR:
            valid_s = _to_int(attributes.get(_IFA_CACHEINFO, b"\xff" * 8)[4:8])
            expires_at = math.inf if valid_s == _FOREVER else self.scheduler.now + valid_s
            self.stack.add_address(interface, address, Lease(prefixlen, expires_at))
        elif self.stack.has_address(interface, address) and interface.addresses[address].prefixlen == prefixlen:
            self.stack.remove_address(interface, address)
        else:
            return errno.EADDRNOTAVAIL
        return 0

    def _change_route(self, kind: int, body: memoryview) -> int:
        family, prefixlen, _type = _ROUTE.unpack_from(body)
        attributes = parse_attributes(body[_ROUTE.size :])
        if (interface := self.stack.interfaces.get(_to_int(attributes[_RTA_OIF]))) is None:
            return errno.ENODEV
        destination = attributes.get(_RTA_DST, bytes(4 if family == socket.AF_INET else 16))
        metric = _to_int(attributes.get(_RTA_PRIORITY, b""))
        route = Route(ip_network((destination, prefixlen)), interface, attributes.get(_RTA_GATEWAY, b""), metric)
        if route in self.stack.routes:
            self.stack.routes.remove(route)
        elif kind == RTM_DELROUTE:
            return errno.ESRCH
        if kind == RTM_NEWROUTE:
            self.stack.routes.append(route)
        return 0

    def _look_up_route(self, address: bytes) -> tuple[int, bytes]:
        if (route := self.stack.find_route(address)) is None:
            return NLMSG_ERROR, struct.pack("=i16x", -errno.ENETUNREACH)
        attributes = {
            _RTA_OIF: struct.pack("=I", route.interface.index),
            _RTA_GATEWAY: route.via,
            _RTA_PREFSRC: self.stack.find_source(address),
        }
        kind = rt_type["local" if self.stack.is_local(address) else "unicast"]
        return RTM_NEWROUTE, _ROUTE.pack(get_address_family(address), 8 * len(address), kind) + _pack_attributes(
            attributes
        )

    def _describe_address(self, interface: Interface, address: bytes, lease: Lease) -> bytes:
        is_permanent = lease.is_permanent
        valid_s = _FOREVER if is_permanent else max(0, math.ceil(lease.expires_at - self.scheduler.now))
        attributes = {
            _IFA_ADDRESS: address,
            _IFA_LOCAL: address,
            _IFA_CACHEINFO: struct.pack("=II8x", valid_s, valid_s),
        }
        header = _ADDRESS.pack(
            get_address_family(address), lease.prefixlen, IFA_F_PERMANENT * is_permanent, 0, interface.index
        )
        return header + _pack_attributes(attributes)


def _is_default_route(route: Route) -> bool:
    return route.destination == ip_network("0.0.0.0/0")


def _describe_default_route(route: Route) -> tuple[int, bytes]:
    attributes = {
        _RTA_OIF: struct.pack("=I", route.interface.index),
        _RTA_GATEWAY: route.via,
        _RTA_PRIORITY: struct.pack("=I", route.metric),
    }
    return RTM_NEWROUTE, _ROUTE.pack(socket.AF_INET, 0, rt_type["unicast"]) + _pack_attributes(attributes)


def _describe_link(interface: Interface) -> bytes:
    attributes = {
        _IFLA_IFNAME: interface.name.encode() + b"\0",
        _IFLA_ADDRESS: interface.mac,
        _IFLA_MTU: struct.pack("=I", MTU),
        _IFLA_LINKINFO: _pack_attributes({_IFLA_INFO_KIND: b"macvlan\0"}) if interface.parent else b"",
    }
    flags = IFF_UP * interface.is_up | IFF_LOWER_UP * interface.has_carrier
    return _LINK.pack(socket.AF_UNSPEC, 1, interface.index, flags, 0) + _pack_attributes(attributes)


def _to_int(value: bytes) -> int:
    return int.from_bytes(value, sys.byteorder)


def _pack(kind: int, sequence: int, body: bytes) -> bytes:
    return _HEADER.pack(_HEADER.size + len(body), kind, 0, sequence, 0) + body


def _pack_attributes(attributes: dict[int, bytes]) -> bytes:
    return b"".join(pack_attribute(kind, value) for kind, value in attributes.items() if value)
