"""Writes the start and the end of each alarm to the events and to the log."""

import logging
import math
import threading
from collections.abc import Callable, Iterable
from dataclasses import dataclass

from ..i18n.sentence import Sentence
from .blind_spots import compute_recheck_s, list_hiding_alarms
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
    :ivar unchecked_until: until when its absence proves nothing, because its check may not have run.
    :ivar level: the level at which it was logged; 0 if it was not.
    """

    text: str
    severity: str
    is_flapping: bool = False
    absent_since: float = math.inf
    unchecked_until: float = -math.inf
    level: int = 0

    @property
    def is_raised(self) -> bool:
        return self.absent_since == math.inf


class AlarmJournal:
    """Keeps one start and one end for each fault, even if its alarm comes and goes or the agent restarts.

    :param record: stores an event without waiting, given its kind, severity, text and evidence.
    """

    def __init__(self, record: Callable[[str, str, str, tuple[str, ...]], None]) -> None:
        self._record = record
        self._lock = threading.Lock()
        self._open: dict[str, _Entry] = {}
        self._ended_at: dict[str, float] = {}
        #: The heartbeat loop sets this. Alarms that need the peer vanish a moment before the alarm ``peer`` is raised.
        self.misses_peer = False

    def resume(self, starts: Iterable[EventJson], now: float) -> None:
        """Continue the alarms that an earlier agent has left open, so that standing advice opens no new incident."""
        with self._lock:
            for start in starts:
                key = start["kind"].removeprefix(EVENT_PREFIX)
                entry = _Entry(start["text"], start["severity"], absent_since=now)
                entry.unchecked_until = now + compute_recheck_s(key)
                self._open.setdefault(key, entry)

    def note_raised(self, alarm: AlarmJson, now: float) -> None:
        """Record the start of an alarm, and the first time that it becomes critical."""
        key = alarm["key"]
        with self._lock:
            if key not in self._open:
                self._open[key] = _Entry(alarm["text"], "", now - self._ended_at.pop(key, -math.inf) < SAME_FAULT_S)
            entry = self._open[key]
            entry.absent_since = math.inf
            entry.unchecked_until = -math.inf
            if entry.severity not in (alarm["severity"], "critical"):
                entry.severity = alarm["severity"]
                self._record(EVENT_PREFIX + key, alarm["severity"], alarm["text"], ())

    def note_cleared(self, alarms: Iterable[AlarmJson], now: float) -> None:
        """Record the end of alarms that have vanished together, unless a lasting fault hides them."""
        with self._lock:
            # If both registries had an alarm, the other one may have ended it.
            texts = {alarm["key"]: alarm["text"] for alarm in alarms if alarm["key"] in self._open}
            for key, text in texts.items():
                self._open[key].text = text
                self._open[key].absent_since = now
            for key in texts:
                if self._is_hidden(key):
                    self._open[key].unchecked_until = now + compute_recheck_s(key)
                elif not self._open[key].is_flapping:
                    self._ended_at[key] = now
                    self._end(key)

    def end_quiet_alarms(self, now: float) -> None:
        """Record the end of each open alarm that has stayed away although it could be checked."""
        with self._lock:
            for key, entry in list(self._open.items()):
                if now < entry.unchecked_until:
                    if self._is_hidden(key):
                        entry.unchecked_until = now + compute_recheck_s(key)
                elif (absent_s := now - entry.absent_since) >= SAME_FAULT_S:
                    self._end(key, Sentence("It has not been seen for %(seconds)s s.", seconds=f"{absent_s:.0f}"))

    def list_unresolved(self, now: float) -> list[str]:
        """Return the keys of the alarms that are raised, or that have vanished without being checked."""
        with self._lock:
            return [key for key, entry in self._open.items() if entry.is_raised or now < entry.unchecked_until]

    def write_to_log(self, alarms: Iterable[AlarmJson]) -> None:
        """Log those of these raised alarms that are new to the log, or have become critical."""
        for alarm in alarms:
            level = get_log_level(alarm["severity"])
            if (entry := self._open.get(alarm["key"])) and level > entry.level:
                entry.level = level
                log.log(level, "%s %s", alarm["text"], alarm["remedy"])

    def _is_hidden(self, key: str) -> bool:
        hiding = list_hiding_alarms(key)
        is_behind_alarm = any(self._open[other].is_raised for other in hiding & self._open.keys())
        return is_behind_alarm or (self.misses_peer and "peer" in hiding)

    def _end(self, key: str, *evidence: str) -> None:
        entry = self._open.pop(key)
        self._record(EVENT_PREFIX + key, "info", Sentence("Over: %(text)s", text=entry.text), evidence)
        if entry.level:
            log.warning("Cleared: %s", entry.text)
