"""Whether guests reach this gateway and get an answer: its ports, its routes, and what the other gateway finds."""

from __future__ import annotations

from collections import deque
from collections.abc import Iterator
from ipaddress import ip_interface

from ...decision import events
from ...decision.model import Cause, CauseKind
from ...network.addresses import SharedAddress
from ...network.netlink import KernelAddress
from ...network.ports import forwards
from .pinger import Pinger
from .session import Session
from .status import Showing

#: So many networks are looked at in a second, in turn.
NETWORKS_PER_TICK = 4


class Reachability:
    """Looks once a second, reports ill health to the decision core, and has the alarms. It outlives settings."""

    def __init__(self, pinger: Pinger) -> None:
        self.alarms: list[Showing] = []
        self._pinger = pinger
        self._session: Session | None = None
        self._own: list[KernelAddress] | None = None
        self._sources: dict[SharedAddress, bytes] = {}
        self._networks = deque[SharedAddress]()
        #: What is wrong with a network; None where that was seen once only: a route may just be replaced.
        self._faults: dict[SharedAddress, tuple[str, str] | None] = {}
        #: What guests suffered from when this gateway served last, by port: a passive one cannot see its end.
        self._last_faults: dict[str, tuple[str, str]] = {}
        self._has_forwarded: set[tuple[str, int]] = set()

    def close(self) -> None:
        self._pinger.close()

    def tick(self, session: Session) -> None:
        """Look, and report.

        :raises NetworkError: the kernel did not answer.
        """
        if session is not self._session:
            self._session, self._own, self._sources = session, None, {}
            self._networks = deque(session.lease.networks)
            self._faults = {address: fault for address, fault in self._faults.items() if address in self._networks}
        if session.reconciler.own != self._own:
            self._take_own_addresses(session)
        self._pinger.tick(session, self._sources)
        self._look_at_networks(session)
        if session.holds():
            self._last_faults = self._present_faults(session)
        found = dict(self._findings(session))
        self.alarms = list(found.values())
        core = session.core
        ill = {
            Cause(kind, core.plan.ports.index(port))
            for (kind, port), alarm in found.items()
            if port in core.plan.ports and alarm.severity == "critical"
        }
        before = {cause for cause in core.health.causes if cause.kind in (CauseKind.ENSLAVED, CauseKind.UNREACHABLE)}
        for cause in sorted(ill | before):
            session.tell(events.HealthReport(cause, cause in ill))

    def _take_own_addresses(self, session: Session) -> None:
        self._own, before = session.reconciler.own, self._sources
        own = {(copy.device, (held := ip_interface(str(copy))).network): held.ip.packed for copy in self._own}
        self._sources = {
            address: source
            for address in session.lease.addresses
            if not address.alias and address.network is not None
            and (source := own.get((session.link_index[address.port], address.network)))
        }  # fmt: skip
        lost = before.keys() - self._sources.keys()
        session.stale |= any(address.switched for address in lost)  # shared routes move to the virtual MAC's device
        for port, network in sorted({(address.port, str(address.network)) for address in lost}):
            session.clerk.record(
                "own_address_lost", "warning", f"Port {port} has lost its own address in {network}",
                ("guests are served without it: the shared address has a route of its own",),
            )  # fmt: skip

    def _look_at_networks(self, session: Session) -> None:
        if not session.holds():
            self._faults.clear()
            return
        self._networks.rotate(-NETWORKS_PER_TICK)
        turn = [self._networks[at] for at in range(min(NETWORKS_PER_TICK, len(self._networks)))]
        for address in {*turn, *list(self._faults)[:NETWORKS_PER_TICK]}:
            port = session.core.ports.get(address.port)
            told_otherwise = address.key in session.lease.refused or (port is not None and not port.carrier)
            if not told_otherwise and (fault := _route_fault(session, address) or self._forwarding_fault(address)):
                self._faults[address] = fault if address in self._faults else None
            else:
                self._faults.pop(address, None)

    def _forwarding_fault(self, address: SharedAddress) -> tuple[str, str] | None:
        """A port that has never forwarded is not meant to."""
        port, version = address.port, address.interface.version
        if forwards(port, version):
            self._has_forwarded.add((port, version))
        elif (port, version) in self._has_forwarded:
            return (
                f"This gateway has ceased to forward IPv{version} on {port}: guests do not reach the outside.",
                f"Set net.ipv{version}.conf.all.forwarding and the port's own to 1. If 0 is meant, restart the agent.",
            )
        return None

    def _present_faults(self, session: Session) -> dict[str, tuple[str, str]]:
        """Return text and remedy by port."""
        core = session.core
        heard = core.peer_at is not None and core.now - core.peer_at < core.plan.timing.path_down_s
        faults = {
            port: (
                f"A shared address on {port} answers ARP, but neither a ping nor port 80 any more.",
                f"Look at this gateway's firewall and routes. If it is meant to be silent for {core.plan.peer_name}, "
                "restart both agents.",
            )
            for port, report in zip(core.plan.ports, core.peer_ports(), strict=False)
            if report.mute and heard
        }
        faults |= {address.port: fault for address, fault in self._faults.items() if fault}
        return {port: fault for port, fault in faults.items() if port not in session.enslaved}

    def _findings(self, session: Session) -> Iterator[tuple[tuple[CauseKind, str], Showing]]:
        """Yield alarms by cause and port."""
        for port, (text, remedy) in self._last_faults.items():
            key = f"unreachable_{port}"
            if session.holds():
                yield (CauseKind.UNREACHABLE, port), Showing(key, "critical", text, remedy)
            elif port in session.link_index:
                yield (CauseKind.UNREACHABLE, port), Showing(
                    key, "warning", f"Found while this gateway was active: {text}",
                    f"{remedy} Then fail over to this gateway: only that shows whether it is mended.",
                )  # fmt: skip
        for port, kind in session.enslaved.items():
            if any(address.port == port for address in session.lease.addresses):
                yield (CauseKind.ENSLAVED, port), Showing(
                    f"enslaved_{port}", "critical", f"Port {port} is part of a {kind}: its addresses serve nobody.",
                    f"Take it out, or make the {kind} on both gateways and choose that as the port in the settings.",
                )  # fmt: skip


def _route_fault(session: Session, address: SharedAddress) -> tuple[str, str] | None:
    """Ask the kernel how it would reach guests. A part of their network may lie elsewhere, but not all of it."""
    network = address.network
    if network is None:
        return None
    last = network.num_addresses - 1
    guests = (network[at] for at in (last // 3, last * 2 // 3, last - 1, 1))
    wrong = None
    for guest in guests:
        route = session.requests.route_to(guest.packed)
        if route.local:
            continue
        if route.device in (address.index, session.link_index[address.port]):
            return None
        beside = (ip_interface(str(copy)) for copy in session.reconciler.own if copy.device == route.device)
        if any(own.network == network for own in beside):  # a second port in the same network
            return None
        wrong = guest, "sends them to another port" if route.device else "discards them"
    return wrong and (
        f"Answers to {network} do not leave by {address.port}: a route or a routing rule {wrong[1]}.",
        f"Find it with `ip route get {wrong[0]}` and `ip rule` on this gateway, and remove it.",
    )
