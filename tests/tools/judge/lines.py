"""Compares every line of each gateway's history with the faults that the judge has made."""

import re
from collections.abc import Iterator, Mapping, Sequence
from datetime import datetime
from typing import Any

from .damages import Damage, list_damages
from .harms import BOOT_S, HEALTHY, REQUEST, Trait
from .history import ERROR_S, allow_s, build_finding
from .record import Finding, Line, Record, Span, other
from .waits import CATCH_UP_S, list_waits, may_overrule

#: A longer fault must have its line.
MIN_FAULT_S = 5.0
MISSING = "fault not in the history"
WRONG_LENGTH = "wrong length in the history"
INVENTED = "history invents a cause"
SCATTERED = "one fault has several lines"
MISFILED = "filed under no maintenance"

#: The judge may miss a move that is taken back within this time.
_BLINK_S = 1.0
#: These keys are about the other gateway, like those that begin with ``peer_``.
_OF_PEER = ("peer", "peer_lost", "peer_stopped", "hold", "wait", "restart", "stall")
#: What a slow web app or database causes, and what a standstill of the whole machine does.
_SLOW = ("web_app", "degraded", "data_late", "data_problem")
_STANDSTILL = ("stall", "late", "hold", "wait", "peer_lost", "services_late", "service_failed")
#: What the end of a wait without the newest data leaves, and what writes that were set aside do.
_OVERRULED = ("stale", "data_stale", "data_wait_ended")
_SET_ASIDE = ("quarantine", "archived", "only_archived")
#: What a failover can leave. The judge doesn't know of a file whose upload it broke off.
_LEFT_BEHIND = ("files_unfetched", "files_conflict")
#: The words of a failover's reason, and the key of the sign that they claim.
_REASONS = {
    r"no cable or carrier on (\w+\d)": r"carrier_\1",
    r"(\w+) in a bridge or bond": r"enslaved_\1",
    "heartbeats stopped|stopped answering": "peer",
    "agent was stopped": "peer_stopped",
    "database unavailable": "database",
    "no answer from the web app": "web_app",
    "no room for the database|disk nearly full": "disk",
    "an operator requested": "request",
    "went into maintenance": "maintenance",
}


def read_lines(history: Mapping[str, Any], began_at: float) -> list[Line]:
    """Return the incidents of a reply to ``history``, oldest first. The episode began at ``began_at``."""
    return sorted((_read_line(incident, began_at) for incident in history["incidents"]), key=lambda line: line.at)


def _read_line(incident: Mapping[str, Any], began_at: float) -> Line:
    at = datetime.fromisoformat(incident["at"]).timestamp() - began_at
    gateway = incident["node"][-1].lower()
    text, outage = incident["text"], incident["outage"]
    if incident["failover"]:
        successor = gateway if incident["kind"] != "passive" else other(gateway)
        return Line(at, "failover", "", successor, is_planned=incident["maintenance"], text=text)
    is_planned = incident["maintenance"] or incident["severity"] == "info"
    if incident["kind"] == "both_active":
        return Line(at, "split-brain", "", gateway, incident["lasted_s"], is_planned=is_planned, text=text)
    is_outage = incident["kind"] == "guests_offline"
    key = incident.get("cause") or ("" if is_outage else incident["kind"].removeprefix("alarm_"))
    if key in _OF_PEER or key.startswith("peer_"):
        gateway, key = other(gateway), key if key in _OF_PEER else key.removeprefix("peer_")
    if is_outage:
        at, seconds = (outage["began_at"] - began_at, outage["ms"] / 1000) if outage else (at, None)
        return Line(at, "outage", key, gateway, seconds, is_planned=is_planned, text=text)
    return Line(at, "fault", key, gateway, incident["lasted_s"], incident.get("times", 1), is_planned, text)


def judge_lines(record: Record) -> Iterator[Finding]:
    damages = list_damages(record)
    for gateway, lines in record.lines.items():
        yield from _Reader(record, damages, gateway, lines).judge()


class _Reader:
    """Judges one gateway's history. Each line of a fault is given to one damage, which must then fit its lines."""

    def __init__(self, record: Record, damages: list[Damage], gateway: str, lines: list[Line]) -> None:
        self._record = record
        self._damages = damages
        self._gateway = gateway
        self._lines = lines
        self._told: dict[Damage, list[Line]] = {damage: [] for damage in damages}

    def judge(self) -> Iterator[Finding]:
        for line in self._lines:
            yield from self._judge_filing(line)
            if line.kind == "fault":
                yield from self._place(line)
            elif not self._is_made(line):
                yield self._report(INVENTED, f"lists {line}", _around(line))
        for damage, lines in self._told.items():
            yield from self._judge_length(damage, lines) if lines else self._judge_absence(damage)
        for move in self._record.moves:
            failovers = (line for line in self._lines if line.kind == "failover" and line.gateway == move.target)
            if not any(_around(line).overlaps(Span(move.at, move.at)) for line in failovers):
                yield self._report(
                    MISSING, f"lacks the move to {move.target} at {move.at:.1f} s", Span(move.at, move.at)
                )

    def _judge_filing(self, line: Line) -> Iterator[Finding]:
        """A maintenance explains only what happens to its own gateway, or between the two."""
        is_shared = line.kind != "fault" or any(each.gateway is None for each in self._list_named(line))
        maintenances = (blow for blow in self._record.blows if Trait.MAINTENANCE in blow.traits)
        if line.is_planned and not any(
            blow.start <= line.at <= blow.end and (is_shared or blow.strikes(line.gateway)) for blow in maintenances
        ):
            yield self._report(MISFILED, f"lists {line}", _around(line))

    def _place(self, line: Line) -> Iterator[Finding]:
        if named := self._list_named(line):
            damage = min(
                named, key=lambda each: (bool(self._told[each]), not each.sign.watched, _distance_s(line, each))
            )
            later = [each for each in self._damages if (each.sign, each.gateway) == (damage.sign, damage.gateway)]
            for each in later[later.index(damage) :][: line.times]:
                self._told[each].append(line)
        elif not self._reports_harm(line):
            yield self._report(INVENTED, f"lists {line}", _around(line), self._excuse(line))

    def _list_named(self, line: Line) -> list[Damage]:
        """Return the damages that a line may stand for."""
        return [
            damage
            for damage in self._damages
            if damage.is_named_by(line.key)
            and damage.gateway in (None, line.gateway)
            and _around(line).overlaps(damage.span)
        ]

    def _is_made(self, line: Line) -> bool:
        """Return whether the judge has caused a failover or a split-brain, and each reason that the line gives."""
        record = self._record
        if line.kind == "outage":  # history.py checks its times
            span = Span(line.at - ERROR_S, line.at + (line.seconds or ERROR_S))
            named = (damage for damage in self._damages if damage.is_named_by(line.key))
            return not line.key or any(each.span.overlaps(span) for each in named) or self._reports_harm(line)
        lately = Span(line.at - CATCH_UP_S, line.at + ERROR_S)
        if line.kind == "split-brain":
            return any(damage.is_named_by("hold") and damage.span.overlaps(lately) for damage in self._damages)
        moved = any(move.target == line.gateway and abs(move.at - line.at) <= ERROR_S for move in record.moves)
        failovers = (each for each in self._lines if each.kind == "failover" and each.gateway != line.gateway)
        is_reversed = any(abs(each.at - line.at) < _BLINK_S for each in failovers)
        # The role can't be seen to move while both gateways have the address, or when it returns to its last holder.
        unheard = any(damage.is_named_by("peer") and damage.span.overlaps(lately) for damage in self._damages)
        claims = (match.expand(key) for words, key in _REASONS.items() for match in re.finditer(words, line.text))
        made = [damage for damage in self._damages if damage.span.overlaps(lately)]
        return (moved or unheard or (is_reversed and bool(made))) and all(
            any(damage.is_named_by(key) for damage in made) for key in claims
        )

    def _reports_harm(self, line: Line) -> bool:
        """Return whether a line names no cause, but a harm of which the judge knows too."""
        record = self._record
        if line.key == "stale_wait":
            waits = [span for _, span in list_waits(record)] + record.outages["buy"]
            return any(map(_around(line).overlaps, waits))
        if line.key in _OVERRULED:
            return may_overrule(record, line.gateway, line.at)
        if line.key.startswith(_SET_ASIDE):
            audits = [each.at for each in record.quarantines] + [each.at for each in record.absences]
            return any(at > line.at for at in audits)
        earlier = [move for move in record.moves if move.at < line.at + ERROR_S]
        if line.key.startswith(_LEFT_BEHIND):
            return bool(earlier)
        return line.key == "takeover_failed" and len(earlier) > 1 and line.at < earlier[-1].at + CATCH_UP_S

    def _excuse(self, line: Line) -> str:
        """A pause of confirmed writes during a fault follows from that fault, whatever the load."""
        record = self._record
        lately = Span(line.at - BOOT_S, line.at + ERROR_S)
        faults = (blow for blow in record.blows if blow.harm not in HEALTHY)
        follows = line.key == "degraded" and any(blow.span.overlaps(_around(line)) for blow in faults)
        if line.at < 0 and line.key in _SLOW + _STANDSTILL:
            return "the machine was slow while the pair was formed"
        if line.key in _SLOW and not follows and any(map(lately.overlaps, record.overloads)):
            return "an overloaded web app or database was slow"
        if line.key in _STANDSTILL and any(map(_around(line).overlaps, record.stalls)):
            return "the judge's machine stood still"
        return ""

    def _judge_length(self, damage: Damage, lines: list[Line]) -> Iterator[Finding]:
        """A damage may have a line for each time that it came into sight."""
        listed = f"lists {damage} as {' and '.join(map(str, lines))}"
        if len(lines) > len(damage.blows) + len(damage.hidden):
            yield self._report(SCATTERED, listed, damage.span)
            return
        together = [each for each, told in self._told.items() if lines[0] in told]
        if damage is together[0] and (
            lines[0].times > sum(len(each.blows) for each in together) or not _fits(lines, together)
        ):
            excuse = "" if damage.sign.watched else f"no gateway watches {damage.blows[0].kind}"
            yield self._report(WRONG_LENGTH, listed, damage.span, excuse)

    def _judge_absence(self, damage: Damage) -> Iterator[Finding]:
        """The line of an outage stands for the fault that began and ended with it."""
        is_fault = any(blow.harm not in (*HEALTHY, REQUEST) for blow in damage.blows)
        if not is_fault or _measure_longest_s(damage.certain) <= MIN_FAULT_S:
            return
        for line in self._lines:
            is_its_outage = line.kind == "outage" and (not line.key or damage.is_named_by(line.key))
            if is_its_outage and _around(line).overlaps(damage.span) and _fits([line], [damage]):
                return
        excuse = ""
        if _measure_longest_s(damage.visible) <= MIN_FAULT_S:
            excuse = "another fault hides a fault"
        elif not damage.sign.watched:
            excuse = f"no gateway watches {damage.blows[0].kind}"
        yield self._report(MISSING, f"lacks {damage}", damage.span, excuse)

    def _report(self, name: str, text: str, span: Span, excuse: str = "") -> Finding:
        return build_finding(self._record, name, f"{self._gateway} {text}", span, excuse)


def _fits(lines: Sequence[Line], damages: Sequence[Damage]) -> bool:
    """Return whether lines give at least the time that was in sight. They may give none only if not all was."""
    least_s = sum(part.seconds for damage in damages for part in damage.visible)
    most_s = sum(damage.span.seconds for damage in damages)
    told_s = sum(line.seconds or 0.0 for line in lines)
    if any(line.seconds is None for line in lines) and any(damage.hidden for damage in damages):
        least_s = 0.0
    return least_s - allow_s(least_s) <= told_s <= most_s + allow_s(most_s)


def _measure_longest_s(spans: Sequence[Span]) -> float:
    return max((span.seconds for span in spans), default=0.0)


def _distance_s(line: Line, damage: Damage) -> float:
    return abs(line.at - damage.span.start)


def _around(line: Line) -> Span:
    return Span(line.at - ERROR_S, line.at + ERROR_S)
