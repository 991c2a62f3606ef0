"""Turns both gateways' events and samples into lanes of roles. Pure functions."""

import math
from bisect import bisect_left, bisect_right
from collections.abc import Iterable, Mapping, Sequence
from datetime import UTC, datetime
from itertools import pairwise, takewhile
from operator import attrgetter, itemgetter
from typing import NamedTuple

from .api import RolePeriodJson
from .archive import EventHeader, Sample

#: The events of one failover are at most this far apart, in seconds.
MAX_FAILOVER_S = 120.0
#: The two events of one handover are at most this far apart, in seconds.
MAX_HANDOVER_S = 1.0
#: After a takeover from a dead peer, the loss of the peer is recorded within this time, in seconds.
MAX_LOSS_DELAY_S = 10.0
#: Both gateways record a join within this time, in seconds.
JOIN_MARGIN_S = 5.0
#: Above this number of periods, a gateway's timeline row omits those too short to be visible.
MAX_PERIODS = 500
#: A passive gateway records these when the other one falls silent, but nothing when it is heard again.
_SILENCES = ("wait", "hold")
#: These map an event's kind to the role that it implies for the recording gateway, and for that gateway's peer.
_OWN_ROLE = {"active": "active", "passive": "passive"}
_PEER_ROLE = {
    **dict.fromkeys(_SILENCES, "off"),
    "active": "passive",
    "passive": "active",
    "peer_lost": "off",
    "peer_stopped": "off",
    "peer_restarts": "off",
    "peer_back": "passive",
}
#: Maps a gateway's role to the state that the timeline shows. Any other role is shown as ``unknown``.
_STATES = {"active": "active", "passive": "passive", "unknown": "off"}
_AT = attrgetter("at")
Point = tuple[float, str]


def iso(at: float) -> str:
    """Format a Unix time as an ISO 8601 timestamp in UTC, with milliseconds."""
    return datetime.fromtimestamp(at, UTC).isoformat(timespec="milliseconds")


class Record(NamedTuple):
    """One gateway's recorded history, oldest first, and the time of its last record."""

    edges: Sequence[Sample]
    events: Sequence[EventHeader]
    until: float


def build_gateway_state_changes(own: Record, other: Record, until: float) -> list[Point]:
    """Return a gateway's state changes. Fill gaps in its own record with what the peer observed."""
    # Only the gateway's own record tells a moment's silence from its death.
    other = other._replace(events=[each for each in other.events if each.kind not in _SILENCES or each.at < own.until])
    sources = _list_recorded_changes(own, "role", _OWN_ROLE), _list_recorded_changes(other, "peer_role", _PEER_ROLE)
    changes = sorted(
        ((at, source, state) for source, points in enumerate(sources) for at, state in points), key=itemgetter(0)
    )
    states = ["unknown", "unknown"]
    points = [(0.0, "unknown")]
    for at, source, state in changes:
        if at >= until:
            break
        if (source, at, states[1]) == (0, own.until, "off"):
            states[1] = states[0]  # its record has arrived since, so that silence is over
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


def has_peer_taken_over(handover: EventHeader, edges: Sequence[Sample]) -> bool:
    """Return whether a gateway that handed its role over then saw the other one active. ``edges`` are its samples."""
    later = (sample for sample in edges if handover.at <= sample.at <= handover.at + MAX_FAILOVER_S)
    return any(sample.peer_role == "active" for sample in takewhile(lambda sample: sample.role == "passive", later))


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
