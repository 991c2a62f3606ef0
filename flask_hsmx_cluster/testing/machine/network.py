"""Cables, switches, and each machine's network stack: interfaces, addresses with lifetimes, and routes."""

import math
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from functools import lru_cache
from ipaddress import IPv4Network, IPv6Network, ip_address, ip_interface, ip_network
from typing import NamedTuple

from . import frames
from .scheduler import Scheduler

MTU = 1500


@dataclass(eq=False)
class Segment:
    """The switches of one network, or with ``is_cable`` a direct cable.

    :param is_split: the gateways' switches have lost each other. Both still reach the router.
    """

    is_cable: bool = False
    is_split: bool = False
    interfaces: list[Interface] = field(default_factory=list)


class Lease(NamedTuple):
    prefixlen: int
    expires_at: float = math.inf

    @property
    def is_permanent(self) -> bool:
        return self.expires_at == math.inf


@dataclass(eq=False)
class Interface:
    """A network card, or with a ``parent`` a macvlan. Addresses are packed."""

    stack: NetworkStack
    index: int
    name: str
    mac: bytes
    segment: Segment
    parent: Interface | None = None
    is_up: bool = True
    is_plugged: bool = True
    addresses: dict[bytes, Lease] = field(default_factory=dict)

    @property
    def has_carrier(self) -> bool:
        if self.parent is not None:
            return self.is_up and self.parent.has_carrier
        ends = self.segment.interfaces if self.segment.is_cable else (self,)
        return all(end.is_up and end.is_plugged and end.stack.is_on for end in ends)

    def list_neighbours(self) -> Iterator[Interface]:
        """Yield the other machines' interfaces that a frame reaches."""
        if self.has_carrier:
            for other in self.segment.interfaces:
                is_parted = self.segment.is_split and not (self.stack.is_router or other.stack.is_router)
                if other.stack is not self.stack and other.has_carrier and not is_parted:
                    yield other


class Route(NamedTuple):
    destination: IPv4Network | IPv6Network
    interface: Interface
    via: bytes = b""
    metric: int = 0


@dataclass(eq=False)
class NetworkStack:
    """The network of one machine.

    :ivar taps: see each frame that an interface receives or sends; the flag is True for a sent one.
    :ivar watchers: learn of each changed interface, and of each address that has come or gone.
    """

    scheduler: Scheduler
    is_router: bool = False
    is_on: bool = False
    interfaces: dict[int, Interface] = field(default_factory=dict)
    routes: list[Route] = field(default_factory=list)
    taps: list[Callable[[Interface, bytes, bool], None]] = field(default_factory=list)
    watchers: list[Callable[[Interface, bytes, Lease | None], None]] = field(default_factory=list)

    def add_interface(self, name: str, mac: bytes, segment: Segment, parent: Interface | None = None) -> Interface:
        interface = Interface(self, max(self.interfaces, default=1) + 1, name, mac, segment, parent)
        self.interfaces[interface.index] = interface
        segment.interfaces.append(interface)
        return interface

    def remove_interface(self, interface: Interface) -> None:
        del self.interfaces[interface.index]
        interface.segment.interfaces.remove(interface)
        self.routes = [route for route in self.routes if route.interface is not interface]

    def find_interface(self, name: str) -> Interface | None:
        return next((interface for interface in self.interfaces.values() if interface.name == name), None)

    def report(self, interface: Interface, address: bytes = b"", lease: Lease | None = None) -> None:
        for watcher in self.watchers:
            watcher(interface, address, lease)

    # -- addresses and routes ---------------------------------------------------------------------------------

    def add_address(self, interface: Interface, address: bytes, lease: Lease) -> None:
        is_new = not self.has_address(interface, address)
        interface.addresses[address] = lease
        if is_new:
            self.report(interface, address, lease)

    def remove_address(self, interface: Interface, address: bytes) -> None:
        self.report(interface, address, interface.addresses.pop(address))

    def has_address(self, interface: Interface, address: bytes) -> bool:
        lease = interface.addresses.get(address)
        return lease is not None and lease.expires_at > self.scheduler.now

    def list_addresses(self) -> Iterator[tuple[Interface, bytes, Lease]]:
        for interface in self.interfaces.values():
            for address, lease in interface.addresses.items():
                if lease.expires_at > self.scheduler.now:
                    yield interface, address, lease

    def is_local(self, address: bytes) -> bool:
        return any(self.has_address(interface, address) for interface in self.interfaces.values())

    def find_route(self, address: bytes) -> Route | None:
        target = ip_address(address)
        connected = (
            Route(_get_network(own, lease.prefixlen), interface) for interface, own, lease in self.list_addresses()
        )
        matching = (route for route in (*connected, *self.routes) if target in route.destination)
        return min(matching, key=lambda route: (-route.destination.prefixlen, route.metric), default=None)

    def find_source(self, address: bytes) -> bytes:
        """Return the own address from which this machine sends to an address; empty if it has none."""
        route = self.find_route(address)
        own = route.interface.addresses if route else ()
        return next((source for source in own if len(source) == len(address)), b"")

    def find_host(self, address: bytes) -> NetworkStack | None:
        """Return the machine that a packet to an address reaches. The router forwards nothing."""
        if self.is_local(address):
            return self
        route = self.find_route(address)
        neighbours = route.interface.list_neighbours() if route else ()
        return next((other.stack for other in neighbours if other.stack.has_address(other, address)), None)

    def configure(self, interface: Interface, address: str) -> None:
        own = ip_interface(address)
        self.add_address(interface, own.ip.packed, Lease(own.network.prefixlen))

    # -- frames -----------------------------------------------------------------------------------------------

    def send_frame(self, interface: Interface, frame: bytes) -> None:
        for tap in self.taps:
            tap(interface, frame, True)
        for other in interface.list_neighbours():
            if frame[0] & 1 or frame[:6] == other.mac:
                other.stack.receive_frame(other, frame)

    def receive_frame(self, interface: Interface, frame: bytes) -> None:
        for tap in self.taps:
            tap(interface, frame, False)
        answer = frames.build_answer(frame, lambda own: interface.mac if self.has_address(interface, own) else None)
        if answer is not None:
            self.send_frame(interface, answer)


@lru_cache(maxsize=4096)
def _get_network(address: bytes, prefixlen: int) -> IPv4Network | IPv6Network:
    return ip_network((address, prefixlen), strict=False)
