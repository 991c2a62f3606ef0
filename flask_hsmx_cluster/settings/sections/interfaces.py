"""Validation of the gateways' own addresses, called by :mod:`flask_hsmx_cluster.settings.rules`."""

from collections import Counter
from collections.abc import Iterator, Mapping

from ...core.health.ports import PortJson
from ...core.i18n.sentence import Sentence
from ...core.settings.addressing import (
    LINK_NAMES,
    PORT_NAME,
    UNKNOWN_GATEWAY_REMEDY,
    NetworkIndex,
    build_address_finding,
    find_address_fault,
)
from ...core.settings.interfaces import NetworkInterface, get_configured_addresses
from ...core.settings.model import Settings
from ...core.values import Address, Interface
from ...errors import Finding
from ..ports import KnownPorts, parse_own_addresses

_UNKNOWN = Sentence("an unknown gateway")


def overlay_configured_addresses(settings: Settings, known: KnownPorts) -> KnownPorts:
    """Return the known ports as they will be once the own addresses in the settings are applied."""
    return {
        node: _overlay_port_addresses(ports, get_configured_addresses(settings.interfaces, node))
        for node, ports in known.items()
    }


def _overlay_port_addresses(
    ports: Mapping[str, PortJson], wanted: Mapping[str, tuple[Interface, ...]]
) -> dict[str, PortJson]:
    return {
        name: {**port, "addresses": [*map(str, wanted[name]), *port.get("leased", ())]} if name in wanted else port
        for name, port in ports.items()
    }


def check(settings: Settings, known: KnownPorts) -> list[Finding]:
    """Check the own addresses of both gateways.

    :param known: each gateway's known ports with the configured addresses applied, by node id and then by port name.
    """
    if not settings.interfaces:
        return []
    return [
        *_check_ports(settings, known),
        *_check_addresses(settings),
        *_check_duplicate_addresses(settings, known),
        *_check_gateways_share_subnets(settings, known),
        *_check_overlapping_networks(settings, known),
    ]


def _list_own_addresses(settings: Settings) -> Iterator[tuple[NetworkInterface, str, Interface, str]]:
    """Yield each own address with its interface entry, its node id and its field path."""
    for entry in settings.interfaces:
        for node, addresses in entry.addresses.items():
            for address in addresses:
                yield entry, node, address, _build_field_path(entry.port, node)


def _build_field_path(port: str, node: str) -> str:
    return f"interfaces.{port}.{node}"


def _check_ports(settings: Settings, known: KnownPorts) -> Iterator[Finding]:
    cables = {
        (node, end.port): link.kind
        for link in settings.links
        if link.kind != "service"
        for node, end in link.ends.items()
    }
    counts = Counter(entry.port for entry in settings.interfaces)
    for entry in settings.interfaces:
        if counts[entry.port] > 1:
            yield Finding(
                "duplicate",
                Sentence("%(port)s is entered twice.", port=entry.port),
                Sentence("Remove one."),
                f"interfaces.{entry.port}.",
            )
        for node in entry.addresses:
            where = _build_field_path(entry.port, node)
            name = settings.node_names.get(node, _UNKNOWN)
            if node not in settings.node_names:
                yield Finding(
                    "interface_node",
                    Sentence("An address belongs to an unknown gateway."),
                    UNKNOWN_GATEWAY_REMEDY,
                    where,
                )
            elif not PORT_NAME.fullmatch(entry.port):
                yield Finding(
                    "port_missing",
                    Sentence("This is not a valid interface name."),
                    Sentence("Choose an interface."),
                    where,
                )
            elif (node, entry.port) in cables:
                yield Finding(
                    "on_cable",
                    Sentence(
                        "%(port)s is the interface of the %(link)s on %(name)s.",
                        port=entry.port,
                        link=LINK_NAMES[cables[node, entry.port]],
                        name=name,
                    ),
                    Sentence("Change its address in that gateway's Network settings, and under Between the gateways."),
                    where,
                )
            elif node in known and entry.port not in known[node]:
                yield Finding(
                    "port_missing",
                    Sentence("%(name)s has no interface %(port)s.", name=name, port=entry.port),
                    Sentence(
                        "Interface names must be the same on both gateways. Create the interface on that "
                        "gateway, or leave the field empty."
                    ),
                    where,
                )


def _check_addresses(settings: Settings) -> Iterator[Finding]:
    for _entry, _node, address, where in _list_own_addresses(settings):
        if fault := find_address_fault(address):
            yield build_address_finding(address, fault, where)


def _check_duplicate_addresses(settings: Settings, known: KnownPorts) -> Iterator[Finding]:
    shared: dict[Address, str] = {alias.address.ip: Sentence("an IP alias") for alias in settings.aliases}
    shared |= {network.address.ip: Sentence("a network's gateway address") for network in settings.networks}
    shared |= {vip.address.ip: Sentence("a virtual IP") for vip in settings.virtual_ips}
    # Maps each address to the (gateway, port) pairs for which it is entered.
    places: dict[Address, list[tuple[str, str]]] = {}
    for entry, node, address, _where in _list_own_addresses(settings):
        places.setdefault(address.ip, []).append((node, entry.port))
    entered = {(node, entry.port) for entry in settings.interfaces for node in entry.addresses}
    # Maps each address on a link or on an unconfigured port to its (gateway, port).
    taken: dict[Address, tuple[str, str]] = {}
    for link in settings.links:
        for node, end in link.ends.items():
            if (node, end.port) not in entered:
                taken[end.address.ip] = node, end.port
    for node, ports in known.items():
        for port in ports.values():
            if (node, port["name"]) not in entered:
                for address in parse_own_addresses(port):
                    taken.setdefault(address.ip, (node, port["name"]))
    for entry, node, address, where in _list_own_addresses(settings):
        ip = address.ip
        if ip in shared:
            yield Finding(
                "is_shared",
                Sentence("%(ip)s is %(shared)s and cannot also be a gateway's own address.", ip=ip, shared=shared[ip]),
                Sentence("Enter an address that only this gateway has."),
                where,
            )
        elif (
            elsewhere := [taken[ip]] if ip in taken else [place for place in places[ip] if place != (node, entry.port)]
        ):
            other, other_port = elsewhere[0]
            yield Finding(
                "duplicate",
                Sentence(
                    "%(ip)s is in use: %(names)s has it on %(there)s.",
                    ip=ip,
                    names=settings.node_names.get(other, _UNKNOWN),
                    there=other_port,
                ),
                Sentence("Enter another address."),
                where,
            )
        elif len(places[ip]) > 1:
            yield Finding(
                "duplicate", Sentence("%(ip)s is entered twice.", ip=ip), Sentence("Remove one of the two."), where
            )


def _check_gateways_share_subnets(settings: Settings, known: KnownPorts) -> Iterator[Finding]:
    """Check that the two gateways' addresses on a port share a subnet, for each IP version that both use.

    A mismatch with addresses that the cluster does not manage is only a warning.
    """
    for entry in (entry for entry in settings.interfaces if not entry.apart):
        by_node = {node: _get_node_addresses(entry, node, known) for node in settings.node_names}
        for node in entry.addresses:
            others = [address for other in by_node if other != node for address in by_node[other]]
            for address in by_node.get(node, []):
                peer_addresses = [other for other in others if other.version == address.version]
                if peer_addresses and address.network not in [other.network for other in peer_addresses]:
                    yield Finding(
                        "apart",
                        Sentence(
                            "%(address)s and the other gateway's %(beside)s on %(port)s are in different subnets.",
                            address=address,
                            beside=peer_addresses[0],
                            port=entry.port,
                        ),
                        Sentence("Correct one of the two addresses, or allow different subnets."),
                        _build_field_path(entry.port, node),
                        blocking=len(entry.addresses) == len(settings.node_names),
                    )


def _get_node_addresses(entry: NetworkInterface, node: str, known: KnownPorts) -> list[Interface]:
    if node in entry.addresses:
        return list(entry.addresses[node])
    port = known.get(node, {}).get(entry.port)
    return parse_own_addresses(port) if port else []


def _check_overlapping_networks(settings: Settings, known: KnownPorts) -> Iterator[Finding]:
    """Refuse one network on two ports of a gateway: packets would take the wrong port."""
    shared = [(vip.port, vip.address, Sentence("a virtual IP")) for vip in settings.virtual_ips]
    shared += [(network.port, network.address, Sentence("a guest network")) for network in settings.networks]
    nodes = {node for entry in settings.interfaces for node in entry.addresses}
    indexes = {node: NetworkIndex([*shared, *_list_node_networks(node, settings, known)]) for node in nodes}
    for entry, node, address, where in _list_own_addresses(settings):
        if find_address_fault(address):
            continue
        for port, other, whose in indexes[node].find_overlapping(entry.port, address):
            if other.ip != address.ip:
                yield Finding(
                    "subnet_overlap",
                    Sentence(
                        "%(address)s on %(port)s is in the subnet %(network)s on %(other_port)s "
                        "(%(whose)s). Packets would use the wrong interface.",
                        address=address,
                        port=entry.port,
                        network=other.network,
                        whose=whose,
                        other_port=port,
                    ),
                    Sentence("Use networks that do not overlap."),
                    where,
                )
                break


def _list_node_networks(node: str, settings: Settings, known: KnownPorts) -> Iterator[tuple[str, Interface, str]]:
    """Yield the networks of one gateway's links and own addresses, each with its port and a description."""
    for link in settings.links:
        if node in link.ends:
            yield link.ends[node].port, link.ends[node].address, LINK_NAMES[link.kind]
    for entry in settings.interfaces:
        for other in entry.addresses.get(node, ()):
            yield entry.port, other, Sentence("a gateway's own address")
    for name, port in known.get(node, {}).items():
        for other in parse_own_addresses(port):
            yield name, other, Sentence("a gateway's own address")
