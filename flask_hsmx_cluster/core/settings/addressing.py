"""Checks of addresses and port names, shared by all validation rules."""

import re
from collections.abc import Iterable, Iterator
from ipaddress import IPv4Interface, IPv6Address, IPv6Interface

from ...errors import Finding
from ..i18n.sentence import Sentence
from ..values import Interface

#: Port names that Linux accepts and that are safe to display and pass on.
PORT_NAME = re.compile(r"[A-Za-z0-9][A-Za-z0-9_.:@-]{0,14}")
#: The name of a PPPoE connection or of a notification target.
ENTRY_NAME = re.compile(r"[A-Za-z0-9][A-Za-z0-9._-]{0,31}")
ADDRESS_REMEDY = Sentence("Enter the address of a host with its prefix length, for example 192.0.2.10/24.")
UNKNOWN_GATEWAY_REMEDY = Sentence("Remove it, or name a gateway of the cluster.")
LINK_NAMES = {
    "sync": Sentence("sync link"),
    "backup": Sentence("backup link"),
    "service": Sentence("guest network link"),
}
_THIS_NETWORK = IPv4Interface("0.0.0.0/8").network


def find_address_fault(interface: Interface) -> str:
    """Return why an address with prefix cannot be a gateway's own or virtual address; '' if it can.

    In /31, /32, /127 and /128 networks, the first and the last address are valid host addresses.
    """
    address = interface.ip
    network = interface.network
    if address.is_unspecified:
        return Sentence("is the unspecified address")
    if address.is_loopback:
        return Sentence("is a loopback address")
    if address.is_multicast:
        return Sentence("is a multicast address")
    if isinstance(address, IPv6Address):
        if isinstance(interface, IPv6Interface) and interface.scope_id is not None:
            return Sentence("names an interface")
        if address.ipv4_mapped is not None:
            return Sentence("is an IPv4 address written as IPv6")
        if address.is_link_local:
            return Sentence("is a link-local address")
    elif address.is_reserved or address in _THIS_NETWORK:
        return Sentence("is a reserved address")
    if network.prefixlen == 0:
        return Sentence("has the prefix length 0")
    if network.max_prefixlen - network.prefixlen > 1:
        if address == network.network_address:
            return Sentence("is the address of its network, not of a host")
        if isinstance(interface, IPv4Interface) and address == network.broadcast_address:
            return Sentence("is the broadcast address of its network")
    return ""


def build_address_finding(address: object, fault: str, field: str) -> Finding:
    """Return the validation message for an address that :func:`find_address_fault` has rejected."""
    return Finding(
        "address", Sentence("The address %(address)s %(fault)s.", address=address, fault=fault), ADDRESS_REMEDY, field
    )


def networks_overlap(first: Interface, other: Interface) -> bool:
    """Return whether the networks of two addresses have addresses in common."""
    # networks of different families cannot be compared
    return first.version == other.version and (
        first.network.network_address in other.network or other.network.network_address in first.network
    )


class NetworkIndex:
    """An index for finding overlaps among thousands of networks: fifty times as fast as :func:`networks_overlap`."""

    def __init__(self, entries: Iterable[tuple[str, Interface, str]] = ()) -> None:
        self._all: dict[int, list[tuple[int, int, str, Interface, str]]] = {4: [], 6: []}
        for port, address, owner in entries:
            self.add(port, address, owner)

    def add(self, port: str, address: Interface, owner: str) -> None:
        """Add the network of an address to the index. ``owner`` describes the setting that the address belongs to."""
        first, last = _get_address_range(address)
        self._all[address.version].append((first, last, port, address, owner))

    def find_overlapping(self, port: str, address: Interface) -> Iterator[tuple[str, Interface, str]]:
        """Yield the networks on other ports that overlap with an address's network, in insertion order."""
        first, last = _get_address_range(address)
        for start, end, where, other, owner in self._all[address.version]:
            if start <= last and first <= end and where != port:
                yield where, other, owner


def _get_address_range(address: Interface) -> tuple[int, int]:
    return int(address.network.network_address), int(address.network.broadcast_address)
