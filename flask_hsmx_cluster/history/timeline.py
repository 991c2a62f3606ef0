"""Turns both gateways' events and samples into lanes of roles and into incidents. Pure functions."""

from __future__ import annotations

import math
import re
from bisect import bisect_left, bisect_right
from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from datetime import UTC, datetime
from itertools import pairwise, takewhile
from operator import attrgetter, itemgetter
from typing import NamedTuple

from ..core.decision import reasons
from ..core.health.alarm_kinds import KINDS
from . import pair_outages
from .api import IncidentSummary, OutageJson, RolePeriodJson
from .archive import ArchivedEvent, EventHeader, Sample
from .facts import get_facts
from .pair_outages import Outage

#: Notable events belong to one incident if they are at most this far apart, in seconds.
MAX_INCIDENT_GAP_S = 120.0
#: Maximum duration of an incident, in seconds. A link that flaps all night gives several incidents.
MAX_INCIDENT_S = 900.0
#: An incident also shows the events this long before and after it, in seconds.
CONTEXT_MARGIN_S = 30.0
#: The two events of one handover are at most this far apart, in seconds.
MAX_HANDOVER_S = 1.0
#: After a takeover from a dead peer, the loss of the peer is recorded within this time, in seconds.
MAX_LOSS_DELAY_S = 10.0
#: An alarm raised within JOIN_MARGIN_S of a gateway's join is not an incident if it clears within MAX_CATCH_UP_S.
JOIN_MARGIN_S = 5.0
MAX_CATCH_UP_S = 60.0
_CATCHING_UP = re.compile("alarm_(peer|joining|degraded|path_.+|files_failed_.+)")
#: The maximum number of incident markers on the timeline, so that each marker stays large enough to tap.
MAX_MARKS = 16
#: Above this number of periods, a gateway's timeline row omits those too short to be visible.
MAX_PERIODS = 500
_SEVERITY_RANKS = {"info": 0, "warning": 1, "critical": 2}
#: These map an event's kind to the role that it implies for the recording gateway, and for that gateway's peer.
_OWN_ROLE = {"active": "active", "passive": "passive"}
_PEER_ROLE = {
    "active": "passive",
    "passive": "active",
    "peer_lost": "off",
    "peer_stopped": "off",
    "peer_restarts": "off",
    "peer_back": "passive",
}
#: Maps a gateway's role to the state that the timeline shows. Any other role is shown as ``unknown``.
_STATES = {"active": "active", "passive": "passive", "unknown": "off"}
#: How long a stopped rehearsal tries to fail back, in seconds.
MAX_REHEARSAL_FAILBACK_S = 60.0
#: For each kind of rehearsal event: how many seconds later the rehearsal may still cause a failover.
_REHEARSAL_TAIL_S = {
    "rehearsal_begun": MAX_INCIDENT_S,
    "rehearsal_stopped": MAX_REHEARSAL_FAILBACK_S,
    "rehearsal_failed": MAX_HANDOVER_S,
    "rehearsal_passed": 0.0,
}
#: The events of faults that no other event may hide: those that begin such a fault, and its alarm.
_SEPARATE_FAULTS = (
    (("rehearsal_failed",), "alarm_rehearsal"),
    (("peer_lost", "peer_stopped"), "alarm_peer"),
)
_AT = attrgetter("at")
_ENDED_AT = attrgetter("ended_at")
Point = tuple[float, str]


def iso(at: float) -> str:
    """Format a Unix time as an ISO 8601 timestamp in UTC, with milliseconds."""
    return datetime.fromtimestamp(at, UTC).isoformat(timespec="milliseconds")


# Lanes ----------------------------------------------------------------------------------------------------


class Record(NamedTuple):
    """One gateway's recorded history, oldest first, and the time of its last record."""

    edges: Sequence[Sample]
    events: Sequence[EventHeader]
    until: float


def build_gateway_state_changes(own: Record, other: Record, until: float) -> list[Point]:
    """Return a gateway's state changes. Fill gaps in its own record with what the peer observed."""
    sources = _list_recorded_changes(own, "role", _OWN_ROLE), _list_recorded_changes(other, "peer_role", _PEER_ROLE)
    changes = sorted(
        ((at, source, state) for source, points in enumerate(sources) for at, state in points), key=itemgetter(0)
    )
    states = ["unknown", "unknown"]
    points = [(0.0, "unknown")]
    for at, source, state in changes:
        if at >= until:
            break
        states[source] = state
        known = next((state for state in states if state not in ("unknown", "gap")), "")
        _append_state_change(points, at, known or ("off" if states[0] == "gap" else "unknown"))
    return points


def find_join_time(own: Record, other: Record) -> float:
    """Return when a gateway joined, or 0 if it created the cluster or its join is no longer recorded.

    Both gateways record each join. This gateway's is the last one before it first had a role.
    """
    with_role = (
        *(sample.at for sample in own.edges if sample.role in _OWN_ROLE),
        *(event.at for event in own.events if event.kind in (*_OWN_ROLE, "joined")),
    )
    first = min(with_role, default=math.inf)
    joins = (event.at for event in (*own.events, *other.events) if event.kind == "joined")
    return min(first, max((at for at in joins if at <= first + JOIN_MARGIN_S), default=0.0))


def hide_states_before(points: Sequence[Point], since: float) -> list[Point]:
    """Return a gateway's state changes, with everything before a time as ``unknown``."""
    shown = [(0.0, "unknown")]
    for at, state in points:
        _append_state_change(shown, max(at, since), state)
    return shown


def clip_state_changes_to_range(points: Sequence[Point], since: float, until: float) -> list[Point]:
    """Return a gateway's state changes from a start time. If there are too many, omit the shortest periods."""
    first = max(0, bisect_right(points, since, key=itemgetter(0)) - 1)
    step_s = (until - since) / MAX_PERIODS
    crowded = len(points) - first > MAX_PERIODS
    visible = [(since, points[first][1])]
    for at, state in points[first + 1 :]:
        _append_state_change(visible, since + (at - since) // step_s * step_s if crowded else at, state)
    return visible


def to_periods(points: Sequence[Point], now: float) -> list[RolePeriodJson]:
    """Convert a gateway's state changes to periods. The last period ends now."""
    past = [point for point in points if point[0] <= now]
    return [
        {"since": iso(at), "until": iso(end), "state": state} for (at, state), (end, _) in pairwise([*past, (now, "")])
    ]


def _append_state_change(points: list[Point], at: float, state: str) -> None:
    if points and points[-1][0] >= at:
        points.pop()
    if not points or points[-1][1] != state:
        points.append((at, state))


def _list_recorded_changes(record: Record, column: str, by_kind: Mapping[str, str]) -> list[Point]:
    """Return the state changes that one gateway has recorded. The state is ``gap`` while its agent was down."""
    if not record.edges:
        return []
    sampled: list[Point] = []
    for sample in record.edges:
        if sample.off_since is not None:
            sampled.append((min(sample.off_since, sample.at), "gap"))
        sampled.append((sample.at, _STATES.get(getattr(sample, column), "unknown")))
    sampled = _drop_points_overlapped_by_clock_reset(sampled)
    exact = _drop_points_overlapped_by_clock_reset(
        (
            event.at,
            _find_next_sampled_state(sampled, event.at)
            if _is_step_down_without_handover(event, column)
            else by_kind[event.kind],
        )
        for event in record.events
        if event.kind in by_kind and (column == "role" or _had_peer(record.edges, event.at))
    )
    for index, ((at, state), (then, later)) in enumerate(pairwise(exact)):
        if (state, later) == (
            "passive",
            "off",
        ) and then - at < MAX_LOSS_DELAY_S:  # This gateway took over from a dead peer.
            exact[index] = at, "off"
    points = [point for point in (*exact, *sampled) if sampled[0][0] <= point[0] <= record.until]
    return [*sorted(points, key=itemgetter(0)), (record.until, "gap")]


def _had_peer(edges: Sequence[Sample], at: float) -> bool:
    """Return False if the last sample before a time shows the gateway alone. Its role then implies none for a peer."""
    index = bisect_right(edges, at, key=_AT)
    return index == 0 or bool(edges[index - 1].peer_role)


def _is_step_down_without_handover(event: EventHeader, column: str) -> bool:
    """Return whether a gateway gave up the active role without handing it to the peer."""
    return column == "peer_role" and event.kind == "passive" and not is_handover(event)


def _find_next_sampled_state(sampled: Sequence[Point], at: float) -> str:
    index = bisect_left(sampled, at, key=itemgetter(0))
    return sampled[index][1] if index < len(sampled) else "unknown"


def is_handover(event: EventHeader) -> bool:
    return event.kind == "passive" and event.severity == "info"


def _drop_points_overlapped_by_clock_reset(points: Iterable[Point]) -> list[Point]:
    """Return the state changes in time order. If the clock was set back, later records replace those they overlap."""
    rising: list[Point] = []
    for point in points:
        while rising and rising[-1][0] > point[0]:
            rising.pop()
        rising.append(point)
    return rising


# Incidents ------------------------------------------------------------------------------------------------


@dataclass
class Incident:
    """A group of notable events in close succession, with at most one failover and one outage.

    :param moves: the events that show the failover.
    :param during_rehearsal: whether a rehearsal was running during the failover. The cause may still be a real fault.
    :param outage: the outage that began in the incident, or that went on during its failover.
    :param successor: the name of the gateway that was seen to take over, if its own events are missing.
    :param split_brain: the event that shows that both gateways were active.
    :param measurement: the event in which a rehearsal reports what guests saw of this failover.
    """

    events: list[EventHeader]
    moves: list[EventHeader]
    during_rehearsal: bool = False
    outage: Outage | None = None
    successor: str = ""
    split_brain: EventHeader | None = None
    measurement: EventHeader | None = None

    @property
    def at(self) -> float:
        return self.events[0].at

    @property
    def severity(self) -> str:
        return max(self.events, key=_rank_severity).severity

    @property
    def lead(self) -> EventHeader:
        """The incident's main event: its split-brain, takeover or outage, or else the first of its most severe events.

        Writes degrade a moment before a dead peer has its alarm. That alarm leads then, because it names the cause.
        """
        if self.split_brain:
            return self.split_brain
        events = self.moves or ([self.outage.start] if self.outage else self.events)
        leading = (event for event in events if event.kind in ("active", "guests_offline"))
        lead = next(leading, None) or max(events, key=_rank_severity)
        return next((event for event in events if _explains_degraded_writes(event, lead)), lead)

    @property
    def summary_events(self) -> list[EventHeader]:
        """The events whose texts :meth:`summarize` needs."""
        return [self.lead, *self.moves, *filter(None, [self.measurement])]

    def summarize(self, bodies: Mapping[EventHeader, ArchivedEvent]) -> IncidentSummary:
        lead = bodies.get(self.lead)
        is_requested = lead is not None and get_facts(lead).get("reason") == reasons.REQUESTED.code
        users = (bodies[event].get("user") for event in self.moves if event in bodies)
        is_drained = _is_drained(self.moves, bodies)
        if self.outage:  # the failover's own milliseconds say nothing of what guests lose then
            outage = self.outage.as_dict() if self.outage.start in self.events else None
        else:
            outage = None if is_drained or self.split_brain else find_outage(self.moves, bodies)
        measurement = bodies.get(self.measurement) if self.measurement else None
        return {
            "id": self.events[0].link,
            "at": iso((self.moves[0] if self.split_brain and self.moves else self.lead).at),
            "failover": bool(self.moves),
            "takeovers": sum(event.kind == "active" for event in self.moves),
            "severity": self.severity,
            "kind": "both_active" if self.split_brain else self.lead.kind,
            "node": lead["node"] if lead else "",
            "successor": self.successor,
            "text": lead["text"] if lead else "",
            "outage": outage,
            "during_outage": self.outage is not None,
            "drained": is_drained,
            "rehearsal": self.during_rehearsal and is_requested,
            "probed": get_facts(measurement).get("probed") if measurement else None,
            "user": next(filter(None, users), ""),
        }


def has_peer_taken_over(handover: EventHeader, edges: Sequence[Sample]) -> bool:
    """Return whether a gateway that handed its role over then saw the other one active. ``edges`` are its samples."""
    later = (sample for sample in edges if handover.at <= sample.at <= handover.at + MAX_INCIDENT_GAP_S)
    return any(sample.peer_role == "active" for sample in takewhile(lambda sample: sample.role == "passive", later))


def _explains_degraded_writes(cause: EventHeader, event: EventHeader) -> bool:
    is_near = cause.severity == "critical" and abs(cause.at - event.at) < MAX_LOSS_DELAY_S
    return event.kind == "degraded" and is_near and cause.kind.removeprefix("alarm_") in KINDS["degraded"].caused_by


def _is_drained(moves: Sequence[EventHeader], bodies: Mapping[EventHeader, ArchivedEvent]) -> bool:
    """Return whether the new gateway was in time for a drain, and the former one does not report that it failed."""
    drained = {event.kind: get_facts(bodies[event]).get("drained") for event in moves if event in bodies}
    return bool(drained.get("announced")) and drained.get("passive") is not False


def find_outage(moves: Sequence[EventHeader], bodies: Mapping[EventHeader, ArchivedEvent]) -> OutageJson | None:
    """Return the outage that a failover's events report; None if it was not measured."""
    for kind in ("announced", "active"):  # the events of version 0.1 have only the time until the decision
        for event in moves:
            if event.kind == kind and event in bodies and "gap_ms" in (facts := get_facts(bodies[event])):
                return {
                    "ms": facts["gap_ms"],
                    "until": "announcement" if kind == "announced" else "decision",
                    "node": bodies[event]["node"],
                }
    return None


def _rank_severity(event: EventHeader) -> int:
    return _SEVERITY_RANKS.get(event.severity, 0)


def sort_events(headers: Iterable[EventHeader]) -> list[EventHeader]:
    """Return both gateways' events sorted by time.

    The clocks are too imprecise to order the two events of a handover. So the release of the active role is always
    sorted before the takeover.
    """
    events = sorted(headers)
    for index, event in enumerate(events):
        if is_handover(event):
            start = bisect_left(events, event.at - MAX_HANDOVER_S, hi=index, key=_AT)
            roles = [at for at in range(max(start, index - 20), index) if events[at].kind in _OWN_ROLE]
            own = any(events[at].node == event.node for at in roles)
            if roles and not own and events[roles[-1]].kind == "active":
                events[roles[-1] : index + 1] = [event._replace(at=events[roles[-1]].at), *events[roles[-1] : index]]
    return events


def needs_body(event: EventHeader) -> bool:
    """Return whether :func:`group_incidents` needs more of an event than its header."""
    return event.kind in pair_outages.KINDS or (event.kind == "passive" and not is_handover(event))


def group_incidents(events: Sequence[EventHeader], bodies: Mapping[EventHeader, ArchivedEvent]) -> list[Incident]:
    """Group sorted events into incidents, oldest first. ``bodies`` has those for which :func:`needs_body` holds."""
    outages = pair_outages.list_outages(events, {key: bodies[key] for key in bodies if key.kind in pair_outages.KINDS})
    grouped: list[Incident] = []
    moves = _find_failover_events(events)
    expected = _find_join_alarms(events)
    closed = True
    for event in events:
        closed |= event.kind == "rehearsal_begun"  # earlier alarms did not cause a rehearsal's failover
        moved = event in moves
        if not moved and (event.severity == "info" or event in expected):
            continue
        if (
            closed
            or _has_incident_ended_before_event(grouped[-1], event)
            or _follows_outage(grouped[-1], event, outages)
        ):
            grouped.append(Incident([], []))
            closed = False
        elif _is_event_unrelated_to_incident(grouped[-1], event, moved):
            grouped.append(Incident(_split_off_events_of_next_incident(grouped[-1], event), []))
        grouped[-1].events.append(event)
        if moved:
            grouped[-1].moves.append(event)
    _flag_rehearsal_incidents(grouped, events)
    _attach_outages(grouped, outages)
    _attach_measurements(grouped, events)
    incidents = [part for whole in grouped for rest in _separate_faults(whole) for part in _separate_outage(rest)]
    split_brains = _find_split_brains(events, bodies)
    for incident in incidents:
        incident.split_brain = next((event for event in incident.events if event in split_brains), None)
    return sorted(incidents, key=_AT)


def _find_split_brains(events: Sequence[EventHeader], bodies: Mapping[EventHeader, ArchivedEvent]) -> set[EventHeader]:
    """Return one event for each split-brain. The gateway that steps down always records it, and the other one may."""
    step_downs = [event for event, body in bodies.items() if event.kind == "passive" and "split-brain" in body["text"]]
    reports = (event for event in events if event.kind == "both_active")
    alone = (event for event in reports if all(abs(event.at - other.at) > MAX_LOSS_DELAY_S for other in step_downs))
    return {*step_downs, *alone, *_find_unnoticed_split_brains(events)}


def _find_unnoticed_split_brains(events: Sequence[EventHeader]) -> Iterator[EventHeader]:
    """Yield an event for each split-brain that a reboot has ended, so that neither gateway has recorded it.

    The former active gateway has outlived the takeover: it has missed the other one's heartbeats, and kept its role.
    One that has lost a cable then may have served nobody.
    """
    passive = set[str]()
    unplugged = defaultdict[str, float](lambda: -math.inf)
    takeover = survival = None
    for event in events:
        if event.kind.startswith("alarm_carrier_") and event.severity != "info":
            unplugged[event.node] = event.at
        elif event.kind == "peer_lost" and takeover and event.node not in (takeover.node, *passive):
            survival = event if event.at - takeover.at < MAX_LOSS_DELAY_S else survival
        elif event.kind in ("active", "passive", "both_active", "started"):
            if survival and event.kind == "started" and unplugged[survival.node] < survival.at - MAX_LOSS_DELAY_S:
                yield survival
            takeover, survival = event if event.kind == "active" else None, None
            passive = passive | {event.node} if event.kind in ("passive", "started") else passive - {event.node}


def _separate_faults(incident: Incident) -> Iterator[Incident]:
    """Give a failed rehearsal and a lost spare an incident of their own, if this one's line would not name them."""
    for beginnings, alarm in _SEPARATE_FAULTS:
        kinds = (*beginnings, alarm)
        events = [event for event in incident.events if event.kind in kinds and not _is_part_of(incident, event)]
        if incident.lead.kind not in kinds and any(event.kind in beginnings for event in events):
            incident.events = [event for event in incident.events if event not in events]
            yield Incident(events, [])
    yield incident


def _is_part_of(incident: Incident, event: EventHeader) -> bool:
    """Return whether an event reports the loss of the gateway that an incident's failover has replaced."""
    delay_s = CONTEXT_MARGIN_S if event.kind == "peer_stopped" else MAX_LOSS_DELAY_S
    is_near = any(-MAX_LOSS_DELAY_S <= event.at - move.at <= delay_s for move in incident.moves)
    return is_near and "rehearsal" not in event.kind


def _attach_measurements(grouped: Sequence[Incident], events: Sequence[EventHeader]) -> None:
    """Give each measurement to the rehearsal's last failover before it."""
    failovers = [incident for incident in grouped if incident.during_rehearsal]
    for event in (event for event in events if event.kind == "rehearsal_measured"):
        index = bisect_right(failovers, event.at, key=lambda incident: incident.moves[0].at)
        if index and event.at - failovers[index - 1].moves[0].at < MAX_INCIDENT_GAP_S:
            failovers[index - 1].measurement = failovers[index - 1].measurement or event


def _follows_outage(incident: Incident, event: EventHeader, outages: Sequence[Outage]) -> bool:
    """Return whether an incident's outage is over, and the event belongs to the next one or to a later failover."""
    index = bisect_left(outages, incident.at, key=_ENDED_AT)
    if index == len(outages) or event.at <= outages[index].ended_at:
        return False
    begins_failover = event.kind in _OWN_ROLE or (event.kind == "announced" and not incident.moves)
    if begins_failover and event.at > outages[index].ended_at + MAX_HANDOVER_S:
        return True
    return index + 1 < len(outages) and event.at >= outages[index + 1].began_at - MAX_HANDOVER_S


def _attach_outages(grouped: Sequence[Incident], outages: Sequence[Outage]) -> None:
    """Give each outage to the incident in which it began, and to the failovers during it."""
    starts = {outage.start: outage for outage in outages}
    for incident in grouped:
        incident.outage = next((starts[event] for event in incident.events if event in starts), None)
        if incident.moves and not incident.outage:
            index = bisect_left(outages, incident.moves[0].at, key=_ENDED_AT)
            if index < len(outages) and outages[index].began_at <= incident.moves[0].at:
                incident.outage = outages[index]


def _separate_outage(incident: Incident) -> Iterator[Incident]:
    """List an outage under its own cause. It stays with a failover only if a gateway reported it as it handed over."""
    outage, moves = incident.outage, incident.moves
    if outage and moves and outage.start in incident.events:
        start, moved_at = outage.start, moves[0].at
        has_handed_over = any(is_handover(move) and move.node == start.node for move in moves)
        if not has_handed_over or start.at < moved_at - MAX_HANDOVER_S:
            same_side = (event for event in incident.events if (event.at < moved_at) == (start.at < moved_at))
            events = [event for event in same_side if event not in moves]
            incident.events = [event for event in incident.events if event not in events]
            yield Incident(events, [], outage=outage)
    yield incident


def _find_failover_events(events: Sequence[EventHeader]) -> set[EventHeader]:
    """Return the events of failovers. Creating the cluster and restarting an agent also record ``active``."""
    moves = set()
    latest = dict[str, EventHeader]()
    last_active = None  # the node id of the last active gateway, or "" once it has released the role
    for event in events:
        if event.kind == "active":
            if last_active not in (None, event.node):
                moves.add(event)
            last_active = event.node
            latest[event.node] = event
        elif event.kind == "passive":
            moves.add(event)
            last_active = "" if last_active in (None, event.node) else last_active
        elif event.kind == "announced":  # proves a takeover even if the other gateway's events are missing
            claim = latest.pop(event.node, event)  # a quick takeover records its announcement first
            moves |= {event, claim} if event.at - claim.at < CONTEXT_MARGIN_S else {event}
    return moves


def _find_join_alarms(events: Sequence[EventHeader]) -> set[EventHeader]:
    """Return the alarms that were raised only because a new member was still catching up."""
    expected = set()
    for joined in (event for event in events if event.kind == "joined"):
        first = bisect_left(events, joined.at - JOIN_MARGIN_S, key=_AT)
        last = bisect_right(events, joined.at + MAX_CATCH_UP_S, key=_AT)
        raised: dict[tuple[str, str], EventHeader] = {}
        for event in events[first:last]:
            key = event.node, event.kind
            if event.severity == "info" and key in raised:
                expected.add(raised.pop(key))
            elif event.at <= joined.at + JOIN_MARGIN_S and _CATCHING_UP.fullmatch(event.kind):
                raised[key] = event
    return expected


def _has_incident_ended_before_event(incident: Incident, event: EventHeader) -> bool:
    pause_s = event.at - incident.events[-1].at
    return pause_s > MAX_INCIDENT_GAP_S or (event.at - incident.at > MAX_INCIDENT_S and pause_s > MAX_HANDOVER_S)


def _is_event_unrelated_to_incident(incident: Incident, event: EventHeader, moved: bool) -> bool:
    """Return whether an event is unrelated to an incident's failover, and so needs its own incident."""
    if event.kind == "rehearsal_failed":
        return bool(incident.moves)
    if not moved and any(map(is_handover, incident.moves)):
        # A handover takes effect at once, so a lost peer or a much later event has a different cause.
        return event.kind == "peer_lost" or event.at - incident.moves[-1].at > CONTEXT_MARGIN_S
    if event.kind == "announced":
        return any(move.kind == "announced" for move in incident.moves)
    # A failover changes each gateway's role once, and makes one of them active.
    changes = (move for move in incident.moves if move.kind in _OWN_ROLE)
    return moved and any(change.node == event.node or change.kind == event.kind for change in changes)


def _split_off_events_of_next_incident(incident: Incident, event: EventHeader) -> list[EventHeader]:
    """Remove and return an incident's last events if they are closer to the next incident's event.

    For example, a link alarm just before a second failover belongs to that second failover.
    """
    boundary = max((incident.moves[-1].at + event.at) / 2, event.at - CONTEXT_MARGIN_S)
    index = bisect_right(incident.events, boundary, key=_AT)
    precursors = incident.events[index:]
    del incident.events[index:]
    return precursors


def _flag_rehearsal_incidents(grouped: Sequence[Incident], events: Sequence[EventHeader]) -> None:
    """Flag the incidents that are a rehearsal's failover or failback."""
    failovers = [incident for incident in grouped if incident.moves]
    steps = [event for event in events if event.kind in _REHEARSAL_TAIL_S]
    for index, begun in enumerate(steps):
        if begun.kind != "rehearsal_begun":
            continue
        until = min(step.at + _REHEARSAL_TAIL_S[step.kind] for step in steps[index : index + 3])
        first = bisect_left(failovers, begun.at, key=lambda incident: incident.moves[0].at)
        for incident in failovers[first : first + 2]:
            incident.during_rehearsal |= incident.moves[0].at <= until


def choose_incidents_for_timeline(incidents: Sequence[Incident], span_s: float) -> list[tuple[Incident, int]]:
    """Choose the incidents that get a marker on the timeline, each with the number of nearby incidents it covers."""
    chosen: dict[float, tuple[Incident, int]] = {}
    for incident in sorted(incidents, key=_rank_incident, reverse=True):
        near = next((at for at in chosen if abs(at - incident.at) < span_s / MAX_MARKS), None)
        if near is None:
            chosen[incident.at] = incident, 0
        else:
            chosen[near] = chosen[near][0], chosen[near][1] + 1
    return [chosen[at] for at in sorted(chosen)]


def _rank_incident(incident: Incident) -> tuple[float, ...]:
    """What has harmed guests outranks a failover that nobody noticed."""
    has_outage = incident.outage is not None and incident.outage.start in incident.events
    return (
        has_outage or incident.split_brain is not None,
        bool(incident.moves),
        _SEVERITY_RANKS.get(incident.severity, 0),
        not incident.during_rehearsal,
        incident.at,
    )


def find_events_around_incident(incident: Incident, events: Sequence[EventHeader]) -> list[EventHeader]:
    """Return the events that happened around an incident, and around the time when each of its alarms cleared."""
    windows = [(incident.at, incident.events[-1].at)]
    raised = {(event.node, event.kind): event.id for event in incident.events if event.kind.startswith("alarm_")}
    for event in events[bisect_right(events, incident.at, key=_AT) :]:
        if not raised:
            break
        if event.id > raised.get((event.node, event.kind), event.id):
            del raised[event.node, event.kind]
            # An "info" event means that the alarm was cleared, not raised again by a restarted agent.
            if event.severity == "info":
                windows.append((event.at, event.at))
    indexes = {
        index
        for since, until in windows
        for index in range(
            bisect_left(events, since - CONTEXT_MARGIN_S, key=_AT),
            bisect_right(events, until + CONTEXT_MARGIN_S, key=_AT),
        )
    }
    return [events[index] for index in sorted(indexes)]
