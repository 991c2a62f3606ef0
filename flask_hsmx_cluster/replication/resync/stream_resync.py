"""The resync of one stream: the step of a rejoin that brings its tables to a position from which it can continue.

A stream is one subscription with its slot on the peer. There are three strategies:

* **resume**: there are no unreplicated local writes. Replication continues from the slot.
* **replace**: there are some (now quarantined), the backlog is large, or a change can't be applied. The affected rows
  are replaced from a snapshot (:mod:`.row_resync`), and replication continues from there.
* **compare**: a slot is lost, or a gateway went back in time. All rows are compared by digest, and those that differ
  are replaced. :mod:`.preservation` decides which of them are quarantined first.

A peer whose disk is full can neither create nor read a slot. If it is read-only, its rows cannot change, so they are
compared without one.

After ``hsmx-cluster migrate`` (:mod:`..migration`) the streams no longer fit the tables, so all rows are compared.
"""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Final, Literal

import psycopg
from psycopg import sql

from ...core.i18n.sentence import Sentence
from ..failover.promotion import ZERO_LSN, terminate_sessions
from ..partitions import catching_up
from ..postgres import owner_rights
from ..postgres.catalog import Name, describe_local_copies_of_peer_tables, read_shared_tables
from ..postgres.connections import fetch_first_value
from ..postgres.failures import DatabaseFailure
from ..postgres.gateways import SLOT_TIMEOUT_S, Gateways, export_snapshot, wait_for_peer_wal_flush
from ..postgres.pgoutput import lsn_to_int
from ..scope.scope import Scope
from ..storage.quarantine_store import Source
from ..storage.schema import is_writable
from ..streams import origins, subscriptions, synced_tables
from . import preservation
from .peer_changes import PeerChanges
from .rejoin_plan import StreamPlan
from .row_resync import RowReplacement

Strategy = Literal["resume", "replace", "compare"]

_WORKER: Final = "SELECT w.pid FROM pg_stat_subscription w JOIN pg_stat_activity USING (pid) WHERE w.subname = {}"


class StreamResync:
    """Resyncs one stream, and counts the rows that it has quarantined and replaced.

    :param never_synced: the tables that are compared in any case, because no slot has all their changes.
    :param is_stalled: whether the stream's worker cannot apply a change.
    """

    def __init__(
        self,
        gateways: Gateways,
        scope: Scope,
        source: Source,
        progress: Callable[[str], None],
        plan: StreamPlan,
        never_synced: frozenset[Name],
        is_stalled: bool,
    ) -> None:
        self._gateways = gateways
        self._own = gateways.own
        self._peer = gateways.peer
        self._scope = scope
        self._source = source
        self._progress = progress
        self._plan = plan
        self._stream = plan.stream
        self._never_synced = never_synced
        self._is_stalled = is_stalled
        self._knows_peer_changes = not plan.recreates_peer_slot
        self._was_active = not subscriptions.was_only_passive(self._own)
        self.quarantined = self.replaced = 0

    def run(self, has_dirty_rows: bool, most_applied: int, timeout_s: float) -> Strategy:
        """Replace rows if that is needed or faster than applying the backlog. Return the strategy that was used."""
        strategy: Strategy = "resume"
        needed = bool(
            self._plan.compares_all_rows or has_dirty_rows or self._never_synced or self._has_lost_replication_origin()
        )
        if needed or self._is_stalled or self._backlog_bytes() > most_applied:
            self._stop_apply_worker()
            try:
                strategy = self._replace_from_snapshot(timeout_s if needed or self._is_stalled else 0)
            except psycopg.errors.LockNotAvailable:
                if needed:
                    raise DatabaseFailure(
                        Sentence("A transaction on the active gateway has been open for too long."),
                        Sentence(
                            "End the transaction or wait for it to finish. The resync then continues automatically."
                        ),
                    ) from None
                # bulk replacement is optional here, since the subscription can catch up by itself
                strategy = "resume"
            except psycopg.DatabaseError:
                if needed or not self._is_stalled:
                    raise
                strategy = "resume"  # the apply worker keeps retrying, and its alarm reports the cause
        if strategy == "resume":
            # Not to the slot's position, which may lie in a new run of the peer. That would look like a lost timeline.
            origins.advance_origin(self._own, self._stream.subscription, self._stream.start_lsn)
        return strategy

    def _replace_from_snapshot(self, timeout_s: float) -> Strategy:
        compare = self._plan.compares_all_rows
        try:
            with self._open_peer_snapshot(timeout_s) as position:
                self._replace(position, compare)
                return "compare" if compare else "replace"
        except psycopg.errors.DiskFull:
            if is_writable(self._peer):
                raise
        self._knows_peer_changes = False  # a full disk keeps the peer from reading its slot
        with self._open_snapshot_of_read_only_peer() as position:
            self._replace(position, compare=True)
        return "compare"

    def _read_subscription(self) -> subscriptions.SubscriptionState:
        states = subscriptions.read_subscription_states(self._own)
        return next(state for state in states if state.name == self._stream.subscription)

    def _has_lost_replication_origin(self) -> bool:
        """Return whether the stream's subscription was dropped, together with its record of the applied position."""
        state = self._read_subscription()
        return (
            not state.enabled
            and state.origin_lsn == ZERO_LSN
            # The two servers may write a position differently: PostgreSQL 19 pads it with zeros.
            and lsn_to_int(self._find_start_position()) != lsn_to_int(self._stream.start_lsn)
        )

    def _stop_apply_worker(self) -> None:
        """Stop a running apply worker, because only one session at a time can advance the replication origin."""
        if self._read_subscription().enabled:
            subscriptions.alter(self._own, self._stream.subscription, "DISABLE")
            terminate_sessions(self._own, sql.SQL(_WORKER).format(self._stream.subscription).as_bytes(), SLOT_TIMEOUT_S)

    def _find_start_position(self) -> str:
        """Return the WAL position at which the stream starts or resumes."""
        return str(
            fetch_first_value(
                self._peer,
                "SELECT greatest(confirmed_flush_lsn, %s::pg_lsn, %s::pg_lsn)::text FROM pg_replication_slots "
                "WHERE slot_name = %s",
                self._read_subscription().origin_lsn,
                self._stream.start_lsn,
                self._stream.peer_slot,
            )
        )

    def _backlog_bytes(self) -> int:
        position = self._find_start_position()
        return int(fetch_first_value(self._peer, "SELECT pg_wal_lsn_diff(pg_current_wal_lsn(), %s::pg_lsn)", position))

    @contextmanager
    def _open_peer_snapshot(self, timeout_s: float) -> Iterator[str]:
        """Start a snapshot transaction on the active gateway, and yield its WAL position.

        :raises psycopg.errors.LockNotAvailable: a transaction there stays open.
        """
        self._progress(Sentence("Waiting for open transactions on the active gateway"))
        with (
            export_snapshot(self._gateways, f"{self._stream.peer_slot}_snapshot", timeout_s) as peer_snapshot,
            self._peer.transaction(),
        ):
            peer_snapshot.enter(self._peer)
            self._prefer_index_lookups_on_peer()
            yield peer_snapshot.position

    @contextmanager
    def _open_snapshot_of_read_only_peer(self) -> Iterator[str]:
        """Start a snapshot transaction that needs no slot, and yield its WAL position."""
        position = fetch_first_value(self._peer, "SELECT pg_current_wal_flush_lsn()::text")
        with self._peer.transaction():
            self._peer.execute("SET TRANSACTION ISOLATION LEVEL REPEATABLE READ")
            if is_writable(self._peer):  # the position may not fit the snapshot
                raise DatabaseFailure(Sentence("The resync failed"), Sentence("The gateway retries automatically."))
            self._prefer_index_lookups_on_peer()
            yield position

    def _prefer_index_lookups_on_peer(self) -> None:
        # Only a few rows of a large table are looked up, by key.
        self._peer.execute("SET LOCAL enable_hashjoin = off")
        self._peer.execute("SET LOCAL enable_mergejoin = off")

    def _replace(self, position: str, compare: bool) -> None:
        # PostgreSQL's table sync workers copy newly subscribed tables.
        copied = subscriptions.read_subscribed_tables(self._own, self._stream.subscription)
        sent = read_shared_tables(self._peer, self._stream.publications, self._scope)
        # A table that is not subscribed yet is left to .new_tables, unless this gateway has served it.
        tables = [table for name, table in sent.items() if copied.get(name, self._was_active)]
        self._progress(Sentence("Replacing changed rows"))
        changes = PeerChanges(self._peer, self._stream, position, tables)
        stalled_at = lsn_to_int(self._find_start_position()) if self._is_stalled and not compare else None
        resync = preservation.Resync(self._plan, changes, self._knows_peer_changes, self._never_synced, stalled_at)
        with (
            origins.write_under_origin(self._own, self._stream.subscription),
            owner_rights.transaction(self._own) as owners,
        ):
            self._own.execute("SET LOCAL synchronous_commit = local")
            self._own.execute("SET LOCAL work_mem = '64MB'")
            has_own_rows = bool(self._never_synced) or not self._plan.knows_own_writes
            catching_up.follow_in_resync(
                self._gateways, preservation.keep_partition, self._stream.publications, has_own_rows
            )
            synced_tables.grant_select_to_apply_role(
                self._own, (table.oid for table in describe_local_copies_of_peer_tables(self._own, tables).values())
            )
            replacement = RowReplacement(owners, self._peer, tables)
            replacement.add_dirty_keys()
            if compare:
                replacement.mark_differing_rows()
            else:
                for table, key in resync.read_rows_changed_on_peer():
                    replacement.add((table.schema, table.name), key, ours=False)
                replacement.mark_differing_rows(self._never_synced)
            replacement.fetch()
            if not compare:  # a comparison cannot tell which rows the active gateway has changed too
                replacement.store_base_rows()
            kept = preservation.keep_before_resync(self._own, self._source, replacement, resync)
            replacement.apply()
            wait_for_peer_wal_flush(self._peer, position)
            # Only a transaction with an id records the position.
            self._own.execute("SELECT pg_current_xact_id(), pg_replication_origin_xact_setup(%s, now())", (position,))
        self.quarantined += kept
        self.replaced += replacement.rows
