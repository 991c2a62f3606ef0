"""Finds the user behind an event of the heartbeat loop, which runs in its own thread and knows no users."""

from ..decision import reasons
from ..decision.model import HandoverReason
from ..health.events import EventFacts
from ..linux.clock import boot_time_s
from ..rpc import user

#: Events are attributed to a user for this many seconds after the user's request.
EVENT_TIMEOUT_S = 15.0
#: An upgrade's failover may wait this many seconds for its checks.
UPGRADE_TIMEOUT_S = 30.0
_ROLES = ("active", "passive")
_REQUESTED = reasons.REQUESTED.code, reasons.get_code(reasons.GRANTED[HandoverReason.MAINTENANCE])
#: The kinds of events that each action of the heartbeat loop causes.
KINDS = {
    "failover": (*_ROLES, "handover_failed"),
    "maintenance": (*_ROLES, "handover_failed", "maintenance"),
    "take_over": ("active", "hold_ended", "data_wait_ended"),
    "restart": ("restart",),
}


class EventUserAttribution:
    """Remembers which user has just requested an action, so that the resulting events can name that user once."""

    def __init__(self) -> None:
        # Maps each expected kind of event to its user, its action and a deadline.
        self._expected: dict[str, tuple[str, str, float]] = {}
        self._upgrade_until = 0.0

    def expect(self, action: str) -> None:
        """Remember that the current user has requested an action, so that the resulting events can name that user."""
        for kind in KINDS.get(action, ()):
            self._expected[kind] = user.current(), action, boot_time_s() + EVENT_TIMEOUT_S

    def expect_upgrade(self) -> None:
        """Remember that the next requested failover to this gateway belongs to an upgrade."""
        self._upgrade_until = boot_time_s() + UPGRADE_TIMEOUT_S

    def mark_upgrade(self, kind: str, facts: EventFacts | None) -> EventFacts | None:
        """Return an event's facts, with ``upgrade`` for the expected takeover. Heartbeats don't carry that motive."""
        if kind != "active" or facts is None:
            return facts
        until, self._upgrade_until = self._upgrade_until, 0.0
        is_expected = facts.get("reason") == reasons.REQUESTED.code and boot_time_s() <= until
        return {**facts, "upgrade": True} if is_expected else facts

    def find_user(self, kind: str, facts: EventFacts) -> str:
        """Return the name of the user who caused an event. The result is empty if nobody did."""
        name, action, until = self._expected.pop(kind, ("", "", 0.0))
        if kind == "active":  # The requested failover is over. One that fails later is not this user's.
            self._expected.pop("handover_failed", None)
        # The event may have been caused by a fault just after the user's request was refused.
        by_fault = kind in _ROLES and action != "take_over" and facts.get("reason") not in _REQUESTED
        return user.current() or ("" if by_fault or boot_time_s() > until else name)
