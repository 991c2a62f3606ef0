"""Measures the lag of each stream (a subscription with its slot) in seconds, for :mod:`..in_agent.stream_health`.

The active gateway's replicator samples its WAL position at each poll. A stream counts as delivered up to the time of
the newest sample that the peer's apply worker has confirmed. The worker reports every second, also on an idle pair, but
only between transactions. So the lag grows if it waits for a lock, fails or is frozen.
"""

from collections import deque
from typing import Final

from ...core.linux.clock import boot_time_s
from ...errors import Finding
from ..api import OutgoingStreamsStatus, StreamDeliveryStatus
from ..config import ReplicatorConfig
from ..postgres.connections import Connection
from ..storage import publication_checks
from ..streams import subscriptions

#: How often third-party publications are checked, in seconds.
CATALOG_INTERVAL_S: Final = 5.0
#: Number of WAL positions that are remembered. A stream that lags behind all of them counts as not moving.
MAX_POSITIONS: Final = 60
#: After this many seconds without a report from an apply worker, an empty commit provokes one. The worker times its
#: reports by the wall clock, which may have been set back.
PROMPT_AFTER_S: Final = 2.5
#: Selects the flushed WAL position, and for each usable slot the confirmed position and the last report.
_POSITIONS: Final = b"""
SELECT (pg_current_wal_flush_lsn() - '0/0')::bigint, s.slot_name::text, (s.confirmed_flush_lsn - '0/0')::bigint,
       (r.write_lsn - '0/0')::bigint, r.reply_time
FROM (SELECT) AS always
LEFT JOIN pg_replication_slots s ON s.slot_name = ANY(%s) AND s.wal_status <> 'lost'
    AND s.confirmed_flush_lsn IS NOT NULL
LEFT JOIN pg_stat_replication r ON r.pid = s.active_pid
"""


class StreamMonitor:
    """Reports how far the peer has read each replication stream, and whether the publications and slots are intact."""

    def __init__(self) -> None:
        self._positions: deque[tuple[float, int]] = deque(maxlen=MAX_POSITIONS)
        self._reports: dict[str, tuple[object, float]] = {}  # by slot: the last report, and when it was first seen
        self._deliveries: list[StreamDeliveryStatus] = []
        self._findings: list[Finding] = []
        self._catalog_checked_at = float("-inf")

    def poll(
        self, connection: Connection, setup: ReplicatorConfig, writable: bool, tables_digest: int = 0
    ) -> OutgoingStreamsStatus:
        """Observe the streams. Call about once a second."""
        now = boot_time_s()
        slots = {
            name: subscriptions.get_slot_name(name, setup.peer_id)
            for name in subscriptions.list_subscription_names(setup.scope)
        }
        rows = connection.execute(_POSITIONS, (list(slots.values()),), prepare=True).fetchall()
        flushed = rows[0][0]
        positions = {}
        for _, slot, confirmed, reported, sent_at in rows:
            if slot not in self._reports or self._reports[slot][0] != sent_at:
                self._reports[slot] = sent_at, now
            heard_at = self._reports[slot][1]
            positions[slot] = confirmed, reported, heard_at
            if writable and reported is not None and now - heard_at >= PROMPT_AFTER_S:
                connection.execute(b"SELECT pg_current_xact_id()")
        # The recorded positions are invalid if this gateway is no longer writable, or if its server was restored.
        if not writable or (self._positions and flushed < self._positions[-1][1]):
            self._positions.clear()
        if writable:
            self._positions.append((now, flushed))
        self._deliveries = [self._measure_stream_lag(name, positions.get(slot)) for name, slot in slots.items()]
        if now - self._catalog_checked_at >= CATALOG_INTERVAL_S:
            self._catalog_checked_at = now
            self._findings = list(publication_checks.check_foreign_publications(connection))
        return {
            "observed_at": now,
            "writable": writable,
            "deliveries": self._deliveries,
            "altered": list(publication_checks.find_altered_publications(connection)),
            "findings": [finding.as_dict() for finding in self._findings],
            "tables_digest": tables_digest,
        }

    def _measure_stream_lag(
        self, subscription: str, slot: tuple[int, int | None, float] | None
    ) -> StreamDeliveryStatus:
        """Measure a stream's lag by comparing recorded WAL positions with those that the peer has confirmed."""
        if slot is None:
            return StreamDeliveryStatus(
                subscription=subscription, has_slot=False, connected=False, delivered_at=None, lag_s=0.0, lag_bytes=0
            )
        confirmed, reported, heard_at = slot
        reached = confirmed if reported is None else reported
        pending = [(at, position) for at, position in self._positions if position > reached or at > heard_at]
        delivered = [at for at, _ in self._positions if reported is not None and (not pending or at < pending[0][0])]
        return {
            "subscription": subscription,
            "has_slot": True,
            "connected": reported is not None,
            "delivered_at": max(delivered, default=None),
            "lag_s": pending[-1][0] - pending[0][0] if pending else 0.0,
            "lag_bytes": max(0, pending[-1][1] - reached) if pending else 0,
        }

    @property
    def lag_bytes(self) -> int:
        """The lag of the stream that was furthest behind at the last poll."""
        return max((delivery["lag_bytes"] for delivery in self._deliveries), default=0)
