"""Asks the kernel what it would do with guests' packets: its routes, its routing rules, and whether it forwards."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from functools import partial
from ipaddress import IPv4Address, IPv4Network, IPv6Address, IPv6Network, ip_interface
from itertools import islice
from typing import NamedTuple

from ...network.addresses import SharedAddress, SharedRoute
from ...network.ports import forwards
from ...network.virtual_mac import device_name
from .session import Session

#: So many checks are made in a second, in turn.
CHECKS_PER_TICK = 3
#: An address that only a default route leads to. Nothing is sent there.
_OUTSIDE = IPv4Address("85.85.85.85").packed


class Fault(NamedTuple):
    """What is wrong on a port.

    :param certain: guests get no answer; else it may be meant.
    """

    port: str
    text: str
    remedy: str
    certain: bool = True


Check = Callable[[Session], Fault | None]
Samples = list[IPv4Address | IPv6Address]


class Routing:
    """The checks of one set of shared addresses and routes. A gateway that never did a thing is not meant to."""

    def __init__(self, session: Session) -> None:
        lease = session.lease
        self._ports = {
            index: address.port
            for address in lease.addresses
            for index in (address.index, session.link_index[address.port])
        }
        forwarders = {_forwarder(address): address.port for address in lease.networks}
        self._forwards = dict.fromkeys(forwarders, False)
        self._has_forwarded: set[tuple[str, int]] = set()
        #: The shared port by which the default route left last, while this gateway held the addresses, and while not.
        self._uplinks: dict[bool, str] = {}
        self._checks = deque[Check]([
            self._default_route,
            *(partial(self._forwarding, port, forwarder) for forwarder, port in forwarders.items()),
            *(partial(self._network, one, _samples(one.network)) for one in lease.networks if one.network),
            *(partial(self._shared_route, route, _samples(route.destination)) for route in lease.routes),
        ])  # fmt: skip
        #: None where a fault was seen once only: somebody may just be replacing a route.
        self._faults: dict[Check, Fault | None] = {}
        self._held = False

    @property
    def uplink(self) -> str:
        """The port with shared addresses by which the default route leaves; "" if it is none of them."""
        return self._uplinks.get(True, "")

    def tick(self, session: Session) -> list[Fault]:
        """Make the next checks, and return all present faults.

        :raises NetworkError: the kernel did not answer.
        """
        if self._held != session.holds():
            self._held, self._faults = session.holds(), {}
        self._checks.rotate(-CHECKS_PER_TICK)
        for check in {*islice(self._checks, CHECKS_PER_TICK), *islice(self._faults, CHECKS_PER_TICK)}:
            fault = check(session)
            port = session.core.ports.get(fault.port) if fault else None
            if fault and (port is None or port.carrier):  # else the cable has its own alarm
                self._faults[check] = fault if check in self._faults else None
            else:
                self._faults.pop(check, None)
        session.forwards = all(on for (_device, version), on in self._forwards.items() if version == 4)
        return [fault for fault in self._faults.values() if fault]

    def _forwarding(self, port: str, forwarder: tuple[str, int], session: Session) -> Fault | None:
        (device, version), core = forwarder, session.core
        on = forwards(device, version)
        self._forwards[forwarder] = bool(on)
        if on or (version == 4 and core.peer and core.peer.revision == core.plan.revision and core.peer.forwards):
            self._has_forwarded.add(forwarder)
        if on is not False or forwarder not in self._has_forwarded:
            return None
        return Fault(
            port, f"This gateway does not forward IPv{version} on {port}: guests do not reach the outside through it.",
            f"Run `sysctl net/ipv{version}/conf/{device}/forwarding=1`, and see that this outlasts a reboot.",
        )  # fmt: skip

    def _default_route(self, session: Session) -> Fault | None:
        if device := session.requests.route_to(_OUTSIDE).device:
            self._uplinks[self._held] = self._ports.get(device, "")
        elif port := self._uplinks.get(self._held, self._uplinks.get(False)):
            return Fault(
                port, f"The default route over {port} is gone: guests do not reach the outside through this gateway.",
                "Set it again. The agent puts it back by itself if you enter it as a shared route.",
            )  # fmt: skip
        return None

    def _network(self, address: SharedAddress, guests: Samples, session: Session) -> Fault | None:
        if not self._held or address.key in session.lease.refused:
            return None
        fault = None
        for guest in guests:
            found = session.requests.route_to(guest.packed)
            if self._ports.get(found.device) == address.port:
                return None
            if not found.local:
                does = "sends them to another port" if found.device else "discards them"
                text = f"Answers to {address.network} do not leave by {address.port}: a route or a routing rule {does}."
                # A second port with an own address in this network may be on the same switch.
                beside = (ip_interface(str(own)) for own in session.reconciler.own if own.device == found.device)
                certain = all(own.network != address.network for own in beside)
                fault = fault or Fault(address.port, text, _how_to_find(guest), certain)
        return fault

    def _shared_route(self, route: SharedRoute, targets: Samples, session: Session) -> Fault | None:
        if not self._held or route.via is None or session.lease.refused:
            return None
        fault = None
        for target in targets:
            found = session.requests.route_to(target.packed)
            if found.via == route.via.packed:
                return None
            why = "another route goes before it" if found.device else "the kernel discards its packets"
            text = f"The shared route to {route.destination} has no effect: {why}."
            fault = fault or Fault(self._ports[route.index], text, _how_to_find(target), certain=not found.device)
        return fault


def _forwarder(address: SharedAddress) -> tuple[str, int]:
    """Return whose kernel setting decides on forwarding, and the IP version."""
    if address.interface.version == 6:
        return "all", 6
    return device_name(address.port) if address.switched else address.port, 4


def _samples(network: IPv4Network | IPv6Network) -> Samples:
    """Return addresses from all over a network: a part of it may lie elsewhere, but not the whole."""
    last = network.num_addresses - 1
    return [network[at] for at in (last // 3, last * 2 // 3, max(0, last - 1), min(1, last))]


def _how_to_find(address: IPv4Address | IPv6Address) -> str:
    return f"Find the cause with `ip route get {address}` and `ip rule` on this gateway, and remove it."
