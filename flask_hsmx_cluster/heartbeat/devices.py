"""Reads ports, makes virtual MAC devices and probes addresses, outside of the loop and over separate sockets."""

from __future__ import annotations

import select
import time
from collections.abc import Mapping, Sequence
from dataclasses import replace

from ..core.health.ports import PortJson
from ..errors import NetworkError
from ..linux.address_lease import AddressLease, SharedRoute, choose_sources, placed
from ..linux.frame_builder import FrameRequest
from ..linux.netlink import RequestSocket
from ..linux.packet_socket import AddressClaim, PortSocket
from ..linux.ports import Port, read_ports
from ..linux.virtual_mac import ensure_device, is_virtual, remove_device
from ..sentence import Sentence
from ..settings.model import router_of
from . import topology
from .announcements import FrameBook
from .topology import Membership

#: Addresses asked for on a port in a second: ARP inspection disables it at 15 packets, and there are heartbeats' own
#: questions (hard case ``announcements``).
PROBES_PER_S = 10
#: The last one's answer is waited for this long, s.
LAST_ANSWER_S = 0.5


def ports_now() -> list[Port]:
    """Return the machine's ports, over a socket of the caller's own."""
    requests = RequestSocket()
    try:
        return read_ports(requests)
    finally:
        requests.close()


def describe_port(port: Port, shared: frozenset[str] = frozenset()) -> PortJson:
    """Return a port as the control socket carries it, without the ``shared`` addresses."""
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


def mac_of(port: Port) -> bytes:
    """Return the six bytes of a port's MAC."""
    return bytes.fromhex(port.mac.replace(":", ""))


def virtual_devices(membership: Membership, found: dict[str, Port]) -> dict[str, Port]:
    """Return the devices of virtual MACs, by port; they are made where they are missing."""
    macs = {name: topology.virtual_mac_of(membership.settings, name) for name in topology.ports_of(membership.settings)}
    macs = {name: mac for name, mac in macs.items() if name in found}
    requests = RequestSocket()
    try:
        return {name: ensure_device(requests, found[name], mac) for name, mac in macs.items() if mac}
    finally:
        requests.close()


def lease_of(
    membership: Membership, requests: RequestSocket, found: dict[str, Port], devices: dict[str, Port]
) -> AddressLease:
    """Return the lease of all shared addresses and routes whose ports this machine has."""
    settings = membership.settings
    wanted = topology.shared_of(settings)
    ours = {planned.address.ip for planned in wanted}  # a copy that a boot script has set is no own address
    found = {
        name: replace(port, addresses=tuple(held for held in port.addresses if held.interface.ip not in ours))
        for name, port in found.items()
    }
    shared = [
        placed(
            planned.address, found[planned.port], devices[planned.port] if planned.virtual_mac else None, planned.alias
        )
        for planned in wanted
        if planned.port in found
    ]
    by_address = {address.interface.ip: address for address in shared}
    routes = []
    for route in settings.routes:
        through = router_of(settings, route)
        if through is not None and (address := by_address.get(through[1].ip)) is not None:
            # Beside an own address the router's network is on the port, not on the virtual MAC's device.
            beside_own = address.interface != through[1]
            index = found[address.port].index if beside_own else address.index
            routes.append(SharedRoute(route.destination, route.via, address.interface.ip, index))
    return AddressLease(requests, choose_sources(shared, found), settings.advanced.lease_s, routes)


def remove_virtual_devices(keep: set[str]) -> None:
    """Remove the devices that no address needs any more."""
    requests = RequestSocket()
    try:
        for port in read_ports(requests):
            if is_virtual(port) and port.name not in keep:
                remove_device(requests, port)
    finally:
        requests.close()


def look_for_one(book: FrameBook, port: str, address: str, timeout_s: float) -> list[str]:
    """Return the MACs that answer for an address on a port, as soon as there is one.

    :raises NetworkError: there is no such port, or it cannot be probed.
    """
    found = next((candidate for candidate in ports_now() if candidate.name == port), None)
    if found is None or not found.mac:
        raise NetworkError(
            Sentence("This gateway has no interface %(port)s.", port=port), Sentence("Choose an existing interface.")
        )
    frames = book.frames([FrameRequest(address, found.mac)])[0]
    wire = PortSocket(port, found.index, mac_of(found))
    try:
        return sorted(who_answers(wire, frames.probe, address, timeout_s))
    finally:
        wire.close()


def look_for(book: FrameBook, wanted: Mapping[str, Sequence[str]]) -> dict[tuple[str, str], list[str]]:
    """Return the MACs that answer for addresses, by port and address; a port that is not there is left out.

    :raises NetworkError: a port cannot be probed.
    """
    found = [port for port in ports_now() if port.name in wanted and port.mac]
    asked = {port.name: [FrameRequest(address, port.mac) for address in wanted[port.name]] for port in found}
    book.frames([request for some in asked.values() for request in some])  # in one process for all
    probes = {
        name: [(request.address, frames.probe) for request, frames in zip(some, book.frames(some), strict=True)]
        for name, some in asked.items()
    }
    wires: dict[str, PortSocket] = {}
    try:
        for port in found:
            wires[port.name] = PortSocket(port.name, port.index, mac_of(port))
        return {place: sorted(macs) for place, macs in ask_for_many(wires, probes).items()}
    finally:
        for wire in wires.values():
            wire.close()


def ask_for_many(
    wires: Mapping[str, PortSocket], probes: Mapping[str, Sequence[tuple[str, bytes]]]
) -> dict[tuple[str, str], set[str]]:
    """Ask once for each of many addresses, on all ports at the same time, at a pace that no switch minds.

    :param probes: addresses with the frames that ask for them, by port.
    :return: by port and address the MACs that answered, where one did.
    """
    found: dict[tuple[str, str], set[str]] = {}
    for at in range(max(map(len, probes.values()), default=0)):
        for port, some in probes.items():
            if at < len(some):
                wires[port].send(some[at][1])
        _gather(wires, probes, found, 1 / PROBES_PER_S)
    _gather(wires, probes, found, LAST_ANSWER_S)
    return found


def _gather(
    wires: Mapping[str, PortSocket],
    probes: Mapping[str, Sequence[tuple[str, bytes]]],
    found: dict[tuple[str, str], set[str]],
    seconds: float,
) -> None:
    asked = {(port, address) for port, some in probes.items() for address, _frame in some}
    by_descriptor = {wire.fileno(): port for port, wire in wires.items()}
    end = time.monotonic() + seconds
    while (left := end - time.monotonic()) > 0:
        for descriptor in select.select([*by_descriptor], [], [], left)[0]:
            port = by_descriptor[descriptor]
            for frame in wires[port].receive():
                if isinstance(frame, AddressClaim) and (port, frame.address) in asked:
                    found.setdefault((port, frame.address), set()).add(frame.mac.hex(":"))


def who_answers(wire: PortSocket, probe: bytes, address: str, timeout_s: float) -> set[str]:
    """Return the MACs that answer for an address, as soon as there is one."""
    found: set[str] = set()
    end = time.monotonic() + timeout_s
    while (left := end - time.monotonic()) > 0:
        wire.send(probe)
        wait_until = time.monotonic() + min(left, 0.2)
        while (wait := wait_until - time.monotonic()) > 0:
            if select.select([wire.fileno()], [], [], wait)[0]:
                found |= {
                    frame.mac.hex(":")
                    for frame in wire.receive()
                    if isinstance(frame, AddressClaim) and frame.address == address
                }
        if found:
            break
    return found
