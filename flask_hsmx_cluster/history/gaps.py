"""Finds the times without any active gateway in the gateways' lanes. Pure functions."""

import math
from bisect import bisect_left
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from itertools import islice
from operator import attrgetter, itemgetter
from typing import NamedTuple

from ..core.decision import reasons
from .api import NoActiveGatewayPeriodJson
from .archive import ArchivedEvent, EventHeader
from .facts import get_facts
from .failovers import find_outage
from .timeline import MAX_HANDOVER_S, Point, iso

#: Minimum duration of a listed gap, in seconds. Shorter gaps are normal failovers or clock errors.
MIN_DURATION_S = 5.0


class GatewayTimeline(NamedTuple):
    """One gateway's row in the timeline: its state changes over time.

    :param recorded_until: the time of the gateway's own last record. Later states are what the other gateway observed.
    :param member: whether the gateway still belongs to the cluster. A former member's row only shows when it was
        active.
    :param joined_at: earlier states are of the gateway's time alone, or of the one that it replaced. They aren't drawn.
    """

    points: list[Point]
    recorded_until: float
    member: bool = True
    joined_at: float = 0.0

    def find_end_of_term(self, since: float) -> float:
        """Return when the gateway next ceased to be active, or infinity."""
        return self.find_next(since, "passive", "off", "unknown")

    def find_next(self, since: float, *states: str) -> float:
        """Return when the gateway next entered one of these states, or infinity."""
        first = bisect_left(self.points, since, key=itemgetter(0))
        return next((at for at, state in islice(self.points, first, None) if state in states), math.inf)


@dataclass(frozen=True)
class NoActiveGatewayPeriod:
    """A time without any active gateway.

    :param until: the end of the gap, or infinity if the gap has not ended.
    :param all_off: whether both agents were down when the gap began. Otherwise at least one gateway was passive.
    :param confirmed: False if a gateway may have been active, because its own record is missing.
    :param ending: the recorded events of the takeover and of the address announcement that ended the gap.
    """

    since: float
    until: float
    all_off: bool
    confirmed: bool
    ending: tuple[EventHeader, ...] = ()

    def is_long_enough_to_list(self, now: float) -> bool:
        return min(self.until, now) - self.since >= MIN_DURATION_S

    def as_dict(self) -> NoActiveGatewayPeriodJson:
        return {
            "since": iso(self.since),
            "until": None if self.until == math.inf else iso(self.until),
            "all_off": self.all_off,
            "confirmed": self.confirmed,
            "incident": self.ending[0].link if self.ending else None,
        }


def find_gaps(lanes: Sequence[GatewayTimeline], events: Sequence[EventHeader]) -> list[NoActiveGatewayPeriod]:
    """Return the periods without an active gateway, oldest first. ``events`` must be sorted by time."""
    takeovers = [event for event in events if event.kind in ("active", "announced")]
    return [
        replace(gap, ending=_find_gap_end_events(gap, takeovers))
        for gap in _scan_for_gaps(lanes)
        if gap.is_long_enough_to_list(math.inf)
    ]


def trim_gaps_to_actual_outage(
    gaps: Sequence[NoActiveGatewayPeriod], bodies: Mapping[EventHeader, ArchivedEvent]
) -> Iterator[NoActiveGatewayPeriod]:
    """Yield the periods without an active gateway, minus the time in which the virtual IPs still answered."""
    for gap in gaps:
        if any(
            get_facts(bodies[event]).get("reason") == reasons.RESUMED.code for event in gap.ending if event in bodies
        ):
            continue
        outage = find_outage([event for event in gap.ending if event.kind == "announced"], bodies)
        yield replace(gap, since=max(gap.since, gap.until - outage["ms"] / 1000)) if outage else gap


def _scan_for_gaps(lanes: Sequence[GatewayTimeline]) -> Iterator[NoActiveGatewayPeriod]:
    changes: dict[float, dict[int, str]] = {}
    for index, lane in enumerate(lanes):
        for at, state in lane.points:
            changes.setdefault(at, {})[index] = state
    members = [index for index, lane in enumerate(lanes) if lane.member]
    states = dict.fromkeys(range(len(lanes)), "unknown")
    gap: NoActiveGatewayPeriod | None = None
    silent: set[int] = set()  # the members that were off or unreachable during the gap
    for at, changed in [*sorted(changes.items(), key=itemgetter(0)), (math.inf, dict(states))]:
        states |= changed
        if "active" not in states.values() and all(states[index] != "unknown" for index in members):
            silent |= {index for index in members if states[index] == "off"}
            gap = gap or NoActiveGatewayPeriod(at, math.inf, all_off=len(silent) == len(members), confirmed=True)
        elif gap is not None:
            yield replace(gap, until=at, confirmed=all(lanes[index].recorded_until >= at for index in silent))
            gap = None
            silent = set()


def _find_gap_end_events(gap: NoActiveGatewayPeriod, takeovers: Sequence[EventHeader]) -> tuple[EventHeader, ...]:
    first = bisect_left(takeovers, gap.until - MAX_HANDOVER_S, key=attrgetter("at"))
    return tuple(event for event in takeovers[first : first + 2] if event.at <= gap.until + MIN_DURATION_S)
