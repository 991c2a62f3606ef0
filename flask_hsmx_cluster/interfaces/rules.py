"""Validation of the gateways' own addresses, called by :mod:`flask_hsmx_cluster.settings.rules`."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Mapping

from ..errors import Finding
from ..sentence import Sentence
from ..settings.addressing import ADDRESS_REMEDY, NO_MEMBER, PORT_NAME, NetworkIndex, Port, address_fault, own_addresses
from ..settings.model import Settings
from ..settings.values import Address, Interface
from .config import MAX_INTERFACES, NetworkInterface, stated

Known = Mapping[str, Mapping[str, Port]]


def overlaid(settings: Settings, known: Known) -> Known:
    """Return the ports that are known, with the own addresses that the settings are about to give them."""
    return {node: _as_stated(ports, stated(settings.interfaces, node)) for node, ports in known.items()}


def _as_stated(ports: Mapping[str, Port], wanted: Mapping[str, tuple[Interface, ...]]) -> dict[str, Port]:
    return {
        name: {**port, "addresses": [*map(str, wanted[name]), *port.get("leased", ())]} if name in wanted else port
        for name, port in ports.items()
    }


def check(settings: Settings, known: Known) -> list[Finding]:
    """Check the own addresses of both gateways.

    :param known: ports by name, by node id, as far as they are known, with the own addresses of the settings.
    """
    if not settings.interfaces:
        return []
    return [
        *_check_ports(settings, known),
        *_check_addresses(settings),
        *_check_duplicates(settings, known),
        *_check_subnets(settings, known),
        *_check_overlaps(settings, known),
    ]


def _entries(settings: Settings) -> Iterator[tuple[NetworkInterface, str, Interface, str]]:
    """Yield each address with its port's entry, its gateway's id and its place in the settings."""
    for entry in settings.interfaces:
        for node, addresses in entry.addresses.items():
            for address in addresses:
                yield entry, node, address, _field(entry.port, node)


def _field(port: str, node: str) -> str:
    return f"interfaces.{port}.{node}"


def _names(settings: Settings) -> dict[str, str]:
    return {node.node_id: node.name for node in settings.nodes}


def _check_ports(settings: Settings, known: Known) -> Iterator[Finding]:
    names = _names(settings)
    cables = {
        (node, end.port): link.kind for link in settings.links if link.kind != "service"
        for node, end in link.ends.items()
    }
    if len(settings.interfaces) > MAX_INTERFACES:
        text = Sentence("There are more than %(limit)s network interfaces.", limit=MAX_INTERFACES)
        yield Finding("count", text, "Remove some.", "interfaces")
    counts = Counter(entry.port for entry in settings.interfaces)
    for entry in settings.interfaces:
        if counts[entry.port] > 1:
            yield Finding("duplicate", Sentence("%(port)s is entered twice.", port=entry.port), "Remove one.",
                          f"interfaces.{entry.port}.")
        for node in entry.addresses:
            where, name = _field(entry.port, node), names.get(node, "The gateway")
            if node not in names:
                yield Finding("interface_node", "An address belongs to an unknown gateway.", NO_MEMBER, where)
            elif not PORT_NAME.fullmatch(entry.port):
                yield Finding("port_missing", "This is no name of a network port.", "Choose a port.", where)
            elif (node, entry.port) in cables:
                yield Finding("on_cable",
                              Sentence("%(port)s is the %(cables)s port of %(name)s.",
                                       port=entry.port, cables=cables[node, entry.port], name=name),
                              "Change its address in that gateway's Network settings, and under Between the gateways.",
                              where)
            elif node in known and entry.port not in known[node]:
                yield Finding(
                    "port_missing",
                    Sentence("%(name)s has no network port %(port)s.", name=name, port=entry.port),
                    "Port names must be the same on both gateways. Make the port there, or leave the field empty.",
                    where,
                )


def _check_addresses(settings: Settings) -> Iterator[Finding]:
    for _entry, _node, address, where in _entries(settings):
        if fault := address_fault(address):
            yield Finding("address", f"{address} {fault}.", ADDRESS_REMEDY, where)


def _check_duplicates(settings: Settings, known: Known) -> Iterator[Finding]:
    names = _names(settings)
    shared: dict[Address, str] = {alias.address.ip: "an IP alias" for alias in settings.aliases}
    shared |= {network.address.ip: "the gateway's address in a network" for network in settings.networks}
    shared |= {vip.address.ip: "a virtual IP" for vip in settings.virtual_ips}
    places: dict[Address, list[tuple[str, str]]] = {}  # where each address is entered: gateway and port
    for entry, node, address, _where in _entries(settings):
        places.setdefault(address.ip, []).append((node, entry.port))
    entered = {(node, entry.port) for entry in settings.interfaces for node in entry.addresses}
    taken: dict[Address, str] = {}  # addresses on links, and on ports that are not in the section
    for link in settings.links:
        for node, end in link.ends.items():
            if (node, end.port) not in entered:
                taken[end.address.ip] = f"{names.get(node, 'The gateway')} has it on {end.port}"
    for node, ports in known.items():
        for port in ports.values():
            if (node, port["name"]) not in entered:
                for address in own_addresses(port):
                    taken.setdefault(address.ip, f"{names.get(node, 'the gateway')} has it on {port['name']}")
    for entry, node, address, where in _entries(settings):
        ip = address.ip
        if ip in shared:
            yield Finding("is_shared",
                          Sentence("%(ip)s is %(shared)s: it moves, and is no gateway's own.",
                                   ip=ip, shared=shared[ip]),
                          "Enter an address that only this gateway has.", where)
        elif ip in taken:
            yield Finding("duplicate", Sentence("%(ip)s is in use: %(taken)s.", ip=ip, taken=taken[ip]),
                          "Enter another address.", where)
        elif elsewhere := [place for place in places[ip] if place != (node, entry.port)]:
            other, there = elsewhere[0]
            yield Finding("duplicate",
                          Sentence("%(ip)s is in use: %(names)s has it on %(there)s.",
                                   ip=ip, names=names.get(other, "the gateway"), there=there),
                          "Enter another address.", where)
        elif len(places[ip]) > 1:
            yield Finding("duplicate", Sentence("%(ip)s is entered twice.", ip=ip), "Remove one of the two.", where)


def _check_subnets(settings: Settings, known: Known) -> Iterator[Finding]:
    """If both gateways have addresses of one family on a port, each must be in a subnet of its peer.

    A mismatch with addresses that the cluster does not manage is only a warning.
    """
    names = _names(settings)
    for entry in (entry for entry in settings.interfaces if not entry.apart):
        by_node = {node: _addresses_of(entry, node, known) for node in names}
        for node in entry.addresses:
            others = [address for other in by_node if other != node for address in by_node[other]]
            for address in by_node.get(node, []):
                beside = [other for other in others if other.version == address.version]
                if beside and address.network not in [other.network for other in beside]:
                    yield Finding("apart",
                                  Sentence("%(address)s and the other gateway's %(beside)s on %(port)s are in "
                                           "different networks.", address=address, beside=beside[0], port=entry.port),
                                  "Correct one of the two, or tick that they need not be in the same one.",
                                  _field(entry.port, node), blocking=len(entry.addresses) == len(names))


def _addresses_of(entry: NetworkInterface, node: str, known: Known) -> list[Interface]:
    if node in entry.addresses:
        return list(entry.addresses[node])
    return own_addresses(known.get(node, {}).get(entry.port, {}))


def _check_overlaps(settings: Settings, known: Known) -> Iterator[Finding]:
    """Refuse one network on two ports of a gateway: packets would take the wrong port."""
    shared = [(vip.port, vip.address, "a virtual IP's") for vip in settings.virtual_ips]
    shared += [(network.port, network.address, "a subscriber network") for network in settings.networks]
    nodes = {node for entry in settings.interfaces for node in entry.addresses}
    beside = {node: NetworkIndex([*shared, *_networks_of(node, settings, known)]) for node in nodes}
    for entry, node, address, where in _entries(settings):
        if address_fault(address):
            continue
        for port, other, whose in beside[node].overlapping(entry.port, address):
            if other.ip != address.ip:
                yield Finding("subnet_overlap",
                              Sentence("%(address)s on %(port)s lies in the network %(network)s, %(whose)s, on "
                                       "%(other_port)s: packets would take the wrong port.", address=address,
                                       port=entry.port, network=other.network, whose=whose, other_port=port),
                              "Use networks that do not overlap.", where)
                break


def _networks_of(node: str, settings: Settings, known: Known) -> Iterator[tuple[str, Interface, str]]:
    """Yield the networks of one gateway's links and own addresses, each with its port and what it is."""
    for link in settings.links:
        if node in link.ends:
            yield link.ends[node].port, link.ends[node].address, "that of a link"
    for entry in settings.interfaces:
        for other in entry.addresses.get(node, ()):
            yield entry.port, other, "its own"
    for name, port in known.get(node, {}).items():
        for other in own_addresses(port):
            yield name, other, "its own"
