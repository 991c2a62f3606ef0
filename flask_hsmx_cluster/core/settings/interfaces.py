"""Own addresses of the gateways, as the section *Network interface* of the cluster settings states them.

They are part of the settings (:class:`..settings.model.Settings`), so that either gateway's page can change both. Yet
each belongs to one gateway: it is keyed by node id, and only that gateway's agent touches it. A port that is not named
here is not managed by the cluster.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Annotated

from ..values import Interface, Json, Text, max_length, read

MAX_INTERFACES = 64
#: Maximum number of own addresses of one gateway on one port.
MAX_ADDRESSES = 8


@dataclass(frozen=True)
class NetworkInterface:
    """The gateways' own addresses on a port.

    :param port: name of the network port on both gateways.
    :param addresses: each gateway's addresses, by node id. A gateway without an entry keeps the addresses from its
        local network configuration.
    :param apart: whether the two gateways may be in different subnets on this port.
    """

    port: Text
    addresses: Annotated[Mapping[Text, Annotated[tuple[Interface, ...], max_length(MAX_ADDRESSES)]], max_length(2)]
    apart: bool = False


def get_configured_addresses(interfaces: Sequence[NetworkInterface], node_id: str) -> dict[str, tuple[Interface, ...]]:
    """Return the own addresses that the settings assign to one gateway, by port name."""
    return {entry.port: entry.addresses[node_id] for entry in interfaces if node_id in entry.addresses}


def remove_node_addresses(interfaces: Sequence[NetworkInterface], node_id: str) -> tuple[NetworkInterface, ...]:
    """Return the interfaces without one gateway's addresses."""
    rest = (
        NetworkInterface(
            entry.port, {node: own for node, own in entry.addresses.items() if node != node_id}, entry.apart
        )
        for entry in interfaces
    )
    return tuple(entry for entry in rest if entry.addresses)


def parse_interface_settings(data: object) -> tuple[NetworkInterface, ...]:
    """Read interfaces in canonical form: sorted, and without empty entries."""
    entries = []
    for row in read(list[Json], data):
        addresses = {node: own for node, own in sorted(read(Json, row.get("addresses")).items()) if own}
        entries.append(read(NetworkInterface, {**row, "addresses": addresses}))
    return tuple(sorted((entry for entry in entries if entry.addresses), key=lambda entry: entry.port))
