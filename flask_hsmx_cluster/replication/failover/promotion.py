"""The SQL that promotes and demotes this gateway's database, for :mod:`..in_replicator.role`.

With logical replication both servers are primaries, so there is no ``pg_promote()``. A promotion disables the
subscriptions, records the fork point for the peer's rejoin, and grants the write lease (:mod:`.write_fence`). A
demotion revokes the lease, and ends the open write transactions.
"""

import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from weakref import WeakSet

import psycopg

from ...core.i18n.sentence import Sentence
from ...core.linux.clock import wait_until
from ..postgres.connections import Connection, fetch_first_value
from ..postgres.failures import DatabaseFailure, translate_errors
from ..postgres.names import FOLLOWING, NOBODY, REVERSAL, SUBSCRIPTION, SUBSCRIPTION_BULK
from ..scope.scope import Scope
from ..sequences.sequences import SharedSequences
from ..storage.schema import PROMOTION_LOCK, is_writable
from ..streams import slots, subscriptions, synced_tables
from . import commit_mode, write_fence
from .commit_probe import COMMIT_PROBE
from .condition import FINDINGS, UNPROVEN

#: Polling interval, in seconds.
POLL_INTERVAL_S = 0.001
#: Timeout for a terminated apply worker or session to exit, in seconds.
TERMINATE_TIMEOUT_S = 1.0

#: The lowest possible WAL position.
ZERO_LSN = "0/0"
# Records the fork point. Repeating a promotion in the same term changes nothing, unless rows were applied in between.
# If nothing was applied since an earlier promotion that was never completed, own_lsn stays: the peer still lacks that
# term's writes, so the slots must not skip them. greatest() keeps the fork point from moving back, because an
# interrupted rejoin leaves subscriptions without a position.
_REMEMBER_FORK = b"""UPDATE hsmx_cluster.node
SET term = %s, fork_lsn = greatest(fork_lsn, applied), fork_bulk_lsn = greatest(fork_bulk_lsn, bulk_applied),
    own_lsn = CASE WHEN fork_lsn > '0/0' AND fork_lsn >= applied AND fork_bulk_lsn >= bulk_applied
        AND own_lsn IS NOT NULL THEN own_lsn ELSE pg_current_wal_insert_lsn() END
FROM (VALUES (%s::pg_lsn, %s::pg_lsn)) AS reached (applied, bulk_applied)
WHERE term <> %s OR applied > coalesce(fork_lsn, '0/0') RETURNING own_lsn::text"""
_REMEMBER_TERM = b"UPDATE hsmx_cluster.node SET term = %s RETURNING coalesce(own_lsn, '0/0')::text"
#: Selects for each subscription the end of the last applied transaction. The position that its worker reports is no
#: substitute: it can advance past the LSN at which the peer has restarted, and the peer would then look restored from
#: older data.
_REACHED = b"""SELECT s.subname, coalesce(pg_replication_origin_progress('pg_' || s.oid, false), '0/0')::text
FROM pg_subscription s
WHERE subdbid = (SELECT oid FROM pg_database WHERE datname = current_database())
    AND s.subname IN ('hsmx_cluster', 'hsmx_cluster_bulk')"""
# The DO block hides ALTER from psycopg, which would discard all prepared statements.
_DISABLE = f"""DO $$ DECLARE name text; BEGIN
    PERFORM set_config('synchronous_commit', 'off', true);
    FOR name IN SELECT subname FROM pg_subscription JOIN pg_database d ON d.oid = subdbid
        WHERE d.datname = current_database() AND subname IN ('hsmx_cluster', 'hsmx_cluster_bulk') AND subenabled
    LOOP {subscriptions.TAKE_TURN};
        EXECUTE format('ALTER SUBSCRIPTION %I DISABLE', name);
    END LOOP;
END $$""".encode()
#: Selects the cluster's apply workers that are in a transaction.
#: The query avoids ``pg_stat_activity``, whose content depends on PostgreSQL's version and settings.
_APPLYING = b"""SELECT pid FROM pg_stat_subscription w JOIN pg_subscription s ON s.oid = w.subid
JOIN pg_database d ON d.oid = s.subdbid
WHERE datname = current_database() AND s.subname IN ('hsmx_cluster', 'hsmx_cluster_bulk')
AND pid IN (SELECT pid FROM pg_locks WHERE locktype = 'virtualxid')"""
_FOLLOWING = f"""SELECT pid FROM pg_stat_activity WHERE application_name IN ('{FOLLOWING}', '{REVERSAL}')
AND datname = current_database()""".encode()
_OBSTACLES = b"SELECT bool_or(copying), min(joined_system), EXISTS (" + _FOLLOWING + b") FROM hsmx_cluster.node"
_WRITERS = f"""SELECT pid FROM pg_stat_activity WHERE backend_type = 'client backend' AND backend_xid IS NOT NULL
AND datname = current_database() AND pid <> pg_backend_pid()
AND application_name NOT IN ('{COMMIT_PROBE}', '{REVERSAL}')""".encode()
_MARK = b"""INSERT INTO hsmx_cluster.sequence_position AS mark VALUES ('confirmed', 1)
ON CONFLICT (name) DO UPDATE SET last_value = mark.last_value + 1
RETURNING (pg_current_wal_insert_lsn() - '0/0')::bigint"""
#: Selects for each slot the WAL position that the peer has confirmed, and the position that it has applied.
#: With asynchronous commits the peer applies changes first and flushes them later.
#: The statement has no parameters, so PostgreSQL plans it only once.
_CONFIRMED = b"""SELECT slot_name::text, coalesce(CASE WHEN current_setting('synchronous_standby_names') = ''
    THEN greatest(r.replay_lsn, s.confirmed_flush_lsn) ELSE s.confirmed_flush_lsn END - '0/0', 0)::bigint,
    coalesce(r.write_lsn - '0/0', 0)::bigint
FROM pg_replication_slots s JOIN pg_stat_replication r ON r.pid = s.active_pid"""
#: Connections whose catalog caches are ready for a promotion.
_warm: WeakSet[Connection] = WeakSet()


@dataclass(frozen=True)
class ForkPoint:
    """Where this gateway's data diverged from the peer's.

    :param lsn: the last position of the peer's WAL that was applied here, or "0/0" if nothing was ever applied.
    :param own_lsn: this gateway's own WAL position at that moment. The peer lacks everything after this position.
    """

    term: int
    lsn: str
    bulk_lsn: str
    own_lsn: str = "0/0"


def promote(
    connection: Connection,
    sequences: SharedSequences,
    term: int,
    until_s: float,
    before_lease: Callable[[], None] = lambda: None,
) -> ForkPoint:
    """Make the database writable, whatever the peer's state.

    Stop applying, record both WAL positions, advance the sequences, and grant the write lease. No step waits for
    another transaction. :func:`complete_promotion` does the rest, off the critical path.

    :param until_s: the time at which the write lease ends, in seconds on the boot clock.
    :param before_lease: called just before the first write is accepted.
    """
    with translate_errors(Sentence("The database cannot be made writable")):
        [(copying, joined, following)] = connection.execute(_OBSTACLES, prepare=True).fetchall()
        if copying:
            raise DatabaseFailure(
                Sentence(
                    "The initial copy from the other gateway did not finish, so this gateway's data is incomplete."
                ),
                Sentence(
                    "Bring the other gateway back online, or leave the cluster on this gateway. "
                    "Its previous data was archived."
                ),
            )
        if joined in UNPROVEN:
            finding = FINDINGS[joined]
            raise DatabaseFailure(finding.text, finding.remedy)
        if following:
            terminate_following_sessions(connection)
        connection.execute(_DISABLE)
        # Only busy apply workers are terminated, because terminating takes 10 ms, or 1 s if the peer is frozen.
        # An idle worker exits by itself when it sees the disabled subscription.
        terminate_apply_workers(connection)
        applied = read_applied_positions(connection)
        main, bulk = (applied.get(name, ZERO_LSN) for name in (SUBSCRIPTION, SUBSCRIPTION_BULK))
        with connection.transaction():
            # No flush is needed: every commit acknowledged in this term follows this one in the WAL.
            connection.execute(b"SET LOCAL synchronous_commit = off", prepare=True)
            row = None
            if applied:
                row = connection.execute(_REMEMBER_FORK, (term, main, bulk, term), prepare=True).fetchone()
                sequences.move(connection)
            if row is None:
                row = connection.execute(_REMEMBER_TERM, (term,), prepare=True).fetchone()
        before_lease()
        write_fence.grant_lease(connection, term, until_s)
        return ForkPoint(term, main, bulk, row[0] if row else ZERO_LSN)


@contextmanager
def hold_writes(connection: Connection) -> Iterator[None]:
    """Make the write fence wait for a promotion, instead of refusing writes."""
    connection.execute("SELECT pg_try_advisory_lock(%s)", (PROMOTION_LOCK,))
    try:
        yield
    finally:
        if not connection.closed:
            connection.execute("SELECT pg_advisory_unlock(%s)", (PROMOTION_LOCK,))


def read_applied_positions(connection: Connection) -> dict[str, str]:
    """Return the applied position in the peer's WAL, by subscription."""
    return dict(connection.execute(_REACHED, prepare=True).fetchall())


def complete_promotion(connection: Connection, scope: Scope, peer_id: str) -> bool:
    """Finish a promotion: advance the peer's slots to the point of the promotion, and drop the subscriptions.

    The peer must not rejoin before this has run. Calling it again is harmless.

    :return: False if this gateway was not promoted yet. The subscriptions and their positions are then kept.
    """
    with translate_errors(Sentence("The database cannot complete the failover")):
        if not is_writable(connection):
            return False
        own_lsn = fetch_first_value(connection, "SELECT own_lsn::text FROM hsmx_cluster.node")
        if own_lsn and peer_id:
            if fetch_first_value(connection, "SELECT pg_current_wal_flush_lsn() <= %s::pg_lsn", own_lsn):
                # The promotion was not flushed, and slots cannot advance past the flushed position.
                connection.execute("SELECT pg_logical_emit_message(true, 'hsmx_cluster', 'settled')")
            slots.advance_slots(connection, scope, peer_id, upto=own_lsn)
        if subscriptions.read_subscription_states(connection):
            synced_tables.forget_unsynced_tables(connection)
        subscriptions.drop_local_subscriptions(connection)
        return True


def prepare_promotion_statements(connection: Connection, sequences: SharedSequences) -> None:
    """Prepare the SQL statements of a promotion, and keep the sequences ahead of the peer's.

    This runs every second, on the connection that a promotion will use.
    """
    with translate_errors(Sentence("The database cannot be prepared for a failover")):
        for statement in (_OBSTACLES, _REACHED, _APPLYING):
            connection.execute(statement, prepare=True)
        sequences.advance_ahead_of_peer(connection)
        if connection not in _warm:  # EXPLAIN plans these writes without executing them
            _warm.add(connection)
            connection.execute(b"EXPLAIN " + _REMEMBER_FORK, (0, ZERO_LSN, ZERO_LSN, 0))
            connection.execute(b"EXPLAIN " + write_fence.GRANT_LEASE_SQL, (0, 0))


def terminate_apply_workers(connection: Connection) -> None:
    """Terminate the apply workers that are in a transaction."""
    terminate_sessions(connection, _APPLYING)


def terminate_following_sessions(connection: Connection) -> None:
    """Terminate the sessions of an initial copy, a rejoin or a check, which may change rows and subscriptions."""
    terminate_sessions(connection, _FOLLOWING)


def terminate_sessions(connection: Connection, sessions: bytes, timeout_s: float = TERMINATE_TIMEOUT_S) -> None:
    """Terminate the processes that the query ``sessions`` finds, and wait until they have exited."""
    deadline = time.monotonic() + timeout_s
    while pids := [pid for (pid,) in connection.execute(sessions, prepare=True)]:
        if time.monotonic() > deadline:
            raise DatabaseFailure(
                Sentence("A replication worker of PostgreSQL does not stop."), Sentence("Check the PostgreSQL log.")
            )
        connection.execute(b"SELECT pg_terminate_backend(pid) FROM unnest(%s::int[]) AS pid", (pids,), prepare=True)
        time.sleep(POLL_INTERVAL_S)


def demote(connection: Connection, timeout_s: float) -> bool:
    """Fence writes with :func:`fence_writes`, and then turn off synchronous commits."""
    orderly = fence_writes(connection, timeout_s)
    with translate_errors(Sentence("The database cannot be made read-only")):
        commit_mode.set_standby_name(connection, "")
    return orderly


def fence_writes(connection: Connection, timeout_s: float) -> bool:
    """Refuse writes to shared data, without acknowledging any commit that the peer lacks.

    Sessions still in a transaction after ``timeout_s`` are terminated. Clear the synchronous standby name only
    afterwards, because clearing it reports success to waiting commits.

    :return: whether the peer had confirmed everything in time (if commits were synchronous at all).
    """
    with translate_errors(Sentence("The database cannot be made read-only")):
        write_fence.revoke_lease(connection)
        orderly = _wait_for_writers(connection, timeout_s)
        if not orderly and commit_mode.read_configured_standby_name(connection):
            with suppress(psycopg.Error):  # the sessions must end even if ALTER SYSTEM is refused
                commit_mode.set_standby_name(connection, NOBODY)
        _terminate_writers(connection)
        return orderly


def stop_writes(connection: Connection, timeout_s: float) -> bool:
    """Refuse new writes for a handover, and wait for the open write transactions to end.

    :return: True if they ended in time, so that the standby name can be cleared without ending sessions. False if a
        transaction stayed open, and its session was ended.
    """
    with translate_errors(Sentence("The database cannot be made read-only")):
        write_fence.revoke_lease(connection)
        orderly = _wait_for_writers(connection, timeout_s)
        if not orderly:
            _terminate_writers(connection)
        return orderly


def prepare_handover_statements(connection: Connection) -> None:
    """Keep the queries of a handover prepared, so that writes pause only briefly. This runs with each lease renewal."""
    for statement in (_WRITERS, _CONFIRMED):
        connection.execute(statement, prepare=True)


def wait_until_peer_confirms_writes(
    connection: Connection, slot: str, timeout_s: float, bulk_slot: str | None = None
) -> int | None:
    """Wait until the peer has confirmed all local writes, and return their WAL position; None on timeout.

    :param bulk_slot: the slot of the bulk stream, if the peer must also have applied that stream.
    """
    # PostgreSQL sends only flushed WAL, so a small replicated commit forces a flush now.
    # The peer must apply that commit too, or this gateway would stay one change ahead.
    [(first,)] = connection.execute(_MARK, prepare=True).fetchall()
    last = first

    def is_confirmed() -> bool:
        nonlocal last
        rows = connection.execute(_CONFIRMED, prepare=True).fetchall()
        if not any(name == slot and confirmed_lsn > last for name, confirmed_lsn, _ in rows):
            return False
        if bulk_slot is None or any(name == bulk_slot and applied_lsn > first for name, _, applied_lsn in rows):
            return True
        # The bulk stream's worker reports nothing for wal_writer_delay while it has unflushed commits. Ask for a flush,
        # and wake the worker with another commit.
        commit_mode.request_peer_flush(connection)
        [(last,)] = connection.execute(_MARK, prepare=True).fetchall()
        return False

    return int(last) if wait_until(is_confirmed, timeout_s, POLL_INTERVAL_S) else None


def _terminate_writers(connection: Connection) -> None:
    deadline = time.monotonic() + TERMINATE_TIMEOUT_S
    while not _wait_for_writers(connection, 0):
        connection.execute(b"SELECT pg_terminate_backend(pid) FROM (" + _WRITERS + b") AS writer", prepare=True)
        if time.monotonic() > deadline:
            raise DatabaseFailure(
                Sentence("A database session does not end its transaction."), Sentence("Check the PostgreSQL log.")
            )
        time.sleep(POLL_INTERVAL_S)


def _wait_for_writers(connection: Connection, timeout_s: float) -> bool:
    return wait_until(lambda: connection.execute(_WRITERS, prepare=True).fetchone() is None, timeout_s, POLL_INTERVAL_S)
