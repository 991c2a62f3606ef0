"""The steps of applying a membership that need none of the loop's state. :meth:`.HeartbeatLoop.apply` orders them."""

from collections.abc import Mapping
from dataclasses import dataclass
from ipaddress import IPv4Network

from ..decision import events
from ..linux.address_lease import AddressLease
from ..linux.netlink import KernelLink, RequestSocket
from ..linux.packet_socket import PortSocket
from ..linux.packets import pack_mac
from ..linux.ports import Port, ignore_router_advertisements, prepare_port
from ..linux.virtual_mac import virtual_mac
from . import topology
from .datagram import path_identifier_byte
from .devices import (
    ports_now,
    require_virtual_ip_ports,
)
from .runtime import NodeRuntime, WatchedPort
from .topology import Membership
from .transport import EthernetPath


@dataclass(frozen=True, kw_only=True)
class Prepared:
    """A membership, with all that was read or made for it beforehand, because the loop must not wait for that.

    :param devices: the devices of the virtual MACs.
    :param terms: the first and last reserved term. Only a gateway that was standalone needs them.
    """

    membership: Membership
    ports: dict[str, Port]
    terms: tuple[int, int]
    peer_macs: dict[str, str]
    failed_takeover: bool
    ports_with_guests: frozenset[str]
    devices: dict[str, Port]
    lease: AddressLease


def prepare_ports(membership: Membership) -> dict[str, Port]:
    """Set up the ports that the membership uses, and return all ports by name.

    :raises NetworkError: the port of a virtual IP is missing.
    """
    ports = {port.name: port for port in ports_now()}
    require_virtual_ip_ports(membership.settings, ports)
    for name in topology.group_held_addresses_by_port(membership):
        if name in ports:
            prepare_port(name)
    for name in topology.build_advertisements(membership.settings).keys() & ports.keys():
        ignore_router_advertisements(name)
    return ports


def open_watched_ports(membership: Membership, ports: Mapping[str, Port]) -> dict[str, WatchedPort]:
    """Open the ports on which the virtual IPs are watched."""
    by_port = topology.group_held_addresses_by_port(membership)
    return {
        name: _open_watched_port(ports[name], watched, by_port[name], virtual_mac(membership.settings.cluster_id, name))
        for name, watched in topology.list_watched_addresses(membership.settings).items()
        if name in ports
    }


def create_ethernet_paths(membership: Membership, watched: Mapping[str, WatchedPort]) -> dict[str, EthernetPath]:
    """Return the heartbeat paths over the watched ports, by port."""
    return {
        path.port: EthernetPath(path.name, path_identifier_byte("ethernet", index), watched[path.port].wire)
        for index, path in enumerate(topology.plan_ethernet_paths(membership))
        if path.port in watched
    }


def open_reference_ports(
    membership: Membership, ports: Mapping[str, Port], watched: Mapping[str, WatchedPort]
) -> dict[str, WatchedPort]:
    """Open the other ports that reach a reference address."""
    return {
        name: _open_watched_port(ports[name], [], [], "")
        for name in topology.list_reference_addresses(membership.settings, ports)
        if name not in watched
    }


def _open_watched_port(
    port: Port, watched: list[topology.PlannedAddress], shared: list[topology.PlannedAddress], virtual: str
) -> WatchedPort:
    wire = PortSocket(port.name, port.index, pack_mac(port.mac))
    probed, all_shared = (frozenset(str(planned.address.ip) for planned in group) for group in (watched, shared))
    packed = pack_mac(virtual)
    all_networks = {planned.address.network for planned in shared if not planned.alias}
    networks = tuple(each for each in all_networks if isinstance(each, IPv4Network) and each.num_addresses > 1)
    return WatchedPort(port.name, pack_mac(port.mac), wire, probed, all_shared, packed, networks)


def report_carriers(runtime: NodeRuntime, kernel_links: Mapping[str, KernelLink]) -> None:
    """Tell a new runtime which ports have a carrier. It is stale at once if a port was replaced meanwhile."""
    for name, index in runtime.link_index.items():
        link = kernel_links.get(name)
        runtime.dispatch(events.Carrier(name, link is not None and link.carrier))
        runtime.stale |= (link.device if link else 0) != index
        if link is not None:
            runtime.record_link(name, link)


def migrate_addresses(old: NodeRuntime, new: NodeRuntime) -> None:
    """Release removed addresses, renew the remaining ones and add new ones, without a gap."""
    kept = set(new.lease.addresses)
    routes = set(new.lease.routes)
    gone = [address for address in old.lease.addresses if address not in kept]
    gone_routes = [route for route in old.lease.routes if route not in routes]
    if gone or gone_routes:
        AddressLease(new.requests, gone, lease_s=2, routes=gone_routes).release()
    if new.holds_addresses():
        new.remember_term(new.core.term)  # new settings may have reset the note that an operator chose this gateway
        new.perform([events.Renew(), events.Announce()])
        new.reconcile()  # restore the address order, because the kernel lists new addresses last


def read_remaining_lease_s(requests: RequestSocket, lease: AddressLease) -> float:
    """Return the remaining lease of virtual IPs and networks, in seconds; 0 if there are none, or one has no lease.

    Missing addresses are ignored: the kernel may have rejected them, and they are retried anyway. So are aliases,
    because they are renewed less often.
    """
    lifetimes = {(address.device, address.address): address.valid_s for address in requests.addresses()}
    main_keys = [address.key for address in lease.addresses if not address.alias]
    return float(min((lifetimes[key] or 0 for key in main_keys if key in lifetimes), default=0))
