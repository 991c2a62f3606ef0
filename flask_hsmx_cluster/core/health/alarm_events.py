"""Stores each time that an alarm is raised as two events, which are dated by the fault's start and its end.

The history takes its lines from them, so the start says what the alarm follows from. Times are seconds on the boot
clock.
"""

import math
from collections.abc import Callable, Collection, Mapping
from dataclasses import dataclass, field

from ..i18n.sentence import Sentence
from ..linux.clock import wall_time_ago
from .events import EventFacts, EventJson
from .status import AlarmJson, AlarmStatus

#: The kind of an alarm's events is this prefix and the alarm's key. The event of its end has the severity ``info``.
EVENT_PREFIX = "alarm_"
#: A cause may be noticed this many seconds after its consequence, or end so much earlier. A start waits for it.
CAUSE_DELAY_S = 3.0
#: An alarm that lasts this many seconds longer than its cause is a fault of its own. A gateway needs them to catch up.
OUTLIVE_DELAY_S = 30.0
#: An alarm that returns within this many seconds is taken for one lasting fault in messages.
SAME_FAULT_S = 120.0
#: An alarm gets events for so many times. Further times are only counted, until it has stayed away for ``CALM_S``.
MAX_SINGLE_TIMES = 20
CALM_S = 3600.0
#: Stores an event without waiting, given its kind, severity, text, evidence, facts and time.
Record = Callable[[str, str, str, tuple[str, ...], EventFacts, str], None]


@dataclass(eq=False)
class _Period:
    """The time from a start event to an end event.

    :ivar raised_at: when its alarm was raised, which can be later than ``began_at``.
    :ivar number: its place among the alarm's periods since it was calm.
    :ivar seen_since: when the latest time began; None if an earlier agent saw that.
    :ivar stored: the severity of its latest start event; empty before the first.
    :ivar explained_at: when it last had a cause.
    """

    alarm: AlarmJson
    began_at: float
    raised_at: float
    seen_since: float | None
    number: int = 1
    stored: str = ""
    facts: EventFacts = field(default_factory=EventFacts)
    explained_at: float = -math.inf
    ended_at: float = math.inf
    last_text: str = ""
    is_end_unseen: bool = False
    lasted_s: float = 0.0
    times: int = 1

    @property
    def patience_s(self) -> float:
        """A pause this long ends it. That doubles, so that an alarm soon stores nothing, however slowly it flaps."""
        excess = self.number - MAX_SINGLE_TIMES
        return min(CALM_S, SAME_FAULT_S * 2.0 ** (excess - 1)) if excess > 0 else 0.0

    @property
    def is_explained(self) -> bool:
        return "follows" in self.facts or "maintenance" in self.facts


class AlarmEvents:
    """Collects the starts and ends of alarms, and stores them once their causes are known. Not thread-safe."""

    def __init__(self, record: Record) -> None:
        self._record = record
        self._latest: dict[str, _Period] = {}
        self._unfinished: list[_Period] = []  # those whose end is not stored

    def resume(self, start: EventJson, now: float) -> None:
        """Continue a period that an earlier agent has left open. After a reboot or a lost count, it has no length."""
        key = start["kind"].removeprefix(EVENT_PREFIX)
        facts = start.get("facts", EventFacts())
        if pending := self._latest.get(key):  # the heartbeat loop has been quicker
            self._unfinished.remove(pending)
        alarm = AlarmJson(key=key, severity=start["severity"], text=start["text"], remedy="")
        period = _Period(alarm, -math.inf, -math.inf, None, stored=start["severity"], facts=facts, explained_at=now)
        period.is_end_unseen = "flapping" in facts or start["at"] < wall_time_ago(now)
        self._add(period)

    def begin(self, alarm: AlarmJson, at: float, now: float) -> None:
        """Note that an alarm is raised for a fault that began at a time, or that it has changed its severity."""
        period = self._latest.get(alarm["key"])
        at = max(at, period.ended_at) if period and period.ended_at < math.inf else at
        if period is None or at - period.ended_at >= CALM_S:
            self._add(_Period(alarm, at, now, at))
        elif period.ended_at < math.inf and not (period.patience_s and period in self._unfinished):
            self._add(_Period(alarm, at, now, at, period.number + 1))
        else:
            if period.ended_at < math.inf:
                period.seen_since, period.ended_at = at, math.inf
                period.times += 1
            if alarm["severity"] == "critical" != period.alarm["severity"]:
                period.alarm = alarm

    def end(self, key: str, text: str, at: float, is_seen: bool) -> None:
        """Note that an alarm is over. If its end was not seen, ``at`` is when it vanished."""
        if (period := self._latest.get(key)) and period.ended_at == math.inf:
            period.ended_at, period.last_text = at, text
            period.lasted_s += at - (at if period.seen_since is None else period.seen_since)
            period.is_end_unseen |= not is_seen

    def has_news(self, now: float) -> bool:
        """Return whether an alarm is so young that a few seconds matter to its length."""
        return any(now - period.began_at < OUTLIVE_DELAY_S or not period.stored for period in self._unfinished)

    def list_just_ended(self, now: float) -> list[AlarmStatus]:
        """Return the alarms that are over, but may still need a cause, or be the cause of one that awaits it."""
        first = min((period.began_at for period in self._unfinished if not period.stored), default=now)
        since = max(first - CAUSE_DELAY_S, now - OUTLIVE_DELAY_S)
        ended: list[AlarmStatus] = []
        for period in self._latest.values():
            if period.ended_at < math.inf and (period.ended_at > since or not period.stored):
                # Only a warning can follow from a warning. An alarm that is over hides nothing urgent there.
                severity = period.stored or "warning"
                lasted_s = period.ended_at - period.raised_at
                ended.append({**period.alarm, "severity": severity, "since_s": lasted_s, "cause": None})
        return ended

    def store(self, causes: Mapping[str, str | None], planned: Collection[str], now: float, wait: bool = True) -> None:
        """Store the events that are due.

        :param causes: the root cause of each alarm that holds or has just ended, apart from maintenance.
        :param planned: the alarms that maintenance explains.
        :param wait: whether a start may wait for its cause.
        """
        self._separate_long_times(now)
        for period in list(self._unfinished):
            key = period.alarm["key"]
            if causes.get(key) or key in planned or key not in causes:
                period.explained_at = now
            if not period.stored:
                if cause := causes.get(key):
                    period.facts["follows"] = cause
                elif wait and now - period.raised_at < CAUSE_DELAY_S and not key.startswith("carrier_"):
                    continue
                if period.patience_s:  # one maintenance does not explain all of its times
                    period.facts["flapping"] = True
                elif key in planned:
                    period.facts["maintenance"] = True
                self._store_start(period, now - period.began_at)
            elif period.is_explained and now - period.explained_at >= OUTLIVE_DELAY_S and period.ended_at == math.inf:
                period.facts = EventFacts(flapping=True) if period.patience_s else EventFacts()
                period.seen_since = max(period.explained_at, period.seen_since or -math.inf)
                period.lasted_s, period.times = 0.0, 1
                self._store_start(period, now - period.seen_since)
            elif period.stored != period.alarm["severity"]:
                self._store_start(period, 0.0 if period.ended_at == math.inf else now - period.ended_at)
            if now - period.ended_at >= (period.patience_s if wait else 0.0):
                self._store_end(period, now)

    def _separate_long_times(self, now: float) -> None:
        """End the count before a time that has lasted long, so that this one has its own date."""
        for period in list(self._unfinished):
            since = period.seen_since
            if period.times > 1 and period.ended_at == math.inf and since is not None and now - since >= CALM_S:
                period.ended_at, period.times = since, period.times - 1
                self._store_end(period, now)
                self._add(_Period(period.alarm, since, since, since, period.number + 1))

    def _add(self, period: _Period) -> None:
        self._latest[period.alarm["key"]] = period
        self._unfinished.append(period)

    def _store_start(self, period: _Period, ago_s: float) -> None:
        alarm = period.alarm
        period.stored = alarm["severity"]
        evidence = (Sentence("It comes and goes. Further times are only counted."),) if period.patience_s else ()
        kind = EVENT_PREFIX + alarm["key"]
        self._record(kind, alarm["severity"], alarm["text"], evidence, period.facts.copy(), wall_time_ago(ago_s))

    def _store_end(self, period: _Period, now: float) -> None:
        self._unfinished.remove(period)
        facts = EventFacts(times=period.times)
        evidence: tuple[str, ...] = ()
        if period.is_end_unseen:
            facts["unseen"] = True
            evidence = (Sentence("It could not be checked for a while, and was over afterwards."),)
        elif period.seen_since is not None:
            facts["lasted_s"] = round(period.lasted_s, 1)
        text = Sentence("Over: %(text)s", text=period.last_text)
        kind = EVENT_PREFIX + period.alarm["key"]
        self._record(kind, "info", text, evidence, facts, wall_time_ago(now - period.ended_at))
