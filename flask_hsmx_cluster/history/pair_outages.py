"""Joins both gateways' records of outages, so that each outage counts once. Pure functions."""

from __future__ import annotations

import math
from bisect import bisect_right
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from operator import attrgetter

from .api import OutageJson
from .archive import ArchivedEvent, EventHeader, parse_time
from .facts import get_facts

#: The kinds of the events that begin and end an outage.
KINDS = ("guests_offline", "guests_served", "guests_unknown")
#: After a failover or a restart, a gateway needs up to this many seconds to see whether an outage goes on.
MAX_NOTICE_S = 20.0
#: A gateway that dies records no end. One of these events of the other gateway stands in for it.
_PEER_ENDS = ("peer_lost", "peer_stopped", "guests_served")


@dataclass(frozen=True)
class Outage:
    """A time in which guests were offline. Times are on this gateway's clock.

    :param start: the first event that names its cause, or else a suspicion.
    :param ended_at: infinite while it lasts.
    :param witness: the name of the gateway that saw it last.
    :param is_served: whether that gateway saw its end.
    """

    start: EventHeader
    began_at: float
    ended_at: float
    witness: str
    is_served: bool

    def as_dict(self) -> OutageJson | None:
        """Return the JSON form; None while the outage lasts."""
        if self.ended_at == math.inf:
            return None
        return {
            "ms": 1000 * max(1, round(self.ended_at - self.began_at)),
            "until": "served" if self.is_served else "unknown",
            "node": self.witness,
            "began_at": round(self.began_at, 3),
            "ended_at": round(self.ended_at, 3),
        }


def list_outages(events: Sequence[EventHeader], bodies: Mapping[EventHeader, ArchivedEvent]) -> list[Outage]:
    """Return the pair's outages, oldest first. They do not overlap.

    :param events: all events, sorted by time.
    :param bodies: the events of :data:`KINDS`.
    """
    records = [record for node in {event.node for event in bodies} for record in _read_records(node, events, bodies)]
    outages: list[Outage] = []
    for record in sorted(records, key=attrgetter("began_at", "start")):
        if not outages or not _continues(outages[-1], record):
            outages.append(record)
        else:
            first = outages[-1]
            start = record.start if get_facts(bodies[first.start]).get("suspected") else first.start
            outages[-1] = replace(max(first, record, key=attrgetter("ended_at")), start=start, began_at=first.began_at)
    return outages


def _continues(outage: Outage, record: Outage) -> bool:
    return record.began_at < outage.ended_at + (0.0 if outage.is_served else MAX_NOTICE_S)


def _read_records(
    node: str, events: Sequence[EventHeader], bodies: Mapping[EventHeader, ArchivedEvent]
) -> Iterator[Outage]:
    """Yield the outages that one gateway has recorded."""
    own = sorted((event for event in bodies if event.node == node), key=attrgetter("id"))
    peer_ends = [*(event.at for event in events if event.node != node and event.kind in _PEER_ENDS), math.inf]
    for start, end in zip(own, [*own[1:], None], strict=True):
        if start.kind != "guests_offline":
            continue
        # Only differences are used: the other gateway's clock may be wrong, and any clock may have been set meanwhile.
        began_at = start.at - _measure(bodies[start])
        peer_end = peer_ends[bisect_right(peer_ends, start.at)]
        if end is None:
            ended_at = peer_end
        elif end.kind == "guests_offline":  # a full disk has lost the end
            ended_at = start.at
        else:
            ended_at = max(start.at, began_at + _measure(bodies[end]))
            if end.kind == "guests_unknown" and peer_end < end.at:
                ended_at = max(ended_at, peer_end)
        yield Outage(start, began_at, ended_at, bodies[start]["node"], end is not None and end.kind == "guests_served")


def _measure(event: ArchivedEvent) -> float:
    """Return for how many seconds an outage had lasted, according to one of its events."""
    facts = get_facts(event)
    until = facts.get("ended_at", parse_time(event["at"]))
    return max(0.0, until - facts.get("began_at", until))
