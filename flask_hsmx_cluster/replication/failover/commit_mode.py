"""Synchronous or asynchronous commit: replication lag, flushing, and write throttling.

Only the active gateway sets a synchronous standby name, and only while the peer keeps up. Without a standby every
commit would wait forever, and PostgreSQL reports a cancelled wait as success.
"""

from __future__ import annotations

import logging
import select
import threading
import time
from collections.abc import Callable
from typing import Final

from psycopg import sql

from ...core.backoff import Backoff
from ...core.i18n.sentence import Sentence
from ...core.linux.clock import boot_time_s
from ...core.logs import FailureLog
from ...core.rpc.worker_api import FollowerReport
from ...errors import ClusterError
from ..config import ReplicatorConfig
from ..postgres.connections import Connection, fetch_first_value, translate_errors
from ..postgres.names import FOLLOWS, SUBSCRIPTION, WAITS
from ..streams import subscriptions
from . import timelines, write_fence

_NAMES = b"""SELECT coalesce((SELECT setting FROM pg_file_settings WHERE lower(name) = 'synchronous_standby_names'
    ORDER BY seqno DESC LIMIT 1), ''), current_setting('synchronous_standby_names')"""
log = logging.getLogger(__name__)
#: Seconds between polls of the peer's commit mode: first just after a notification from the peer, then otherwise.
FAST_POLL_INTERVAL_S = 0.05
SLOW_POLL_INTERVAL_S = 1.0
_FLUSHES = b"""SELECT subsynccommit = 'on' FROM pg_subscription JOIN pg_database d ON d.oid = subdbid
WHERE d.datname = current_database() AND subname = %s AND subenabled"""
_PEER_MODE = b"""SELECT current_setting('synchronous_standby_names') = %s,
    (SELECT count(*) FROM pg_replication_slots WHERE slot_name = ANY(%s) AND wal_status <> 'lost')"""
#: Throttling aims to reduce the peer's replication lag steadily to zero within this many seconds.
CATCH_UP_TARGET_S: Final = 5.0
#: Maximum delay of each transaction, in milliseconds.
MAX_DELAY_MS: Final = 50
#: Throttling ends if the lag reaches no new minimum for this many seconds, because throttling is not helping.
THROTTLE_TIMEOUT_S: Final = 30.0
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
_FLUSH_APPLIED: Final = b"SELECT pg_replication_origin_progress(roname, true) FROM pg_replication_origin"
_JOINED: Final = b"UPDATE hsmx_cluster.node SET joined_system = %s, fork_lsn = NULL, fork_bulk_lsn = NULL"
#: The report if the peer has no slot here, or if its state cannot be read.
NO_FOLLOWER: Final = FollowerReport(
    streaming=False, caught_up=False, filled=True, lag_bytes=0, kept_bytes=0, wal_status="", brake_ms=0
)


def read_standby_names(connection: Connection) -> tuple[str, str]:
    """Return the synchronous standby name from the configuration files, and the one in effect in this session."""
    [(configured, in_force)] = connection.execute(_NAMES, prepare=True).fetchall()
    return configured, in_force


def read_configured_standby_name(connection: Connection) -> str:
    """Return the synchronous standby name that was set last, or "" for asynchronous commits.

    The name is read from the configuration file, because a session shows the old value for some milliseconds.
    """
    return read_standby_names(connection)[0]


def set_standby_name(connection: Connection, standby: str) -> None:
    """Set ``synchronous_standby_names``. An empty string releases every waiting commit.

    The setting usually takes effect within 6 to 17 ms, which :mod:`.commit_control` verifies.
    """
    configured, in_force = read_standby_names(connection)
    if configured == in_force == standby:
        return
    # An empty name is always written, because a syntax error in the configuration can hide the current name.
    if configured != standby or not configured:
        connection.execute(sql.SQL("ALTER SYSTEM SET synchronous_standby_names = {}").format(sql.Literal(standby)))
    connection.execute(b"SELECT pg_reload_conf()")
    if standby == SUBSCRIPTION:
        # Tells the peer that commits now wait for it.
        connection.execute(sql.SQL("NOTIFY {}").format(sql.Identifier(WAITS)))


def request_peer_flush(connection: Connection) -> None:
    """Ask the peer to flush what it has applied. While commits wait, each of them does that anyway."""
    connection.execute("SELECT pg_notify(%s, '') WHERE current_setting('synchronous_standby_names') = ''", (WAITS,))


def follower(connection: Connection, slot: str) -> FollowerReport:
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


class ApplyFlushController:
    """A thread that makes the apply worker flush each commit only while the peer's commits are synchronous.

    A worker that flushes each commit is too slow to catch up with busy clients. Without flushing it is six times as
    fast.

    On each new connection the thread first checks that neither database was reverted to older data. Commits become
    synchronous only after that check.

    The thread also disables the subscriptions when one of their slots is lost, because only a rejoin can repair that.

    :param slots: the names of the slots on the peer from which the subscriptions read.
    :param open_own: opens a connection to this gateway's database.
    :param open_peer: opens a connection to the active gateway's database.
    :param peer_id: returns the active gateway's node id.
    """

    def __init__(
        self,
        open_own: Callable[[], Connection],
        open_peer: Callable[[], Connection],
        slots: Callable[[], list[str]],
        peer_id: Callable[[], str],
    ) -> None:
        self._open_own = open_own
        self._open_peer = open_peer
        self._slots = slots
        self._peer_id = peer_id
        self._thread = threading.Thread()
        self.logins = Backoff(SLOW_POLL_INTERVAL_S)
        self._diverged = FailureLog(log, "This gateway's data continues the active gateway's again")

    def ensure_running(self, restart: bool = False) -> None:
        """Start the thread unless it is running, or its failed starts back off.

        :param restart: replace a running thread, which may hang on a connection from before the peer's absence.
        """
        if restart or (not self._thread.is_alive() and self.logins.begin_attempt_if_due(boot_time_s())):
            self._thread = threading.Thread(target=self._run, name="flush control", daemon=True)
            self._thread.start()

    def _run(self) -> None:
        try:
            with (
                translate_errors(Sentence("The other gateway's commit mode cannot be read")),
                self._open_own() as own,
                self._open_peer() as peer,
            ):
                if self._check_no_database_reverted(own, peer):
                    self.logins.reset()
                    self._match_flushing_to_peer_commit_mode(own, peer)
        except ClusterError as error:
            log.debug("%s", error.message)

    def _check_no_database_reverted(self, own: Connection, peer: Connection) -> bool:
        """Check that neither database was reverted to older data.

        Otherwise disable the subscriptions until a rejoin.
        """
        timelines.record_start_lsn(own)
        streams = subscriptions.read_subscription_states(own)
        begun = timelines.has_server_run_number(peer)
        reasons = [
            timelines.detect_reverted_publisher(
                peer, self._peer_id(), stream.origin_lsn, own, stream.name == SUBSCRIPTION
            )
            for stream in streams
        ]
        peer_went_back = next(filter(None, reasons), "")
        own_went_back = timelines.detect_reverted_passive_gateway(own, peer)
        if peer_went_back:
            self._diverged.failed(f"The active gateway went back in time: {peer_went_back}")
            subscriptions.disable(own)
        if own_went_back:
            self._diverged.failed(f"This gateway went back in time: {own_went_back}")
            subscriptions.pause(own)
        if peer_went_back or own_went_back:
            return False
        if not begun:  # the peer's server has just started, and has not recorded its WAL position yet
            return False
        peer.execute(sql.SQL("SET application_name = {}").format(sql.Literal(FOLLOWS)))
        return bool(streams)

    def _match_flushing_to_peer_commit_mode(self, own: Connection, peer: Connection) -> None:
        before = False
        notified_at = -SLOW_POLL_INTERVAL_S

        def on_peer_notification(_: object) -> None:
            nonlocal notified_at
            notified_at = time.monotonic()

        peer.add_notify_handler(on_peer_notification)
        peer.execute(sql.SQL("LISTEN {}").format(sql.Identifier(WAITS)))
        while self._thread is threading.current_thread():
            flushes = fetch_first_value(own, _FLUSHES.decode(), SUBSCRIPTION)
            if flushes is None:
                return
            timelines.record_wal_position_on_peer(own, peer)
            slots = self._slots()
            [(waits, kept)] = peer.execute(_PEER_MODE, (SUBSCRIPTION, slots), prepare=True).fetchall()
            if kept < len(slots):
                self._diverged.failed("The other gateway no longer has the changes that this gateway needs")
                subscriptions.pause(own)
                return
            self._diverged.over()
            # Flushing is turned off one poll late, so that it does not delay our promotion during a handover.
            if waits != flushes and (waits or not before):
                set_apply_flushing(own, waits)
            before = waits
            if not waits and time.monotonic() - notified_at < SLOW_POLL_INTERVAL_S:
                own.execute(_FLUSH_APPLIED)
                time.sleep(FAST_POLL_INTERVAL_S)  # the peer hands over, or its standby name takes effect shortly
            else:
                select.select([peer], [], [], SLOW_POLL_INTERVAL_S)


def set_apply_flushing(own: Connection, on: bool) -> None:
    """Turn the apply worker's flush after each commit on or off, and flush what it has already applied."""
    with own.transaction():
        own.execute(f"SET LOCAL synchronous_commit = {'local' if on else 'off'}".encode())
        subscriptions.alter(own, SUBSCRIPTION, "SET (synchronous_commit = {})", "on" if on else "off")


class WriteThrottle:
    """Computes the delay per transaction that lets a lagging peer catch up during asynchronous commits.

    The delay doubles while the lag shrinks too slowly to reach zero within ``CATCH_UP_TARGET_S``, and halves otherwise.
    A busy peer reports its position late, so the delay may be slightly too high.
    """

    def __init__(self) -> None:
        self.ms = 0
        self._written: int | None = None
        self._first = self._low = 0
        self._began: float | None = None
        self._low_at = 0.0

    def update(self, at: float, written: int, applied: int | None) -> int:
        """Return the delay to add to each transaction until the next update, in milliseconds.

        :param at: the current time, in seconds on the monotonic clock.
        :param written: this gateway's current WAL position, in bytes.
        :param applied: the WAL position that the peer has applied. None turns throttling off.
        """
        before = self._written
        self._written = written
        if applied is None or before is None or applied >= before:  # the peer has all writes up to the previous poll
            self._began = None
            self.ms = 0
            return 0
        left = written - applied
        if self._began is None:
            self._began = at
            self._first = left
            self._low = left
            self._low_at = at
            return 0
        if left < self._low:
            self._low = left
            self._low_at = at
        if at - self._low_at > THROTTLE_TIMEOUT_S:
            self.ms = 0
        elif left > self._first * (1 - (at - self._began) / CATCH_UP_TARGET_S):
            self.ms = min(max(1, self.ms * 2), MAX_DELAY_MS)
        else:
            self.ms //= 2
        return self.ms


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
        applying those writes is enough if the peer has passed the check of :class:`ApplyFlushController`
        and is not ahead of
        our WAL.
        """
        connection = self._connection()
        setup = self._setup()
        slot = subscriptions.get_slot_name(SUBSCRIPTION, setup.peer_id)
        replica = follower(connection, slot)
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
