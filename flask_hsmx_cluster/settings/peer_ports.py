"""Reads the network interfaces that the other gateway reports."""

from dataclasses import dataclass
from typing import Annotated

from ..core.health.ports import PortJson
from ..core.values import Text, between, max_length, read

#: Maximum numbers of ports and addresses that the peer may report. They allow one VLAN per network.
#: The limits keep validation fast, which compares each reported address with every shared address.
MAX_PORTS = 2048
MAX_ADDRESSES = 4096
#: Maximum number of addresses that are kept for one port of the peer.
_MAX_PORT_ADDRESSES = 256


@dataclass(frozen=True)
class _PeerPort:
    name: Text
    mac: Text
    carrier: object = False
    addresses: tuple[Text, ...] = ()
    leased: tuple[Text, ...] = ()
    kind: Text = ""
    mtu: Annotated[int, between(0, 1 << 20)] = 0


_PeerPorts = Annotated[list[_PeerPort], max_length(MAX_PORTS)]


def read_peer_ports(data: object) -> tuple[PortJson, ...]:
    """Return the network ports that the peer reported, with known keys only.

    :raises ValueError: they are malformed.
    """
    ports = tuple(
        PortJson(
            name=port.name,
            mac=port.mac.lower(),
            carrier=port.carrier is True,
            addresses=list(port.addresses[:_MAX_PORT_ADDRESSES]),
            leased=list(port.leased[:_MAX_PORT_ADDRESSES]),
            kind=port.kind,
            mtu=port.mtu,
        )
        for port in read(_PeerPorts, data)
    )
    if sum(len(port["addresses"]) for port in ports) > MAX_ADDRESSES:
        raise ValueError("too many addresses")
    return ports
