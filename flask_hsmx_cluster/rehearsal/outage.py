"""Joins two gateways' records of one address into the outage that a guest sees.

Only the passive gateway can ping the virtual IP through the guest network. So one gateway's record ends with the last
answer before a failover, and the other gateway's begins with the first answer after it. Each is in its own boot time.
"""

from collections import deque
from dataclasses import dataclass, replace
from itertools import pairwise
from typing import Annotated

from ..core.values import Count, Text, between, max_length
from .sheet import Method, Outage

#: The maximum number of answered periods in a probe record. Beyond it, the two closest periods are merged.
MAX_SPANS = 32
#: An address that has not answered for this long counts as silent, in seconds.
SILENCE_TIMEOUT_S = 0.25
Seconds = Annotated[float, between(-1e10, 1e10)]
Duration = Annotated[float, between(0, 1e5)]


@dataclass(frozen=True)
class ReachablePeriod:
    """A period in which an address answered every probe.

    The real period may have begun up to ``early_s`` seconds sooner, and ended up to ``late_s`` seconds later.
    """

    begin: Seconds
    end: Seconds
    early_s: Duration = 0.0
    late_s: Duration = 0.0


@dataclass(frozen=True)
class ProbeRecord:
    """The results of one gateway's probes of one address.

    :param method: how the address is probed, or None if this gateway cannot probe it.
    :param until: the time at which the last probe was due.
    """

    address: Text
    port: Text
    method: Method | None = None
    spans: Annotated[tuple[ReachablePeriod, ...], max_length(MAX_SPANS)] = ()
    asked: Count = 0
    unanswered: Count = 0
    until: Seconds = 0.0

    def is_answering(self) -> bool:
        return bool(self.spans) and (self.unanswered <= 1 or self.until - self.spans[-1].end < SILENCE_TIMEOUT_S)

    def answered_for_s(self) -> float:
        """Return how long the address has answered without a gap; 0 if it is silent now."""
        return self.spans[-1].end - self.spans[-1].begin if self.spans and self.unanswered <= 1 else 0.0


class ProbeRecorder:
    """Builds a :class:`ProbeRecord` from the times of probes and of their answers."""

    def __init__(self, record: ProbeRecord) -> None:
        self.record = record  # The record is immutable, so other threads can read it without a lock.
        self._turns: deque[float] = deque(maxlen=2)

    def record_probe(self, now: float, asked: bool) -> None:
        """Record that a probe was due, and whether it was sent."""
        record = self.record
        spans = self.record.spans
        if spans and spans[-1].end >= record.until:
            spans = (*spans[:-1], replace(spans[-1], late_s=now - spans[-1].end))
        self._turns.append(now)
        self.record = replace(
            record, spans=spans, until=now, asked=record.asked + asked, unanswered=record.unanswered + asked
        )

    def record_answer(self, now: float) -> None:
        spans = list(self.record.spans)
        if spans and self.record.unanswered <= 1:
            spans[-1] = replace(spans[-1], end=now, late_s=0.0)
        else:
            spans.append(ReachablePeriod(now, now, early_s=now - self._turns[0] if self._turns else 0.0))
        if len(spans) > MAX_SPANS:
            at = min(range(MAX_SPANS), key=lambda at: spans[at + 1].begin - spans[at].end)
            spans[at : at + 2] = [replace(spans[at + 1], begin=spans[at].begin, early_s=spans[at].early_s)]
        self.record = replace(self.record, spans=tuple(spans), unanswered=0)


@dataclass(frozen=True)
class ClockOffsetBounds:
    """Lower and upper bounds for how many seconds the peer's clock is ahead of this gateway's clock.

    The bounds follow from the fact that no message arrives before it is sent.
    """

    low: float = float("-inf")
    high: float = float("inf")

    def narrow_by_incoming_message(self, arrived_minus_sent: float) -> ClockOffsetBounds:
        return replace(self, low=max(self.low, -arrived_minus_sent))

    def narrow_by_outgoing_message(self, arrived_minus_sent: float) -> ClockOffsetBounds:
        return replace(self, high=min(self.high, arrived_minus_sent))

    @property
    def middle(self) -> float:
        return (self.low + self.high) / 2

    @property
    def error(self) -> float:
        return abs(self.high - self.low) / 2  # Clock drift can push ``low`` above ``high``.


def compute_outage(before: ProbeRecord, after: ProbeRecord, ahead_s: float, error_s: float) -> Outage:
    """Return the longest time without an answer, starting at the last answer before the failover.

    :param ahead_s: how many seconds the clock that timed ``after`` is ahead of the clock that timed ``before``.
    :param error_s: the uncertainty of ``ahead_s``.
    """
    if not before.spans or before.method is None or after.method is None:
        return Outage(before.address, before.port)
    last = before.spans[-1]
    spans = [replace(last, end=last.end + ahead_s, late_s=last.late_s + error_s), *after.spans]
    ended = after.is_answering()
    if not ended:
        spans.append(ReachablePeriod(after.until, after.until))
    gap_s, resolution_s = max((then.begin - first.end, first.late_s + then.early_s) for first, then in pairwise(spans))
    method: Method = "ping" if before.method == after.method == "ping" else "neighbour"
    return Outage(before.address, before.port, method, _to_ms(gap_s), _to_ms(resolution_s), ended)


def _to_ms(seconds: float) -> float:
    return round(min(max(0.0, seconds), 1e5) * 1000, 1)
