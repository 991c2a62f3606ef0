"""This gateway's health faults, with their grace and recovery periods, and a back-off for repeated failovers.

:mod:`.core` records each check's result here. Heartbeats carry the faults to the peer, and :mod:`.fault_rules` decides
whether they move the role.
"""

from collections.abc import Collection
from dataclasses import dataclass, field

from .model import NEVER, Cause, CauseKind

#: A failed check counts as repaired only after this many seconds (hard case ``health_flapping``).
RECOVERY_PERIOD_S = 5.0
#: Every upgrade restarts PostgreSQL, so only an outage of this many seconds causes a failover.
DATABASE_GRACE_S = 10.0
#: Reference addresses are hosts that the operator has named, and that a connected gateway should reach.
#: Each gateway probes them once a second, so one notices a common fault earlier than the other.
REFERENCE_GRACE_S = 3.0
_GRACE_S = {CauseKind.DATABASE: DATABASE_GRACE_S, CauseKind.NO_REFERENCE: REFERENCE_GRACE_S}
#: The faults that repeated checks find. The kernel reports the others, and their end counts at once.
_CHECKED = frozenset({*_GRACE_S, CauseKind.DISK, CauseKind.SERVICE, CauseKind.REFUSED})
#: The minimum seconds between two failovers for a failed check. The wait doubles each time, up to the maximum.
MIN_FAILOVER_INTERVAL_S = 60.0
MAX_FAILOVER_INTERVAL_S = 3600.0


@dataclass
class Health:
    """The current health faults of this gateway."""

    causes: set[Cause] = field(default_factory=set)
    _good_since: dict[Cause, float] = field(default_factory=dict)
    _bad_since: dict[Cause, float] = field(default_factory=dict)
    _without_grace: set[Cause] = field(default_factory=set)

    def report(self, cause: Cause, bad: bool, now: float, has_grace: bool = True) -> None:
        """Record a check's present result."""
        if bad:
            # A flapping check counts as continuously bad.
            self._bad_since[cause] = min(now, self._bad_since.get(cause, now)) if cause in self.causes else now
            if not has_grace:
                self._without_grace.add(cause)
            elif cause not in self.causes:
                self._without_grace.discard(cause)
            self.causes.add(cause)
            self._good_since.pop(cause, None)
        elif cause in self.causes:
            good_since = self._good_since.setdefault(cause, now)
            if cause.kind not in _CHECKED or good_since <= now - RECOVERY_PERIOD_S:
                self.causes.discard(cause)
                del self._good_since[cause]

    def present(self) -> set[Cause]:
        """Return the faults that exist right now. ``causes`` also has those that are in their recovery period."""
        return self.causes - self._good_since.keys()

    def measure_age_s(self, cause: Cause, now: float) -> float:
        """Return for how long a fault has lasted. That includes the time for which its first check has waited."""
        return now - self._bad_since.get(cause, now) if cause in self.causes else 0.0

    def lasting(self, now: float) -> frozenset[Cause]:
        """Return the faults that may cause a failover: they are there now, and their grace period is over."""
        return frozenset(
            cause
            for cause in self.present()
            if cause in self._without_grace or now - self._bad_since.get(cause, -NEVER) >= _GRACE_S.get(cause.kind, 0.0)
        )

    def forget(self, kinds: Collection[CauseKind]) -> None:
        """Drop the faults of these kinds. Faults that still exist will be reported again."""
        for cause in [cause for cause in self.causes if cause.kind in kinds]:
            self.causes.discard(cause)
            self._good_since.pop(cause, None)


@dataclass
class FailoverDamping:
    """Limits the rate of failovers. The wait after each doubles, and starts afresh after a quiet hour."""

    first_wait_s: float = MIN_FAILOVER_INTERVAL_S
    wait_s: float = 0.0
    not_before: float = -NEVER

    def record_failover(self, now: float) -> None:
        if now - self.not_before > MAX_FAILOVER_INTERVAL_S:
            self.wait_s = 0.0
        self.wait_s = min(max(self.first_wait_s, self.wait_s * 2), MAX_FAILOVER_INTERVAL_S)
        self.not_before = now + self.wait_s

    def release(self) -> None:
        """Allow the next failover at once, and start the back-off afresh."""
        self.not_before = -NEVER

    def allows(self, now: float) -> bool:
        return now >= self.not_before
