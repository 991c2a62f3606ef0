"""Reads ports, makes virtual MAC devices and probes addresses, outside of the loop and over separate sockets."""

import select
import time
from collections.abc import Mapping, Sequence
from contextlib import ExitStack, closing
from dataclasses import replace
from ipaddress import IPv4Network, ip_address

from ...errors import NetworkError
from ..health.ports import PortJson
from ..i18n.sentence import Sentence
from ..linux.address_lease import (
    AddressLease,
    SharedRoute,
    build_shared_address_for_port,
    mark_preferred_ipv6_source_addresses,
)
from ..linux.macvlan import ensure_device, remove_device
from ..linux.netlink import RequestSocket
from ..linux.packet_socket import AddressClaim, PortSocket
from ..linux.packets import build_neighbour_request_frame, pack_mac
from ..linux.ports import Port, read_ports
from ..linux.virtual_mac import is_virtual_mac_device, virtual_mac
from ..settings.model import Settings, find_router_network
from . import topology
from .topology import Membership

#: The maximum number of probes per port and second.
#: The heartbeat probes too, and ARP inspection disables a port at 15 packets a second (hard case ``announcements``).
PROBES_PER_S = 10
#: Timeout for the answer to the last probe, in seconds.
LAST_ANSWER_TIMEOUT_S = 0.5
_DEFAULT = IPv4Network("0.0.0.0/0")


def ports_now() -> list[Port]:
    """Return the machine's ports. It opens its own socket, so any thread may call it."""
    with closing(RequestSocket()) as requests:
        return read_ports(requests)


def describe_port(port: Port, shared: frozenset[str] = frozenset()) -> PortJson:
    """Return a port's description for the control socket, leaving out the ``shared`` addresses."""
    own = [
        str(address.interface)
        for address in port.addresses
        if str(address.interface.ip) not in shared and not address.interface.is_link_local
    ]
    expiring = {str(address.interface) for address in port.addresses if address.valid_s is not None}
    return {
        "name": port.name,
        "mac": port.mac,
        "carrier": port.carrier,
        "addresses": own,
        "leased": [address for address in own if address in expiring],
        "kind": port.kind,
        "mtu": port.mtu,
    }


def require_virtual_ip_ports(settings: Settings, ports: Mapping[str, Port]) -> None:
    """Raise :class:`NetworkError` if the port of a virtual IP is missing. Networks and aliases can wait for theirs."""
    if missing := sorted({vip.port for vip in settings.virtual_ips} - ports.keys()):
        raise NetworkError(
            Sentence("This gateway has no interface %(port)s.", port=", ".join(missing)),
            Sentence("Choose an existing interface, or connect the missing one."),
        )


def ensure_virtual_devices(membership: Membership, ports: dict[str, Port]) -> dict[str, Port]:
    """Return the virtual-MAC device of each port, and create those that are missing."""
    macs = {
        name: topology.virtual_mac_of(membership.settings, name)
        for name in topology.watched_port_names(membership.settings)
    }
    if leased := membership.leased_port:
        macs[leased.name] = virtual_mac(membership.settings.cluster_id, leased.name)
    with closing(RequestSocket()) as requests:
        return {name: ensure_device(requests, ports[name], mac) for name, mac in macs.items() if mac and name in ports}


def create_address_lease(
    membership: Membership, requests: RequestSocket, ports: dict[str, Port], devices: dict[str, Port]
) -> AddressLease:
    """Return the lease of all shared addresses and routes whose ports this machine has."""
    settings = membership.settings
    leased = membership.leased_port
    wanted = topology.planned_addresses(settings) + (leased.list_addresses() if leased else [])
    # A shared address that a boot script added does not count as this gateway's own address.
    ours = {planned.address.ip for planned in wanted}
    ports = {
        name: replace(port, addresses=tuple(own for own in port.addresses if own.interface.ip not in ours))
        for name, port in ports.items()
    }
    shared = [
        build_shared_address_for_port(
            planned.address, ports[planned.port], devices[planned.port] if planned.virtual_mac else None, planned.alias
        )
        for planned in wanted
        if planned.port in ports
    ]
    by_address = {address.interface.ip: address for address in shared}
    routes = []
    for route in settings.routes:
        router_network = find_router_network(settings, route)
        if router_network is not None and (address := by_address.get(router_network[1].ip)) is not None:
            # If the port has its own address in the router's network, the route uses the port and not the virtual MAC.
            beside_own = address.interface != router_network[1]
            index = ports[address.port].index if beside_own else address.index
            on_link = route.via not in router_network[1].network
            routes.append(SharedRoute(route.destination, route.via, address.interface.ip, index, on_link))
    switched = []
    if leased and (device := devices.get(leased.name)):
        switched.append(device.index)
        # A default route of the settings takes precedence over the provider's.
        if leased.address and leased.router and all(route.destination != _DEFAULT for route in routes):
            on_link = leased.router not in leased.address.network
            routes.append(SharedRoute(_DEFAULT, leased.router, leased.address.ip, device.index, on_link))
    return AddressLease(
        requests, mark_preferred_ipv6_source_addresses(shared, ports), settings.advanced.lease_s, routes, switched
    )


def remove_virtual_devices(keep: set[str]) -> None:
    """Remove the devices that no address needs any more."""
    with closing(RequestSocket()) as requests:
        for port in read_ports(requests):
            if is_virtual_mac_device(port) and port.name not in keep:
                remove_device(requests, port)


def find_address_owners(port: str, address: str, timeout_s: float) -> list[str]:
    """Return the MACs that answer for an address on a port. Probing stops at the first answer.

    :raises NetworkError: there is no such port, or it cannot be probed.
    """
    device = next((candidate for candidate in ports_now() if candidate.name == port), None)
    if device is None or not device.mac:
        raise NetworkError(
            Sentence("This gateway has no interface %(port)s.", port=port), Sentence("Choose an existing interface.")
        )
    probe = build_probe(device, address)
    answers: dict[tuple[str, str], set[str]] = {}
    with open_socket(device) as wire:
        end = time.monotonic() + timeout_s
        while not answers and (left := end - time.monotonic()) > 0:
            wire.send(probe)
            _collect_answers({port: wire}, {port: [(address, probe)]}, answers, min(left, 0.2))
    return sorted(answers.get((port, address), ()))


def open_socket(port: Port) -> closing[PortSocket]:
    return closing(PortSocket(port.name, port.index, pack_mac(port.mac)))


def build_probe(port: Port, address: str) -> bytes:
    packed = ip_address(address).packed
    return build_neighbour_request_frame(bytes(len(packed)), pack_mac(port.mac), packed)


def find_owners_of_addresses(wanted: Mapping[str, Sequence[str]]) -> dict[tuple[str, str], list[str]]:
    """Return the MACs that answer for addresses, by port and address; a port that is not there is left out.

    :raises NetworkError: a port cannot be probed.
    """
    ports = [port for port in ports_now() if port.name in wanted and port.mac]
    probes = {port.name: [(address, build_probe(port, address)) for address in wanted[port.name]] for port in ports}
    with ExitStack() as stack:
        wires = {port.name: stack.enter_context(open_socket(port)) for port in ports}
        return {place: sorted(macs) for place, macs in probe_at_safe_rate(wires, probes).items()}


def probe_at_safe_rate(
    wires: Mapping[str, PortSocket], probes: Mapping[str, Sequence[tuple[str, bytes]]]
) -> dict[tuple[str, str], set[str]]:
    """Probe each address once, on all ports in parallel, slowly enough for switches with ARP inspection.

    :param probes: addresses with the frames that ask for them, by port.
    :return: by port and address the MACs that answered, where one did.
    """
    answers: dict[tuple[str, str], set[str]] = {}
    for position in range(max(map(len, probes.values()), default=0)):
        for port, port_probes in probes.items():
            if position < len(port_probes):
                wires[port].send(port_probes[position][1])
        _collect_answers(wires, probes, answers, 1 / PROBES_PER_S)
    _collect_answers(wires, probes, answers, LAST_ANSWER_TIMEOUT_S)
    return answers


def _collect_answers(
    wires: Mapping[str, PortSocket],
    probes: Mapping[str, Sequence[tuple[str, bytes]]],
    answers: dict[tuple[str, str], set[str]],
    seconds: float,
) -> None:
    probed = {(port, address) for port, port_probes in probes.items() for address, _frame in port_probes}
    by_descriptor = {wire.fileno(): port for port, wire in wires.items()}
    end = time.monotonic() + seconds
    while (left := end - time.monotonic()) > 0:
        for descriptor in select.select([*by_descriptor], [], [], left)[0]:
            port = by_descriptor[descriptor]
            for frame in wires[port].receive():
                if isinstance(frame, AddressClaim) and (port, frame.address) in probed:
                    answers.setdefault((port, frame.address), set()).add(frame.mac.hex(":"))
