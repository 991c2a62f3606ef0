"""What a gateway knows of its guests' ports in either role: carriers, bridges, forwarding and own addresses."""

from collections import deque
from collections.abc import Callable, Collection, Iterator
from ipaddress import ip_address
from itertools import islice
from typing import NamedTuple

from ..decision import events
from ..decision.model import MAX_PORT_INDEX, NOT_FORWARDING, Cause, CauseKind, Role
from ..health.alarms import Alarm
from ..health.cause_wording import advise_removal
from ..i18n.sentence import Sentence, join_sentences
from ..linux.address_lease import SharedAddress
from ..linux.netlink import KernelAddress
from ..linux.virtual_mac import device_name
from .runtime import NodeRuntime

#: Forwarding settings that are read each second, in turn. A trunk may have hundreds.
SWITCHES_PER_TICK = 16
#: Seconds that services and hooks may need to finish after a role change.
SETTLE_DELAY_S = 10.0
#: At most this many ports without carrier are reported, so that a dead VLAN trunk cannot overfill the heartbeat.
MAX_DEAD_PORTS = 6


class ForwardingSwitch(NamedTuple):
    """The sysctl that decides whether guests' packets of one IP version are forwarded."""

    device: str
    version: int


class Forwarding:
    """Finds forwarding that is switched off. That is no fault on a site that has never forwarded.

    A firmware's services and hooks may forward only in the active role. There, the passive gateway has the fault only
    if it has forwarded while passive, or if it had the fault when it stepped down.
    """

    def __init__(self, forwards: Callable[[str, int], bool | None]) -> None:
        self._forwards = forwards
        self._ports: dict[ForwardingSwitch, str] = {}
        self._turns = deque[ForwardingSwitch]()
        self._on: set[ForwardingSwitch] = set()
        self._faulty: set[ForwardingSwitch] = set()
        self._ever_on: set[ForwardingSwitch] = set()
        self._on_since_passive: set[ForwardingSwitch] = set()

    def watch(self, networks: list[SharedAddress]) -> None:
        """Watch the switches of these shared networks from now on."""
        self._ports = {_get_forwarding_switch(address): address.port for address in networks}
        self._turns = deque(self._ports)
        self._faulty &= self._ports.keys()

    def tick(self, runtime: NodeRuntime) -> None:
        """Read the next switches, and report the result to the decision core."""
        core = runtime.core
        is_settled = core.now - core.since >= SETTLE_DELAY_S
        if core.role is Role.PASSIVE and not is_settled:
            self._on_since_passive.clear()
        ipv4 = [switch for switch in self._ports if switch.version == 4]
        if core.peer and core.peer.revision == core.plan.revision and core.peer.forwards:
            self._ever_on.update(ipv4)
        follows_role = runtime.services.firmware_follows and not (core.role is Role.ACTIVE and is_settled)
        expected = self._on_since_passive if follows_role else self._ever_on
        self._turns.rotate(-SWITCHES_PER_TICK)
        for switch in {*islice(self._turns, SWITCHES_PER_TICK), *self._faulty}:
            on = self._forwards(*switch)
            if on is not False:
                self._faulty.discard(switch)
            elif switch in expected and not core.active.handover:  # a hook may switch it off before the handover
                self._faulty.add(switch)
            if on:
                self._on.add(switch)
            else:
                self._on.discard(switch)
        self._ever_on |= self._on
        if core.role is Role.ACTIVE or is_settled:
            self._on_since_passive |= self._on
        runtime.forwards = self._on.issuperset(ipv4)
        if self._faulty or NOT_FORWARDING in core.health.causes:
            runtime.dispatch(events.HealthReport(NOT_FORWARDING, bool(self._faulty)))

    def alarms(self, active: bool) -> Iterator[Alarm]:
        for switch in sorted(self._faulty):
            port = self._ports[switch]
            text = Sentence(
                "This gateway does not forward IPv%(version)s on %(port)s, so guests have no "
                "internet access through it.",
                version=switch.version,
                port=port,
            )
            remedy = Sentence(
                "Run `sysctl net/ipv%(version)s/conf/%(device)s/forwarding=1`, and make the setting persistent.",
                version=switch.version,
                device=switch.device,
            )
            if active:
                yield Alarm("unreachable_*", "critical", text, remedy, subject=port)
            else:
                yield Alarm("routing_*", "warning", text, remedy, subject=port)


def _get_forwarding_switch(address: SharedAddress) -> ForwardingSwitch:
    if address.interface.version == 6:
        return ForwardingSwitch("all", 6)
    return ForwardingSwitch(device_name(address.port) if address.switched else address.port, 4)


class Reachability:
    """Runs the checks once a second, reports to the decision core, and lists alarms. Survives settings changes.

    :param forwards: asks the kernel whether a device forwards an IP version.
    """

    def __init__(self, forwards: Callable[[str, int], bool | None]) -> None:
        self.alarms: list[Alarm] = []
        self._runtime: NodeRuntime | None = None
        self._forwarding = Forwarding(forwards)
        self._own: list[KernelAddress] | None = None
        #: The shared addresses in whose network this gateway has an own address.
        self._beside_own: set[SharedAddress] = set()
        self._lost_own: set[tuple[str, str]] = set()

    def tick(self, runtime: NodeRuntime) -> None:
        """Run the checks, and report their results."""
        if runtime is not self._runtime:
            if self._runtime is None or self._runtime.membership.settings != runtime.membership.settings:
                self._beside_own = set()
                self._lost_own = set()
            self._runtime = runtime
            self._forwarding.watch(runtime.lease.networks)
            self._own = None
        if runtime.reconciler.own != self._own:
            self._update_own_addresses(runtime)
        self._forwarding.tick(runtime)
        report_port_faults(runtime)
        self.alarms = [
            *_list_port_alarms(runtime),
            *self._forwarding.alarms(runtime.holds_addresses()),
            *(_build_own_address_alarm(port, network) for port, network in sorted(self._lost_own)),
        ]

    def _update_own_addresses(self, runtime: NodeRuntime) -> None:
        self._own = runtime.reconciler.own
        before = self._beside_own
        self._beside_own = {
            address
            for address in runtime.lease.addresses
            if not address.alias and address.network is not None
            for own in self._own
            if own.device == runtime.link_index[address.port] and ip_address(own.address) in address.network
        }
        lost = before - self._beside_own
        runtime.stale |= any(address.switched for address in lost)  # shared routes move to the virtual MAC's device
        self._lost_own |= {(address.port, str(address.network)) for address in lost}
        self._lost_own -= {(address.port, str(address.network)) for address in self._beside_own}


def report_port_faults(runtime: NodeRuntime) -> None:
    """Report the ports in a bridge, and the dead ports that the decision core does not watch. Clear ended faults."""
    core = runtime.core
    ports = core.plan.ports + core.plan.further_ports
    faults = [(CauseKind.ENSLAVED, port) for port in _list_enslaved_ports(runtime)]
    faults += [(CauseKind.NO_CARRIER, port) for port in _list_dead_further_ports(runtime)[:MAX_DEAD_PORTS]]
    causes = {Cause(kind, min(ports.index(port), MAX_PORT_INDEX)) for kind, port in faults if port in ports}
    before = {
        cause
        for cause in core.health.causes
        if cause.kind is CauseKind.ENSLAVED
        or (cause.kind is CauseKind.NO_CARRIER and cause.port >= len(core.plan.ports))
    }
    for cause in sorted(causes | before):
        runtime.dispatch(events.HealthReport(cause, cause in causes))


def _list_enslaved_ports(runtime: NodeRuntime) -> list[str]:
    return [port for port in runtime.enslaved if any(address.port == port for address in runtime.lease.addresses)]


def _list_dead_further_ports(runtime: NodeRuntime) -> list[str]:
    return [port for port in runtime.core.plan.further_ports if port not in runtime.with_carrier]


def _list_port_alarms(runtime: NodeRuntime) -> Iterator[Alarm]:
    for port in _list_enslaved_ports(runtime):
        kind = runtime.enslaved[port]
        yield Alarm(
            "enslaved_*",
            "critical",
            Sentence(
                "Interface %(port)s is part of a %(kind)s, so guests cannot reach its addresses.", port=port, kind=kind
            ),
            Sentence(
                "Remove the interface from the %(kind)s, or create the %(kind)s on both gateways and "
                "choose it as the interface in the settings.",
                kind=kind,
            ),
            subject=port,
        )
    for port in _list_dead_further_ports(runtime):
        if port not in runtime.missing:
            yield build_carrier_alarm(port, guest_ports=runtime.core.guest_ports.all())


def build_carrier_alarm(name: str, severity: str = "critical", guest_ports: Collection[str] = ()) -> Alarm:
    return Alarm(
        "carrier_*",
        severity,
        Sentence("Interface %(name)s has no carrier.", name=name),
        join_sentences([Sentence("Check its cable and switch port."), *advise_removal(name, guest_ports)]),
        subject=name,
    )


def _build_own_address_alarm(port: str, network: str) -> Alarm:
    return Alarm(
        "own_address_*",
        "warning",
        Sentence(
            "Interface %(port)s has lost its own address in %(network)s. Guests are still served.",
            port=port,
            network=network,
        ),
        Sentence(
            "Restore the address: this gateway uses it to check the other gateway. If you removed "
            "it on purpose, this warning ends with the next change of the settings."
        ),
        subject=port,
    )
