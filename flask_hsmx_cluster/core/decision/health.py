"""Health and failover damping. A fault counts at once, a recovery after a delay (hard case ``health_flapping``)."""

from __future__ import annotations

from collections.abc import Collection
from dataclasses import dataclass, field

from .model import WEIGHTS, Cause, CauseKind

#: A fault counts as ended only after it has been absent for this many seconds.
RECOVERY_PERIOD_S = 5.0
#: Every upgrade restarts PostgreSQL, so only an outage of this many seconds causes a failover.
DATABASE_GRACE_S = 10.0
#: The minimum seconds between two health failovers; the wait doubles with each failover, up to the maximum.
MIN_FAILOVER_INTERVAL_S = 60.0
MAX_FAILOVER_INTERVAL_S = 3600.0


@dataclass
class Health:
    """The current health faults of this gateway."""

    causes: set[Cause] = field(default_factory=set)
    _good_since: dict[Cause, float] = field(default_factory=dict)
    _bad_since: dict[Cause, float] = field(default_factory=dict)

    def report(self, cause: Cause, bad: bool, now: float) -> None:
        """Record a check's present result."""
        if bad:
            if cause not in self.causes:  # a flapping check counts as continuously bad
                self._bad_since[cause] = now
            self.causes.add(cause)
            self._good_since.pop(cause, None)
        elif cause in self.causes and self._good_since.setdefault(cause, now) <= now - RECOVERY_PERIOD_S:
            self.causes.discard(cause)
            self._good_since.pop(cause)

    def is_recovering(self, cause: Cause) -> bool:
        """Return whether a fault has ended, but still counts because its recovery period is not over."""
        return cause in self._good_since

    def faults_of_possible_database_restart(self, now: float) -> frozenset[Cause]:
        """Return the database fault if it may be just a restart: the database has only just stopped, or is back."""
        cause = Cause(CauseKind.DATABASE)
        lately = now - self._bad_since.get(cause, float("-inf")) < DATABASE_GRACE_S
        return frozenset({cause} & self.causes if lately or self.is_recovering(cause) else ())

    def forget(self, kinds: Collection[CauseKind]) -> None:
        """Drop the faults of these kinds. Faults that still exist will be reported again."""
        for cause in [cause for cause in self.causes if cause.kind in kinds]:
            self.causes.discard(cause)
            self._good_since.pop(cause, None)


@dataclass
class FailoverDamping:
    """Limits the rate of failovers between two flapping gateways."""

    wait_s: float = 0.0
    not_before: float = float("-inf")
    _last: int = 0  #: severity of the last failover's fault; a more severe fault fails over without waiting
    #: Faults that the last failover may not have cured; they cause no failover until the active gateway loses them.
    uncured: frozenset[Cause] = frozenset()
    _uncured_until: float = float("-inf")

    def record_failover(self, now: float, causes: frozenset[Cause]) -> None:
        """Record a failover caused by faults. ``causes`` are the faults of the formerly active gateway."""
        if now - self.not_before > MAX_FAILOVER_INTERVAL_S:
            self.wait_s = 0.0
        self.wait_s = min(max(MIN_FAILOVER_INTERVAL_S, self.wait_s * 2), MAX_FAILOVER_INTERVAL_S)
        self.not_before = now + self.wait_s
        self._last = _max_weight(causes)
        self.uncured = faults_the_peer_may_share(causes)
        self._uncured_until = self.not_before if self.wait_s < MAX_FAILOVER_INTERVAL_S else float("inf")

    def release(self, causes: frozenset[Cause]) -> None:
        """Reset the damping after a manual failover. Faults that exist at that time do not move the role back."""
        self.wait_s = 0.0
        self.not_before = float("-inf")
        self.uncured = faults_the_peer_may_share(causes)
        self._uncured_until = float("inf")

    def faults_barred_from_failover(self, now: float) -> frozenset[Cause]:
        """Return the faults that must not cause a failover now.

        An address that does not answer on the network is tried on the peer again later, because guests have no gateway
        meanwhile. An address that both kernels refuse or both firewalls drop is a configuration error, which no
        failover cures.
        """
        if now < self._uncured_until:
            return self.uncured
        return frozenset(cause for cause in self.uncured if cause.kind is not CauseKind.UNSEEN)

    def allows(self, now: float, causes: Collection[Cause] = ()) -> bool:
        """Return whether these faults may cause a failover now."""
        return now >= self.not_before or _max_weight(causes) > self._last


def faults_the_peer_may_share(causes: frozenset[Cause]) -> frozenset[Cause]:
    """Return the faults that the network or the settings may cause, so that the peer may have them too.

    A failover may not help then, and must not be repeated back and forth.
    """
    kinds = (CauseKind.UNSEEN, CauseKind.REFUSED, CauseKind.UNREACHABLE)
    return frozenset(cause for cause in causes if cause.kind in kinds)


def _max_weight(causes: Collection[Cause]) -> int:
    """Return the weight of the most severe fault. One cable can cause several faults."""
    return max((WEIGHTS[cause.kind] for cause in causes), default=0)
