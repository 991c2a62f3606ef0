"""Follows the guests of one network: who is served, and who tries in vain. Times are seconds on the boot clock."""

from __future__ import annotations

import math
from collections.abc import Collection, Iterable
from dataclasses import dataclass, field

from ..core.decision.model import Traffic
from .destinations import FEW_ADDRESSES, LAG_S, Destinations
from .flows import Destination, Flow, Flows, Guest, Kind, remember
from .kernel import identify_devices
from .model import GuestInternetPath

#: A guest is trying if nobody in its network has had an answer for this many seconds since its first attempt.
PATIENCE_S = 5.0
#: Its attempts must span this many seconds, so that a guest who has left does not count.
PERSISTENCE_S = 1.5
#: Bad news waits this many seconds longer for the test packets, which may show that the peer would do no better.
TEST_TIMEOUT_S = 5.0
#: A guest should get an answer for this many seconds after its last one, even if the gateway stops its packets.
ANSWER_MEMORY_S = 60
#: Seconds for which a guest stays lost after its last attempt. A device may try only once a minute.
OUTAGE_MEMORY_S = 75.0
#: So many guests without answers are an outage by themselves.
SEVERAL_GUESTS = 3
#: The answers that a guest wants for their own sake.
_CONTENT = (Kind.CONNECTION, Kind.PROXIED, Kind.DATAGRAM)
#: For each kind of attempt, the answers to anybody in the network that outweigh it.
_OUTWEIGHED_BY = {
    Kind.CONNECTION: (Kind.CONNECTION,),
    Kind.PROXIED: (Kind.CONNECTION, Kind.PROXIED),
    Kind.DATAGRAM: _CONTENT,
    Kind.LOOKUP: (Kind.LOOKUP,),
    Kind.PING: (*_CONTENT, Kind.PING),
    Kind.LOCAL: _CONTENT,
}


@dataclass
class Notes:
    """One network's flows of the last seconds.

    :param tried: the unanswered flows.
    :param left: those of them that have left the gateway.
    :param answered: a sample of the flows that were answered from outside.
    :param captured: the guests whose connections a portal has answered.
    """

    tried: Flows = field(default_factory=dict)
    left: set[Flow] = field(default_factory=set)
    answered: Flows = field(default_factory=dict)
    captured: set[bytes] = field(default_factory=set)


@dataclass
class _Wait:
    """One guest's unanswered flows of one kind. ``is_owed`` says that it should have got an answer."""

    first_at: float
    last_at: float
    flows: list[Flow] = field(default_factory=list)
    is_owed: bool = False


class GuestTraffic:
    """What one network's guests have got since this gateway became active.

    :param former: the same network in the previous role. Who was served, and who is lost, outlasts a failover.
    """

    def __init__(self, path: GuestInternetPath, now: float, former: GuestTraffic | None = None) -> None:
        self.path = path
        self.served_at = -math.inf
        #: When anybody last got an answer of each kind.
        self.answered_at = dict.fromkeys(Kind, -math.inf)
        #: When the last complete test of the path began.
        self.tested_at = -math.inf
        self.latest = Traffic(path.port)
        #: The guests whom either gateway has ever served.
        self.known: dict[bytes, None] = former.known if former else {}
        #: The known guests who get nothing, each with a flow. Other threads read it, so it is only ever replaced.
        self.lost: Flows = {}
        if former:
            self.lost = {flow: now for flow, at in former.lost.items() if now - at < OUTAGE_MEMORY_S}
        self._begins_at = now
        self._owed_count = 0
        self._served: dict[Guest, float] = {}
        self._refused_at: dict[Guest, float] = {}
        self._captured: dict[bytes, None] = {}
        self._failing_since: Flows = {}
        self._left: set[Flow] = set()
        #: The formerly answering destinations that have fallen silent since this network's last answer.
        self._silent_since: dict[Destination, float] = {}
        self._waits: dict[Guest, _Wait] = {}

    @property
    def is_waiting(self) -> bool:
        """Whether a guest's attempt is unanswered."""
        return bool(self._waits)

    def awaits_test(self, now: float) -> bool:
        """Return whether a guest has begun to wait since the last test."""
        return any(self.tested_at < one.first_at <= now - PERSISTENCE_S for one in self._waits.values())

    def awaits_verdict(self, now: float) -> bool:
        """Return whether a guest's wait is about to count, unless its destination is to blame."""
        return (
            any(one.is_owed and now - one.first_at < PATIENCE_S for one in self._waits.values())
            and not self.latest.served
        )

    def list_served(self, now: float) -> list[Guest]:
        """Return the guests who were served lately, and have not tried in vain since."""
        oldest = now - ANSWER_MEMORY_S
        return [guest for guest, at in self._served.items() if at > oldest and at > self._refused_at.get(guest, oldest)]

    def build_outline(self) -> tuple[int, ...]:
        """Return figures that change when the first guests come, or when guests begin or cease to fail."""
        return min(len(self._served), 16), len(self.lost), self._owed_count

    def forget_attempts(self, now: float) -> None:
        """Count only the attempts from now on."""
        self._begins_at = now
        self._waits = {}
        self.latest = Traffic(self.path.port)

    def adopt(self, known: Iterable[bytes], lost: Iterable[Flow] | None, now: float) -> None:
        """Take over what the peer has seen. ``lost`` is None if it does not tell."""
        for address in known:
            remember(self.known, address, None)
        if lost is not None and self.served_at == -math.inf:
            self.lost = dict.fromkeys(lost, now)

    def record_answers(self, notes: Notes, destinations: Destinations) -> None:
        for address in notes.captured:
            remember(self._captured, address, None)
        for flow, at in notes.answered.items():
            destinations.record_answer(flow.destination, at)
            remember(self.known, flow.source, None)
            if at > self._failing_since.get(flow, math.inf):
                del self._failing_since[flow]
            if flow.kind in _CONTENT and flow.source not in notes.captured:
                self._captured.pop(flow.source, None)
            # A guest who gets content has got names too.
            for kind in (flow.kind, Kind.LOOKUP) if flow.kind in _CONTENT else (flow.kind,):
                guest = Guest(flow.source, kind)
                remember(self._served, guest, max(at, self._served.get(guest, at)))

    def record_attempts(self, now: float, notes: Notes, destinations: Destinations, fails_test: bool) -> None:
        """Find the guests who wait.

        :param fails_test: a test of the path fails on this gateway alone, so no destination is to blame.
        """
        tried = {
            flow: min(at, now)  # the sets were read after the counters
            for flow, at in notes.tried.items()
            if destinations.is_missed(flow.destination)
        }
        self._failing_since = {flow: self._failing_since.get(flow, at) for flow, at in tried.items()}
        self._left = notes.left
        self._record_failures({flow: at for flow, at in tried.items() if flow in notes.left}, destinations)
        lost = {flow.guest for flow in self.lost}
        outweighed_at = {kind: max(self._begins_at, self._get_outweighed_at(kind)) for kind in Kind}
        waits: dict[Guest, _Wait] = {}
        for flow, at in tried.items():
            guest = flow.guest
            served_at = self._served.get(guest, -math.inf)
            since = max(served_at, outweighed_at[flow.kind])
            if at <= since or (flow.destination in destinations.dead and not fails_test):
                continue
            former = self._waits.get(guest)
            if former is None or former.first_at <= since:
                former = _Wait(at, at)
            wait = waits.setdefault(guest, _Wait(former.first_at, at, is_owed=former.is_owed))
            wait.last_at = max(wait.last_at, at)
            wait.flows.append(flow)
            is_admitted = flow in notes.left and flow.source not in self._captured
            wait.is_owed |= is_admitted or at - served_at < ANSWER_MEMORY_S or guest in lost
        self._waits = waits

    def _record_failures(self, left: Flows, destinations: Destinations) -> None:
        """Find the dead destinations. Another network's answers excuse only a few addresses that used to answer."""
        for flow, at in left.items():
            one = flow.destination
            if flow.kind is not Kind.LOOKUP and destinations.is_known(one) and one not in destinations.dead:
                remember(self._silent_since, one, self._failing_since[flow])
            destinations.record_failure(one, self._failing_since[flow], at)
        self._silent_since = {
            one: since
            for one, since in self._silent_since.items()
            if self._get_outweighed_at(one.kind) <= since + LAG_S and not destinations.has_answered(one, since)
        }
        if len({one.address for one in self._silent_since}) > FEW_ADDRESSES:
            for one in self._silent_since:
                destinations.dead.pop(one, None)

    def count(
        self,
        now: float,
        answers: Collection[Kind],
        served_by_peer: Collection[Guest],
        destinations: Destinations,
        fails_test: bool,
        has_fault: bool,
    ) -> None:
        """Conclude what the guests get.

        :param answers: the kinds of flow that were answered from outside since the last call.
        :param has_fault: a test of the path fails, whatever the peer's result is.
        """
        waits = self._waits  # the test's thread may replace them
        suspects = () if fails_test else self._find_suspects(destinations, served_by_peer, now)
        waiting = {guest: flow for guest in waits for flow in waits[guest].flows if flow.destination not in suspects}
        owed = {guest for guest in waiting if waits[guest].is_owed or guest in served_by_peer}
        for guest in owed:
            self._record_refusal(guest, waits[guest].last_at)
        trying = {guest for guest in waiting if self._has_lasted(waits[guest], now)}
        lost = self._list_still_lost(destinations, now)
        # Guests who need no names do not make up for several whose resolver answers nobody.
        failing = {flow: at for flow, at in lost.values() if now - at < 2 * PATIENCE_S}
        failing |= {waiting[guest]: waits[guest].first_at for guest in trying & owed}
        lacks_names = _count_without_resolver(failing, destinations) >= SEVERAL_GUESTS
        if not lacks_names and any(now - self.answered_at[kind] < PATIENCE_S for kind in _CONTENT):
            trying = {guest for guest in trying if guest.kind is not Kind.LOOKUP}
            lost = {guest: entry for guest, entry in lost.items() if guest.kind is not Kind.LOOKUP}
        unanswered = trying & owed
        # A login that has expired is no outage, but several at once may be one.
        logged_out = self._captured if count_guests(unanswered) < SEVERAL_GUESTS else ()
        affected = (trying if fails_test else unanswered) | (owed & lost.keys())
        if not has_fault and count_guests(unanswered | lost.keys()) < SEVERAL_GUESTS:
            affected = {guest for guest in affected if not self._left.isdisjoint(waits[guest].flows)}
        for guest in affected:
            if guest.kind is not Kind.LOCAL and guest.address in self.known and guest.address not in logged_out:
                lost[guest] = waiting[guest], waits[guest].last_at
        self.lost = dict(lost.values())
        self._owed_count = 0 if Kind.CONNECTION in answers else len(owed)
        if not lacks_names and _is_good_news(answers, waiting, owed | lost.keys()):
            self.served_at = now
            self.latest = Traffic(self.path.port, served=True)
        else:
            dropped = trying.intersection(served_by_peer) if trying else ()
            cut_off = {
                guest.address
                for guest in unanswered
                if any(one.destination in destinations.answered_at for one in waits[guest].flows)
            }
            if len(cut_off) >= SEVERAL_GUESTS:  # one device may forge several guests
                cut_off = identify_devices(self.path.port, cut_off)
            counts = count_guests(trying), count_guests(unanswered), count_guests(dropped)
            self.latest = Traffic(self.path.port, False, *counts, cut_off=len(cut_off))

    def _record_refusal(self, guest: Guest, at: float) -> None:
        """Take a guest out of the sample. In one outage it may fail at a name here, and at a connection on the peer."""
        for kind in (Kind.PING,) if guest.kind is Kind.PING else Kind:
            if (use := Guest(guest.address, kind)) in self._served:
                remember(self._refused_at, use, max(at, self._refused_at.get(use, at)))

    def _get_outweighed_at(self, kind: Kind) -> float:
        return max(self.answered_at[answer] for answer in _OUTWEIGHED_BY[kind])

    def _list_still_lost(self, destinations: Destinations, now: float) -> dict[Guest, tuple[Flow, float]]:
        oldest = now - OUTAGE_MEMORY_S
        return {
            flow.guest: (flow, at)
            for flow, at in self.lost.items()
            if at > max(oldest, self._get_outweighed_at(flow.kind), self._served.get(flow.guest, oldest))
            and flow.destination not in destinations.dead
        }

    def _find_suspects(
        self, destinations: Destinations, served_by_peer: Collection[Guest], now: float
    ) -> set[Destination]:
        """Return the waiting guests' destinations that are more likely at fault than the gateway or the line."""
        flows = {flow for wait in self._waits.values() for flow in wait.flows}
        resolvers = {flow.destination for flow in flows if flow.kind is Kind.LOOKUP}
        silent = {
            flow.destination
            for flow in flows & self._left
            if not destinations.has_answered(flow.destination, self._failing_since[flow])
        }
        unknown = {resolver for resolver in resolvers if not destinations.is_known(resolver)}
        were_served = any(guest in self._served or guest in served_by_peer for guest in self._waits)
        return unknown | destinations.find_suspects(silent - resolvers, were_served, now)

    def _has_lasted(self, wait: _Wait, now: float) -> bool:
        patience_s = PATIENCE_S + (0 if wait.first_at <= self.tested_at else TEST_TIMEOUT_S)
        return wait.last_at - wait.first_at >= PERSISTENCE_S and now - wait.first_at >= patience_s


def count_guests(guests: Iterable[Guest]) -> int:
    return len({guest.address for guest in guests})


def _count_without_resolver(failing: Flows, destinations: Destinations) -> int:
    return count_guests(
        flow.guest
        for flow, since in failing.items()
        if flow.kind is Kind.LOOKUP and not destinations.has_answered(flow.destination, since)
    )


def _is_good_news(answers: Collection[Kind], waiting: Iterable[Guest], owed: Collection[Guest]) -> bool:
    """Return whether these answers show that guests are served. Only a connection outweighs failing connections."""
    if any(kind in answers for kind in _CONTENT):
        return not any(guest.kind in _CONTENT for guest in owed)
    return Kind.LOOKUP in answers and not any(guest.kind in _CONTENT for guest in (*waiting, *owed))
