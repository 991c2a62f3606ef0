"""Joins both gateways' events of alarms, so that each fault counts once, with what followed from it. Pure functions."""

import math
from bisect import bisect_right, insort
from collections import defaultdict
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from functools import cache
from operator import attrgetter, itemgetter

from ..core.health.alarm_events import CAUSE_DELAY_S, EVENT_PREFIX, OUTLIVE_DELAY_S
from ..core.health.alarm_kinds import PEER_PREFIX, identify
from .archive import EventHeader
from .gaps import GatewayTimeline

#: Names a fault alike for both gateways: the key of its alarm, and the node id of the gateway that has it, if one.
_FaultId = tuple[str, str]
#: One switch or one uplink gives these alarms to several ports at once.
_KINDS_OF_ALL_PORTS = ("routing_*", "unreachable_*", "uplink_*", "silence_*")


@dataclass(eq=False)
class AlarmReport:
    """One gateway's report of one time of an alarm.

    :param events: its start, and the events in which it became worse.
    :param until: its end, or else when its gateway stopped.
    """

    events: list[EventHeader]
    until: float
    end: EventHeader | None = None

    @property
    def start(self) -> EventHeader:
        return self.events[0]

    @property
    def key(self) -> str:
        return self.start.kind.removeprefix(EVENT_PREFIX)

    @property
    def is_indirect(self) -> bool:
        """Whether its gateway knows of the fault only by the other one's heartbeats, or only suspects it."""
        return self.key.startswith(PEER_PREFIX) or self.key == "hold"


@dataclass(eq=False)
class Fault:
    """The overlapping reports of one fault.

    :param lead: the report that knows most about it.
    :param events: the starts of its reports, the lead's first, and of what followed from it.
    """

    lead: AlarmReport
    events: list[EventHeader]
    is_planned: bool


def list_faults(events: Sequence[EventHeader], lanes: Mapping[str, GatewayTimeline]) -> list[Fault]:
    """Return the faults of sorted events, apart from those that follow from a recorded one."""
    members = [node for node, lane in lanes.items() if lane.member]

    @cache
    def identify_fault(key: str, node: str) -> _FaultId:
        kind, _, of_peer = identify(key)
        if kind.is_shared or key in ("peer", "hold"):
            return "peer" if key == "hold" else key, ""
        name = kind.name if kind.name in _KINDS_OF_ALL_PORTS else key.removeprefix(PEER_PREFIX)
        return name, next((each for each in members if each != node), "") if of_peer else node

    groups = defaultdict[_FaultId, list[list[AlarmReport]]](list)
    for report in _list_reports(events, lanes):
        same = groups[identify_fault(report.key, report.start.node)]
        if same and _belongs_to(report, same[-1]):
            same[-1].append(report)
        else:
            same.append([report])
    found = [(name, _build_fault(reports)) for name, same in groups.items() for reports in same]
    faults = []
    lines = defaultdict[_FaultId, list[tuple[float, float, Fault]]](list)
    followers = {name for name, fault in found if fault.lead.start.follows}

    def rank(start: EventHeader) -> tuple[bool, bool, EventHeader]:
        """Causes come first. One that follows from another may have waited for it, and so be stored later."""
        return bool(start.follows), identify_fault(start.follows, start.node) in followers, start

    for name, fault in sorted(found, key=lambda pair: rank(pair[1].lead.start)):
        start = fault.lead.start
        cause = identify_fault(start.follows, start.node)
        causes = lines[cause] if cause != name else []
        index = bisect_right(causes, start.at + CAUSE_DELAY_S, key=itemgetter(0))
        if index and start.at <= causes[index - 1][1] + OUTLIVE_DELAY_S:
            line = causes[index - 1][2]
            line.events += fault.events
        else:
            faults.append(line := fault)
        insort(lines[name], (start.at, fault.lead.until, line), key=itemgetter(0))
    return faults


def _list_reports(events: Sequence[EventHeader], lanes: Mapping[str, GatewayTimeline]) -> list[AlarmReport]:
    """Pair starts and ends in the order in which they were stored, because a clock may have been set in between."""
    reports = []
    raised: dict[tuple[str, str], AlarmReport] = {}
    for event in sorted((event for event in events if event.kind.startswith(EVENT_PREFIX)), key=attrgetter("id")):
        report = raised.pop((event.node, event.kind), None)
        if report and event.severity != "info" and event.explanation == report.start.explanation:
            report.events.append(event)
            raised[event.node, event.kind] = report
            continue
        if report:  # it is over, or has outlived what explained it
            report.end, report.until = event, min(report.until, event.at) if event.unseen else event.at
        if event.severity != "info":
            stopped_at = lanes[event.node].find_next(event.at, "off") if event.node in lanes else math.inf
            reports.append(raised.setdefault((event.node, event.kind), AlarmReport([event], stopped_at)))
    return sorted(reports, key=attrgetter("start"))


def _belongs_to(report: AlarmReport, group: Sequence[AlarmReport]) -> bool:
    """A gateway's second report is a new fault, unless a direct one with the same explanation says that it goes on."""
    if any((each.start.node, each.key) == (report.start.node, report.key) for each in group):
        group = [each for each in group if not each.is_indirect and each.start.explanation == report.start.explanation]
    return any(_is_same_time(each, report) for each in group)


def _is_same_time(earlier: AlarmReport, later: AlarmReport) -> bool:
    if identify(earlier.key).subject != identify(later.key).subject:
        return later.start.at - earlier.start.at <= CAUSE_DELAY_S
    return later.start.at < earlier.until and (earlier.start.node, earlier.key) != (later.start.node, later.key)


def _build_fault(reports: list[AlarmReport]) -> Fault:
    """A gateway knows its own fault best. Of a shared one, only one may know the cause, or have seen the end."""
    reports.sort(key=lambda each: (each.is_indirect, not each.start.follows, each.end is None or each.end.unseen))
    events = [event for report in reports for event in report.events]
    return Fault(reports[0], events, all(report.start.maintenance for report in reports))
