"""Detects subscriptions that are stuck on the passive gateway, and makes their retries back off.

:mod:`..in_replicator.follower` polls this, and starts a resync when one is due.
"""

from collections.abc import Iterable
from contextlib import suppress
from dataclasses import dataclass
from typing import Final

from ...core.backoff import Backoff
from ...errors import ClusterError
from ..postgres.connections import Connection, reload_configuration
from ..prepare.prepare import change_settings
from ..prepare.requirements import FIRST_WORKER_DELAY_S, WORKER_RETRY
from ..streams.subscriptions import SubscriptionState

#: An apply worker counts as stalled after this many errors at one WAL position. Fewer may be lost connections.
STALL_ERRORS: Final = 3
#: The first delay between resyncs that do not resolve a stall, in seconds.
FIRST_RESYNC_DELAY_S: Final = 10.0
#: Each resync makes the active gateway decode the whole backlog. The next waits this multiple of its duration.
RESYNC_REST_FACTOR: Final = 4
#: Replication counts as stopped after this many seconds of failures, and as running after as many without one.
STOPPED_AFTER_S: Final = 3.0


@dataclass
class _StreamPosition:
    """The WAL position of a subscription, and the error count that it had on reaching that position."""

    lsn: str
    errors: int
    resyncs: Backoff


class ApplyStallDetector:
    """Detects replication workers that keep failing or don't start, and makes PostgreSQL's retries back off.

    Some valid changes cannot be applied, such as a TRUNCATE that cascades to a table of another stream. A resync then
    copies the resulting rows from a snapshot.

    :ivar stall: ``failing`` if the workers report errors, ``missing`` if one is just not running, or empty.
    """

    def __init__(self) -> None:
        self.stall = ""
        self.retries = Backoff(FIRST_WORKER_DELAY_S)
        self._setting_changes = Backoff(FIRST_WORKER_DELAY_S)
        self._before: dict[str, SubscriptionState] = {}
        self._failing_since = self._failing_until = self._errors_until = self._rests_until = float("-inf")
        self._positions: dict[str, _StreamPosition] = {}
        self._due: dict[str, int] = {}

    def observe(self, streams: Iterable[SubscriptionState], now: float) -> bool:
        """Return whether a stalled subscription needs a resync. Call this about once a second.

        :param now: the current time, in seconds on the boot clock.
        """
        enabled = {stream.name: stream for stream in streams if stream.enabled}
        if now >= self._failing_until or not enabled:
            self.stall = ""
            self.retries.reset()
            self._failing_since = self._failing_until = now
        self._due = {}
        for name, stream in enabled.items():
            self._record_failures(stream, self._before.get(name, stream), now)
            at = self._positions.get(name)
            if at is None or at.lsn != stream.origin_lsn or at.errors > stream.apply_errors:
                self._positions[name] = _StreamPosition(
                    stream.origin_lsn, stream.apply_errors, Backoff(FIRST_RESYNC_DELAY_S)
                )
            elif (
                stream.apply_errors - at.errors >= STALL_ERRORS and at.resyncs.is_due(now) and now >= self._rests_until
            ):
                self._due[name] = stream.apply_errors
        self._before = enabled
        return bool(self._due)

    def _record_failures(self, stream: SubscriptionState, before: SubscriptionState, now: float) -> None:
        until = now + STOPPED_AFTER_S
        if stream.error_count > before.error_count:
            self._errors_until = until + 2 * self.retries.delay_s
            if stream.apply_errors == before.apply_errors:  # a table's copy fails, which shows only at each retry
                until = self._errors_until
            elif stream.origin_lsn != before.origin_lsn and not self.stall:  # it has got over its former errors
                self._failing_since = now
        elif stream.worker_pid is not None:
            return
        self._failing_until = max(self._failing_until, until)
        if now - self._failing_since >= STOPPED_AFTER_S:
            self.stall = "failing" if now < self._errors_until else "missing"
            self.retries.begin_attempt_if_due(now)

    def retry_now(self) -> None:
        """Let the back-offs start afresh."""
        self.retries.reset()
        self._rests_until = float("-inf")
        for position in self._positions.values():
            position.resyncs.reset()

    def pace_workers(self, connection: Connection, present_ms: int, now: float) -> None:
        """Set ``wal_retrieve_retry_interval`` to the current back-off, because each failed worker fills the log."""
        wanted = f"{self.retries.delay_s:.0f}s" if self.retries.delay_s else WORKER_RETRY.value
        self._setting_changes.reset_if_changed((wanted, present_ms))
        differs = present_ms // 1000 != self.retries.delay_s
        if differs and self._setting_changes.begin_attempt_if_due(now):
            with suppress(ClusterError):  # the audit reports a server that cannot be configured
                change_settings(connection, {WORKER_RETRY.name: wanted})
                reload_configuration(connection)

    def take_streams_due_for_resync(self, now: float) -> frozenset[str]:
        """Return the stalled subscriptions whose resync is due, and record a resync attempt for each."""
        due = self._due
        self._due = {}
        for name, errors in due.items():
            at = self._positions[name]
            at.errors = errors - STALL_ERRORS + 1  # one more error shows that the stall lasts
            at.resyncs.begin_attempt_if_due(now)
        return frozenset(due)

    def record_failed_resync(self, took_s: float, now: float) -> None:
        """Record that a resync has just ended without resolving the stall."""
        self._rests_until = now + RESYNC_REST_FACTOR * took_s
        self._failing_until = max(self._failing_until, now + STOPPED_AFTER_S)
