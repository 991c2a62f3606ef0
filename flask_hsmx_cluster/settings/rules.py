"""Validates the settings as a whole."""

import re
from collections.abc import Iterator, Mapping, Sequence
from ipaddress import ip_interface
from itertools import combinations

from ..core.health.ports import PortJson
from ..core.i18n.sentence import Sentence
from ..core.settings.addressing import (
    LINK_NAMES,
    PORT_NAME,
    UNKNOWN_GATEWAY_REMEDY,
    build_address_finding,
    find_address_fault,
    networks_overlap,
)
from ..core.settings.interfaces import get_configured_addresses
from ..core.settings.model import NUMBERS, Link, LinkEnd, Settings
from ..core.values import Address
from ..errors import Finding
from .ports import KnownPorts, PortsByNode, collect_own_addresses, parse_own_addresses
from .sections import interfaces as interfaces_rules
from .sections import networks as networks_rules
from .sections import notify as notify_rules
from .sections import pppoe as pppoe_rules

NETWORK_SETTINGS = Sentence("Configure it in Network settings on that gateway first.")
#: The findings about two entries that have one address or network.
_CLASHES = ("virtual_ip_is_own", "is_own", "is_shared", "duplicate", "subnet_overlap")
_NODE_ID = re.compile(r"[0-9a-f]{32}")


def check(
    settings: Settings, ports_by_node: PortsByNode | None = None, present: Settings | None = None
) -> list[Finding]:
    """Return everything that is wrong with settings, in the order in which a person would fix it.

    The upper limits of the lists were checked when the settings were read.

    :param ports_by_node: each gateway's network ports, by node id. Port checks are skipped for a gateway without an
        entry.
    :param present: the settings in force, so that a clash is reported at the new entry.
    """
    now = {node: {port["name"]: port for port in ports} for node, ports in (ports_by_node or {}).items()}
    known = interfaces_rules.overlay_configured_addresses(settings, now)
    findings = [
        *_check_nodes(settings),
        *_check_virtual_ips(settings),
        *_check_virtual_ip_ports(settings, known),
        *_check_virtual_ip_prefixes(settings, known),
        *_check_links(settings),
        *_check_link_ports(settings, known),
        *_check_links_share_no_port_or_subnet(settings),
        *_check_own_addresses(settings, known),
        *_check_timing(settings),
        *_check_reference_addresses(settings, known),
        *networks_rules.check(settings, known, present),
        *pppoe_rules.check(settings, known),
        *notify_rules.check(settings),
        *interfaces_rules.check(settings, known),
    ]
    return _drop_clashes_of_saved_entries(findings, settings, present) if present else findings


def _drop_clashes_of_saved_entries(findings: list[Finding], settings: Settings, present: Settings) -> list[Finding]:
    """The rules of both entries report a clash. If one of them is new, the other one is not at fault."""
    clashes = [finding for finding in findings if finding.key in _CLASHES and finding.blocking]
    saved = [finding for finding in clashes if _is_saved(finding.field, settings, present)]
    return findings if saved == clashes else [finding for finding in findings if finding not in saved]


def _is_saved(field: str, settings: Settings, present: Settings) -> bool:
    """Return whether the entry that a finding's field belongs to is in force as it is."""
    section, _, place = field.partition(".")
    if section == "interfaces":
        port, _, node = place.rpartition(".")
        wanted, saved = (get_configured_addresses(each.interfaces, node).get(port) for each in (settings, present))
        return wanted == saved
    index = place.partition(".")[0]
    if section not in ("virtual_ips", "networks", "aliases") or not index.isdigit():
        return False
    return getattr(settings, section)[int(index)] in getattr(present, section)


def compute_failure_detection_ms(settings: Settings) -> float:
    """Return the longest time needed to detect a dead peer, in milliseconds.

    The time is 1.25 heartbeat intervals, followed by probes that are sent 10 ms apart.
    """
    return 1.25 * settings.advanced.heartbeat_ms + settings.advanced.ping_pongs * 10


def _check_nodes(settings: Settings) -> Iterator[Finding]:
    if not 1 <= len(settings.nodes) <= 2:
        yield Finding(
            "node_count", Sentence("A cluster has one or two gateways."), Sentence("Remove the extra entries."), "nodes"
        )
    for at, node in enumerate(settings.nodes):
        if not _NODE_ID.fullmatch(node.node_id):
            yield Finding(
                "node_id",
                Sentence("A gateway's id is malformed."),
                Sentence("Do not change it."),
                f"nodes.{at}.node_id",
            )
        if not node.name.strip() or len(node.name) > 64:
            yield Finding(
                "node_name",
                Sentence("A gateway's name must have 1 to 64 characters."),
                Sentence("Give it a name."),
                f"nodes.{at}.name",
            )
    for first, other in combinations(settings.nodes, 2):
        if first.node_id == other.node_id:
            yield Finding(
                "node_id",
                Sentence("Both gateways have the same id."),
                Sentence("Check whether one gateway's disk is a copy of the other gateway's."),
                "nodes",
            )
        if first.name.strip().lower() == other.name.strip().lower():
            yield Finding(
                "node_name",
                Sentence("Both gateways are called %(name)s.", name=first.name),
                Sentence("Set HSMX_CLUSTER_NODE_NAME, or another host name, on one of them."),
                "nodes.1.name",
            )


def _check_virtual_ips(settings: Settings) -> Iterator[Finding]:
    if not settings.virtual_ips:
        yield Finding(
            "virtual_ip_missing",
            Sentence("There is no virtual IP."),
            Sentence("Enter the address that guests use."),
            "virtual_ips.0.address",
        )
    for at, vip in enumerate(settings.virtual_ips):
        if fault := find_address_fault(vip.address):
            yield build_address_finding(vip.address, fault, f"virtual_ips.{at}.address")
        if not PORT_NAME.fullmatch(vip.port):
            yield _build_missing_port_finding(f"virtual_ips.{at}.port")
        for earlier in settings.virtual_ips[:at]:
            if earlier.address.ip == vip.address.ip:
                yield Finding(
                    "duplicate",
                    Sentence("%(ip)s is entered twice.", ip=vip.address.ip),
                    Sentence("Remove one of the two virtual IPs."),
                    f"virtual_ips.{at}.address",
                )
        for link in settings.links:
            if link.kind != "service" and any(end.port == vip.port for end in link.ends.values()):
                yield Finding(
                    "virtual_ip_on_cable",
                    Sentence(
                        "The virtual IP %(ip)s is on %(port)s, the interface of the %(link)s. No guests are there.",
                        ip=vip.address.ip,
                        port=vip.port,
                        link=LINK_NAMES[link.kind],
                    ),
                    Sentence("Choose the interface of a guest network."),
                    f"virtual_ips.{at}.port",
                    blocking=False,
                )


def _build_missing_port_finding(field: str) -> Finding:
    return Finding("port_missing", Sentence("No interface is selected."), Sentence("Choose an interface."), field)


def _check_virtual_ip_ports(settings: Settings, known: KnownPorts) -> Iterator[Finding]:
    for at, vip in enumerate(settings.virtual_ips):
        for node in settings.nodes:
            if node.node_id not in known or not PORT_NAME.fullmatch(vip.port):
                continue
            port = known[node.node_id].get(vip.port)
            if port is None:
                yield Finding(
                    "port_missing",
                    Sentence("%(name)s has no interface %(port)s.", name=node.name, port=vip.port),
                    Sentence(
                        "Interface names must be the same on both gateways. Choose another interface, or rename "
                        "it on that gateway."
                    ),
                    f"virtual_ips.{at}.port",
                )
            elif not vip.off_subnet and not any(vip.address.ip in own.network for own in parse_own_addresses(port)):
                yield Finding(
                    "off_subnet",
                    Sentence(
                        "%(ip)s is not in a subnet that %(name)s has on %(port)s.",
                        ip=vip.address.ip,
                        name=node.name,
                        port=vip.port,
                    ),
                    Sentence(
                        "Choose another address or interface, or allow an address outside the interface's subnet."
                    ),
                    f"virtual_ips.{at}.address",
                )


def _check_virtual_ip_prefixes(settings: Settings, known: KnownPorts) -> Iterator[Finding]:
    """Warn of a virtual IP with another prefix than an own address in its network. A /32 or /128 has no network."""
    for at, vip in enumerate(settings.virtual_ips):
        network = vip.address.network
        ports = (ports[vip.port] for ports in known.values() if vip.port in ports)
        own = [each for port in ports for each in parse_own_addresses(port) if each.network.num_addresses > 1]
        overlapping = [each for each in own if networks_overlap(each, vip.address)]
        if overlapping and network.num_addresses > 1 and all(each.network != network for each in overlapping):
            yield Finding(
                "virtual_ip_prefix",
                Sentence(
                    "The virtual IP %(address)s has another prefix length than the own address %(other)s on %(port)s.",
                    address=vip.address,
                    other=overlapping[0],
                    port=vip.port,
                ),
                Sentence("Unless that is intended, give both the same length."),
                f"virtual_ips.{at}.address",
                blocking=False,
            )


def _check_links(settings: Settings) -> Iterator[Finding]:
    kinds = [link.kind for link in settings.links]
    if "sync" not in kinds:
        yield Finding(
            "sync_missing",
            Sentence("There is no sync link."),
            Sentence("Choose the interface of the cable between the two gateways."),
            "links.sync",
        )
    for kind in sorted({kind for kind in kinds if kinds.count(kind) > 1}):
        yield Finding(
            "duplicate",
            Sentence("The %(link)s is entered twice.", link=LINK_NAMES[kind]),
            Sentence("Remove one."),
            f"links.{kind}",
        )
    for link in settings.links:
        for node_id in link.ends:
            if node_id not in settings.node_names:
                where = f"links.{link.kind}.{node_id}"
                yield Finding("link_end", Sentence("A link ends on an unknown gateway."), UNKNOWN_GATEWAY_REMEDY, where)
        for node_id, name in settings.node_names.items():
            if node_id not in link.ends:
                yield Finding(
                    "link_end_missing",
                    Sentence(
                        "The %(link)s has no interface and address on %(name)s.", link=LINK_NAMES[link.kind], name=name
                    ),
                    Sentence("Enter them, or remove the link."),
                    f"links.{link.kind}.{node_id}.port",
                )
        for node_id, end in link.ends.items():
            yield from _check_link_end_syntax(end, f"links.{link.kind}.{node_id}")
        yield from _check_link_ends_match(link)


def _check_link_end_syntax(end: LinkEnd, where: str) -> Iterator[Finding]:
    if not PORT_NAME.fullmatch(end.port):
        yield _build_missing_port_finding(f"{where}.port")
    if fault := find_address_fault(end.address):
        yield build_address_finding(end.address, fault, f"{where}.address")


def _check_link_ends_match(link: Link) -> Iterator[Finding]:
    if len(link.ends) != 2:
        return
    (_, first), (node_id, other) = link.ends.items()
    name = LINK_NAMES[link.kind]
    field = f"links.{link.kind}.{node_id}.address"
    if first.address.version != other.address.version:
        yield Finding(
            "link_family",
            Sentence(
                "The %(link)s has an IPv4 address on one gateway and an IPv6 address on the other gateway.", link=name
            ),
            Sentence("Use the same IP version on both gateways."),
            field,
        )
    elif first.address.ip == other.address.ip:
        yield Finding(
            "duplicate",
            Sentence("Both gateways have %(ip)s on the %(link)s.", ip=first.address.ip, link=name),
            Sentence("Give one gateway another address in its Network settings, then enter it here."),
            field,
        )
    elif first.address.ip not in other.address.network or other.address.ip not in first.address.network:
        yield Finding(
            "link_routed",
            Sentence(
                "The ends of the %(link)s, %(address)s and %(other)s, are in different subnets.",
                link=name,
                address=first.address,
                other=other.address,
            ),
            Sentence("This works only through a router. On a direct cable, use one subnet for both ends."),
            field,
            blocking=False,
        )


def _check_link_ports(settings: Settings, known: KnownPorts) -> Iterator[Finding]:
    for link in settings.links:
        for node_id, end in link.ends.items():
            if node_id in known and PORT_NAME.fullmatch(end.port):
                where = f"links.{link.kind}.{node_id}"
                name = settings.node_names.get(node_id, Sentence("The gateway"))
                yield from _check_link_end_port(known[node_id], name, end, where)


def check_link_end_before_joining(ports: Sequence[PortJson], name: str, kind: str, end: LinkEnd) -> list[Finding]:
    """Return what is wrong with one end of a link on a gateway that has not joined yet.

    :param name: the gateway's display name.
    :param kind: the kind of link. The findings refer to the fields ``ends.<kind>.port`` and ``ends.<kind>.address``.
    """
    where = f"ends.{kind}"
    if fault := next(_check_link_end_syntax(end, where), None):
        return [fault]
    return list(_check_link_end_port({port["name"]: port for port in ports}, name, end, where))


def _check_link_end_port(ports: Mapping[str, PortJson], name: str, end: LinkEnd, where: str) -> Iterator[Finding]:
    port = ports.get(end.port)
    if port is None:
        yield Finding(
            "port_missing",
            Sentence("%(name)s has no interface %(port)s.", name=name, port=end.port),
            Sentence("Choose another interface."),
            f"{where}.port",
        )
    elif all(end.address.ip != own.ip for own in parse_own_addresses(port)):
        yield Finding(
            "address_missing",
            Sentence(
                "%(name)s does not have the address %(ip)s on %(port)s.", name=name, ip=end.address.ip, port=end.port
            ),
            NETWORK_SETTINGS,
            f"{where}.address",
        )


def _check_links_share_no_port_or_subnet(settings: Settings) -> Iterator[Finding]:
    for link, other in combinations(settings.links, 2):
        for node_id in link.ends.keys() & other.ends.keys():
            first = link.ends[node_id]
            second = other.ends[node_id]
            names = {"link": LINK_NAMES[link.kind], "other": LINK_NAMES[other.kind]}
            where = f"links.{other.kind}.{node_id}"
            if first.port == second.port:
                yield Finding(
                    "same_port",
                    Sentence(
                        "The %(link)s and the %(other)s are both on %(port)s. One cable fault would cut both.",
                        port=first.port,
                        **names,
                    ),
                    Sentence("Choose another interface."),
                    f"{where}.port",
                )
            if networks_overlap(first.address, second.address):
                yield Finding(
                    "same_subnet",
                    Sentence(
                        "The %(link)s and the %(other)s are both in %(network)s. Their packets would "
                        "use the same interface.",
                        network=first.address.network,
                        **names,
                    ),
                    Sentence("Use networks that do not overlap."),
                    f"{where}.address",
                )


def _check_own_addresses(settings: Settings, known: KnownPorts) -> Iterator[Finding]:
    own = collect_own_addresses(settings, known)
    for at, vip in enumerate(settings.virtual_ips):
        if find_address_fault(vip.address):
            continue
        if vip.address.ip in own:
            yield Finding(
                "virtual_ip_is_own",
                Sentence("%(ip)s is a gateway's own address and cannot also be a virtual IP.", ip=vip.address.ip),
                Sentence("Choose an unused address."),
                f"virtual_ips.{at}.address",
            )
        for link in settings.links if PORT_NAME.fullmatch(vip.port) else ():
            for end in link.ends.values():
                if end.port != vip.port and networks_overlap(end.address, vip.address) and vip.address.ip not in own:
                    yield Finding(
                        "subnet_overlap",
                        Sentence(
                            "%(address)s on %(port)s is in the subnet of the %(link)s on %(end)s. "
                            "Packets would use the wrong interface.",
                            address=vip.address,
                            port=vip.port,
                            link=LINK_NAMES[link.kind],
                            end=end.port,
                        ),
                        Sentence("Use networks that do not overlap."),
                        f"virtual_ips.{at}.address",
                    )
                    break


def _check_timing(settings: Settings) -> Iterator[Finding]:
    advanced = settings.advanced
    for key, number in NUMBERS.items():
        lowest, _default, highest = number.limits
        value = getattr(advanced, key)
        if value is not None and not lowest <= value <= highest:
            yield Finding(
                "bounds",
                Sentence(
                    "%(name)s must be between %(low)s and %(high)s.",
                    name=number.label,
                    low=lowest,
                    high=number.format(highest),
                ),
                Sentence("Enter a number in this range."),
                f"advanced.{key}",
            )
    if advanced.preferred and advanced.preferred not in settings.node_names:
        yield Finding(
            "preferred_unknown",
            Sentence("The preferred gateway is not in the cluster."),
            Sentence("Choose one of the two gateways, or none."),
            "advanced.preferred",
        )
    lease_ms = advanced.lease_s * 1000
    if lease_ms <= compute_failure_detection_ms(settings) or lease_ms < 4 * advanced.heartbeat_ms:
        yield Finding(
            "lease_too_short",
            Sentence(
                "The address lease of %(seconds)s s is too short. It must exceed the failure detection "
                "time (%(ms)s ms) and cover four heartbeats (%(heartbeat_ms)s ms).",
                seconds=advanced.lease_s,
                ms=f"{compute_failure_detection_ms(settings):.0f}",
                heartbeat_ms=4 * advanced.heartbeat_ms,
            ),
            Sentence("Make the lease longer, or the heartbeat interval shorter."),
            "advanced.lease_s",
        )


def _check_reference_addresses(settings: Settings, known: KnownPorts) -> Iterator[Finding]:
    references = settings.advanced.references
    ours = collect_own_addresses(settings, known) | {vip.address.ip for vip in settings.virtual_ips}
    for at, address in enumerate(references):
        where = f"advanced.references.{at}"
        if fault := find_address_fault(ip_interface(address)):
            yield Finding(
                "address",
                Sentence("The reference address %(address)s %(fault)s.", address=address, fault=fault),
                Sentence("Enter a host's address."),
                where,
            )
        elif address in references[:at]:
            yield Finding(
                "duplicate",
                Sentence("The reference address %(address)s is entered twice.", address=address),
                Sentence("Remove one."),
                where,
            )
        elif address in ours:
            yield Finding(
                "reference_is_own",
                Sentence(
                    "The reference address %(address)s belongs to the cluster, so it does not test the network.",
                    address=address,
                ),
                Sentence("Enter another machine's address, for example the upstream router's."),
                where,
            )
        else:
            yield from _check_reference_is_in_local_subnet(settings, known, address, where)


def _check_reference_is_in_local_subnet(
    settings: Settings, known: KnownPorts, address: Address, where: str
) -> Iterator[Finding]:
    if any(address in vip.address.network for vip in settings.virtual_ips):
        return
    for node in settings.nodes:
        ports = known.get(node.node_id)
        if ports is None:
            continue
        if not any(address in own.network for port in ports.values() for own in parse_own_addresses(port)):
            yield Finding(
                "reference_off_link",
                Sentence(
                    "The reference address %(address)s is not in a subnet of %(name)s.", address=address, name=node.name
                ),
                Sentence("Enter the address of a machine that both gateways reach without a router."),
                where,
            )


def check_missing_passwords(settings: Settings) -> list[Finding]:
    """Return a finding for each missing password. Only the agent can check this: it knows the stored passwords."""
    return pppoe_rules.check_passwords(settings) + notify_rules.check_passwords(settings)
