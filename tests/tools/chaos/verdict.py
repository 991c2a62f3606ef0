"""Judges a record: how long two gateways had an address, how long none, how long nobody could write, and which
invariants were broken.
"""

from __future__ import annotations

import math
from collections.abc import Iterator, Mapping
from dataclasses import dataclass

from flask_hsmx_cluster.core.decision.model import ArbiterUse
from sample_app.lab.measure import Interval, overlap_ms

from .bounds import (
    AFTER_STALL,
    CONVERGED_WITHIN_S,
    NOBODY_SERVES,
    Bound,
    apart,
    bound,
    healed_ms,
    moves_nothing,
    served_twice_ms,
)
from .record import FAULT, HELD, LOST, NO_ANSWER, NO_WRITE, ROLE, SERVED, TWO_MACS, WORKED, Record, Span, lane

GATEWAYS = ("a", "b")
#: Watchers are asked one after the other at the end of an episode; that is no outage, s.
WATCHERS_S = 0.02
#: Programs are looked for this often, on each gateway at its own time: so much longer two may seem to run, ms.
LOOKED_MS = 500.0


@dataclass(frozen=True)
class Violation:
    """An invariant that was broken: ``two_holders``, ``none``, ``no_write``, ``lost_acknowledged``, ``unconverged``,
    ``term``, ``did_not_stop``, ``moved_for_nothing``, ``served_twice``.

    :param text: what was measured, and what it ought to have been.
    """

    invariant: str
    text: str


@dataclass(frozen=True)
class Verdict:
    """What an episode gave.

    :param case: the kind of its only fault, or ``overlapping``; ``parted`` where several may have cut the two off from
        each other; ``power_off_after_stall`` where one of them remembers that the other one has stood still.
    :param faults: how many were done.
    :param converged_s: from the end of the last fault until the pair was in order; None: it was not.
    """

    case: str
    faults: int
    two_ms: float
    none_ms: float
    no_write_ms: float
    lost: int
    converged_s: float | None
    bound: Bound
    violations: tuple[Violation, ...]


def judge(record: Record, earlier: Mapping[str, int] | None = None) -> Verdict:
    """Judge one episode.

    :param earlier: the highest term of each gateway before it, see :func:`highest_terms`.
    """
    faults = record.of(FAULT)
    struck = [fault for fault in faults if not _refusal_of(fault).startswith("not done")]
    kinds = [fault.what for fault in struck]
    at_active = any(fault.more.get("on") != "passive" for fault in struck)
    stalled = _peer_had_stalled(record)
    allowed = bound(kinds, at_active, stalled, ArbiterUse(record.episode.more.get("arbiter", ArbiterUse.NONE)))
    since = max((fault.end for fault in faults), default=record.episode.start)
    two_ms = _two_holders_ms(record)
    left_ms = _two_holders_ms(record, since)
    if NOBODY_SERVES & set(kinds):
        counted_from = _both_started(record, since)
    else:
        counted_from = -math.inf if not at_active or apart(kinds) or len(kinds) < 2 else since
    none_ms = _no_holder_ms(record, counted_from)
    begun = max(counted_from, min((fault.start for fault in faults), default=-math.inf))
    no_write_ms = max([0.0, *((gap.end - max(gap.start, begun)) * 1000 for gap in record.of(NO_WRITE))])
    lost = sum(int(span.more["count"]) for span in record.of(LOST))
    worked = record.last(WORKED)
    converged_s = worked.ms / 1000 if worked is not None and worked.what == "in order" else None
    violations = [*_check_term_growth(record, earlier or {})]
    if two_ms > allowed.two_ms:
        violations.append(
            Violation(
                "two_holders",
                f"two gateways had an address for {two_ms:.1f} ms, bound {allowed.two_ms:.0f}: {allowed.why}",
            )
        )
    if left_ms > healed_ms(kinds):
        violations.append(
            Violation(
                "two_holders",
                f"two gateways had an address for {left_ms:.1f} ms after the end of the last fault, bound "
                f"{healed_ms(kinds):.0f}: they hear each other again",
            )
        )
    violations += [*_check_signal_handling(faults), *_check_duplicate_services(record, allowed)]
    if moves_nothing(kinds, at_active):
        violations += _check_role_unmoved(record, allowed)
    if none_ms > allowed.none_ms:
        violations.append(
            Violation("none", f"no gateway answered for {none_ms:.0f} ms, bound {allowed.none_ms:.0f}: {allowed.why}")
        )
    if no_write_ms > allowed.no_write_ms:
        violations.append(
            Violation(
                "no_write",
                f"nobody could write for {no_write_ms:.0f} ms, bound {allowed.no_write_ms:.0f}: {allowed.why}",
            )
        )
    if lost:
        violations.append(
            Violation(
                "lost_acknowledged", f"{lost} acknowledged writes are neither on the active gateway nor kept aside"
            )
        )
    if converged_s is None or converged_s > CONVERGED_WITHIN_S:
        why = worked.more.get("why", "") if worked is not None else "nobody looked"
        violations.append(
            Violation("unconverged", f"not in order {CONVERGED_WITHIN_S:.0f} s after the end of the last fault: {why}")
        )
    several = "parted" if math.isinf(allowed.two_ms) else "overlapping"
    case = kinds[0] if len(kinds) == 1 else several if kinds else "nothing"
    if stalled:
        case = AFTER_STALL.get(case, case)
    return Verdict(case, len(struck), two_ms, none_ms, no_write_ms, lost, converged_s, allowed, tuple(violations))


def _refusal_of(fault: Span) -> str:
    return str(fault.more.get("refused", ""))


def _peer_had_stalled(record: Record) -> bool:
    """Return whether a gateway remembered before the first fault that the other one had stood still, or did not say."""
    first = min((fault.start for fault in record.of(FAULT)), default=record.episode.end)
    stalls = [
        span.more.get("patience_ms")
        for gateway in GATEWAYS
        for span in record.of(lane(ROLE, gateway))
        if span.start <= first
    ]
    return not stalls or any(stall is None or stall > 0 for stall in stalls)


def _check_signal_handling(faults: list[Span]) -> list[Violation]:
    """An agent that nothing has frozen ends when asked to; else a service manager kills it, without a hand-over."""
    frozen = {fault.more.get("gateway") for fault in faults if fault.what == "freeze_agent"}
    return [
        Violation("did_not_stop", f"{fault.what}: the agent of {fault.more.get('gateway')} did not end when asked")
        for fault in faults
        if _refusal_of(fault).startswith("not done")
        and "'cluster', 'agent']' timed out" in _refusal_of(fault)
        and fault.more.get("gateway") not in frozen
    ]


def _both_started(record: Record, since: float) -> float:
    """Return when both agents answered after that moment."""
    answers = [
        [span.start for span in record.of(lane(ROLE, each)) if span.end > since and span.what != "unreachable"]
        for each in GATEWAYS
    ]
    return max((min(starts, default=since) for starts in answers), default=since)


def _check_role_unmoved(record: Record, allowed: Bound) -> Iterator[Violation]:
    """What may cost nothing may not move the role either."""
    terms = {(each, span.more["term"]) for each in GATEWAYS for span in record.of(lane(ROLE, each), "active")}
    if len(terms) > 1:
        yield Violation("moved_for_nothing", f"the role moved {len(terms) - 1} times: {allowed.why}")


def _check_duplicate_services(record: Record, allowed: Bound) -> Iterator[Violation]:
    here, other_spans = (
        [Interval(span.start, span.end) for span in record.of(lane(SERVED, each))] for each in GATEWAYS
    )
    most_ms = served_twice_ms(allowed) + LOOKED_MS
    if (found_ms := overlap_ms(here, other_spans)) > most_ms:
        text = f"what runs on one gateway only ran on both for {found_ms:.0f} ms, bound {most_ms:.0f}: {allowed.why}"
        yield Violation("served_twice", text)


def _two_holders_ms(record: Record, since: float = float("-inf")) -> float:
    """Return for how long both kernels had one address, or two MACs answered for it, whichever was longer.

    :param since: only what of it was after this moment.
    """
    here, other_spans = (
        {
            address: [
                Interval(max(span.start, since), span.end)
                for span in record.of(lane(HELD, gateway), address)
                if span.end > since
            ]
            for address in {span.what for span in record.of(lane(HELD, gateway))}
        }
        for gateway in GATEWAYS
    )
    overlaps = [overlap_ms(spans, other_spans.get(address, ())) for address, spans in here.items()]
    macs = sum(max(0.0, span.end - max(span.start, since)) * 1000 for span in record.of(TWO_MACS))
    return max([*overlaps, macs])


def _no_holder_ms(record: Record, since: float) -> float:
    """Return the longest outage, or time in which neither kernel had an address, whichever was longer.

    :param since: only what of it was after this moment: the end of the last of several faults.
    """
    outages = [Interval(span.start, span.end) for span in record.of(NO_ANSWER)]
    return max([0.0, *((end - max(start, since)) * 1000 for start, end in (*outages, *_find_holder_gaps(record)))])


def _find_holder_gaps(record: Record) -> Iterator[Interval]:
    """Yield when neither kernel had an address that one of them had before, in this episode."""
    holdings = [span for gateway in GATEWAYS for span in record.of(lane(HELD, gateway))]
    for address in {span.what for span in holdings}:
        spans = sorted((span.start, span.end) for span in holdings if span.what == address)
        until = spans[0][1]
        for start, end in [*spans, (record.episode.end, record.episode.end)]:
            if start - until > WATCHERS_S:
                yield Interval(until, start)
            until = max(until, end)


def highest_terms(record: Record) -> dict[str, int]:
    """Return the highest term of each gateway in an episode."""
    return {
        gateway: max((int(span.more["term"]) for span in record.of(lane(ROLE, gateway), "active")), default=0)
        for gateway in GATEWAYS
    }


def _check_term_growth(record: Record, earlier: Mapping[str, int]) -> list[Violation]:
    """A gateway's term only grows. (Two gateways may use one number: a term is number and gateway.)"""
    violations: list[Violation] = []
    for gateway in GATEWAYS:
        last = earlier.get(gateway, 0)
        for span in record.of(lane(ROLE, gateway), "active"):
            if (term := int(span.more["term"])) < last:
                violations.append(Violation("term", f"gateway {gateway} was active in term {term} after {last}"))
            last = max(last, term)
    return violations


def title(record: Record) -> str:
    """Return what an episode was about, in a line."""
    faults = ", ".join(named(fault) for fault in record.of(FAULT))
    return f"{record.episode.what}: {faults or 'no fault'}"


def named(fault: Span) -> str:
    """Return a fault with the gateway that it struck, and what was refused."""
    gateway = fault.more.get("gateway")
    on = fault.more.get("on")
    more = " ".join(str(fault.more.get(each) or "")[:80] for each in ("struck", "refused")).strip()
    return f"{fault.what} ({f'{gateway}, {on}' if gateway else 'both'}) {more}".rstrip()
