"""Validation of networks, IP aliases and routes, called by :mod:`flask_hsmx_cluster.settings.rules`.

There may be two thousand entries, so each check makes one pass and reports only its first findings.
"""

import json
from collections import Counter
from collections.abc import Iterator
from ipaddress import ip_interface
from itertools import chain

from ...core.i18n.sentence import Sentence
from ...core.settings.addressing import PORT_NAME, NetworkIndex, build_address_finding, find_address_fault
from ...core.settings.model import MAX_SIZE, Settings, find_router_network, to_dict
from ...core.settings.networks import (
    MAX_ADVERTISED,
    MAX_ALIASES6,
    MAX_LABEL_LENGTH,
    Alias,
    Network,
)
from ...core.values import Address, AnyNetwork, Interface
from ...errors import Finding
from ..ports import KnownPorts, collect_own_addresses, parse_own_addresses

#: Maximum number of reported validation findings of the same kind.
MAX_REPORTED = 10
_AS_VIRTUAL_IP = Sentence("a virtual IP")


def check(settings: Settings, known: KnownPorts, present: Settings | None = None) -> list[Finding]:
    """Check networks, aliases and routes.

    :param known: the known network ports of each gateway, by node id and then by port name.
    :param present: the settings in force. Of two entries with one address, the new one is at fault.
    """
    if not (settings.networks or settings.aliases or settings.routes):
        return []
    findings = chain(
        _check_size_limits(settings),
        _check_network_and_alias_fields(settings),
        _check_ports(settings, known),
        _check_duplicate_shared_addresses(settings, known, present),
        _check_overlapping_shared_networks(settings, known),
        _check_routes(settings),
        _check_router_advertisement_settings(settings),
    )
    return list(_limit_findings(findings))


def list_networks_and_aliases(settings: Settings) -> list[tuple[str, Network | Alias]]:
    """Return networks and aliases, each with its place in the settings (``aliases.3``)."""
    return [
        *((f"networks.{at}", network) for at, network in enumerate(settings.networks)),
        *((f"aliases.{at}", alias) for at, alias in enumerate(settings.aliases)),
    ]


def _limit_findings(findings: Iterator[Finding]) -> Iterator[Finding]:
    counts: Counter[str] = Counter()
    for finding in findings:
        counts[finding.key] += 1
        if counts[finding.key] <= MAX_REPORTED:
            yield finding
    for key, count in counts.items():
        if count > MAX_REPORTED:
            more = Sentence("Further problems of this kind: %(count)s.", count=count - MAX_REPORTED)
            yield Finding(key, more, Sentence("Fix the first problems, then try again."), "aliases")


def _check_size_limits(settings: Settings) -> Iterator[Finding]:
    if sum(alias.address.version == 6 for alias in settings.aliases) > MAX_ALIASES6:
        yield Finding(
            "count",
            Sentence(
                "There are more than %(limit)s IPv6 aliases. Linux cannot renew more of them in time.",
                limit=MAX_ALIASES6,
            ),
            Sentence("Remove the extra aliases, or route a prefix to the virtual IP."),
            "aliases",
        )
    if len(json.dumps(to_dict(settings))) > MAX_SIZE:
        yield Finding(
            "too_large",
            Sentence("The settings are larger than %(limit)s KB.", limit=MAX_SIZE // 1024),
            Sentence("Shorten the notes."),
            "aliases",
        )


def _check_network_and_alias_fields(settings: Settings) -> Iterator[Finding]:
    for where, entry in list_networks_and_aliases(settings):
        if fault := find_address_fault(entry.address):
            yield build_address_finding(entry.address, fault, f"{where}.address")
        if not PORT_NAME.fullmatch(entry.port):
            yield Finding(
                "port_missing",
                Sentence("%(address)s has no valid interface.", address=entry.address),
                Sentence("Choose an interface."),
                f"{where}.port",
            )
        label = entry.name if isinstance(entry, Network) else entry.note
        if len(label) > MAX_LABEL_LENGTH or not label.isprintable():
            yield Finding(
                "words",
                Sentence(
                    "The name or note of %(address)s is longer than %(limit)s characters or contains "
                    "unprintable characters.",
                    address=entry.address,
                    limit=MAX_LABEL_LENGTH,
                ),
                Sentence("Shorten or correct it."),
                f"{where}.{'name' if isinstance(entry, Network) else 'note'}",
            )
        if isinstance(entry, Network) and entry.address.network.num_addresses == 1:
            yield Finding(
                "network_size",
                Sentence("%(address)s is a single address, not a network.", address=entry.address),
                Sentence("Enter the network's prefix length, or add the address as an IP alias."),
                f"{where}.address",
            )


def _check_ports(settings: Settings, known: KnownPorts) -> Iterator[Finding]:
    """Warn of a port that one gateway lacks. Refuse a port that both lack: it is a typo."""
    names = settings.node_names
    cables = {end.port: link.kind for link in settings.links if link.kind != "service" for end in link.ends.values()}
    first = {
        entry.port: (where, entry)
        for where, entry in reversed(list_networks_and_aliases(settings))
        if PORT_NAME.fullmatch(entry.port)
    }
    for port, (where, entry) in first.items():
        lacking = [names.get(node, Sentence("The other gateway")) for node, ports in known.items() if port not in ports]
        if lacking:
            yield Finding(
                "port_missing",
                Sentence("Neither gateway has an interface %(port)s for %(address)s.", port=port, address=entry.address)
                if len(lacking) > 1
                else Sentence(
                    "%(name)s has no interface %(port)s, so %(address)s would be missing while it is active.",
                    name=lacking[0],
                    port=port,
                    address=entry.address,
                ),
                Sentence(
                    "Interfaces must have the same names on both gateways. Create the interface, or choose another."
                ),
                f"{where}.port",
                blocking=len(lacking) == len(settings.nodes),
            )
        if port in cables:
            yield Finding(
                "on_cable",
                Sentence(
                    "%(address)s is on %(port)s, which links the two gateways and has no guests.",
                    address=entry.address,
                    port=port,
                ),
                Sentence("Choose the interface of a guest network."),
                f"{where}.port",
                blocking=False,
            )


def _check_duplicate_shared_addresses(
    settings: Settings, known: KnownPorts, present: Settings | None
) -> Iterator[Finding]:
    own = collect_own_addresses(settings, known)
    saved = {(kind, address) for _, kind, address in _list_shared_addresses(present)} if present else set()
    owners: dict[Address, str] = {}
    for where, kind, address in sorted(_list_shared_addresses(settings), key=lambda each: each[1:] not in saved):
        if kind == owners.get(address) == _AS_VIRTUAL_IP:
            continue  # the rules for virtual IPs report that, and an own address
        if address in owners:
            yield Finding(
                "duplicate",
                Sentence(
                    "%(address)s is entered twice: it is already %(seen)s.", address=address, seen=owners[address]
                ),
                Sentence("Remove one of the two entries."),
                f"{where}.address",
            )
        elif address in own and kind != _AS_VIRTUAL_IP:
            yield Finding(
                "is_own",
                Sentence("%(address)s is one gateway's own address.", address=address),
                Sentence("Choose a free address, or remove it from that gateway's network settings."),
                f"{where}.address",
            )
        owners.setdefault(address, kind)


def _list_shared_addresses(settings: Settings) -> Iterator[tuple[str, str, Address]]:
    """Yield each shared address with its place in the settings, and what it is."""
    for at, vip in enumerate(settings.virtual_ips):
        yield f"virtual_ips.{at}", _AS_VIRTUAL_IP, vip.address.ip
    as_network, as_alias = Sentence("a network's gateway address"), Sentence("an IP alias")
    for where, entry in list_networks_and_aliases(settings):
        yield where, as_network if isinstance(entry, Network) else as_alias, entry.address.ip


def _check_overlapping_shared_networks(settings: Settings, known: KnownPorts) -> Iterator[Finding]:
    """Refuse one network on two ports: packets would take the wrong port."""
    others: dict[tuple[str, Interface], str] = {
        (end.port, _get_network_address(end.address)): Sentence("a link between the gateways")
        for link in settings.links
        for end in link.ends.values()
    }
    for ports in known.values():
        for name, known_port in ports.items():
            for address in parse_own_addresses(known_port):
                others.setdefault((name, _get_network_address(address)), Sentence("a gateway's own address"))
    others |= {(vip.port, _get_network_address(vip.address)): Sentence("a virtual IP") for vip in settings.virtual_ips}
    placed = NetworkIndex((port, network, whose) for (port, network), whose in others.items())
    checked: set[tuple[str, AnyNetwork]] = set()
    for where, entry in list_networks_and_aliases(settings):
        if (entry.port, entry.address.network) in checked or find_address_fault(entry.address):
            continue
        checked.add((entry.port, entry.address.network))
        for port, network, whose in placed.find_overlapping(entry.port, entry.address):
            yield Finding(
                "subnet_overlap",
                Sentence(
                    "%(address)s on %(port)s overlaps the network %(network)s on %(other_port)s "
                    "(%(whose)s). Packets would use the wrong interface.",
                    address=entry.address,
                    port=entry.port,
                    network=network.network,
                    whose=whose,
                    other_port=port,
                ),
                Sentence("Use networks that do not overlap."),
                f"{where}.address",
            )
            break
        if isinstance(entry, Network) and (place := (entry.port, _get_network_address(entry.address))) not in others:
            placed.add(*place, Sentence("a guest network"))


def _get_network_address(address: Interface) -> Interface:
    """Return an address's network as an ``ip_interface`` value, which is equal for all addresses of that network."""
    return ip_interface(address.network)


def _check_router_advertisement_settings(settings: Settings) -> Iterator[Finding]:
    advertised: Counter[str] = Counter()
    for at, network in enumerate(settings.networks):
        where = f"networks.{at}"
        if network.advertise and network.address.version == 4:
            yield Finding(
                "advertise",
                Sentence(
                    "%(address)s is an IPv4 network. Router advertisements exist only in IPv6.", address=network.address
                ),
                Sentence("Switch router advertisements off for it."),
                f"{where}.advertise",
            )
        elif network.autonomous and network.address.network.prefixlen != 64:
            yield Finding(
                "advertise",
                Sentence(
                    "%(address)s is not a /64. Guests can configure their own addresses (SLAAC) only in a /64.",
                    address=network.address,
                ),
                Sentence("Use the prefix length 64, or assign addresses by DHCPv6."),
                f"{where}.advertise",
            )
        if network.dns is not None and not network.advertise:
            yield Finding(
                "dns",
                Sentence(
                    "The DNS server %(dns)s is not advertised to guests in %(address)s.",
                    address=network.address,
                    dns=network.dns,
                ),
                Sentence("Switch router advertisements on, or remove the DNS server."),
                f"{where}.dns",
            )
        elif network.dns is not None and (
            fault := find_address_fault(ip_interface(network.dns))
            if network.dns.version == 6
            else Sentence("is not an IPv6 address")
        ):
            yield Finding(
                "dns",
                Sentence("The DNS server %(dns)s %(fault)s.", dns=network.dns, fault=fault),
                Sentence("Enter its IPv6 address."),
                f"{where}.dns",
            )
        advertised[network.port] += bool(network.advertise)
        if network.advertise and advertised[network.port] == MAX_ADVERTISED + 1:
            yield Finding(
                "count",
                Sentence(
                    "More than %(limit)s networks on %(port)s are advertised.", limit=MAX_ADVERTISED, port=network.port
                ),
                Sentence("Switch router advertisements off for some of them."),
                f"{where}.advertise",
            )


def _check_routes(settings: Settings) -> Iterator[Finding]:
    destinations = set()
    links = {end.address.network for link in settings.links for end in link.ends.values()}
    for at, route in enumerate(settings.routes):
        where = f"routes.{at}"
        target = route.destination
        if route.port is not None and not PORT_NAME.fullmatch(route.port):
            yield Finding(
                "port_missing", Sentence("No interface is selected."), Sentence("Choose an interface."), f"{where}.port"
            )
        if target.is_multicast or target.is_loopback or target.is_link_local:
            yield Finding(
                "destination",
                Sentence("%(target)s is not a valid destination for a route.", target=target),
                Sentence("Enter a different network."),
                f"{where}.destination",
            )
        elif any(target.network_address in link and target.prefixlen >= link.prefixlen for link in links):
            yield Finding(
                "destination",
                Sentence(
                    "%(target)s is in the network of a link between the gateways. This route would break that link.",
                    target=target,
                ),
                Sentence("Remove the route, or enter a different network. The gateways need no route to each other."),
                f"{where}.destination",
            )
        elif target in destinations:
            yield Finding(
                "duplicate",
                Sentence("There are two routes to %(target)s.", target=target),
                Sentence("Remove one of the two entries."),
                f"{where}.destination",
            )
        destinations.add(target)
        if route.via.version != target.version:
            yield Finding(
                "via",
                Sentence("%(via)s cannot be the router for %(target)s.", via=route.via, target=target),
                Sentence("Use IPv4 for both or IPv6 for both."),
                f"{where}.via",
            )
        elif (network := find_router_network(settings, route)) is not None:
            if fault := _find_router_fault(route.via, network[1]):
                yield Finding(
                    "via",
                    Sentence("The router %(via)s %(fault)s.", via=route.via, fault=fault),
                    Sentence("Enter the router's address."),
                    f"{where}.via",
                )
        else:
            yield Finding(
                "via",
                Sentence(
                    "The router %(via)s of the route to %(target)s is not in a shared network on %(port)s.",
                    target=target,
                    via=route.via,
                    port=route.port,
                )
                if route.port
                else Sentence(
                    "The router %(via)s of the route to %(target)s is not in a shared network.",
                    target=target,
                    via=route.via,
                ),
                Sentence(
                    "Add the network before the route, and remove the route before the network. "
                    "For a single address (/32 or /128), name its interface. "
                    "A route through a gateway's own network belongs in that gateway's network settings."
                ),
                f"{where}.via",
            )


def _find_router_fault(router: Address, shared: Interface) -> str:
    """Return why an address cannot be the router of a shared address; '' if it can."""
    if router.version == 6 and router.is_link_local:  # providers of a single IPv6 address often name fe80::1
        return ""
    return find_address_fault(ip_interface(f"{router}/{shared.network.prefixlen}"))
