"""The gateways' network interfaces, as the rules of the settings see them."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from contextlib import suppress
from ipaddress import ip_interface

from ..core.health.ports import PortJson
from ..core.values import Interface

#: The ports of each gateway whose ports are known, by node id.
PortsByNode = Mapping[str, Sequence[PortJson]]
#: The ports of each gateway whose ports are known, by node id and then by port name.
KnownPorts = Mapping[str, Mapping[str, PortJson]]


def parse_own_addresses(port: PortJson) -> list[Interface]:
    """Return a port's own addresses, without malformed ones."""
    addresses = []
    for text in port["addresses"]:
        with suppress(ValueError):
            addresses.append(ip_interface(text))
    return addresses
