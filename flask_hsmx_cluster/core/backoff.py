"""The back-off of copies, logins, streams and restarts. Heartbeats, probes and lease renewals never back off."""

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from .health.snapshot import Snapshot

#: Callers ask at least every 5 s whether an attempt is due, so attempts are at most 30 s apart.
MAX_DELAY_S = 25.0
#: This limit keeps the delay from overflowing.
_MAX_DOUBLINGS = 32


def compute_delay_s(attempts: int, first_s: float, longest_s: float) -> float:
    """Return the delay after so many failed attempts in a row, for a caller that counts them itself."""
    return min(first_s * 2.0 ** min(attempts - 1, _MAX_DOUBLINGS), longest_s)


class Backoff:
    """Spaces the attempts of an operation that keeps failing: each doubles the delay before the next.

    Times are seconds on the boot clock.

    :ivar delay_s: the delay after the last attempt; 0 before the first.
    """

    def __init__(self, first_s: float, longest_s: float = MAX_DELAY_S) -> None:
        self._first_s = first_s
        self._longest_s = longest_s
        self._situation: object = None
        self._attempted_at = float("-inf")
        self.delay_s = 0.0

    def is_due(self, now: float) -> bool:
        """Return whether the next attempt is due."""
        return now >= self._attempted_at + self.delay_s

    def begin_attempt_if_due(self, now: float) -> bool:
        """Return whether the next attempt is due. If so, record it as begun."""
        if due := self.is_due(now):
            self.record_attempt(now)
        return due

    def record_attempt(self, now: float) -> None:
        """Count an attempt, and begin the delay before the next."""
        self._attempted_at = now
        self.delay_s = min(max(self._first_s, 2 * self.delay_s), self._longest_s)

    def reset(self) -> None:
        """Start afresh: the next attempt is due at once."""
        self.delay_s = 0.0

    def reset_if_changed(self, situation: object) -> None:
        """Start afresh if ``situation`` differs from that of the last call."""
        if situation != self._situation:
            self._situation = situation
            self.reset()


def describe_situation(snapshot: Snapshot) -> str:
    """Return both roles and the state of each link. When one of them changes, a failed attempt may succeed."""
    peer = snapshot["peer"]
    roles = snapshot["node"]["role"], peer["role"] if peer else ""
    return " ".join([*roles, *(path["state"] for path in snapshot["paths"])])
