"""A cluster membership, and the paths, keys and addresses that follow from it."""

import hashlib
from collections.abc import Mapping
from dataclasses import dataclass
from ipaddress import IPv6Address, IPv6Network

from ..decision.model import ArbiterUse, Path, Plan
from ..linux.packets import pack_mac
from ..linux.ports import Port
from ..linux.router_advertisement import Advertisement, Prefix, derive_link_local
from ..linux.virtual_mac import virtual_mac
from ..settings.keys import Key
from ..settings.model import Settings, VirtualIP, build_failover_timing
from ..settings.networks import Alias, Network
from ..values import Address, Interface
from .datagram import MAX_PORTS, ChallengeGenerator, Codec, EvictionNotice, path_identifier_byte
from .transport import UdpEndpoints


@dataclass(frozen=True)
class LeasedPort:
    """A port whose shared address comes from a provider, not from the settings.

    Its virtual MAC is up on the active gateway even without an address, so that a DHCP client can use it. The port
    carries no heartbeats or probes, because the provider must see one MAC only.
    """

    name: str
    address: Interface | None = None
    router: Address | None = None

    def list_addresses(self) -> list[PlannedAddress]:
        return [PlannedAddress(self.address, self.name, False, True)] if self.address else []


@dataclass(frozen=True)
class Membership:
    """This gateway's place in its cluster.

    :param node_id: this gateway's node id.
    :param settings: the settings in force.
    :param revision: the revision number of the settings.
    :param keys: the cluster's keys. The first key signs, and all of them verify.
    :param claim: True only where a cluster has just been created: become active at once.
    :param digest: digest of the settings revision, hex; tells two revisions of one number apart.
    :param retired: the cluster's former keys. A replaced gateway still signs with one of them.
    :param there: the peer's settings, if they still differ.
    """

    node_id: str
    settings: Settings
    revision: int
    keys: tuple[Key, ...]
    claim: bool = False
    digest: str = ""
    retired: tuple[Key, ...] = ()
    there: Settings | None = None
    leased_port: LeasedPort | None = None


@dataclass(frozen=True)
class UdpPlan:
    """A UDP path to be opened.

    :param former: the old addresses that the peer may still use while the link is being changed.
    """

    name: str
    tag: int
    ends: UdpEndpoints
    former: UdpEndpoints | None = None


@dataclass(frozen=True)
class PlannedAddress:
    """An address that only the active gateway holds, and the setting that it comes from.

    :param alias: whether the address is an IP alias.
    :param virtual_mac: whether the address uses the port's virtual MAC. If one virtual IP of a port does, the port's
        networks and aliases do too.
    """

    address: Interface
    port: str
    alias: bool
    virtual_mac: bool


def planned_addresses(settings: Settings) -> list[PlannedAddress]:
    """Return all shared addresses: virtual IPs, then networks, their virtual link-local addresses, then aliases."""
    virtual = {vip.port for vip in settings.virtual_ips if vip.virtual_mac}
    # A macvlan has no link-local address of its own, and cannot forward to its IPv6 neighbours without one.
    routed: list[VirtualIP | Network | Alias] = [*settings.networks]
    routed += (vip for vip in settings.virtual_ips if vip.virtual_mac and vip.off_subnet)
    routed += (alias for alias in settings.aliases if alias.port in virtual)
    lans6 = dict.fromkeys(entry.port for entry in routed if entry.address.version == 6)
    return [
        *(PlannedAddress(vip.address, vip.port, False, vip.virtual_mac) for vip in settings.virtual_ips),
        *(PlannedAddress(lan.address, lan.port, False, lan.port in virtual) for lan in settings.networks),
        *(PlannedAddress(derive_link_local(settings.cluster_id, port), port, False, port in virtual) for port in lans6),
        *(PlannedAddress(alias.address, alias.port, True, alias.port in virtual) for alias in settings.aliases),
    ]


def group_shared_addresses_by_port(settings: Settings) -> dict[str, list[PlannedAddress]]:
    """Return all shared addresses by port: those of virtual IPs first, then of networks, then of aliases."""
    by_port: dict[str, list[PlannedAddress]] = {}
    for planned in planned_addresses(settings):
        by_port.setdefault(planned.port, []).append(planned)
    return by_port


def group_held_addresses_by_port(membership: Membership) -> dict[str, list[PlannedAddress]]:
    """Return all that the active gateway holds, by port: the settings' shared addresses, then the leased one."""
    by_port = group_shared_addresses_by_port(membership.settings)
    if leased := membership.leased_port:
        by_port.setdefault(leased.name, []).extend(leased.list_addresses())
    return by_port


def list_watched_addresses(settings: Settings) -> dict[str, list[PlannedAddress]]:
    """Return the addresses that are probed on each port, in an order that is the same on both gateways.

    These are the port's virtual IPs, or else its first network address, or else its first alias. The decision core
    watches only as many ports as fit into a heartbeat. :mod:`.reachability` watches the remaining ports.
    """
    virtual = {vip.address for vip in settings.virtual_ips}
    ports = list(group_shared_addresses_by_port(settings).items())[:MAX_PORTS]
    return {name: [entry for entry in shared if entry.address in virtual] or shared[:1] for name, shared in ports}


def list_reference_addresses(settings: Settings, ports: Mapping[str, Port]) -> dict[str, list[str]]:
    """Return the reference addresses to probe on each port: those in one of its shared or own networks.

    The upstream router's port usually has no shared address.
    """
    if not settings.advanced.references:
        return {}
    shared = group_shared_addresses_by_port(settings)
    references = {}
    ours = {entry.address.ip for entries in shared.values() for entry in entries}
    for name, port in ports.items():
        networks = [entry.address.network for entry in shared.get(name, ()) if not entry.alias]
        networks += [address.interface.network for address in port.addresses if address.interface.ip not in ours]
        near = [str(ip) for ip in settings.advanced.references if any(ip in network for network in networks)]
        if near and port.mac.count(":") == 5:  # ports without an Ethernet MAC have no ARP
            references[name] = near
    return references


def build_advertisements(settings: Settings) -> dict[str, Advertisement]:
    """Return one router advertisement per port, covering all its networks."""
    advertisements: dict[str, Advertisement] = {}
    for lan in settings.networks:
        network = lan.address.network
        if not lan.advertise or not isinstance(network, IPv6Network):
            continue
        before = advertisements.get(lan.port, Advertisement())
        prefixes = {prefix.network: prefix for prefix in before.prefixes}
        autonomous = lan.autonomous or (network in prefixes and prefixes[network].autonomous)
        prefixes[network] = Prefix(network, autonomous)
        dns = (lan.dns,) if isinstance(lan.dns, IPv6Address) else ()
        advertisements[lan.port] = Advertisement(
            tuple(prefixes.values()),
            before.managed or lan.advertise == "dhcp",
            before.other or lan.advertise == "stateless-dhcp",
            tuple(dict.fromkeys((*before.dns, *dns))),
        )
    return advertisements


def watched_port_names(settings: Settings) -> tuple[str, ...]:
    """Return the ports that are watched."""
    return tuple(list_watched_addresses(settings))


def virtual_mac_of(settings: Settings, port: str) -> str:
    """Return the virtual MAC of a port, or "" where none of its addresses has one."""
    wanted = any(vip.virtual_mac for vip in settings.virtual_ips if vip.port == port)
    return virtual_mac(settings.cluster_id, port) if wanted else ""


def udp_paths(membership: Membership, udp_port: int) -> list[UdpPlan]:
    """Return a UDP path for each link whose two addresses are known."""
    former = _get_link_address_pairs(membership, membership.there, udp_port) if membership.there else {}
    return [
        UdpPlan(kind, path_identifier_byte(kind), ends, former[kind] if former.get(kind, ends) != ends else None)
        for kind, ends in _get_link_address_pairs(membership, membership.settings, udp_port).items()
    ]


def _get_link_address_pairs(membership: Membership, settings: Settings, udp_port: int) -> dict[str, UdpEndpoints]:
    """Return this gateway's and the peer's address of each fully configured link, by kind of link."""
    peer = membership.settings.peer_of(membership.node_id)
    ends = {}
    for link in settings.links:
        mine = link.ends.get(membership.node_id)
        theirs = link.ends.get(peer.node_id) if peer else None
        if mine and theirs:
            ends[str(link.kind)] = UdpEndpoints(mine.port, str(mine.address.ip), str(theirs.address.ip), udp_port)
    return ends


def plan_ethernet_paths(membership: Membership) -> list[Path]:
    """Return the Ethernet paths: one on each watched port, once there is a peer."""
    if membership.settings.peer_of(membership.node_id) is None:
        return []
    return [Path(f"{port} (Ethernet)", "ethernet", port) for port in watched_port_names(membership.settings)]


def build_core_plan(
    membership: Membership,
    udp_port: int,
    peer_macs: Mapping[str, str],
    data: bool = False,
    synchronous: bool = True,
    services: bool = False,
    checks: tuple[str, ...] = (),
    arbiter: ArbiterUse = ArbiterUse.NONE,
    waits_when_behind: bool = True,
) -> Plan:
    """Return the settings that the core needs. :class:`Plan` describes the parameters."""
    settings = membership.settings
    peer = settings.peer_of(membership.node_id)
    watched = list_watched_addresses(settings)
    ports = tuple(watched)
    return Plan(
        node=membership.node_id,
        peer=peer.node_id if peer else "",
        peer_name=peer.name if peer else "",
        paths=(
            *(
                Path(path.name, path.name, path.ends.device, direct=path.name in ("sync", "backup"))
                for path in udp_paths(membership, udp_port)
            ),
            *plan_ethernet_paths(membership),
        ),
        ports=ports,
        further_ports=tuple(group_held_addresses_by_port(membership))[len(ports) :],
        addresses=tuple(", ".join(str(entry.address.ip) for entry in shared) for shared in watched.values()),
        timing=build_failover_timing(settings.advanced),
        revision=membership.revision,
        data=data,
        synchronous=synchronous,
        services=services,
        checks=checks,
        arbiter=arbiter,
        waits_when_behind=waits_when_behind,
        preferred=settings.advanced.preferred,
        preferred_delay_s=60.0 * settings.advanced.preferred_delay_min,
        peer_macs=tuple(pack_mac(peer_macs.get(port, "")) for port in ports),
    )


def create_codec(membership: Membership, incarnation: bytes) -> Codec:
    """Return the codec of a membership."""
    peer = membership.settings.peer_of(membership.node_id)
    return Codec(
        cluster=_encode_cluster_id(membership),
        node=bytes.fromhex(membership.node_id),
        peer=bytes.fromhex(peer.node_id) if peer else b"",
        keys={key.key_id: key.secret for key in membership.keys},
        signing=membership.keys[0].key_id,
        incarnation=incarnation,
        challenges=ChallengeGenerator(),
    )


def create_eviction_notice(membership: Membership) -> EvictionNotice:
    """Return the codec of this cluster's eviction notices."""
    keys, retired = ({key.key_id: key.secret for key in ring} for ring in (membership.keys, membership.retired))
    return EvictionNotice(_encode_cluster_id(membership), keys, retired)


def _encode_cluster_id(membership: Membership) -> bytes:
    return hashlib.sha256(membership.settings.cluster_id.encode()).digest()[:8]
