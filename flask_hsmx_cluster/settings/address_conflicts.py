"""Duplicate address detection for the addresses that new settings bring."""

from collections import Counter
from collections.abc import Callable, Iterator, Mapping, Sequence

from ..core.i18n.sentence import Sentence
from ..core.settings.interfaces import get_configured_addresses
from ..core.settings.model import Settings, VirtualIP
from ..core.settings.networks import Alias, Network
from ..errors import Finding, NetworkError
from .ports import PortsByNode, parse_own_addresses

PROBE_TIMEOUT_S = 0.6
#: Maximum number of new own addresses that are probed for conflicts. It is low because the operator is waiting.
MAX_PROBED_OWN = 8

#: A function that returns the MACs that answer for an address on a port, see :meth:`HeartbeatService.probe_address`.
Probe = Callable[[str, str, float], list[str]]


def check_virtual_ips(virtual_ips: Sequence[tuple[int, VirtualIP]], probe: Probe) -> Iterator[Finding]:
    """Check that no other machine answers for a new virtual IP.

    :param virtual_ips: the new virtual IPs, each with its index in the settings.
    """
    for at, vip in virtual_ips:
        try:
            strangers = probe(vip.port, str(vip.address.ip), PROBE_TIMEOUT_S)
        except NetworkError as error:
            yield Finding(
                "probe_failed",
                Sentence("%(port)s cannot be probed: %(why)s", port=vip.port, why=error.message),
                error.remedy,
                f"virtual_ips.{at}.port",
            )
            continue
        if strangers:
            yield build_address_in_use_finding(at, vip, strangers)


def build_address_in_use_finding(at: int, vip: VirtualIP, macs: Sequence[str]) -> Finding:
    return Finding(
        "virtual_ip_in_use",
        Sentence(
            "Another machine (%(macs)s) answers for the virtual IP %(ip)s on %(port)s.",
            macs=", ".join(macs[:3]),
            ip=vip.address.ip,
            port=vip.port,
        ),
        Sentence("Choose a free address, or remove it from that machine."),
        f"virtual_ips.{at}.address",
    )


def check_new_ports_have_carrier(settings: Settings, present: Settings, ports: PortsByNode) -> Iterator[Finding]:
    """Check that a virtual IP's new port has a carrier on both gateways. Otherwise the move causes a failover.

    :param ports: the gateways' ports as far as they are known, by node id.
    """
    former = {vip.port for vip in present.virtual_ips}
    for at, vip in enumerate(settings.virtual_ips):
        for node in settings.nodes if vip.port not in former else ():
            if any(port["name"] == vip.port and not port["carrier"] for port in ports.get(node.node_id, ())):
                yield Finding(
                    "no_carrier",
                    Sentence("Interface %(port)s of %(name)s has no carrier.", port=vip.port, name=node.name),
                    Sentence("Connect its cable, and check that the device at the other end is on."),
                    f"virtual_ips.{at}.port",
                )


#: Maximum number of new addresses probed per port. Probing that many takes ten seconds.
MAX_PROBED = 100
#: A function that probes many addresses at once, see :meth:`HeartbeatService.probe_addresses`.
ProbeMany = Callable[[Mapping[str, Sequence[str]]], Mapping[tuple[str, str], Sequence[str]]]


def check_shared_addresses(new: Sequence[tuple[str, Network | Alias]], probe: ProbeMany) -> Iterator[Finding]:
    """Check that no other machine answers for the address of a new network or alias.

    :param new: the entries with their field paths; the first :data:`MAX_PROBED` of each port are probed.
    """
    wanted: dict[str, list[str]] = {}
    for _where, entry in new:
        addresses = wanted.setdefault(entry.port, [])
        if len(addresses) < MAX_PROBED:
            addresses.append(str(entry.address.ip))
    if not wanted:
        return
    try:
        answered = probe(wanted)
    except NetworkError as error:
        text = Sentence("The new addresses cannot be checked for conflicts: %(why)s", why=error.message)
        yield Finding("probe_failed", text, error.remedy, new[0][0])
        return
    for where, entry in new:
        if macs := answered.get((entry.port, str(entry.address.ip))):
            yield Finding(
                "address_in_use",
                Sentence(
                    "Another machine (%(macs)s) answers for %(ip)s on %(port)s.",
                    macs=", ".join(macs[:3]),
                    ip=entry.address.ip,
                    port=entry.port,
                ),
                Sentence("Choose a free address, or remove it from that machine."),
                f"{where}.address",
            )


def count_unprobed_addresses(new: Sequence[tuple[str, Network | Alias]]) -> int:
    """Return how many new addresses :func:`check_shared_addresses` leaves out."""
    return sum(max(0, count - MAX_PROBED) for count in Counter(entry.port for _where, entry in new).values())


def check_own_addresses(
    settings: Settings,
    present: Settings,
    peer_settings: Settings,
    ports: PortsByNode,
    probe: Probe,
) -> Iterator[Finding]:
    """Check that the gateways' new addresses are not in use.

    :param present: the settings in force on this gateway.
    :param ports: network ports by node id, of this gateway and, if it answers, of the other one.
    :param probe: a function that returns the MACs of other machines that answer for an address on a local port.
    :param peer_settings: the settings that the other gateway is known to have.
    """
    owners = {
        str(address.ip): (node.node_id, port)
        for node in settings.nodes
        if node.node_id not in ports
        for port, addresses in get_configured_addresses(peer_settings.interfaces, node.node_id).items()
        for address in addresses
    }
    owners |= {
        str(address.ip): (node, port["name"])
        for node, node_ports in ports.items()
        for port in node_ports
        for address in parse_own_addresses(port)
    }
    probes_left = MAX_PROBED_OWN
    for interface in settings.interfaces:
        for node, addresses in interface.addresses.items():
            former = get_configured_addresses(present.interfaces, node).get(interface.port, ())
            for ip in (str(address.ip) for address in addresses if address not in former):
                where = f"interfaces.{interface.port}.{node}"
                owner, port = owners.get(ip, (node, interface.port))
                if owner != node and owner not in ports:
                    yield Finding(
                        "address_in_use",
                        Sentence(
                            "%(names)s is not reachable and may still have %(ip)s on %(port)s.",
                            names=settings.node_names[owner],
                            ip=ip,
                            port=port,
                        ),
                        Sentence("Wait until that gateway is reachable and has another address."),
                        where,
                    )
                elif owner != node:
                    yield Finding(
                        "address_in_use",
                        Sentence(
                            "%(names)s still has %(ip)s on %(port)s.",
                            names=settings.node_names.get(owner, Sentence("The other gateway")),
                            ip=ip,
                            port=port,
                        ),
                        Sentence("Give that gateway another address first, save, and then enter this one."),
                        where,
                    )
                elif ip not in owners and probes_left > 0:
                    probes_left -= 1
                    if strangers := _probe_address_ignoring_errors(probe, interface.port, ip):
                        yield Finding(
                            "address_in_use",
                            Sentence(
                                "Another machine (%(strangers)s) answers for %(ip)s on %(port)s.",
                                strangers=", ".join(strangers[:3]),
                                ip=ip,
                                port=interface.port,
                            ),
                            Sentence("Choose an unused address, or remove it from that machine."),
                            where,
                        )


def _probe_address_ignoring_errors(probe: Probe, port: str, address: str) -> list[str]:
    try:
        return probe(port, address, PROBE_TIMEOUT_S)
    except NetworkError:  # the port has no cable, or exists only on the other gateway
        return []
