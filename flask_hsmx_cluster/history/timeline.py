"""Turns both gateways' events and samples into lanes of roles and into incidents. Pure functions."""

from __future__ import annotations

import re
from bisect import bisect_left, bisect_right
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from datetime import UTC, datetime
from itertools import pairwise
from operator import attrgetter, itemgetter
from typing import NamedTuple

from ..values import Json
from .archive import Head, Sample

#: Notable events belong to one incident if they are at most this far apart, s.
INCIDENT_GAP_S = 120.0
#: Longest incident, s. A cable that flaps all night makes many.
LONGEST_INCIDENT_S = 900.0
#: An incident also shows the events this long before and after it, s.
CONTEXT_S = 30.0
#: The two events of one handover are at most this far apart, s.
HANDOVER_S = 1.0
#: A gateway that has taken over from a dead one records the loss within this time, s.
LOST_S = 10.0
#: Most marks on a strip, so that each one can be tapped.
MAX_MARKS = 16
#: A lane with more periods than this omits those too short to be seen.
MAX_PERIODS = 500
_RANKS = {"info": 0, "warning": 1, "critical": 2}
#: What an event says about the role of its own gateway, and about the role of the other one.
_OWN_ROLE = {"active": "active", "passive": "passive"}
_PEER_ROLE = {
    "active": "passive",
    "passive": "active",
    "peer_lost": "off",
    "peer_stopped": "off",
    "peer_restarts": "off",
    "peer_back": "passive",
}
#: The states of a lane by role. Any other role is ``unknown``: there is no record, or no cluster.
_STATES = {"active": "active", "passive": "passive", "unknown": "off"}
#: Where events state an outage, best first. Version 0.1.0 states only the silence before its decision.
_OUTAGES = (("announced", re.compile(r"(\d{1,12}) ms")), ("active", re.compile(r"on all paths for (\d{1,12}) ms")))
_AT = attrgetter("at")
Point = tuple[float, str]


def iso(at: float) -> str:
    """Return seconds since the epoch in the form of an event's ``at``."""
    return datetime.fromtimestamp(at, UTC).isoformat(timespec="milliseconds")


# Lanes ----------------------------------------------------------------------------------------------------


class Record(NamedTuple):
    """All that one gateway has recorded, oldest first, and the time of its last record."""

    edges: Sequence[Sample]
    events: Sequence[Head]
    until: float


def lane(own: Record, other: Record, since: float, until: float) -> list[Json]:
    """Return a gateway's states over time. Where it has no record itself, the other gateway's view counts."""
    sources = _points(own, "role", _OWN_ROLE), _points(other, "peer_role", _PEER_ROLE)
    changes = sorted(
        ((at, source, state) for source, points in enumerate(sources) for at, state in points), key=itemgetter(0)
    )
    states, points = ["unknown", "unknown"], [(since, "unknown")]
    for at, source, state in changes:
        if at >= until:
            break
        states[source] = state
        known = next((state for state in states if state not in ("unknown", "gap")), "")
        _append(points, max(at, since), known or ("off" if states[0] == "gap" else "unknown"))
    if len(points) > MAX_PERIODS:
        all_points, points, step_s = points, [], (until - since) / MAX_PERIODS
        for at, state in all_points:
            _append(points, since + (at - since) // step_s * step_s, state)
    ends = [*(at for at, _ in points[1:]), until]
    return [
        {"since": iso(at), "until": iso(end), "state": state} for (at, state), end in zip(points, ends, strict=True)
    ]


def _append(points: list[Point], at: float, state: str) -> None:
    if points and points[-1][0] >= at:
        points.pop()
    if not points or points[-1][1] != state:
        points.append((at, state))


def _points(record: Record, column: str, by_kind: Mapping[str, str]) -> list[Point]:
    """Return the changes of state that one gateway has recorded; ``gap`` where its agent did not run."""
    if not record.edges:
        return []
    sampled: list[Point] = []
    for sample in record.edges:
        if sample.off_since is not None:
            sampled.append((min(sample.off_since, sample.at), "gap"))
        sampled.append((sample.at, _STATES.get(getattr(sample, column), "unknown")))
    sampled = _forward(sampled)
    exact = _forward((event.at, by_kind[event.kind]) for event in record.events if event.kind in by_kind)
    for index, ((at, state), (then, later)) in enumerate(pairwise(exact)):
        if (state, later) == ("passive", "off") and then - at < LOST_S:  # this gateway took over from a dead one
            exact[index] = at, "off"
    points = [point for point in (*exact, *sampled) if sampled[0][0] <= point[0] <= record.until]
    return [*sorted(points, key=itemgetter(0)), (record.until, "gap")]


def _forward(points: Iterable[Point]) -> list[Point]:
    """Return points whose times rise. If the clock was set back, the later record of a time counts."""
    found: list[Point] = []
    for point in points:
        while found and found[-1][0] > point[0]:
            found.pop()
        found.append(point)
    return found


# Incidents ------------------------------------------------------------------------------------------------


@dataclass
class Incident:
    """Notable events in close succession.

    :param moves: those that show a failover.
    """

    events: list[Head]
    moves: list[Head]

    @property
    def at(self) -> float:
        return self.events[0].at

    @property
    def severity(self) -> str:
        return max(self.events, key=_rank).severity

    @property
    def lead(self) -> Head:
        """The event that names the incident: its first takeover, else its first most severe event."""
        return next((event for event in self.moves if event.kind == "active"), None) or max(
            self.moves or self.events, key=_rank
        )

    @property
    def telling(self) -> list[Head]:
        """The events whose texts :meth:`summary` needs."""
        return [self.lead, *self.moves[:30]]

    def last_move(self) -> Incident:
        """Return the incident with its last takeover alone: the reason for an earlier one no longer holds."""
        last = max((index for index, event in enumerate(self.moves) if event.kind == "active"), default=0)
        return Incident(self.events, self.moves[last:])

    def summary(self, bodies: Mapping[Head, Json]) -> Json:
        """Return the incident as the verb ``history`` lists it."""
        lead = bodies.get(self.lead, {})
        return {
            "id": self.events[0].link,
            "at": iso(self.lead.at),
            "failover": bool(self.moves),
            "takeovers": sum(event.kind == "active" for event in self.moves),
            "severity": self.severity,
            "kind": self.lead.kind,
            "node": lead.get("node", ""),
            "text": lead.get("text", ""),
            "outage": self._outage(bodies),
        }

    def _outage(self, bodies: Mapping[Head, Json]) -> Json | None:
        for kind, pattern in _OUTAGES:
            found = [
                (int(match[1]), bodies[event]["node"])
                for event in self.moves
                if event.kind == kind and event in bodies and (match := pattern.search(bodies[event]["text"]))
            ]
            if found:
                ms, node = max(found)
                return {"ms": ms, "until": "announcement" if kind == "announced" else "decision", "node": node}
        return None


def _rank(event: Head) -> int:
    return _RANKS.get(event.severity, 0)


def in_order(heads: Iterable[Head]) -> list[Head]:
    """Return both gateways' events by time.

    In a handover one gateway releases the role before the other one takes it. The two events are milliseconds apart,
    which is less than the clocks can be compared, so their known order overrides their times.
    """
    found = sorted(heads)
    for index, event in enumerate(found):
        if event.kind == "passive" and event.severity == "info":
            start = bisect_left(found, event.at - HANDOVER_S, hi=index, key=_AT)
            roles = [at for at in range(max(start, index - 20), index) if found[at].kind in _OWN_ROLE]
            own = any(found[at].node == event.node for at in roles)
            if roles and not own and found[roles[-1]].kind == "active":
                found[roles[-1] : index + 1] = [event._replace(at=found[roles[-1]].at), *found[roles[-1] : index]]
    return found


def incidents(events: Sequence[Head]) -> list[Incident]:
    """Return the incidents in events that are in order, oldest first."""
    found: list[Incident] = []
    moves = _moves(events)
    for event in events:
        moved = event in moves
        if not moved and event.severity == "info":
            continue
        last = found[-1] if found else None
        if last is None or event.at - last.events[-1].at > INCIDENT_GAP_S or _is_separate(last, event):
            found.append(last := Incident([], []))
        last.events.append(event)
        if moved:
            last.moves.append(event)
    return found


def _moves(events: Sequence[Head]) -> set[Head]:
    """Return the events of failovers. Creating the cluster and restarting an agent also record ``active``."""
    found, latest = set(), dict[str, Head]()
    holder = None  # the gateway that was active last; "": it has given the role up
    for event in events:
        if event.kind == "active":
            if holder not in (None, event.node):
                found.add(event)
            holder, latest[event.node] = event.node, event
        elif event.kind == "passive":
            found.add(event)
            holder = "" if holder in (None, event.node) else holder
        elif event.kind == "announced":  # proves a takeover even if the other gateway's events are missing
            found |= {event, latest.pop(event.node, event)}
    return found


def _is_separate(incident: Incident, event: Head) -> bool:
    return event.at - incident.at > LONGEST_INCIDENT_S and event.at - incident.events[-1].at > HANDOVER_S


def marks(found: Sequence[Incident], span_s: float) -> list[tuple[Incident, int]]:
    """Return the incidents that get a mark, each with the number of lesser ones that are too close for their own."""
    chosen: dict[float, tuple[Incident, int]] = {}
    ranked = sorted(found, key=lambda entry: (bool(entry.moves), _RANKS.get(entry.severity, 0), entry.at), reverse=True)
    for incident in ranked:
        near = next((at for at in chosen if abs(at - incident.at) < span_s / MAX_MARKS), None)
        if near is None:
            chosen[incident.at] = incident, 0
        else:
            chosen[near] = chosen[near][0], chosen[near][1] + 1
    return [chosen[at] for at in sorted(chosen)]


def story(incident: Incident, events: Sequence[Head]) -> list[Head]:
    """Return the events around an incident, and around the end of each of its alarms, which may be hours later."""
    windows = [(incident.at, incident.events[-1].at)]
    raised = {(event.node, event.kind): event.id for event in incident.events if event.kind.startswith("alarm_")}
    for event in events[bisect_right(events, incident.at, key=_AT) :]:
        if not raised:
            break
        if event.id > raised.get((event.node, event.kind), event.id):
            del raised[event.node, event.kind]
            if event.severity == "info":  # else a restarted agent has raised it again, and no end is recorded
                windows.append((event.at, event.at))
    shown = {
        index
        for since, until in windows
        for index in range(
            bisect_left(events, since - CONTEXT_S, key=_AT), bisect_right(events, until + CONTEXT_S, key=_AT)
        )
    }
    return [events[index] for index in sorted(shown)]
