"""Checks whether guests can reach this gateway: its ports, its routing, and the peer's pings."""

from __future__ import annotations

from collections import Counter, deque
from collections.abc import Callable, Collection, Iterator, Mapping
from functools import partial
from ipaddress import IPv4Address, IPv4Network, IPv6Address, IPv6Network, ip_address, ip_interface
from itertools import islice
from typing import NamedTuple

from ..decision import events
from ..decision.model import Cause, CauseKind, Role
from ..decision.tables import MAX_PROBES
from ..health.alarms import Alarm
from ..i18n.sentence import Sentence
from ..linux.address_lease import SharedAddress, SharedRoute
from ..linux.diversions import may_divert
from ..linux.netlink import KernelAddress, get_address_family
from ..linux.ping import EchoRequest, EchoSocket
from ..linux.ports import forwards
from ..linux.virtual_mac import device_name
from .runtime import NodeRuntime

#: Addresses probed per port: virtual IPs first, then networks.
MAX_PER_PORT = 4
#: An address that has never answered is pinged once in this many ticks: a firewall may log each packet.
CLOSED_PORT_INTERVAL_TICKS = 30
#: After a single lost ping, the network counts as lossy for this many ticks.
LOSSY_TICKS = 60
#: Routing checks per second, round robin.
CHECKS_PER_TICK = 3
#: At most this many ports without carrier are reported, so that a dead VLAN trunk cannot overfill the heartbeat.
MAX_DEAD_PORTS = 6
#: A heartbeat stores the port index of a fault in one byte.
MAX_PORT_INDEX = 255
#: An address that only a default route leads to. Nothing is sent there.
_OUTSIDE = IPv4Address("85.85.85.85").packed
_EVERYWHERE = IPv4Network("0.0.0.0/0")


class Pinger:
    """Pings the shared addresses from the passive gateway once a second: ARP proves nothing about routes or firewalls.

    Heartbeats carry the results from the watched ports. Silence counts only if the address has answered before, on
    either gateway, because a firewall may drop pings on purpose.
    """

    def __init__(self, open_socket: Callable[[], EchoSocket] = EchoSocket) -> None:
        self._open_socket = open_socket
        self._socket: EchoSocket | None = None
        self._has_answered: set[bytes] = set()
        self._missed: dict[bytes, int] = {}
        self._lossy_ticks = 0

    def close(self) -> None:
        if self._socket is not None:
            self._socket.close()

    def tick(self, runtime: NodeRuntime, sources: Mapping[SharedAddress, bytes]) -> None:
        """Read the replies to the last probes, and send new probes.

        :param sources: for shared addresses, this gateway's own address in their network.
        """
        core = runtime.core
        answers = self._socket.answers() & self._missed.keys() if self._socket and self._missed else set()
        recovered_after_miss = any(
            0 < self._missed[target] < core.plan.timing.round_probes for target in answers & self._has_answered
        )
        self._lossy_ticks = LOSSY_TICKS if recovered_after_miss else max(0, self._lossy_ticks - 1)
        self._has_answered |= answers
        missed = {target: 0 if target in answers else count + 1 for target, count in self._missed.items()}
        self._missed = {}
        reports = dict(zip(core.plan.ports, core.peer_ports(), strict=False))
        counts: dict[str, dict[bytes, int]] = {name: {} for name in runtime.watched}
        per_port = Counter[str]()
        first: dict[str, bytes] = {}
        for address, source in sources.items():
            name = address.port
            target = address.interface.ip.packed
            per_port[name] += 1
            if name not in reports or name not in counts or per_port[name] > MAX_PER_PORT:
                continue
            if address.key[1] == min(runtime.watched[name].addresses):  # both gateways choose the same address
                first[name] = target
                if reports[name].replies:
                    self._has_answered.add(target)
            # If ARP probes are unanswered too, the decision core detects the fault itself.
            if core.role is Role.PASSIVE and reports[name].holds and core.ports[name].unanswered <= 1:
                port = runtime.watched[name]
                mac = port.virtual_mac if address.switched else reports[name].mac
                counts[name][target] = missed.get(target, 0)
                if core.ports[name].carrier:
                    self._send_ping(EchoRequest(name, source, port.mac, target, mac), missed.get(target, 0))
        for name, port_misses in counts.items():
            max_misses = max(
                (count for target, count in port_misses.items() if target in self._has_answered), default=0
            )
            runtime.watched[name].replies = first.get(name) in answers
            runtime.watched[name].mute = max_misses > 0 and max_misses >= self._lost_pings_needed_for_fault(runtime)

    def _lost_pings_needed_for_fault(self, runtime: NodeRuntime) -> int:
        return MAX_PROBES if self._lossy_ticks else runtime.core.required_probes()

    def _send_ping(self, request: EchoRequest, missed: int) -> None:
        try:
            self._socket = self._socket or self._open_socket()
        except OSError:  # out of descriptors; an unsent probe does not count
            return
        pauses = request.target not in self._has_answered and missed > 2 and missed % CLOSED_PORT_INTERVAL_TICKS
        if pauses or self._socket.ask(request, insist=missed > 0):
            self._missed[request.target] = missed


class PortFault(NamedTuple):
    """A fault on a port.

    :param certain: whether guests certainly get no answer. If False, the condition may be intended.
    :param is_over: a function that tells a now passive gateway whether the fault has ended; None if that cannot be
        checked.
    """

    port: str
    text: str
    remedy: str
    certain: bool = True
    is_over: Callable[[], bool] | None = None


Check = Callable[[NodeRuntime], PortFault | None]
Samples = list[IPv4Address | IPv6Address]


class Routing:
    """Asks the kernel how it would route and forward guests' packets. A feature that never worked is not a fault."""

    def __init__(self, runtime: NodeRuntime) -> None:
        lease = runtime.lease
        self._ports = {
            index: address.port
            for address in lease.addresses
            for index in (address.index, runtime.link_index[address.port])
        }
        forwarders = {_get_forwarding_device(address): address.port for address in lease.networks}
        self._forwards = dict.fromkeys(forwarders, False)
        self._has_forwarded: set[tuple[str, int]] = set()
        #: The shared port that last carried the default route, separately for the active and the passive role.
        self._uplinks: dict[bool, str] = {}
        self._checks = deque[Check](
            [
                self._check_default_route,
                *(partial(self._check_forwarding, port, forwarder) for forwarder, port in forwarders.items()),
                *(
                    partial(
                        self._check_route_to_guest_network, address, _pick_sample_addresses_in_network(address.network)
                    )
                    for address in lease.networks
                    if address.network
                ),
                *(
                    partial(self._check_shared_route, route, _pick_sample_addresses_in_network(route.destination))
                    for route in lease.routes
                ),
            ]
        )
        #: The value is None for a fault seen only once, because somebody may just be replacing a route.
        self._faults: dict[Check, PortFault | None] = {}
        self._holds_addresses = False
        self._shares_default_route = any(route.destination == _EVERYWHERE for route in lease.routes)

    @property
    def uplink(self) -> str:
        """The name of the port with shared addresses that carries the default route, or "" if there is no such port."""
        return self._uplinks.get(True, "")

    def tick(self, runtime: NodeRuntime) -> list[PortFault]:
        """Make the next checks, and return all present faults.

        :raises NetworkError: the kernel did not answer.
        """
        if self._holds_addresses != runtime.holds_addresses():
            self._holds_addresses = runtime.holds_addresses()
            self._faults = {}
        self._checks.rotate(-CHECKS_PER_TICK)
        for check in {*islice(self._checks, CHECKS_PER_TICK), *islice(self._faults, CHECKS_PER_TICK)}:
            fault = check(runtime)
            if fault and _has_carrier(runtime, fault.port):  # a port without a carrier has its own alarm
                self._faults[check] = fault if check in self._faults else None
            else:
                self._faults.pop(check, None)
        runtime.forwards = all(on for (_device, version), on in self._forwards.items() if version == 4)
        return [fault for fault in self._faults.values() if fault]

    def _check_forwarding(self, port: str, forwarder: tuple[str, int], runtime: NodeRuntime) -> PortFault | None:
        (device, version) = forwarder
        core = runtime.core
        on = forwards(device, version)
        self._forwards[forwarder] = bool(on)
        if on or (version == 4 and core.peer and core.peer.revision == core.plan.revision and core.peer.forwards):
            self._has_forwarded.add(forwarder)
        if on is not False or forwarder not in self._has_forwarded:
            return None
        return PortFault(
            port,
            Sentence(
                "This gateway does not forward IPv%(version)s on %(port)s, so guests have no "
                "internet access through it.",
                version=version,
                port=port,
            ),
            Sentence(
                "Run `sysctl net/ipv%(version)s/conf/%(device)s/forwarding=1`, and make the setting persistent.",
                version=version,
                device=device,
            ),
            is_over=lambda: bool(forwards(device, version)),
        )

    def _check_default_route(self, runtime: NodeRuntime) -> PortFault | None:
        if not self._holds_addresses and self._shares_default_route:
            return None
        if device := runtime.requests.look_up_route(_OUTSIDE).device:
            self._uplinks[self._holds_addresses] = self._ports.get(device, "")
        elif port := self._uplinks.get(self._holds_addresses, self._uplinks.get(False)):
            return PortFault(
                port,
                Sentence(
                    "The default route over %(port)s is missing, so guests have no internet access "
                    "through this gateway.",
                    port=port,
                ),
                Sentence(
                    "Add the route again. If you enter it as a shared route, the agent restores it automatically."
                ),
                is_over=lambda: self._ports.get(runtime.requests.look_up_route(_OUTSIDE).device) == port,
            )
        return None

    def _check_route_to_guest_network(
        self, address: SharedAddress, guests: Samples, runtime: NodeRuntime
    ) -> PortFault | None:
        if not self._holds_addresses or address.key in runtime.lease.refused:
            return None
        fault = None
        for guest in guests:
            route = runtime.requests.look_up_route(guest.packed, address.interface.ip.packed)
            if self._ports.get(route.device) == address.port:
                return None
            if not route.local:
                cause = (
                    Sentence("a route or routing rule sends them to another interface")
                    if route.device
                    else Sentence("a route or routing rule discards them")
                )
                text = Sentence(
                    "Replies to %(network)s do not leave through %(port)s: %(cause)s.",
                    network=address.network,
                    port=address.port,
                    cause=cause,
                )
                # A second port with an own address in this network may be on the same switch.
                beside = (ip_interface(str(own)) for own in runtime.reconciler.own if own.device == route.device)
                certain = all(own.network != address.network for own in beside)
                remedy = _describe_route_remedy(f"{guest} from {address.interface.ip}")
                fault = fault or PortFault(
                    address.port, text, remedy, certain, _build_misrouting_ended_check(runtime, address, guest)
                )
        return fault

    def _check_shared_route(self, route: SharedRoute, targets: Samples, runtime: NodeRuntime) -> PortFault | None:
        if not self._holds_addresses or route.via is None or runtime.lease.refused:
            return None
        fault = None
        for target in targets:
            lookup = runtime.requests.look_up_route(target.packed)
            if lookup.via == route.via.packed:
                return None
            why = (
                Sentence("another route takes precedence")
                if lookup.device
                else Sentence(
                    "the kernel discards its packets",
                )
            )
            text = Sentence(
                "The shared route to %(destination)s has no effect: %(why)s.", destination=route.destination, why=why
            )
            fault = fault or PortFault(
                self._ports[route.index], text, _describe_route_remedy(str(target)), certain=not lookup.device
            )
        return fault


def _build_misrouting_ended_check(
    runtime: NodeRuntime, address: SharedAddress, guest: IPv4Address | IPv6Address
) -> Callable[[], bool] | None:
    """Return a function that checks whether the rules and routes that may misroute replies to a guest are gone."""
    prefixlen = (address.network or address.interface.network).prefixlen
    is_suspect = partial(may_divert, runtime.requests, address.interface.ip, guest, prefixlen, address.index)
    return (lambda: not is_suspect()) if is_suspect() else None


def _get_forwarding_device(address: SharedAddress) -> tuple[str, int]:
    """Return the device whose sysctl controls forwarding, and the IP version."""
    if address.interface.version == 6:
        return "all", 6
    return device_name(address.port) if address.switched else address.port, 4


def _pick_sample_addresses_in_network(network: IPv4Network | IPv6Network) -> Samples:
    """Return sample addresses spread over a network, because a part of it may be routed elsewhere."""
    last = network.num_addresses - 1
    return [network[at] for at in (last // 3, last * 2 // 3, max(0, last - 1), min(1, last))]


def _has_carrier(runtime: NodeRuntime, name: str) -> bool:
    port = runtime.core.ports.get(name)
    return port.carrier if port else name in runtime.with_carrier


def _describe_route_remedy(address: str) -> str:
    return Sentence(
        "Find the cause with `ip route get %(address)s` and `ip rule` on this gateway, and remove it.", address=address
    )


class Reachability:
    """Runs the checks once a second, reports to the decision core, and lists alarms. Survives settings changes."""

    def __init__(self, pinger: Pinger) -> None:
        self.alarms: list[Alarm] = []
        self._pinger = pinger
        self._runtime: NodeRuntime | None = None
        self._routing: Routing | None = None
        self._own: list[KernelAddress] | None = None
        #: For shared addresses, this gateway's own address in their network.
        self._sources: dict[SharedAddress, bytes] = {}
        self._lost_own: set[tuple[str, str]] = set()
        #: This gateway's own addresses at the agent's start; their overlaps with shared networks count as intended.
        self._original: set[tuple[str, int]] = set()
        self._overlaps: list[PortFault] = []
        #: Faults from this gateway's last active period, by port. They stay until they are seen to end.
        self._unreachable: dict[str, PortFault] = {}

    def close(self) -> None:
        self._pinger.close()

    def forget_faults(self, ports: Collection[str]) -> None:
        """Drop the faults that these ports had in the last active period."""
        self._unreachable = {port: fault for port, fault in self._unreachable.items() if port not in ports}

    def tick(self, runtime: NodeRuntime) -> None:
        """Run the checks, and report their results.

        :raises NetworkError: the kernel did not answer.
        """
        if runtime is not self._runtime or self._routing is None:
            if self._runtime is None or self._runtime.membership.settings != runtime.membership.settings:
                self._sources = {}
                self._lost_own = set()
            self._runtime = runtime
            self._routing = Routing(runtime)
            self._own = None
        if runtime.reconciler.own != self._own:
            self._update_own_addresses(runtime)
            self._overlaps = list(self._find_overlapping_networks(runtime))
        self._pinger.tick(runtime, self._sources)
        faults = [
            *_list_ping_faults(runtime, self._routing.uplink),
            *self._routing.tick(runtime),
            *self._overlaps,
        ]
        enslaved = [
            port for port in runtime.enslaved if any(address.port == port for address in runtime.lease.addresses)
        ]
        causes = [(CauseKind.ENSLAVED, port) for port in enslaved]
        if runtime.holds_addresses():
            self._unreachable = {fault.port: fault for fault in faults if fault.certain and fault.port not in enslaved}
            causes += [(CauseKind.UNREACHABLE, port) for port in self._unreachable]
        elif self._unreachable:
            self.forget_faults([port for port, fault in self._unreachable.items() if fault.is_over and fault.is_over()])
        dead = [port for port in runtime.core.plan.further_ports if port not in runtime.with_carrier]
        causes += [(CauseKind.NO_CARRIER, port) for port in dead[:MAX_DEAD_PORTS]]
        self.alarms = [*self._list_alarms(runtime, faults, enslaved), *_list_carrier_alarms(runtime, dead)]
        _report_health(runtime, causes)

    def _update_own_addresses(self, runtime: NodeRuntime) -> None:
        self._own = runtime.reconciler.own
        before = self._sources
        self._sources = {
            address: ip_address(own.address).packed
            for address in runtime.lease.addresses
            if not address.alias and address.network is not None
            for own in self._own
            if own.device == runtime.link_index[address.port] and ip_address(own.address) in address.network
        }
        lost = before.keys() - self._sources.keys()
        runtime.stale |= any(address.switched for address in lost)  # shared routes move to the virtual MAC's device
        self._lost_own |= {(address.port, str(address.network)) for address in lost}
        self._lost_own -= {(address.port, str(address.network)) for address in self._sources}

    def _find_overlapping_networks(self, runtime: NodeRuntime) -> Iterator[PortFault]:
        """Yield a fault for each new address on another interface that overlaps a shared network."""
        own = runtime.reconciler.own
        if not self._original:
            self._original = {(address.address, address.prefixlen) for address in own}
        links = {runtime.link_index.get(path.port) for path in runtime.core.plan.paths if path.direct}
        for added in own:
            if (added.address, added.prefixlen) in self._original or added.device in links:
                continue
            part = ip_interface(str(added)).network
            for shared in runtime.lease.networks:
                is_elsewhere = added.device not in (shared.index, runtime.link_index[shared.port])
                is_inside = shared.network and part[0] in shared.network and part.prefixlen > shared.network.prefixlen
                if is_elsewhere and is_inside and part.num_addresses > 1:
                    yield _build_overlap_fault(runtime, shared, added)

    def _list_alarms(self, runtime: NodeRuntime, faults: list[PortFault], enslaved: list[str]) -> Iterator[Alarm]:
        for port in enslaved:
            kind = runtime.enslaved[port]
            yield Alarm(
                f"enslaved_{port}",
                "critical",
                Sentence(
                    "Interface %(port)s is part of a %(kind)s, so guests cannot reach its addresses.",
                    port=port,
                    kind=kind,
                ),
                Sentence(
                    "Remove the interface from the %(kind)s, or create the %(kind)s on both gateways and "
                    "choose it as the interface in the settings.",
                    kind=kind,
                ),
            )
        for port, fault in self._unreachable.items():
            if runtime.holds_addresses():
                yield Alarm(f"unreachable_{port}", "critical", fault.text, fault.remedy)
            elif port in runtime.link_index:
                if fault.is_over:  # the fault still exists, because ended faults were removed
                    yield Alarm(f"routing_{port}", "warning", fault.text, fault.remedy)
                yield Alarm(
                    f"unreachable_{port}",
                    "warning",
                    Sentence("Found while this gateway was active: %(text)s", text=fault.text),
                    Sentence(
                        "%(remedy)s Then fail over to this gateway, because the fix can be verified only "
                        "while it is active.",
                        remedy=fault.remedy,
                    ),
                )
        for fault in faults:
            if fault.port not in (*self._unreachable, *enslaved):
                yield Alarm(f"routing_{fault.port}", "warning", fault.text, fault.remedy)
        for port, network in sorted(self._lost_own):
            yield Alarm(
                f"own_address_{port}",
                "warning",
                Sentence(
                    "Interface %(port)s has lost its own address in %(network)s. Guests are still served.",
                    port=port,
                    network=network,
                ),
                Sentence(
                    "Restore the address: this gateway uses it to check the other gateway. If you removed "
                    "it on purpose, restart the agent."
                ),
            )


def _build_overlap_fault(runtime: NodeRuntime, shared: SharedAddress, added: KernelAddress) -> PortFault:
    """Return the fault for an overlapping address. The fault is certain if guests are known in the overlap."""
    part = ip_interface(str(added)).network
    guests = runtime.requests.neighbours(shared.index, get_address_family(part[0].packed))
    return PortFault(
        shared.port,
        Sentence(
            "Another interface has the address %(address)s, so replies to a part of %(network)s do not reach guests.",
            address=str(added),
            network=shared.network,
        ),
        Sentence("Give that interface another network. If the overlap is intended, restart the agent."),
        certain=any(ip_address(guest) in part for guest in guests),
        is_over=lambda: all(own.address != added.address for own in runtime.requests.addresses()),
    )


def _report_health(runtime: NodeRuntime, port_faults: list[tuple[CauseKind, str]]) -> None:
    """Report these port faults to the decision core, and clear earlier reported faults that have ended."""
    core = runtime.core
    ports = core.plan.ports + core.plan.further_ports
    causes = {Cause(kind, min(ports.index(port), MAX_PORT_INDEX)) for kind, port in port_faults if port in ports}
    before = {
        cause
        for cause in core.health.causes
        if cause.kind in (CauseKind.ENSLAVED, CauseKind.UNREACHABLE)
        or (cause.kind is CauseKind.NO_CARRIER and cause.port >= len(core.plan.ports))
    }
    for cause in sorted(causes | before):
        runtime.dispatch(events.HealthReport(cause, cause in causes))


def _list_carrier_alarms(runtime: NodeRuntime, dead: list[str]) -> Iterator[Alarm]:
    for name in dead:
        if name not in runtime.missing:
            yield Alarm(
                f"carrier_{name}",
                "critical",
                Sentence("Interface %(name)s has no carrier.", name=name),
                Sentence("Check its cable and switch port."),
            )


def _list_ping_faults(runtime: NodeRuntime, uplink: str) -> Iterator[PortFault]:
    """Yield the faults that the peer's pings found. A port that is only an uplink may drop pings on purpose."""
    core = runtime.core
    if not runtime.holds_addresses() or core.peer_at is None or core.now - core.peer_at > core.plan.timing.path_down_s:
        return
    for port, report in zip(core.plan.ports, core.peer_ports(), strict=False):
        if report.mute and (port != uplink or any(path.ends.device == port for path in runtime.udp.values())):
            yield PortFault(
                port,
                Sentence(
                    "A shared address on %(port)s answers ARP, but no longer answers pings or TCP port 80.", port=port
                ),
                Sentence(
                    "Check this gateway's firewall. It must allow pings or TCP port 80 from %(peer)s.",
                    peer=core.plan.peer_name,
                ),
            )
