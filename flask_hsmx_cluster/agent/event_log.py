"""How events and alarms appear in the agent's log: ``WARNING`` and above is what a person should look at, once.

Events are stored as well, and alarms are shown on the page; there they keep their severity.
"""

from __future__ import annotations

import logging
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any

from ..decision.active import GRANTED_WORDS
from ..decision.model import HandoverReason

log = logging.getLogger(__name__)
#: Events of which an alarm tells if they last: kinds.
ALARMED = frozenset({
    "clone", "conflict", "data_late", "data_stale", "degraded", "follow_failed", "foreign_machine", "hold", "peer_lost",
    "peer_stopped", "quarantined", "service_failed", "settings_conflict", "wait", "was_replaced",
})  # fmt: skip
#: Ends of the words about a gateway that became active as somebody wanted, or for the first time.
ORDINARY = (
    *(words for motive, words in GRANTED_WORDS.items() if motive is not HandoverReason.HEALTH),
    "this gateway has just created the cluster", "it is the only gateway of its cluster",
    "the agent was restarted and its lease is still valid",
)  # fmt: skip
#: Alarms of which nobody need do anything.
CALM = frozenset({"restart"})
#: An alarm is written when it has lasted this long, s; one that another explained, when it outlives that by this long.
LASTS_S, OUTLIVES_S = 4.0, 30.0


def event(kind: str, severity: str, text: str, evidence: Sequence[str] = ()) -> None:
    """Write an event to the log. Begin and end of an alarm are written by :class:`AlarmLog` only, with the remedy."""
    if not kind.startswith("alarm_"):
        log.log(event_level(kind, severity, text), "%s%s", text, f" [{'; '.join(evidence)}]" if evidence else "")


def event_level(kind: str, severity: str, text: str) -> int:
    """Return the :mod:`logging` level of an event."""
    if kind == "active":
        return logging.INFO if text.endswith(ORDINARY) else logging.WARNING
    return logging.INFO if kind in ALARMED else _level(severity)


def _level(severity: str) -> int:
    return {"info": logging.INFO, "warning": logging.WARNING}.get(severity, logging.ERROR)


class AlarmLog:
    """Writes to the log when an alarm begins, becomes critical and is over.

    What is over a moment later is not written, nor what another alarm explains: people read of each cause once.
    """

    def __init__(self) -> None:
        self._present: dict[str, _Present] = {}

    def look(self, found: Iterable[Mapping[str, Any]], now: float) -> None:
        """Take note of all alarms that there are, as the verb ``status`` shows them.

        :param now: boot time, s.
        """
        before, alarms = self._present, {one["key"]: one for one in found}
        self._present = {key: before.get(key) or _Present(now + LASTS_S) for key in alarms}
        for key, alarm in alarms.items():
            level = logging.INFO if key in CALM else _level(alarm["severity"])
            self._present[key].look(alarm, level, explained=_cause(key) in alarms, now=now)
        for key in before.keys() - alarms.keys():
            before[key].over()


@dataclass
class _Present:
    """An alarm that there is.

    :ivar due: when it is written, boot time in s.
    :ivar level: at which it was written; 0: it was not.
    """

    due: float
    level: int = 0
    text: str = ""

    def look(self, alarm: Mapping[str, Any], level: int, explained: bool, now: float) -> None:
        if explained:
            self.due = now + OUTLIVES_S
        elif level > self.level and now >= self.due:
            log.log(level, "%s %s", alarm["text"], alarm["remedy"])
            self.level, self.text = level, alarm["text"]

    def over(self) -> None:
        if self.level:  # whoever read of its begin reads of its end
            log.log(min(self.level, logging.WARNING), "Over: %s", self.text)


def _cause(key: str) -> str:
    """Return the key of the alarm that explains another one."""
    if key.startswith("path_"):
        return f"carrier_{key.removeprefix('path_').removesuffix(' (Ethernet)')}"
    return "peer" if key == "degraded" else ""
