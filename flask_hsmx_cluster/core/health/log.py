"""How events and alarms appear in the agent's log: ``WARNING`` and above is what a person should look at, once.

Events are stored as well, and alarms are shown on the page; there they keep their severity.
"""

from __future__ import annotations

import logging
from collections.abc import Iterable, Sequence
from dataclasses import dataclass

from ..decision import reasons
from .alarms import OUTLIVE_DELAY_S, PLANNED
from .status import AlarmStatus

log = logging.getLogger(__name__)
#: Kinds of events whose condition raises an alarm if it lasts.
EVENTS_WITH_ALARM = frozenset(
    {
        "clone",
        "conflict",
        "data_late",
        "data_stale",
        "degraded",
        "follow_failed",
        "foreign_machine",
        "hold",
        "peer_lost",
        "peer_stopped",
        "quarantined",
        "service_failed",
        "settings_conflict",
        "wait",
        "was_replaced",
    }
)
#: An alarm is logged after lasting this long, s.
MIN_ALARM_AGE_S = 4.0


def log_event(kind: str, severity: str, text: str, evidence: Sequence[str] = ()) -> None:
    """Write an event to the log. Only :class:`AlarmLog` logs the start and end of an alarm, with its remedy."""
    if not kind.startswith("alarm_"):
        log.log(get_event_level(kind, severity, text), "%s%s", text, f" [{'; '.join(evidence)}]" if evidence else "")


def get_event_level(kind: str, severity: str, text: str) -> int:
    """Return the :mod:`logging` level of an event."""
    if kind == "active":
        return logging.INFO if reasons.is_due_to(text, *reasons.PLANNED) else logging.WARNING
    return logging.INFO if kind in EVENTS_WITH_ALARM else _get_log_level(severity)


def _get_log_level(severity: str) -> int:
    return {"info": logging.INFO, "warning": logging.WARNING}.get(severity, logging.ERROR)


class AlarmLog:
    """Logs when an alarm is raised, becomes critical and is cleared.

    Brief alarms and those that another alarm explains are skipped, so each cause appears once.
    """

    def __init__(self) -> None:
        self._raised: dict[str, _LoggedAlarm] = {}

    def update(self, raised: Iterable[AlarmStatus], now: float) -> None:
        """Log the changes in the current alarms, which are given in their status form.

        :param now: boot time, s.
        """
        before = self._raised
        alarms = {alarm["key"]: alarm for alarm in raised}
        self._raised = {key: before.get(key) or _LoggedAlarm(now + MIN_ALARM_AGE_S) for key in alarms}
        for key, alarm in alarms.items():
            level = logging.INFO if key in PLANNED else _get_log_level(alarm["severity"])
            self._raised[key].update(alarm, level, explained=bool(alarm.get("cause")), now=now)
        for key in before.keys() - alarms.keys():
            before[key].log_cleared()


@dataclass
class _LoggedAlarm:
    """The log state of a raised alarm.

    :ivar due: when it is written, boot time in s.
    :ivar level: at which it was written; 0: it was not.
    """

    due: float
    level: int = 0
    text: str = ""

    def update(self, alarm: AlarmStatus, level: int, explained: bool, now: float) -> None:
        if explained:
            self.due = now + OUTLIVE_DELAY_S
        elif level > self.level and now >= self.due:
            log.log(level, "%s %s", alarm["text"], alarm["remedy"])
            self.level = level
            self.text = alarm["text"]

    def log_cleared(self) -> None:
        if self.level:  # a logged alarm also gets its end logged
            log.log(min(self.level, logging.WARNING), "Cleared: %s", self.text)
