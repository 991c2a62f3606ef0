"""Reads the kernel's notes into each network's traffic. Times are seconds on the boot clock.

The answers of the gateway's resolver or proxy prove nothing. A guest's flow that they answer shares the fate of the
gateway's own flow upstream. So the gateway's flows count only through a guest who depends on them.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Collection, Sequence
from functools import cached_property

from .destinations import LAG_S, Destinations
from .flows import Destination, Flow, Guest, Kind
from .model import Step
from .traffic import Notes
from .traffic_rules import MEMORY_S
from .traffic_table import SetName, TrafficTable
from .watch import PathWatch

#: Seconds between looks at the flows of a network that is being served.
SAMPLE_INTERVAL_S = 5.0


class _Upstream:
    """The gateway's own flows during one observation. Each set is read when it is first needed."""

    def __init__(self, table: TrafficTable, destinations: Destinations) -> None:
        self._table = table
        self._destinations = destinations

    @cached_property
    def resolvers(self) -> dict[Destination, float]:
        """The resolvers that have answered."""
        return self._read("answered", "resolver", Kind.LOOKUP)

    @cached_property
    def resolved_at(self) -> float:
        return max(self.resolvers.values(), default=-math.inf)

    @cached_property
    def silent_resolver(self) -> tuple[Destination, float] | None:
        """A resolver that was asked in vain since any has answered, with the time. A known one comes first."""
        silent = [one for one in self._read("tried", "resolver", Kind.LOOKUP).items() if one[1] > self.resolved_at]
        return max(silent, key=lambda one: (self._destinations.is_known(one[0]), one[1]), default=None)

    @cached_property
    def connected_at(self) -> dict[bytes, float]:
        return {one.address: at for one, at in self._read("answered", "proxy", Kind.PROXIED).items()}

    @cached_property
    def tried_at(self) -> dict[bytes, float]:
        return {one.address: at for one, at in self._read("tried", "proxy", Kind.PROXIED).items()}

    def _read(self, name: SetName, service: str, kind: Kind) -> dict[Destination, float]:
        flows = self._table.read_flows(name, f"{service}4") | self._table.read_flows(name, f"{service}6")
        return {flow.destination._replace(kind=kind): flows[flow] for flow in sorted(flows, key=flows.__getitem__)}


class TrafficObserver:
    """Updates the traffic of all networks. Not thread-safe."""

    def __init__(self, table: TrafficTable) -> None:
        self.destinations = Destinations()
        self._table = table
        self._sampled_at = -math.inf
        self._observed_at = -math.inf
        self._changed_at: dict[int, float] = {}

    def restart(self, watches: Sequence[PathWatch], now: float) -> None:
        """Discard what the table has noted so far."""
        self._table.read_changes()
        self._observed_at = now
        for watch in watches:
            watch.traffic.forget_attempts(now)

    def observe(
        self,
        watches: Sequence[PathWatch],
        served_by_peer: Collection[Guest],
        list_unreached: Callable[[], Collection[str]],
        dialling: bool,
        now: float,
    ) -> None:
        """Update the networks, which must be in the table's order.

        :param list_unreached: returns the ports on which the peer has lost the virtual IP. They may be unable to send,
            and only a connection shows that an answer has arrived.
        """
        answers = self._table.read_changes()
        notes = self._read_networks(watches, answers, now)
        for number, one in notes.items():
            watches[number].traffic.record_answers(one, self.destinations)
            if any(flow.kind is Kind.PROXIED and at > self._observed_at for flow, at in one.answered.items()):
                answers.setdefault(number, set()).add(Kind.PROXIED)
        for number, kinds in answers.items():
            for kind in kinds:
                watches[number].traffic.answered_at[kind] = now
                self.destinations.record_line(len(watches[number].path.guest), kind, now)
        for number, one in notes.items():
            watches[number].traffic.record_attempts(now, one, self.destinations, bool(watches[number].fails_only_here))
        for number, watch in enumerate(watches):
            if dialling:
                watch.traffic.forget_attempts(now)
            kinds = answers.get(number, set()) - {Kind.PING}
            if kinds and Kind.CONNECTION not in kinds and (watch.is_separated or watch.path.port in list_unreached()):
                kinds = set()
            watch.traffic.count(
                now, kinds, served_by_peer, self.destinations, bool(watch.fails_only_here), bool(watch.failures)
            )
        _fall_back_to_ipv4(watches, now)
        self._observed_at = now

    def _read_networks(
        self, watches: Sequence[PathWatch], answers: dict[int, set[Kind]], now: float
    ) -> dict[int, Notes]:
        """Read the sets that can matter. A served network is only sampled, unless its answers bear on another's."""
        self._changed_at |= dict.fromkeys(answers, now)
        upstream = _Upstream(self._table, self.destinations)
        if is_due := now - self._sampled_at >= SAMPLE_INTERVAL_S:
            self._sampled_at = now
        is_due |= any(watch.traffic.awaits_verdict(now) for watch in watches)
        has_route = not all(Step.ROUTE in watch.failures for watch in watches)
        notes = {}
        for number, watch in enumerate(watches):
            is_used = now - self._changed_at.get(number, -math.inf) <= MEMORY_S
            is_served = watch.traffic.latest.served and Kind.CONNECTION in answers.get(number, ())
            if watch.traffic.is_waiting or (is_used and (is_due or not is_served)):
                notes[number] = self._read_network(number, watch, upstream, has_route)
        for resolver, at in upstream.resolvers.items() if is_due or notes else ():
            self.destinations.record_answer(resolver, at)
        return notes

    def _read_network(self, number: int, watch: PathWatch, upstream: _Upstream, has_route: bool) -> Notes:
        read = self._table.read_flows
        notes = Notes(tried=read("tried", number), answered=read("answered", number))
        if notes.tried:
            left = {(flow.guest, flow.destination.port) for flow in read("left", number)}
            notes.left = {flow for flow in notes.tried if (flow.guest, flow.destination.port) in left}
        relayed = read("relayed", number)
        lookups = {flow: at for flow, at in relayed.items() if flow.kind is Kind.LOOKUP}
        for flow, at in relayed.items():
            if flow in lookups:
                self.destinations.record_answer(flow.destination, at)
            else:
                _follow_proxy(flow, at, upstream, notes)
        if lookups:
            answered_at = watch.traffic.answered_at
            answered_at[Kind.LOOKUP] = max(answered_at[Kind.LOOKUP], min(upstream.resolved_at, max(lookups.values())))
        if not has_route:  # the resolver cannot even ask
            notes.tried |= lookups
        # A resolver may also keep silent while it waits.
        lookups |= {flow: at for flow, at in notes.tried.items() if flow.kind is Kind.LOOKUP and flow not in notes.left}
        if lookups and upstream.silent_resolver:
            resolver, asked_at = upstream.silent_resolver
            failing = {Flow(flow.source, resolver): min(at, asked_at) for flow, at in lookups.items()}
            notes.tried |= failing
            notes.left.update(failing)
        return notes


def _follow_proxy(flow: Flow, at: float, upstream: _Upstream, notes: Notes) -> None:
    """Note a connection that the gateway has answered. A proxy calls the same address, and a portal does not."""
    address = flow.destination.address
    proxied = Flow(flow.source, flow.destination._replace(kind=Kind.PROXIED))
    connected_at = upstream.connected_at.get(address, -math.inf)
    tried_at = upstream.tried_at.get(address, -math.inf)
    if abs(connected_at - at) < LAG_S:
        notes.answered[proxied] = min(at, connected_at)
    if tried_at > connected_at:
        notes.tried[proxied] = tried_at
        notes.left.add(proxied)
    elif connected_at == -math.inf:
        notes.captured.add(flow.source)


def _fall_back_to_ipv4(watches: Sequence[PathWatch], now: float) -> None:
    """Discard the bad news of IPv6 on each port that is served by IPv4, because guests then use that."""
    ports = {watch.path.port for watch in watches if watch.traffic.latest.served and watch.path.address.version == 4}
    for watch in watches:
        if watch.path.port in ports and watch.path.address.version == 6 and not watch.traffic.latest.served:
            watch.traffic.forget_attempts(now)
            watch.forget_outage()
