"""Whether guests reach this gateway and get an answer: its ports, its routing, and what the other gateway finds."""

from __future__ import annotations

from collections.abc import Iterator
from ipaddress import ip_address

from ...decision import events
from ...decision.model import Cause, CauseKind
from ...network.addresses import SharedAddress
from ...network.netlink import KernelAddress
from .pinger import Pinger
from .routing import Fault, Routing
from .session import Session
from .status import Showing


class Reachability:
    """Looks once a second, reports ill health to the decision core, and has the alarms. It outlives settings."""

    def __init__(self, pinger: Pinger) -> None:
        self.alarms: list[Showing] = []
        self._pinger = pinger
        self._session: Session | None = None
        self._routing: Routing | None = None
        self._own: list[KernelAddress] | None = None
        #: For shared addresses, this gateway's own address in their network.
        self._sources: dict[SharedAddress, bytes] = {}
        self._lost_own: set[tuple[str, str]] = set()
        #: What guests suffered from when this gateway served last, by port: a passive one cannot see its end.
        self._unreachable: dict[str, Fault] = {}

    def close(self) -> None:
        self._pinger.close()

    def tick(self, session: Session) -> None:
        """Look, and report.

        :raises NetworkError: the kernel did not answer.
        """
        if session is not self._session or self._routing is None:
            if self._session is None or self._session.membership.settings != session.membership.settings:
                self._sources, self._lost_own = {}, set()
            self._session, self._routing, self._own = session, Routing(session), None
        if session.reconciler.own != self._own:
            self._take_own_addresses(session)
        self._pinger.tick(session, self._sources)
        faults = [*_mute_ports(session, self._routing.uplink), *self._routing.tick(session)]
        enslaved = [port for port in session.enslaved if any(held.port == port for held in session.lease.addresses)]
        ill = [(CauseKind.ENSLAVED, port) for port in enslaved]
        if session.holds():
            self._unreachable = {fault.port: fault for fault in faults if fault.certain and fault.port not in enslaved}
            ill += [(CauseKind.UNREACHABLE, port) for port in self._unreachable]
        self.alarms = list(self._alarms(session, faults, enslaved))
        core = session.core
        causes = {Cause(kind, core.plan.ports.index(port)) for kind, port in ill if port in core.plan.ports}
        before = {cause for cause in core.health.causes if cause.kind in (CauseKind.ENSLAVED, CauseKind.UNREACHABLE)}
        for cause in sorted(causes | before):
            session.tell(events.HealthReport(cause, cause in causes))

    def _take_own_addresses(self, session: Session) -> None:
        self._own, before = session.reconciler.own, self._sources
        self._sources = {
            address: ip_address(own.address).packed
            for address in session.lease.addresses if not address.alias and address.network is not None
            for own in self._own
            if own.device == session.link_index[address.port] and ip_address(own.address) in address.network
        }  # fmt: skip
        lost = before.keys() - self._sources.keys()
        session.stale |= any(address.switched for address in lost)  # shared routes move to the virtual MAC's device
        self._lost_own |= {(address.port, str(address.network)) for address in lost}
        self._lost_own -= {(address.port, str(address.network)) for address in self._sources}

    def _alarms(self, session: Session, faults: list[Fault], enslaved: list[str]) -> Iterator[Showing]:
        for port in enslaved:
            kind = session.enslaved[port]
            yield Showing(
                f"enslaved_{port}", "critical", f"Port {port} is part of a {kind}: its addresses serve nobody.",
                f"Take it out, or make the {kind} on both gateways and choose that as the port in the settings.",
            )  # fmt: skip
        for port, fault in self._unreachable.items():
            if session.holds():
                yield Showing(f"unreachable_{port}", "critical", fault.text, fault.remedy)
            elif port in session.link_index:
                yield Showing(
                    f"unreachable_{port}", "warning", f"Found while this gateway was active: {fault.text}",
                    f"{fault.remedy} Then fail over to this gateway: only that shows whether it is mended.",
                )  # fmt: skip
        for fault in faults:
            if fault.port not in (*self._unreachable, *enslaved):
                yield Showing(f"routing_{fault.port}", "warning", fault.text, fault.remedy)
        for port, network in sorted(self._lost_own):
            yield Showing(
                f"own_address_{port}", "warning",
                f"Port {port} has lost its own address in {network}. Guests are served without it.",
                "Put it back: this gateway checks the other one with it. If it is meant to be gone, restart the agent.",
            )  # fmt: skip


def _mute_ports(session: Session, uplink: str) -> Iterator[Fault]:
    """Yield what the other gateway has found. A port that only leads outside may be closed at any time."""
    core = session.core
    if not session.holds() or core.peer_at is None or core.now - core.peer_at > core.plan.timing.path_down_s:
        return
    for port, report in zip(core.plan.ports, core.peer_ports(), strict=False):
        if report.mute and (port != uplink or any(path.ends.device == port for path in session.udp.values())):
            yield Fault(
                port, f"A shared address on {port} answers ARP, but neither a ping nor port 80 any more.",
                f"Look at this gateway's firewall. It has to let in pings, or port 80, from {core.plan.peer_name}.",
            )  # fmt: skip
