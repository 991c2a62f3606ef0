"""Records which gateway wrote last, in case this one later starts alone."""

from dataclasses import replace
from datetime import UTC, datetime, timedelta
from typing import TYPE_CHECKING

from ..decision.model import NO_TERM, Position, Role
from ..health.data_freshness import JUST_JOINED, DataFreshness

if TYPE_CHECKING:
    from ..decision.core import Core
    from ..store.background_writer import StoreWriter

#: Interval of recording that this gateway is in sync, in seconds.
IN_SYNC_WRITE_INTERVAL_S = 60.0


#: Without a peer, there is nothing to compare.
UNSHARED = DataFreshness()


class FreshnessTracker:
    """Tracks how current this gateway's data is, and stores changes in the background."""

    def __init__(self, writer: StoreWriter) -> None:
        self._writer = writer
        self._written_at = 0.0
        self.known = DataFreshness()

    def load(self) -> DataFreshness:
        """Return the data freshness that was stored when the agent stopped."""
        self.known = self._writer.store.data_freshness()
        return self.known

    def tick(self, core: Core, degraded_since: float | None, now: float) -> None:
        """Store the freshness if it has changed.

        :param degraded_since: since when an active gateway confirms its writes alone, in seconds on the boot clock, or
            None.
        """
        freshness = compute_freshness(self.known, core, degraded_since, now, datetime.now(UTC))
        changed = replace(freshness, in_step_at="") != replace(self.known, in_step_at="")
        if changed or (freshness != self.known and now - self._written_at >= IN_SYNC_WRITE_INTERVAL_S):
            self.known = freshness
            self._written_at = now
            self._writer.submit_with_retry("standing", lambda: self._writer.store.save_data_freshness(freshness))


def compute_freshness(
    known: DataFreshness, core: Core, degraded_since: float | None, now: float, wall: datetime
) -> DataFreshness:
    """Return the current freshness, given the previous one."""
    if not core.plan.peer:
        return UNSHARED
    if core.newest.lacks_copy:
        return JUST_JOINED
    known = replace(known, lacks_copy=False, awaits_reboot=core.newest.awaits_reboot())
    if core.newest.writes_wait():  # a restarted agent goes on waiting if it finds ``behind`` without ``degraded_at``
        return replace(known, behind=known.behind or not known.degraded_at)
    if core.role is Role.ACTIVE:
        since = wall - timedelta(seconds=0 if degraded_since is None else now - degraded_since)
        is_alone = core.newest.position >= Position.ALONE
        degraded_at = (known.degraded_at or since.isoformat(timespec="seconds")) if is_alone else ""
        return DataFreshness(False, core.newest.behind, known.in_step_at if core.newest.behind else "", degraded_at)
    if core.newest.served is Position.SERVED:  # a handover has delivered what it wrote alone
        return replace(known, degraded_at="")
    if not core.peer_was_active or core.newest.served is not None:
        return known
    # A gateway that has just stepped down had all writes until this moment.
    in_step = not core.newest.behind or (not known.followed and core.term != NO_TERM)
    in_step_at = wall.isoformat(timespec="seconds") if in_step and core.plan.data else known.in_step_at
    return replace(known, followed=True, behind=core.newest.behind, in_step_at=in_step_at, degraded_at="")


def recall_position(known: DataFreshness) -> Position | None:
    """Return how this gateway last served; None if it has followed the peer since."""
    if known.followed:
        return None
    if not known.degraded_at:
        return Position.SERVED
    return Position.OVERRULING if known.behind else Position.ALONE


def convert_wall_time_to_boot_clock(wall: str, now: float) -> float | None:
    """Convert a wall-clock time to seconds on the boot clock, for display only. Return None without a valid time."""
    try:
        return now - max(0.0, (datetime.now(UTC) - datetime.fromisoformat(wall)).total_seconds())
    except ValueError, TypeError:
        return None
