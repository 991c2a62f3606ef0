"""The gateways' network interfaces, as the rules of the settings see them."""

from collections.abc import Mapping, Sequence
from contextlib import suppress
from ipaddress import ip_interface

from ..core.health.ports import PortJson
from ..core.settings.addressing import find_address_fault
from ..core.settings.model import Settings
from ..core.values import Address, Interface

#: Each gateway's network ports, by node id. A gateway whose ports are unknown has no entry.
PortsByNode = Mapping[str, Sequence[PortJson]]
#: Each gateway's network ports, by node id and then by port name. A gateway whose ports are unknown has no entry.
KnownPorts = Mapping[str, Mapping[str, PortJson]]


def parse_own_addresses(port: PortJson) -> list[Interface]:
    """Return a port's own addresses, without malformed ones."""
    addresses = []
    for text in port["addresses"]:
        with suppress(ValueError):
            addresses.append(ip_interface(text))
    return addresses


def collect_own_addresses(settings: Settings, known: KnownPorts) -> set[Address]:
    """Return the addresses that the gateways have on their links, on their known ports, and in the settings."""
    own = {address.ip for ports in known.values() for port in ports.values() for address in parse_own_addresses(port)}
    own |= {address.ip for entry in settings.interfaces for listed in entry.addresses.values() for address in listed}
    return own | {end.address.ip for link in settings.links for end in link.ends.values()}


def list_static_addresses(port: PortJson) -> tuple[str, ...]:
    """Return a port's addresses that are valid in the settings, without those from DHCP or a router."""
    usable = (str(address) for address in parse_own_addresses(port) if not find_address_fault(address))
    return tuple(address for address in usable if address not in port.get("leased", ()))
