"""On the active gateway: measures how far the peer is behind. From that, the agent chooses the commit mode.

A thread of the replicator process polls this. The *follower* is the passive gateway. Commits become synchronous only
once it has caught up, and :mod:`.throttle` slows writers down until it does.
"""

import logging
import time
from collections.abc import Callable
from typing import Final

from ...core.rpc.worker_api import FollowerReport
from ..config import ReplicatorConfig
from ..postgres.connections import Connection
from ..postgres.names import FOLLOWS, SUBSCRIPTION
from ..streams import subscriptions
from . import timelines, write_fence
from .throttle import WriteThrottle

log = logging.getLogger(__name__)
#: Throttling expires unless it is renewed within this many seconds.
THROTTLE_LEASE_S: Final = 1.0
# WAL that ends at a page boundary may end inside a record, which the peer cannot confirm. The last column then makes
# this query a transaction whose commit flushes the rest.
_FOLLOWER_QUERY: Final = b"""
SELECT pg_current_wal_lsn()::text, s.confirmed_flush_lsn <= pg_current_wal_insert_lsn() AND CASE
           WHEN current_setting('synchronous_standby_names') = '' THEN %s::pg_lsn <= r.replay_lsn
               AND EXISTS (SELECT FROM pg_stat_activity WHERE application_name = %s)
           ELSE %s::pg_lsn <= s.confirmed_flush_lsn END,
       (SELECT joined_system FROM hsmx_cluster.node),
       (pg_current_wal_lsn() - '0/0')::bigint,
       CASE current_setting('synchronous_standby_names') WHEN '' THEN (r.replay_lsn - '0/0')::bigint END,
       current_setting('synchronous_standby_names'),
       pg_postmaster_start_time(), greatest(s.confirmed_flush_lsn, r.replay_lsn)::text,
       CASE WHEN s.active AND mod(pg_current_wal_lsn() - '0/0', 8192) = 0 THEN pg_current_xact_id() END
FROM pg_replication_slots s LEFT JOIN pg_stat_replication r ON r.pid = s.active_pid
WHERE s.slot_name = %s
"""
_JOINED: Final = b"UPDATE hsmx_cluster.node SET joined_system = %s, fork_lsn = NULL, fork_bulk_lsn = NULL"
#: The report if the peer has no slot here, or if its state cannot be read.
NO_FOLLOWER: Final = FollowerReport(
    streaming=False, caught_up=False, filled=True, lag_bytes=0, kept_bytes=0, wal_status="", brake_ms=0
)


def read_follower_state(connection: Connection, slot: str) -> FollowerReport:
    """Return whether the peer streams, how much WAL it has not confirmed, and how much its slot retains.

    :meth:`FollowerMonitor.poll` completes the report.

    :param slot: the peer's replication slot on this gateway.
    """
    row = connection.execute(
        b"""SELECT coalesce(r.state = 'streaming', false),
                   coalesce(pg_current_wal_lsn() - s.confirmed_flush_lsn, 0)::bigint,
                   coalesce(pg_current_wal_lsn() - s.restart_lsn, 0)::bigint, coalesce(s.wal_status, 'lost')
            FROM pg_replication_slots s
            LEFT JOIN pg_stat_replication r ON r.pid = s.active_pid AND r.application_name = %s
            WHERE s.slot_name = %s""",
        (SUBSCRIPTION, slot),
        prepare=True,
    ).fetchone()
    streaming, lag_bytes, kept_bytes, status = row or (False, 0, 0, "")
    return {
        **NO_FOLLOWER,
        "streaming": streaming,
        "lag_bytes": lag_bytes,
        "kept_bytes": kept_bytes,
        "wal_status": status,
    }


class FollowerMonitor:
    """Monitors the peer's replication on the active gateway, and throttles writers while it lags.

    :param connection: returns the present thread's connection to this gateway's database.
    :param setup: returns the replicator's configuration.
    :param notice_name: called with the effective synchronous standby name.
    :param note_received: called with the position up to which the peer has this database's WAL.
    """

    def __init__(
        self,
        connection: Callable[[], Connection],
        setup: Callable[[], ReplicatorConfig],
        notice_name: Callable[[str], None],
        note_received: Callable[[timelines.RunPosition], None],
    ) -> None:
        self._notice_name = notice_name
        self._note_received = note_received
        self._connection = connection
        self._setup = setup
        self._previous_lsn = "0/0"
        self._throttle = WriteThrottle()
        self._throttled_ms: int | None = None  #: the delay last set in the database

    def poll(self) -> FollowerReport:
        """Return the peer's replication state.

        ``filled`` means that the peer's initial copy is complete. ``brake_ms`` is the current delay per transaction.
        ``caught_up`` means that the peer has flushed all writes up to the previous call. With asynchronous commits,
        applying those writes is enough if the peer has passed the check of :class:`.ApplyFlushController`
        and is not ahead of our WAL.
        """
        connection = self._connection()
        setup = self._setup()
        slot = subscriptions.get_slot_name(SUBSCRIPTION, setup.peer_id)
        replica = read_follower_state(connection, slot)
        row = connection.execute(
            _FOLLOWER_QUERY, (self._previous_lsn, FOLLOWS, self._previous_lsn, slot), prepare=True
        ).fetchone()
        seen_lsn, follows, joined, written, applied, standby, *rest = row or ("0/0", False, None, 0, None, "")
        if row:
            self._notice_name(standby)
        # Commits may wait for the peer only once this database has recorded the peer's initial copy.
        # Without that record, a crash could lead to this gateway's writes being overwritten, not quarantined.
        caught_up = bool(replica["streaming"] and follows and joined)
        if replica["streaming"] and joined:
            self._note_received(timelines.RunPosition(*rest[:2]))
        system = setup.peer.system if setup.peer is not None else ""
        if replica["streaming"] and row and system and joined != system:
            # WAL positions of a replaced peer database are meaningless here.
            connection.execute(_JOINED, (system,), prepare=True)
        self._previous_lsn = seen_lsn
        brake_ms = self._apply_throttle(connection, written, applied if setup.synchronous else None)
        return {**replica, "caught_up": caught_up, "filled": bool(row is None or joined), "brake_ms": brake_ms}

    def _apply_throttle(self, connection: Connection, written: int, applied: int | None) -> int:
        ms = self._throttle.update(time.monotonic(), written, applied)
        if ms or ms != self._throttled_ms:
            write_fence.throttle_writes(connection, ms, time.clock_gettime(time.CLOCK_BOOTTIME) + THROTTLE_LEASE_S)
        if bool(ms) != bool(self._throttled_ms):
            log.info("Writes are throttled until the other gateway has caught up" if ms else "Throttling has ended")
        self._throttled_ms = ms
        return ms
