"""Compares the outages in each gateway's history with those that guests had."""

from collections.abc import Iterable, Iterator, Mapping
from datetime import datetime
from typing import Any

from .record import FOREVER, Finding, Listed, Record, Span, merge

#: A longer outage must be in the history.
MIN_OUTAGE_S = 5.0
#: Its length may be wrong by this much, or by this share if that is more.
ERROR_S = 3.0
ERROR_SHARE = 0.2


def read_history(history: Mapping[str, Any], began_at: float) -> Iterator[Listed]:
    """Yield what a reply to ``history`` says of outages. ``began_at`` is the start of the episode on the wall clock."""

    def parse(at: str | None) -> float:
        return datetime.fromisoformat(at).timestamp() - began_at if at else FOREVER

    for incident in history["incidents"]:
        outage = incident["outage"]
        if outage and "began_at" in outage:
            yield Listed(Span(outage["began_at"] - began_at, outage["ended_at"] - began_at), "outage")
        elif outage:
            yield Listed(Span(parse(incident["at"]) - outage["ms"] / 1000, parse(incident["at"])), "failover")
        elif incident["kind"] == "guests_offline" and not incident["failover"]:
            yield Listed(Span(parse(incident["at"]), FOREVER), "outage")
    for gap in history["gaps"]:
        yield Listed(Span(parse(gap["since"]), parse(gap["until"])), "blackout" if gap["all_off"] else "gap")


def judge_histories(record: Record) -> Iterator[Finding]:
    for gateway, listed in record.histories.items():
        yield from _find_missing(record, gateway, listed)
        yield from _find_invented(record, gateway, listed)


def _find_missing(record: Record, gateway: str, listed: list[Listed]) -> Iterator[Finding]:
    for outage in merge(record.outages["browse"]):
        lost_s = sum(part.seconds for part in outage.without(record.stalls))
        told_s = _measure_within(outage, (each.span for each in listed))
        if lost_s > MIN_OUTAGE_S and (not told_s or told_s < lost_s - allow_s(lost_s)):
            text = f"guests were offline for {lost_s:.1f} s from {outage.start:.1f} s; {gateway} lists {told_s:.1f} s"
            unseen = (blow for blow in record.blows if not blow.harm.visible and blow.span.overlaps(outage))
            excuse = next((f"no history shows {blow.kind}" for blow in unseen), "")
            yield build_finding(record, "outage not in the history", text, outage, excuse)


def _find_invented(record: Record, gateway: str, listed: list[Listed]) -> Iterator[Finding]:
    """Guests who can't buy have an outage too. While nobody tries, the judge knows nothing."""
    possible = [*record.outages["browse"], *record.outages["buy"], *record.untried, *record.stalls]
    for span, kind in listed:
        lost_s = _measure_within(span, possible)
        if span.end > 0 and (span.seconds > lost_s + allow_s(lost_s) or (kind == "outage" and not lost_s)):
            text = f"{gateway} lists {span.seconds:.1f} s from {span.start:.1f} s ({kind}); guests lost {lost_s:.1f} s"
            excuse = "a blackout counts from the last record" if kind == "blackout" else ""
            yield build_finding(record, "history invents an outage", text, span, excuse)


def _measure_within(span: Span, others: Iterable[Span]) -> float:
    """Return how much of a span the others cover. The two sides may date an outage a little differently."""
    wide = Span(span.start - ERROR_S, span.end + ERROR_S)
    return sum(min(wide.end, each.end) - max(wide.start, each.start) for each in merge(others) if each.overlaps(wide))


def allow_s(seconds: float) -> float:
    return max(ERROR_S, ERROR_SHARE * seconds)


def build_finding(record: Record, name: str, text: str, span: Span, excuse: str = "") -> Finding:
    """Return a violation of a history, or with an excuse what is counted apart."""
    if any(blow.kind == "clock_agent" for blow in record.blows):
        excuse = "a history is dated by a wrong clock"
    during = ", ".join(str(blow) for blow in record.blows if blow.span.overlaps(span)) or "no fault"
    return Finding(excuse or name, f"{text}; {during}", apart=bool(excuse))
