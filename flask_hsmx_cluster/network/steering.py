"""Hides a virtual MAC's device from a firmware that knows only the port, and names what cannot be hidden.

Packets for the virtual MAC are steered to the port before the device gets them. A firmware that has rules for the
device alone is left as it is. Packets to networks without an own address still leave through the device.
"""

from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from ipaddress import ip_interface

from ..core.health.ports import PortJson
from ..core.i18n.sentence import Sentence
from ..core.linux.nftables import build_add_elements_script, validate_port
from ..core.linux.ports import read_sysctl
from ..core.linux.virtual_mac import device_name
from ..errors import Finding
from ..firewall.named_ports import PortRequirement, RuleOrServiceNamingPort, find_broken_references
from .shared_ports import SharedPort

TABLE = "hsmx_virtual_mac"
#: A finding names at most this many rules and services.
MAX_PLACES = 3
_LOCAL_MACS = "type ether_addr; flags dynamic; size 64;"


@dataclass(frozen=True)
class VirtualMacRedirection:
    """Whether a virtual MAC's traffic is redirected to its physical port, so that the firmware's rules match it.

    :param mac: the port's own MAC.
    :param steers: whether incoming packets are redirected to the port.
    :param affected: the rules and services that would not see the traffic without the redirection.
    :param broken: the rules and services that do not see the traffic even with the redirection.
    """

    port: SharedPort
    mac: str
    steers: bool
    affected: tuple[str, ...]
    broken: tuple[str, ...]


def plan_traffic_redirection(
    port: SharedPort, kernel_port: PortJson, references: Sequence[RuleOrServiceNamingPort]
) -> VirtualMacRedirection:
    """Decide whether a virtual MAC's traffic must be redirected to its port for the firmware's rules and services.

    :param kernel_port: the port as the kernel reports it.
    """
    device = device_name(port.name)
    own = {ip_interface(text).network for text in kernel_port["addresses"] if text not in kernel_port["leased"]}
    addresses = [address for address in port.virtual_addresses if not address.is_link_local]
    versions = {address.version for address in addresses}
    routed_by_device = {
        address.version for address in addresses if address.network not in own and address.network.num_addresses > 1
    }
    affected = [
        reference
        for reference in find_broken_references(references, port.name, device)
        if (routed_by_device if reference.need is PortRequirement.OUTGOING else versions).intersection(
            reference.versions
        )
    ]
    curable = [
        reference
        for reference in affected
        if reference.need is PortRequirement.INCOMING
        or (reference.need is PortRequirement.BOTH and routed_by_device.isdisjoint(reference.versions))
    ]
    needs_device = any(
        reference.need is not PortRequirement.OUTGOING
        for reference in find_broken_references(references, device, port.name)
    )
    if needs_device or (4 in routed_by_device and _has_strict_rp_filter(port.name)):
        curable = []
    return VirtualMacRedirection(
        port,
        kernel_port["mac"],
        bool(curable),
        _list_rule_and_service_locations(affected),
        _list_rule_and_service_locations({*affected} - {*curable}),
    )


def _list_rule_and_service_locations(references: Iterable[RuleOrServiceNamingPort]) -> tuple[str, ...]:
    return tuple(sorted({reference.place for reference in references}))


def _has_strict_rp_filter(port: str) -> bool:
    """Return whether the port drops packets whose replies would leave through another device."""
    return max(read_sysctl(f"ipv4/conf/{name}/rp_filter") or "0" for name in ("all", port)) == "1"


def build_rules_miss_traffic_finding(gateway: str, old: str, new: str, places: Sequence[str]) -> Finding:
    """Return the warning about rules and services that name the device ``old``, while traffic uses ``new``."""
    return Finding(
        "virtual_mac",
        Sentence(
            "With this setting of the virtual MAC address, guests' traffic uses %(new)s. On %(name)s, these rules or "
            "services name only %(old)s, so guests may be offline: %(places)s.",
            new=new,
            name=gateway,
            old=old,
            places=", ".join(f"`{place}`" for place in places[:MAX_PLACES]),
        ),
        Sentence("Let them name both %(old)s and %(new)s, or change the setting.", old=old, new=new),
        blocking=False,
    )


def build_redirection_nft_table(plans: Sequence[VirtualMacRedirection]) -> str:
    """Return the nftables ``netdev`` table that redirects virtual MAC traffic; empty if no port needs it.

    The table learns from passing frames whether this gateway has the virtual MAC, as a switch does. Redirection thus
    starts with the first announcement of a takeover, and the passive gateway ignores flooded frames.
    """
    chains = [
        f"""
chain sent_{number} {{
    type filter hook egress device "{validate_port(plan.port.name)}" priority 300;
    ether saddr {plan.port.virtual_mac} add @local {{ ether saddr }}
}}
chain received_{number} {{
    type filter hook ingress device "{plan.port.name}" priority 300;
    ether saddr {plan.port.virtual_mac} delete @local {{ ether saddr }}
    ether daddr != @local accept
    ip6 daddr fe80::/10 accept
    icmpv6 type {{ nd-neighbor-solicit, nd-neighbor-advert }} accept
    ether daddr {plan.port.virtual_mac} meta protocol {{ ip, ip6 }} ether daddr set {plan.mac} meta pkttype set host
}}"""
        for number, plan in enumerate(plans)
        if plan.steers
    ]
    return f"set local {{ {_LOCAL_MACS} }}" + "".join(chains) if chains else ""


def build_commands_marking_macs_local(plans: Sequence[VirtualMacRedirection]) -> str:
    """Return the nft commands that mark the virtual MACs as local in a newly created table on the active gateway."""
    macs = (plan.port.virtual_mac for plan in plans if plan.steers)
    return build_add_elements_script("netdev", TABLE, "local", _LOCAL_MACS, macs)
