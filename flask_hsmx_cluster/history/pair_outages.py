"""Joins both gateways' records of outages, so that each outage counts once. Pure functions."""

import math
from bisect import bisect_right
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from itertools import pairwise
from operator import attrgetter

from .api import OutageJson
from .archive import ArchivedEvent, EventHeader
from .facts import get_facts, parse_time
from .gaps import GatewayTimeline
from .timeline import MAX_LOSS_DELAY_S

#: The kinds of the events that begin and end an outage.
KINDS = ("guests_offline", "guests_served", "guests_unknown")
#: The same for a *cut-off*: a time in which an active gateway reaches neither the guests nor the other gateway.
CUT_OFF_KINDS = ("cut_off", "cut_off_ended")
#: A shorter part of a cut-off is only the time until the other gateway's takeover, which has that figure. In seconds.
MIN_CUT_OFF_S = 3.0
#: After a failover or a restart, a gateway needs up to this many seconds to see whether an outage goes on.
MAX_NOTICE_S = 20.0
#: A gateway that dies records no end. One of these events of the other gateway stands in for it.
_PEER_ENDS = ("peer_lost", "peer_stopped", "guests_served")
Span = tuple[float, float]


@dataclass(frozen=True)
class Outage:
    """A time in which guests were offline. Times are on this gateway's clock.

    :param start: the first event that names its cause, or else a suspicion.
    :param events: those that stand for it. The first gives its id.
    :param ended_at: infinite while it lasts.
    :param witness: the name of the gateway that saw it last.
    :param is_served: whether that gateway saw its end.
    :param is_certain: False for a cut-off of which nobody knows yet whether the other gateway served.
    """

    start: EventHeader
    events: tuple[EventHeader, ...]
    began_at: float
    ended_at: float
    witness: str
    is_served: bool
    is_certain: bool = True

    def as_dict(self) -> OutageJson | None:
        """Return the JSON form; None while its length is unknown."""
        if self.ended_at == math.inf or not self.is_certain:
            return None
        return {
            "ms": 1000 * max(1, round(self.ended_at - self.began_at)),
            "until": "served" if self.is_served else "unknown",
            "node": self.witness,
            "began_at": round(self.began_at, 3),
            "ended_at": round(self.ended_at, 3),
        }


def list_outages(
    events: Sequence[EventHeader], bodies: Mapping[EventHeader, ArchivedEvent], lanes: Mapping[str, GatewayTimeline]
) -> list[Outage]:
    """Return the pair's outages, oldest first. The certain ones do not overlap.

    :param events: all events, sorted by time.
    :param bodies: at least the events of :data:`KINDS` and :data:`CUT_OFF_KINDS`.
    :param lanes: each gateway's roles, by node id.
    """
    witnesses = {event.node for event in bodies if event.kind in KINDS}
    records = [record for node in witnesses for record in _read_records(node, events, bodies)]
    cut_offs = list(_list_cut_off_outages(events, bodies, lanes))
    records += [each for each in cut_offs if each.is_certain]
    outages: list[Outage] = []
    for record in sorted(records, key=attrgetter("began_at", "start")):
        if not outages or not _continues(outages[-1], record):
            outages.append(record)
        else:
            first = outages[-1]
            is_suspicion = first.start.kind in KINDS and get_facts(bodies[first.start]).get("suspected")
            outages[-1] = replace(
                max(first, record, key=attrgetter("ended_at")),
                start=record.start if is_suspicion else first.start,
                events=(*first.events, *record.events),
                began_at=first.began_at,
            )
    doubts = [each for each in cut_offs if not each.is_certain]
    # An outage that goes on from such a cut-off may have begun with it.
    outages = [
        replace(each, is_served=False)
        if any(doubt.began_at < each.began_at and _continues(doubt, each) for doubt in doubts)
        else each
        for each in outages
    ]
    return sorted([*outages, *doubts], key=attrgetter("began_at", "start"))


def _continues(outage: Outage, record: Outage) -> bool:
    return record.began_at < outage.ended_at + (0.0 if outage.is_served else MAX_NOTICE_S)


def _read_records(
    node: str, events: Sequence[EventHeader], bodies: Mapping[EventHeader, ArchivedEvent]
) -> Iterator[Outage]:
    """Yield the outages that one gateway has recorded."""
    own = sorted((event for event in bodies if event.node == node and event.kind in KINDS), key=attrgetter("id"))
    peer_ends = [*(event.at for event in events if event.node != node and event.kind in _PEER_ENDS), math.inf]
    for start, end in zip(own, [*own[1:], None], strict=True):
        if start.kind != "guests_offline":
            continue
        # Only differences are used: the other gateway's clock may be wrong, and any clock may have been set meanwhile.
        began_at = start.at - measure_s(bodies[start])
        peer_end = peer_ends[bisect_right(peer_ends, start.at)]
        if end is None:
            ended_at = peer_end
        elif end.kind == "guests_offline":  # a full disk has lost the end
            ended_at = start.at
        else:
            ended_at = max(start.at, began_at + measure_s(bodies[end]))
            if end.kind == "guests_unknown" and peer_end < end.at:
                ended_at = max(ended_at, peer_end)
        is_served = end is not None and end.kind == "guests_served"
        yield Outage(start, (start,), began_at, ended_at, bodies[start]["node"], is_served)


def _list_cut_off_outages(
    events: Sequence[EventHeader], bodies: Mapping[EventHeader, ArchivedEvent], lanes: Mapping[str, GatewayTimeline]
) -> Iterator[Outage]:
    """Yield the parts of the cut-offs in which the other gateway is not known to have served."""
    marks = [event for event in events if event.kind in (*CUT_OFF_KINDS, "started")]
    cut_offs = dict(_read_cut_offs(marks, bodies, lanes))
    reunions = [event.at for event in events if event.kind == "peer_back"]
    for start, (began_at, ended_at) in cut_offs.items():
        others = {node: lane for node, lane in lanes.items() if node != start.node}
        served = [
            part
            for node, lane in others.items()
            for term in _list_terms(lane, began_at, ended_at)
            for part in _subtract(term, [span for event, span in cut_offs.items() if event.node == node])
        ]
        # Without its record, the other gateway counts as dead only if it was silent before, and is so afterwards.
        is_heard = any(began_at <= at <= ended_at + MAX_LOSS_DELAY_S for at in reunions)
        is_dead = not (is_heard or get_facts(bodies[start]).get("suspected"))
        for since, until in _subtract((began_at, ended_at), served):
            is_recorded = any(lane.joined_at <= since and until <= lane.recorded_until for lane in others.values())
            if until - since >= MIN_CUT_OFF_S:
                is_certain = until < math.inf and (is_dead or is_recorded)
                first = start if since == began_at else next((mark for mark in marks if mark.at > since), start)
                is_served = until < ended_at or _get_state(lanes[start.node], until) != "off"
                yield Outage(start, (first,), since, until, bodies[start]["node"], is_served, is_certain)


def _read_cut_offs(
    marks: Sequence[EventHeader], bodies: Mapping[EventHeader, ArchivedEvent], lanes: Mapping[str, GatewayTimeline]
) -> Iterator[tuple[EventHeader, Span]]:
    """Yield each cut-off's first event and its time. If its gateway died, it ends with that gateway's role."""
    for node, lane in lanes.items():
        own = [mark for mark in marks if mark.node == node]
        for start, end in zip(own, [*own[1:], None], strict=False):
            if start.kind == "cut_off":
                ended_at = min(lane.find_end_of_term(start.at), end.at if end else math.inf)
                yield start, (start.at - measure_s(bodies[start]), ended_at)


def _list_terms(lane: GatewayTimeline, since: float, until: float) -> Iterator[Span]:
    """Yield the times in which a gateway was active, as far as they touch a period."""
    for (at, state), (end, _) in pairwise([*lane.points, (math.inf, "")]):
        if state == "active" and at < until and end > since:
            yield at, end


def _get_state(lane: GatewayTimeline, at: float) -> str:
    return next(state for since, state in reversed(lane.points) if since <= at)


def _subtract(span: Span, holes: Sequence[Span]) -> Iterator[Span]:
    """Yield the parts of a span that no hole covers."""
    since, until = span
    for start, end in sorted([*holes, (until, until)]):
        if since < min(start, until):
            yield since, min(start, until)
        since = max(since, end)


def measure_s(event: ArchivedEvent) -> float:
    """Return the seconds between the beginning and the end that an event names. The end defaults to its own time."""
    facts = get_facts(event)
    until = facts.get("ended_at", parse_time(event["at"]))
    return max(0.0, until - facts.get("began_at", until))
