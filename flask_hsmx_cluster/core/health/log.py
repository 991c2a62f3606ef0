"""How events appear in the agent's log: ``WARNING`` and above is what a person should look at, once.

Events are stored as well; there they keep their severity.
"""

import logging
from collections.abc import Sequence

from ..decision import reasons
from .events import EventFacts

log = logging.getLogger(__name__)
#: These kinds of event report a condition that raises an alarm if it lasts.
EVENTS_WITH_ALARM = frozenset(
    {
        "clone",
        "conflict",
        "data_late",
        "data_stale",
        "degraded",
        "follow_failed",
        "foreign_machine",
        "guests_offline",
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


def log_event(
    kind: str, severity: str, text: str, evidence: Sequence[str] = (), facts: EventFacts | None = None
) -> None:
    """Write an event to the log. Events for the start and end of an alarm are left to :class:`.AlarmJournal`."""
    if not kind.startswith("alarm_"):
        log.log(
            get_event_level(kind, severity, facts or {}), "%s%s", text, f" [{'; '.join(evidence)}]" if evidence else ""
        )


def get_event_level(kind: str, severity: str, facts: EventFacts) -> int:
    """Return the :mod:`logging` level of an event."""
    if kind == "active":
        return logging.WARNING if facts.get("reason") == reasons.FAULT else logging.INFO
    return logging.INFO if kind in EVENTS_WITH_ALARM else get_log_level(severity)


def get_log_level(severity: str) -> int:
    return {"info": logging.INFO, "warning": logging.WARNING}.get(severity, logging.ERROR)
