"""Writes the start and the end of each alarm to the events and to the log."""

from __future__ import annotations

import logging
import math
import threading
from collections.abc import Callable, Iterable
from dataclasses import dataclass

from ..i18n.sentence import Sentence
from .events import EventJson
from .log import get_log_level
from .status import AlarmJson

log = logging.getLogger(__name__)
#: The kind of an alarm's events is this prefix and the alarm's key. The event of its end has the severity ``info``.
EVENT_PREFIX = "alarm_"
#: An alarm that returns within this many seconds is taken for one lasting fault. It ends once it stays away as long.
SAME_FAULT_S = 120.0


@dataclass
class _Entry:
    """An alarm whose start is recorded, and whose end is not. Times are seconds on the boot clock.

    :ivar severity: the worst that is recorded.
    :ivar is_flapping: it has come back soon after its end.
    :ivar level: the level at which it was logged; 0 if it was not.
    """

    text: str
    severity: str
    is_flapping: bool = False
    absent_since: float = math.inf
    level: int = 0


class AlarmJournal:
    """Keeps one start and one end for each fault, even if its alarm comes and goes or the agent restarts.

    :param record: stores an event without waiting, given its kind, severity, text and evidence.
    """

    def __init__(self, record: Callable[[str, str, str, tuple[str, ...]], None]) -> None:
        self._record = record
        self._lock = threading.Lock()
        self._open: dict[str, _Entry] = {}
        self._ended_at: dict[str, float] = {}

    def resume(self, starts: Iterable[EventJson], now: float) -> None:
        """Continue the alarms that an earlier agent has left open, so that standing advice opens no new incident."""
        with self._lock:
            for start in starts:
                entry = _Entry(start["text"], start["severity"], absent_since=now)
                self._open.setdefault(start["kind"].removeprefix(EVENT_PREFIX), entry)

    def note_raised(self, alarm: AlarmJson, now: float) -> None:
        """Record the start of an alarm, and the first time that it becomes critical."""
        key = alarm["key"]
        with self._lock:
            if key not in self._open:
                self._open[key] = _Entry(alarm["text"], "", now - self._ended_at.pop(key, -math.inf) < SAME_FAULT_S)
            entry = self._open[key]
            entry.absent_since = math.inf
            if entry.severity not in (alarm["severity"], "critical"):
                entry.severity = alarm["severity"]
                self._record(EVENT_PREFIX + key, alarm["severity"], alarm["text"], ())

    def note_cleared(self, alarm: AlarmJson, now: float) -> None:
        with self._lock:
            if (entry := self._open.get(alarm["key"])) is None:  # both registries had it, and the other has ended it
                return
            entry.text = alarm["text"]
            entry.absent_since = now
            if not entry.is_flapping:
                self._ended_at[alarm["key"]] = now
                self._end(alarm["key"])

    def end_quiet_alarms(self, now: float) -> None:
        """Record the end of each open alarm that has stayed away."""
        with self._lock:
            for key in [key for key, entry in self._open.items() if now - entry.absent_since >= SAME_FAULT_S]:
                self._end(key, Sentence("It has not been seen for %(seconds)s s.", seconds=f"{SAME_FAULT_S:.0f}"))

    def write_to_log(self, alarms: Iterable[AlarmJson]) -> None:
        """Log those of these raised alarms that are new to the log, or have become critical."""
        for alarm in alarms:
            level = get_log_level(alarm["severity"])
            if (entry := self._open.get(alarm["key"])) and level > entry.level:
                entry.level = level
                log.log(level, "%s %s", alarm["text"], alarm["remedy"])

    def _end(self, key: str, *evidence: str) -> None:
        entry = self._open.pop(key)
        self._record(EVENT_PREFIX + key, "info", Sentence("Over: %(text)s", text=entry.text), evidence)
        if entry.level:
            log.warning("Cleared: %s", entry.text)
