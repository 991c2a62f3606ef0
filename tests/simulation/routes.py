"""Derives from the shipped lease's netlink messages whether the kernel has a route to the guests."""

import struct
from collections.abc import Sequence
from functools import cache
from ipaddress import ip_interface, ip_network

from pyroute2.netlink.rtnl import RTM_NEWADDR, RTM_NEWROUTE

from flask_hsmx_cluster.core.linux.address_lease import AddressLease, SharedAddress, build_shared_address_for_port
from flask_hsmx_cluster.core.linux.netlink import parse_attributes
from flask_hsmx_cluster.core.linux.ports import Port, PortAddress

DEVICE = 1
GUESTS = ip_network("10.0.0.0/24")
OWN_ADDRESSES = {"a": "10.0.0.2", "b": "10.0.0.3"}
_RTA_DST = 1
_RTA_OIF = 4


@cache
def place_virtual_ip(address: str, own: str) -> SharedAddress:
    """Return a virtual IP as the shipped code plans it for a port with this own address ("" for none)."""
    own_addresses = (PortAddress(ip_interface((own, GUESTS.prefixlen)), None),) if own else ()
    return build_shared_address_for_port(
        ip_interface((address, GUESTS.prefixlen)), Port("lan0", DEVICE, "", "", 1500, True, own_addresses)
    )


@cache
def adds_guest_route(address: SharedAddress) -> bool:
    """Return whether the shipped lease of an address gives the kernel a route to the guests."""
    kernel = _Netlink()
    AddressLease(kernel, [address], 2).hold()  # type: ignore[arg-type]
    return kernel.routed


class _Netlink:
    """A fake netlink socket that accepts every request, and records whether a route was added."""

    def __init__(self) -> None:
        self.routed = False

    def attempt(self, batch: Sequence[bytearray]) -> dict[int, int]:
        for message in batch:
            kind, prefixlen = struct.unpack_from("=4xH11xB", message)
            if kind == RTM_NEWADDR:
                self.routed |= prefixlen == GUESTS.prefixlen
            elif kind == RTM_NEWROUTE:
                attrs = parse_attributes(memoryview(message)[28:])
                on_device = attrs[_RTA_OIF] == struct.pack("=I", DEVICE)
                self.routed |= on_device and ip_network((attrs[_RTA_DST], prefixlen)) == GUESTS
        return {}

    def transact(self, batch: Sequence[bytearray], _tolerated: object) -> int:
        return len(self.attempt(batch))
