"""Finds the faults in both gateways' events: what each began with, what it caused, and when it ended. Pure."""

import math
import re
from bisect import bisect_left, bisect_right
from collections import defaultdict
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from fnmatch import fnmatchcase
from operator import attrgetter

from ..core.health.alarm_journal import EVENT_PREFIX, SAME_FAULT_S
from ..core.health.alarm_kinds import LINK_KINDS, NO_CABLE, PEER_ABSENT, PEER_PREFIX, identify
from .archive import EventHeader
from .timeline import JOIN_MARGIN_S, MAX_LOSS_DELAY_S

#: An alarm raised within JOIN_MARGIN_S of a gateway's join is no fault if it clears within this many seconds.
MAX_CATCH_UP_S = 60.0
_CATCHING_UP = re.compile("alarm_(peer|joining|degraded|path_.+|files_failed_.+)")
#: These kinds of event report the same condition as the alarm with that key.
_ALARM_KEYS = {
    **dict.fromkeys(("peer_lost", "peer_stopped", "hold", "wait", "alarm_hold"), "peer"),
    "degraded": "degraded",
    "data_stale": "stale",
    "rehearsal_failed": "rehearsal",
}
_AT = attrgetter("at")


@dataclass(eq=False)
class Report:
    """One gateway's report of a fault.

    :param key: the key of the fault's alarm.
    :param end: the event that the fault is over.
    """

    start: EventHeader
    key: str
    end: EventHeader | None = None

    @property
    def at(self) -> float:
        return self.start.at

    @property
    def is_alarm(self) -> bool:
        return self.start.kind.startswith(EVENT_PREFIX)

    @property
    def until(self) -> float:
        """An event that is no alarm stands only for the moments until its alarm is raised."""
        if not self.is_alarm:
            return self.at + MAX_LOSS_DELAY_S
        return self.end.at if self.end else math.inf

    def get_key_on(self, node: str) -> str:
        """Return the key that this fault has on a gateway."""
        return self.key if node == self.start.node else _swap_gateways(self.key)


def list_reports(events: Sequence[EventHeader]) -> list[Report]:
    """Return the reports of faults in sorted events."""
    expected = _find_join_alarms(events)
    reports = []
    raised = defaultdict[tuple[str, str], list[Report]](list)
    for event in events:
        if event.severity == "info":
            for report in raised.pop((event.node, "degraded" if event.kind == "synchronous" else event.kind), ()):
                report.end = event if event.at <= report.until else None
        elif is_report(event) and event not in expected:
            reports.append(Report(event, _ALARM_KEYS.get(event.kind) or event.kind.removeprefix(EVENT_PREFIX)))
            raised[event.node, event.kind].append(reports[-1])
    return reports


def is_report(event: EventHeader) -> bool:
    return event.kind in _ALARM_KEYS or event.kind.startswith(EVENT_PREFIX)


def group_reports(reports: Sequence[Report]) -> list[list[Report]]:
    """Return the reports of each fault and of its consequences. The report that names the fault best comes first."""
    parents = {report: _find_parent(report, reports) for report in reports}
    groups = defaultdict[Report, list[Report]](list)
    for report in reports:
        chain = [report]
        while (parent := parents[chain[-1]]) and parent not in chain:
            chain.append(parent)
        cycle = chain[chain.index(parent) :] if parent else chain[-1:]
        groups[min(cycle, key=attrgetter("start"))].append(report)
    return [sorted(group, key=lambda report: _rank(report, root)) for root, group in groups.items()]


def _rank(report: Report, root: Report) -> tuple[bool, ...]:
    return (
        report.get_key_on(root.start.node) != root.key,
        report.start.kind != EVENT_PREFIX + report.key,
        report.key.startswith(PEER_PREFIX),
    )


def _find_parent(report: Report, reports: Sequence[Report]) -> Report | None:
    """Return an earlier report of the same fault, or else that of its cause, which may be noticed a little later."""
    first = bisect_left(reports, report.at - SAME_FAULT_S, key=_AT)
    last = bisect_right(reports, report.at + MAX_LOSS_DELAY_S, key=_AT)
    node = report.start.node
    near = [other for other in reports[first:last] if other.until >= report.at]
    same = (other for other in near[: near.index(report)] if other.get_key_on(node) == report.key)
    # What was too short for an alarm explains none.
    others = [other for other in near if other is not report and other.is_alarm >= report.is_alarm]
    causes = (
        other for name in _list_causes(report.key) for other in others if fnmatchcase(other.get_key_on(node), name)
    )
    return next(same, None) or next(causes, None)


def _list_causes(key: str) -> Iterator[str]:
    """Yield patterns for the keys of the alarms that can cause this one, the likeliest first."""
    kind, subject, of_peer = identify(key)
    if of_peer or kind.name in LINK_KINDS:
        yield "peer"
    causes = [cause for cause in kind.caused_by if cause != NO_CABLE]  # it causes nothing while a backup link works
    if kind.name in LINK_KINDS:
        port = subject.partition(" ")[0]  # a guest network's path is named after its port
        causes = [cause.replace("*", port) for cause in (*causes, "path_*")]
    yield from map(_swap_gateways, causes) if of_peer else causes


def _swap_gateways(key: str) -> str:
    kind, _, of_peer = identify(key)
    return key.removeprefix(PEER_PREFIX) if of_peer or kind.is_shared or key in PEER_ABSENT else PEER_PREFIX + key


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
