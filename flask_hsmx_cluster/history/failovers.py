"""Finds the failovers and the split-brains in both gateways' events. Pure functions."""

import math
from collections import defaultdict
from collections.abc import Collection, Iterator, Mapping, Sequence

from ..core.decision import reasons
from .api import OutageJson
from .archive import ArchivedEvent, EventHeader
from .facts import get_facts
from .timeline import MAX_FAILOVER_S, MAX_HANDOVER_S, MAX_LOSS_DELAY_S

#: A takeover's announcement follows it within this time, in seconds.
MAX_ANNOUNCEMENT_DELAY_S = 30.0


def list_failovers(events: Sequence[EventHeader], split_brains: Collection[EventHeader]) -> list[list[EventHeader]]:
    """Return the events of each failover in sorted events. The step-down that ends a split-brain is none of them."""
    moves = _find_failover_events(events)
    failovers: list[list[EventHeader]] = []
    current: list[EventHeader] = []
    for event in filter(moves.__contains__, events):
        if event in split_brains:
            current = []
        elif current and all(_is_same_failover(move, event) for move in current):
            current.append(event)
        else:
            failovers.append(current := [event])
    return failovers


def _is_same_failover(move: EventHeader, later: EventHeader) -> bool:
    """In a failover, one gateway becomes passive. The other one becomes active, and announces that."""
    are_opposite = "passive" in (move.kind, later.kind)
    return move.kind != later.kind and are_opposite == (move.node != later.node) and later.at - move.at < MAX_FAILOVER_S


def _find_failover_events(events: Sequence[EventHeader]) -> set[EventHeader]:
    """Return the events of failovers. Creating the cluster and restarting an agent also record ``active``."""
    moves = set()
    latest = dict[str, EventHeader]()
    announced_at = defaultdict[str, float](lambda: -math.inf)
    last_active = None  # the node id of the last active gateway, or "" once it has released the role
    for event in events:
        if event.kind == "active":
            if last_active not in (None, event.node) or event.at - announced_at[event.node] < MAX_HANDOVER_S:
                moves.add(event)
            last_active = event.node
            latest = {event.node: event}
        elif event.kind == "passive":
            moves.add(event)
            last_active = "" if last_active in (None, event.node) else last_active
        elif event.kind == "announced":  # proves a takeover even if the other gateway's events are missing
            announced_at[event.node] = event.at
            claim = latest.pop(event.node, event)  # a quick takeover records its announcement first
            moves |= {event, claim} if event.at - claim.at < MAX_ANNOUNCEMENT_DELAY_S else {event}
    return moves


def is_drained(moves: Sequence[EventHeader], bodies: Mapping[EventHeader, ArchivedEvent]) -> bool:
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


def list_split_brains(
    events: Sequence[EventHeader], bodies: Mapping[EventHeader, ArchivedEvent]
) -> list[list[EventHeader]]:
    """Return the reports of each split-brain, the step-down first. A takeover or a second report begins the next."""
    groups: list[list[EventHeader]] = [[]]
    for event in events:
        is_step_down = event in bodies and get_facts(bodies[event]).get("cause") == reasons.SPLIT_BRAIN
        is_report = is_step_down or event.kind == "both_active"
        if event.kind == "active" or (is_report and any(other.node == event.node for other in groups[-1])):
            groups.append([])
        if is_report:
            groups[-1].insert(0 if is_step_down else 1, event)
    return [*filter(None, groups), *([event] for event in _find_unnoticed_split_brains(events))]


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
