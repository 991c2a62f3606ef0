"""Alarms: conditions that need an operator's attention for as long as they last."""

from __future__ import annotations

import threading
from collections.abc import Callable, Iterable
from typing import Any, NamedTuple

from .sentence import Sentence

#: Stores an event, given its kind, severity and text.
RecordEvent = Callable[[str, str, str], None]


class Alarm(NamedTuple):
    """One condition. ``severity`` is ``warning`` or ``critical``."""

    key: str
    severity: str
    text: str
    remedy: str = ""

    def as_dict(self) -> dict[str, Any]:
        return self._asdict()


class AlarmRegistry:
    """The raised alarms of one source, and their ages. Thread-safe; readers never wait. Times are boot time in s.

    :param record: gets an event ``alarm_<key>`` when an alarm is raised or cleared.
    :param unique: the field that identifies an alarm.
    """

    def __init__(self, record: RecordEvent | None = None, unique: str = "key") -> None:
        self.record, self._unique = record, unique
        self._lock = threading.Lock()
        self._raised: dict[str, tuple[Alarm, float]] = {}  # replaced as a whole, never changed in place

    def update(self, alarms: Iterable[Alarm], now: float) -> None:
        """Raise these alarms and clear all others. An alarm keeps its age when its other fields change."""
        present = {getattr(alarm, self._unique): alarm for alarm in alarms}
        with self._lock:
            before = self._raised
            kept = {key: (present[key], since) for key, (_, since) in before.items() if key in present}
            new = {key: (alarm, now) for key, alarm in present.items() if key not in before}
            self._raised = kept | new
            if self.record:
                for alarm, _ in new.values():
                    self.record(f"alarm_{alarm.key}", alarm.severity, alarm.text)
                for alarm in (alarm for key, (alarm, _) in before.items() if key not in present):
                    self.record(f"alarm_{alarm.key}", "info", Sentence("Over: %(text)s", text=alarm.text))

    def clear(self) -> None:
        """Forget all alarms without recording events."""
        self._raised = {}

    def raised(self) -> list[Alarm]:
        """Return the alarms, oldest first."""
        return [alarm for alarm, _ in self._raised.values()]

    def age_s(self, key: str, now: float) -> float:
        """Return how long an alarm has lasted; 0 if it is not raised."""
        return max(0.0, now - self._raised.get(key, (None, now))[1])

    def as_dicts(self, now: float) -> list[dict[str, Any]]:
        """Return the alarms as the verb ``status`` shows them."""
        return [{**alarm.as_dict(), "since_s": round(self.age_s(key, now), 1)}
                for key, (alarm, _) in self._raised.items()]  # fmt: skip
