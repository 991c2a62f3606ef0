"""Follows each alarm from its start to its end, for the log, the notifications and the events."""

import logging
import math
import threading
from collections.abc import Callable, Collection, Iterable, Mapping
from dataclasses import dataclass

from .alarm_events import EVENT_PREFIX, SAME_FAULT_S, AlarmEvents, Record
from .alarm_kinds import identify
from .blind_spots import PROMPT_KINDS, PROMPT_RECHECK_S, compute_recheck_s, list_hiding_alarms
from .events import EventJson
from .log import get_log_level
from .status import AlarmJson, AlarmStatus

log = logging.getLogger(__name__)


@dataclass
class _Entry:
    """An alarm that is not over for the log and the notifications. Times are seconds on the boot clock.

    :ivar is_flapping: it has come back soon after its end.
    :ivar unchecked_until: until when its absence proves nothing, because its check may not have run.
    :ivar level: the level at which it was logged; 0 if it was not.
    """

    text: str
    is_flapping: bool = False
    absent_since: float = math.inf
    unchecked_until: float = -math.inf
    level: int = 0

    @property
    def is_raised(self) -> bool:
        return self.absent_since == math.inf


class AlarmJournal:
    """Reports one start and one end for each fault, even if its alarm comes and goes or the agent restarts.

    Only the events have each time of such an alarm.

    :param defer: runs a function soon, in a thread that may wait.
    """

    def __init__(self, record: Record, defer: Callable[[Callable[[], None]], None] = lambda call: call()) -> None:
        self._events = AlarmEvents(record)
        self._defer = defer
        #: Called when :meth:`store_events` has something to do.
        self.on_change: Callable[[], None] = lambda: None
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
                self._events.resume(start, now)
                entry = _Entry(start["text"], absent_since=now, unchecked_until=now + compute_recheck_s(key))
                self._open.setdefault(key, entry)

    def note_raised(self, alarm: AlarmJson, since: float, now: float) -> None:
        """Note the start of an alarm whose condition has held since a time, or a change of its severity."""
        key = alarm["key"]
        with self._lock:
            if key not in self._open:
                self._open[key] = _Entry(alarm["text"], now - self._ended_at.pop(key, -math.inf) < SAME_FAULT_S)
            entry = self._open[key]
            checkable_s = now - entry.unchecked_until + compute_recheck_s(key)
            if not entry.is_raised and identify(key).kind.name in PROMPT_KINDS and checkable_s > PROMPT_RECHECK_S:
                self._events.end(key, entry.text, entry.absent_since, is_seen=False)
            entry.absent_since = math.inf
            entry.unchecked_until = -math.inf
            self._events.begin(alarm, since, now)
        self._defer(self.on_change)

    def note_relapse(self, alarm: AlarmJson, recovered_at: float, now: float) -> None:
        """Note that a fault was over for a moment, during which its alarm has stayed. Only the events tell that."""
        with self._lock:
            self._events.end(alarm["key"], alarm["text"], recovered_at, is_seen=True)
            self._events.begin(alarm, now, now)
        self._defer(self.on_change)

    def note_cleared(self, alarms: Iterable[AlarmJson], now: float, recovered_at: Mapping[str, float]) -> None:
        """Note the end of alarms that have vanished together, unless a lasting fault hides them.

        :param recovered_at: when the faults ended whose alarms have stayed longer.
        """
        with self._lock:
            # If both registries had an alarm, the other one may have ended it.
            texts = {alarm["key"]: alarm["text"] for alarm in alarms if alarm["key"] in self._open}
            for key, text in texts.items():
                self._open[key].text = text
                self._open[key].absent_since = now
            for key, text in texts.items():
                if self._is_hidden(key):
                    self._open[key].unchecked_until = now + compute_recheck_s(key)
                    continue
                self._events.end(key, text, recovered_at.get(key, now), is_seen=True)
                if not self._open[key].is_flapping:
                    self._ended_at[key] = now
                    self._end(key)
        self._defer(self.on_change)

    def end_quiet_alarms(self, now: float) -> None:
        """Note the end of each open alarm that has stayed away although it could be checked."""
        with self._lock:
            for key, entry in list(self._open.items()):
                if now < entry.unchecked_until:
                    if self._is_hidden(key):
                        entry.unchecked_until = now + compute_recheck_s(key)
                elif not entry.is_raised:
                    self._events.end(key, entry.text, entry.absent_since, is_seen=False)
                    if now - entry.absent_since >= SAME_FAULT_S:
                        self._end(key)

    def has_news(self, now: float) -> bool:
        with self._lock:
            return self._events.has_news(now)

    def list_just_ended(self, now: float) -> list[AlarmStatus]:
        with self._lock:
            return self._events.list_just_ended(now)

    def store_events(
        self, causes: Mapping[str, str | None], planned: Collection[str], now: float, wait: bool = True
    ) -> None:
        """See :meth:`.AlarmEvents.store`."""
        with self._lock:
            self._events.store(causes, planned, now, wait)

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

    def _end(self, key: str) -> None:
        entry = self._open.pop(key)
        if entry.level:
            log.warning("Cleared: %s", entry.text)
