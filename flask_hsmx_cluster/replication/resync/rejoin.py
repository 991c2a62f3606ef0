"""Resynchronises a returning gateway with the active one, without a full copy and without losing writes.

Each change stream takes one of three ways:

* **resume**: there are no unreplicated local writes. Replication continues from the slot.
* **replace**: there are some (now quarantined), the backlog is large, or a change can't be applied. The affected rows
  are replaced from a snapshot (:mod:`.row_resync`), and replication continues from there.
* **compare**: a slot is lost, or a gateway went back in time. All rows are compared by digest, and those that differ
  are replaced. They are quarantined first, unless it is known which of them this gateway wrote.

A peer whose disk is full can neither create nor read a slot. If it is read-only, its rows stand still, so they are
compared without one.

After a migration by the command (:mod:`..migration`) the streams no longer fit the tables, so all rows are compared.

Every step can be repeated after a crash: quarantining is idempotent, ``dirty_key`` lists the rows still to replace, and
rows and position change in one commit. A gateway that is promoted during a rejoin keeps its ``dirty_key``. The peer
finds those entries when it returns, and compares.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from typing import Final, Literal
from uuid import UUID, uuid4

import psycopg
from psycopg import sql

from ...core.i18n.sentence import Sentence
from ...core.linux.clock import wait_until
from ..api import ResyncSummary
from ..failover import timelines
from ..failover.promotion import ZERO_LSN, DivergencePoint, terminate_sessions
from ..postgres import owner_rights
from ..postgres.catalog import (
    Name,
    SchemaMismatch,
    SharedTable,
    describe_local_copies_of_peer_tables,
    read_shared_tables,
)
from ..postgres.connections import (
    SLOT_TIMEOUT_S,
    Connection,
    DatabaseFailure,
    Gateways,
    export_snapshot,
    fetch_first_value,
    translate_errors,
    wait_for_peer_wal_flush,
)
from ..postgres.names import SCHEMA, SUBSCRIPTION
from ..postgres.pgoutput import Begin, Decoder, Delete, Insert, Truncate, Update, lsn_to_int
from ..postgres.row_sql import Key
from ..scope.scope import Scope
from ..storage import migration_state
from ..storage.migration_config import MIGRATED
from ..storage.quarantine_filter import Values
from ..storage.quarantine_store import (
    ChangeKeyResolver,
    Slot,
    Source,
    build_slot_peek_query,
    clear_old_values_of_conflicting_rows,
    quarantine_writes,
)
from ..storage.resync_report import report_resync
from ..storage.schema import is_writable
from ..streams import slots, subscriptions, synced_tables
from .row_resync import KeyUse, RowReplacement

Strategy = Literal["resume", "replace", "compare"]

#: A backlog of up to this many WAL bytes is applied transaction by transaction. A larger one is replaced in bulk.
MAX_APPLIED_BYTES: Final = 4 << 20
#: How long the active gateway's open transactions may keep a rejoin waiting, in seconds.
OPEN_TRANSACTION_TIMEOUT_S: Final = 600.0

_WORKER: Final = "SELECT w.pid FROM pg_stat_subscription w JOIN pg_stat_activity USING (pid) WHERE w.subname = {}"
# Selects only the delete, insert, relation, truncate and update messages of a slot.
_TOUCHED: Final = "COPY ({} WHERE get_byte(data, 0) IN (68, 73, 82, 84, 85)) TO STDOUT (FORMAT binary)"
_MESSAGES: Final = "COPY ({}) TO STDOUT (FORMAT binary)"
# Selects the insert and update messages after a given position, and the relation messages needed to decode them.
_CREATED: Final = (
    "COPY ({} WHERE get_byte(data, 0) IN (73, 85) AND lsn >= {} OR get_byte(data, 0) = 82) TO STDOUT (FORMAT binary)"
)
#: This marker in ``dirty_key`` stands in place of a table name, and means that every table must be compared.
#: A subscription's name in the same place means that only the tables of that subscription must be compared.
_EVERYTHING: Final = "*"
_MARK: Final = """INSERT INTO hsmx_cluster.dirty_key (batch, schema_name, table_name)
SELECT gen_random_uuid(), 'hsmx_cluster', unnest(%s::text[])"""
_LEFT: Final = b"SELECT DISTINCT CASE schema_name WHEN 'hsmx_cluster' THEN table_name END FROM hsmx_cluster.dirty_key"


@dataclass(frozen=True)
class _DivergedStream:
    """One replication stream, with both gateways' WAL positions at the point where their data diverged.

    :param fork_lsn: the last position of this gateway's WAL that the active gateway has.
    :param start_lsn: the last position of the active gateway's WAL that this gateway certainly has. After a crash, the
        slot on the active gateway may begin earlier.
    """

    subscription: str
    publications: tuple[str, ...]
    own_slot: str
    peer_slot: str
    fork_lsn: str
    start_lsn: str


def rejoin(
    gateways: Gateways,
    scope: Scope,
    fork: DivergencePoint,
    *,
    progress: Callable[[str], None] = lambda _: None,
    most_applied: int = MAX_APPLIED_BYTES,
    timeout_s: float = OPEN_TRANSACTION_TIMEOUT_S,
    stalled: Collection[str] = (),
) -> ResyncSummary:
    """Resynchronise this gateway's data with the active gateway's, and enable the subscriptions.

    This gateway must have no write lease, no synchronous standby name and no running apply worker. Afterwards the
    subscriptions may still have to catch up. The call may be repeated after any failure.

    :param fork: the WAL positions that the active gateway stored when it was promoted.
    :param most_applied: the largest backlog, in bytes of WAL, that the subscription applies by itself.
    :param timeout_s: how many seconds to wait for open transactions on the active gateway.
    :param stalled: subscriptions whose worker cannot apply a change. Their rows are replaced, if that works.
    :raises DatabaseFailure: a database fails, or a transaction of the active gateway stays open for too long.
    :raises SchemaMismatch: a shared table or column is missing here.
    :raises MalformedMessage: a slot's content cannot be read.
    """
    with translate_errors(Sentence("The resync failed")):
        return _Rejoin(gateways, scope, fork, progress, most_applied, timeout_s, stalled).run()


class _Rejoin:
    def __init__(
        self,
        gateways: Gateways,
        scope: Scope,
        fork: DivergencePoint,
        progress: Callable[[str], None],
        most_applied: int,
        timeout_s: float,
        stalled: Collection[str],
    ) -> None:
        self._gateways = gateways
        self._own = gateways.own
        self._peer = gateways.peer
        self._scope = scope
        self._source = Source(gateways.own_id, fork.term)
        self._progress = progress
        self._most_applied = most_applied
        self._timeout_s = timeout_s
        self._stalled = stalled
        self._branches = [
            _DivergedStream(
                name,
                subscriptions.PUBLICATIONS_OF[name],
                subscriptions.get_slot_name(name, gateways.peer_id),
                subscriptions.get_slot_name(name, gateways.own_id),
                fork.lsn if name == SUBSCRIPTION else fork.bulk_lsn,
                self._start(name, fork),
            )
            for name in subscriptions.list_subscription_names(scope)
        ]
        self._own_lsn = fetch_first_value(self._own, "SELECT coalesce(own_lsn, '0/0')::text FROM hsmx_cluster.node")
        self._reasons: list[str] = []
        self._was_passive = False
        self._own_went_back = self._peer_went_back = ""  # the evidence, if there is any
        # True if a migration has already quarantined this gateway's own rows, and no rows were written since.
        self._only_migrated = False
        # These streams lack changes, because their slots on the peer were recreated or cannot be read.
        self._remade: Sequence[_DivergedStream] = ()
        # In these streams, only a comparison can find the rows that were deleted here.
        self._with_deletions: Sequence[_DivergedStream] = ()
        self._kept = self._replaced = 0

    def _start(self, subscription: str, fork: DivergencePoint) -> str:
        """Return the later of two WAL positions: the peer's promotion, or the end of this gateway's replication."""
        column = "fork_lsn" if subscription == SUBSCRIPTION else "fork_bulk_lsn"
        query = f"SELECT greatest(%s::pg_lsn, {column})::text FROM hsmx_cluster.node"
        return str(fetch_first_value(self._own, query, fork.own_lsn))

    def run(self) -> ResyncSummary:
        begun = time.monotonic()
        self._drop_altered_subscriptions()
        # An interrupted rejoin may have left markers on either gateway, because the roles may have changed since.
        left_here, left_there = ({name for (name,) in server.execute(_LEFT)} for server in (self._own, self._peer))
        migrated = MIGRATED in left_here | left_there
        left_there.discard(MIGRATED)
        self._only_migrated = migration_state.differs_only_by_migration(self._own)
        lost_here = [
            branch
            for branch in self._branches
            if slots.is_slot_lost(self._own, branch.own_slot) or left_there & {branch.subscription, _EVERYTHING}
        ]
        lost_there = [
            branch
            for branch in self._branches
            if slots.is_slot_lost(self._peer, branch.peer_slot) or branch.subscription in left_here
        ]
        back = self._are_wal_positions_invalid() or _EVERYTHING in left_here
        unknown = self._branches if back else lost_here
        # A gateway that stayed passive has written nothing. Its rows differ only because they are older.
        unwritten = subscriptions.was_only_passive(self._own)
        peer_may_be_older = self._peer_went_back or _EVERYTHING in left_here
        with_differences = [] if self._only_migrated or (unwritten and not peer_may_be_older) else unknown
        # If this database was reverted, its missing rows were not deleted: they are just newer than its data.
        if not self._own_went_back:
            self._with_deletions = [branch for branch in with_differences if branch in lost_here]
        if back:
            self._own.execute(_MARK, ([_EVERYTHING],))
        remade = self._remade = self._discard_wal_positions() if back or migrated else lost_there
        if migrated:
            self._reasons.append(Sentence("The database was migrated"))
        self._reasons += [
            Sentence("The replication slot %(slot)s on this gateway was lost", slot=branch.own_slot)
            for branch in lost_here
        ]
        self._reasons += [
            Sentence("The replication slot %(slot)s on the active gateway was lost", slot=branch.peer_slot)
            for branch in lost_there
        ]
        if left_there:
            self._reasons.append(Sentence("The active gateway took over before its own resync had finished"))
        self._was_passive = self._has_stayed_passive()
        if not self._was_passive and not self._only_migrated:
            self._quarantine_own_writes([branch for branch in self._branches if branch not in unknown])
        if migrated:
            migration_state.clear_local_change_tracking(self._own)
        self._own.execute(_MARK, ([branch.subscription for branch in remade],))
        for branch in remade:
            self._recreate_peer_slot(branch)
        self._subscribe()
        ways: dict[str, str] = {}
        for branch in self._branches:
            compare = bool(left_there) or branch in unknown + remade
            ways[branch.subscription] = self._resync_stream(branch, branch in with_differences, compare)
        if left_there or self._own_went_back:
            report_resync(self._own, self._peer, bool(self._own_went_back))
        for connection in (self._peer, self._own):  # all tables that are still shared are equal now
            connection.execute("DELETE FROM hsmx_cluster.dirty_key")
        self._reset_own_slots(lost_here)
        seconds = round(time.monotonic() - begun, 3)
        return ResyncSummary(
            ways=ways, reasons=self._reasons, kept=self._kept, replaced=self._replaced, seconds=seconds
        )

    def _drop_altered_subscriptions(self) -> None:
        """Drop the subscriptions if one was altered, and mark its tables for comparison."""
        if altered := [stream.name for stream in subscriptions.read_subscription_states(self._own) if stream.altered]:
            self._own.execute(_MARK, (altered,))
            subscriptions.drop_local_subscriptions(self._own)

    def _has_stayed_passive(self) -> bool:
        """Return whether this gateway has stayed passive since its last rejoin.

        Such a gateway has no unreplicated writes. A promotion would have disabled the subscriptions.
        """
        streams = subscriptions.read_subscription_states(self._own)
        return len(streams) == len(self._branches) and all(stream.enabled for stream in streams)

    def _list_never_synced_tables(self, tables: Iterable[SharedTable]) -> frozenset[Name]:
        """Return the tables that were too new to be replicated when the gateways' data diverged.

        No slot contains the rows written to those tables before they were published.
        """
        unsure = synced_tables.list_never_synced_tables(self._own, self._peer, tables)
        if unsure:
            self._reasons.append(
                Sentence(
                    "Not yet replicated at the failover: %(tables)s",
                    tables=", ".join(sorted(name for _, name in unsure)),
                )
            )
        return unsure

    def _are_wal_positions_invalid(self) -> bool:
        """Return whether the stored WAL positions are invalid after a reverted database or a change of streams."""
        ids = self._gateways
        reasons = [
            timelines.detect_reverted_former_active_gateway(self._own, branch.fork_lsn) for branch in self._branches
        ]
        reasons += [
            timelines.detect_reverted_publisher(
                self._own, ids.own_id, branch.fork_lsn, self._peer, branch.subscription == SUBSCRIPTION
            )
            for branch in self._branches
        ]
        reasons.append(timelines.detect_reverted_passive_gateway(self._own, self._peer))
        self._own_went_back = next(filter(None, reasons), "")
        positions = [
            (stream.origin_lsn, stream.name == SUBSCRIPTION)
            for stream in subscriptions.read_subscription_states(self._own)
        ]
        positions += [(branch.start_lsn, False) for branch in self._branches]
        reasons = [
            timelines.detect_reverted_publisher(self._peer, ids.peer_id, lsn, self._own, main)
            for lsn, main in positions
        ]
        reasons.append(timelines.detect_reverted_passive_gateway(self._peer, self._own))
        self._peer_went_back = next(filter(None, reasons), "")
        if self._own_went_back:
            self._reasons.append(
                Sentence("This gateway's database went back in time: %(evidence)s", evidence=self._own_went_back)
            )
        if self._peer_went_back:
            self._reasons.append(
                Sentence("The active gateway's database went back in time: %(evidence)s", evidence=self._peer_went_back)
            )
        streams = {stream.name for stream in subscriptions.read_subscription_states(self._own)}
        if changed := bool(streams) and streams != set(subscriptions.list_subscription_names(self._scope)):
            self._reasons.append(Sentence("The division into shared and bulk tables has changed"))
        return bool(self._own_went_back or self._peer_went_back or changed)

    def _discard_wal_positions(self) -> list[_DivergedStream]:
        """Discard all stored WAL positions, and return the streams that need new slots.

        Origins and slots cannot move backwards, so they must be dropped. The caller's marker in ``dirty_key`` stays
        until every table has been compared.
        """
        self._own.execute("UPDATE hsmx_cluster.node SET fork_lsn = NULL, fork_bulk_lsn = NULL")
        timelines.record_wal_position_on_peer(self._own, self._peer)
        subscriptions.drop_local_subscriptions(self._own)
        return self._branches

    def _quarantine_own_writes(self, branches: Sequence[_DivergedStream]) -> None:
        self._progress(Sentence("Looking for changes that never reached the other gateway"))
        own_slots = [Slot(branch.own_slot, branch.publications, branch.fork_lsn, self._own_lsn) for branch in branches]
        self._kept += quarantine_writes(self._own, self._source, own_slots)

    def _subscribe(self) -> None:
        """Create the subscriptions in the disabled state, or update their connection string if they already exist."""
        if subscriptions.read_subscription_states(self._own):  # the peer's address or certificate may have changed
            subscriptions.set_conninfo(self._own, self._gateways.conninfo)
        else:
            subscriptions.subscribe(
                self._own, self._gateways.conninfo, self._scope, self._gateways.own_id, enabled=False
            )

    def _resync_stream(self, branch: _DivergedStream, keep_differences: bool, compare: bool) -> Strategy:
        """Resynchronise one stream and enable its subscription."""
        tables = read_shared_tables(self._peer, branch.publications, self._scope)
        ours = set(tables) | set(read_shared_tables(self._own, branch.publications))
        unsure = frozenset[Name]()
        if self._was_passive:  # the tables contain no local writes
            synced_tables.mark_recreated_tables(self._own, tables.values())
        elif not self._only_migrated:
            unsure = self._list_never_synced_tables(tables.values())
        dirty = {
            (schema, name)
            for schema, name in self._own.execute("SELECT DISTINCT schema_name, table_name FROM hsmx_cluster.dirty_key")
        } & ours
        if lacking := dirty - set(tables):
            raise SchemaMismatch(
                Sentence("The active gateway does not share the table %(lacking)s.", lacking=".".join(min(lacking))),
                Sentence("Install the same firmware on both gateways."),
            )
        strategy: Strategy = "resume"
        needed = bool(compare or dirty or unsure or self._has_lost_replication_origin(branch))
        stalled = branch.subscription in self._stalled
        if needed or stalled or self._backlog_bytes(branch) > self._most_applied:
            self._stop_apply_worker(branch)
            try:
                timeout_s = self._timeout_s if needed or stalled else 0
                strategy = self._replace_from_snapshot(branch, timeout_s, keep_differences, compare, unsure)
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
                if needed or not stalled:
                    raise
                strategy = "resume"  # the apply worker keeps retrying, and its alarm reports the cause
        if strategy == "resume":
            subscriptions.advance_origin(self._own, branch.subscription, self._find_start_position(branch))
        synced_tables.record_synced_tables(self._own, tables.values())
        subscriptions.alter(self._own, branch.subscription, "ENABLE")
        return strategy

    def _replace_from_snapshot(
        self, branch: _DivergedStream, timeout_s: float, keep_differences: bool, compare: bool, unsure: frozenset[Name]
    ) -> Strategy:
        try:
            with self._open_peer_snapshot(branch, timeout_s) as position:
                self._replace(branch, position, keep_differences, compare, unsure)
                return "compare" if compare else "replace"
        except psycopg.errors.DiskFull:
            if is_writable(self._peer):
                raise
        self._remade = [*self._remade, branch]
        with self._open_snapshot_of_read_only_peer() as position:
            self._replace(branch, position, keep_differences, True, unsure)
        return "compare"

    def _recreate_peer_slot(self, branch: _DivergedStream) -> None:
        try:
            slots.recreate_slot(self._peer, branch.peer_slot)
        except psycopg.errors.DiskFull:
            if is_writable(self._peer):
                raise

    def _read_subscription(self, branch: _DivergedStream) -> subscriptions.SubscriptionState:
        streams = subscriptions.read_subscription_states(self._own)
        return next(stream for stream in streams if stream.name == branch.subscription)

    def _has_lost_replication_origin(self, branch: _DivergedStream) -> bool:
        """Return whether the stream's subscription was dropped, together with its record of the applied position."""
        stream = self._read_subscription(branch)
        return (
            not stream.enabled
            and stream.origin_lsn == ZERO_LSN
            # The two servers may write a position differently: PostgreSQL 19 pads it with zeros.
            and lsn_to_int(self._find_start_position(branch)) != lsn_to_int(branch.start_lsn)
        )

    def _stop_apply_worker(self, branch: _DivergedStream) -> None:
        """Stop a running apply worker, because only one session at a time can advance the replication origin."""
        if self._read_subscription(branch).enabled:
            subscriptions.alter(self._own, branch.subscription, "DISABLE")
            terminate_sessions(self._own, sql.SQL(_WORKER).format(branch.subscription).as_bytes(), SLOT_TIMEOUT_S)

    def _find_start_position(self, branch: _DivergedStream) -> str:
        """Return the WAL position at which the stream starts or resumes."""
        return str(
            fetch_first_value(
                self._peer,
                "SELECT greatest(confirmed_flush_lsn, %s::pg_lsn, %s::pg_lsn)::text FROM pg_replication_slots "
                "WHERE slot_name = %s",
                self._read_subscription(branch).origin_lsn,
                branch.start_lsn,
                branch.peer_slot,
            )
        )

    def _backlog_bytes(self, branch: _DivergedStream) -> int:
        position = self._find_start_position(branch)
        return int(fetch_first_value(self._peer, "SELECT pg_wal_lsn_diff(pg_current_wal_lsn(), %s::pg_lsn)", position))

    @contextmanager
    def _open_peer_snapshot(self, branch: _DivergedStream, timeout_s: float) -> Iterator[str]:
        """Start a snapshot transaction on the active gateway, and yield its WAL position.

        :raises psycopg.errors.LockNotAvailable: a transaction there stays open.
        """
        self._progress(Sentence("Waiting for open transactions on the active gateway"))
        with (
            export_snapshot(self._gateways, f"{branch.peer_slot}_snapshot", timeout_s) as peer_snapshot,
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

    def _replace(
        self, branch: _DivergedStream, position: str, keep_differences: bool, compare: bool, unsure: frozenset[Name]
    ) -> None:
        # PostgreSQL's table sync workers copy newly subscribed tables.
        copied = subscriptions.read_subscribed_tables(self._own, branch.subscription)
        sent = read_shared_tables(self._peer, branch.publications, self._scope)
        tables = [table for name, table in sent.items() if copied.get(name, True)]
        self._progress(Sentence("Replacing changed rows"))
        strays = 0
        with (
            _write_under_replication_origin(self._own, branch.subscription),
            owner_rights.transaction(self._own) as owners,
        ):
            self._own.execute("SET LOCAL synchronous_commit = local")
            self._own.execute("SET LOCAL work_mem = '64MB'")
            synced_tables.grant_select_to_apply_role(
                self._own, (table.oid for table in describe_local_copies_of_peer_tables(self._own, tables).values())
            )
            replacement = RowReplacement(owners, self._peer, tables)
            replacement.add_dirty_keys()
            if compare:
                replacement.mark_differing_rows()
            else:
                for table, key in self._read_rows_changed_on_peer(branch, position, tables):
                    replacement.add((table.schema, table.name), key, ours=False)
                replacement.mark_differing_rows(unsure)
            replacement.fetch()
            if not compare:  # a comparison cannot tell which rows the active gateway has changed too
                replacement.store_base_rows()
                if branch.subscription in self._stalled:
                    strays = self._quarantine_stray_rows(replacement, branch, position, tables, unsure)
            if keep_differences or unsure:
                only = None if keep_differences else unsure
                batch = uuid4()
                kept = replacement.quarantine_differences(batch, self._source, only)
                kept += self._quarantine_deletions(replacement, batch, branch, position, tables, unsure)
                self._kept += kept
                if kept:
                    clear_old_values_of_conflicting_rows(
                        self._own, batch, self._read_rows_changed_on_peer(branch, position, tables)
                    )
            replacement.apply()
            wait_for_peer_wal_flush(self._peer, position)
            # Only a transaction with an id records the position.
            self._own.execute("SELECT pg_current_xact_id(), pg_replication_origin_xact_setup(%s, now())", (position,))
        self._kept += strays
        self._replaced += replacement.rows

    def _quarantine_stray_rows(
        self,
        replacement: RowReplacement,
        branch: _DivergedStream,
        position: str,
        tables: Sequence[SharedTable],
        unsure: frozenset[Name],
    ) -> int:
        """Quarantine the rows that may have stalled a stream by using a key or unique value of the peer's."""
        names = {
            (table.schema, table.name)
            for table in tables
            if table.schema != SCHEMA and any(relation.indexes for relation in table.relations)
        }
        applied = lsn_to_int(self._find_start_position(branch))
        query = sql.SQL(_MESSAGES).format(build_slot_peek_query(branch.peer_slot, position, branch.publications))
        with self._read_peer_slot_messages(branch, query) as messages:
            uses = _list_key_uses(ChangeKeyResolver(tables), messages, applied)
            return replacement.quarantine_stray_rows(uuid4(), self._source, names - unsure, uses)

    def _quarantine_deletions(
        self,
        replacement: RowReplacement,
        batch: UUID,
        branch: _DivergedStream,
        position: str,
        tables: Sequence[SharedTable],
        unsure: frozenset[Name],
    ) -> int:
        """Quarantine the deletions that no slot has recorded. Tables that were never replicated are skipped."""
        if branch not in self._with_deletions:
            return 0
        names = {(table.schema, table.name) for table in tables if table.schema != SCHEMA} - unsure
        if branch not in self._remade:
            query = sql.SQL(_CREATED).format(
                build_slot_peek_query(branch.peer_slot, position, branch.publications), branch.start_lsn
            )
            with self._read_peer_slot_messages(branch, query) as messages:
                return replacement.quarantine_deletions(
                    batch, self._source, names, _list_keys_of_created_rows(ChangeKeyResolver(tables), messages)
                )
        if branch.subscription == SUBSCRIPTION:
            return replacement.quarantine_deletions(batch, self._source, names, None)
        return 0  # otherwise each new row of a log table would count as deleted here

    def _read_rows_changed_on_peer(
        self, branch: _DivergedStream, position: str, tables: Sequence[SharedTable]
    ) -> Iterator[tuple[SharedTable, Key | None]]:
        """Yield the rows that the active gateway has changed since the data diverged.

        If its slot is lost, yield all rows.
        """
        if branch in self._remade:
            yield from ((table, None) for table in tables)
            return
        by_name = {(table.schema, table.name): table for table in tables}
        changes = ChangeKeyResolver(tables)
        query = sql.SQL(_TOUCHED).format(build_slot_peek_query(branch.peer_slot, position, branch.publications))
        with self._read_peer_slot_messages(branch, query) as messages:
            for message in Decoder().decode_all(messages):
                for name, key in changes.touched(message):
                    yield by_name[name], key

    @contextmanager
    def _read_peer_slot_messages(self, branch: _DivergedStream, query: sql.Composed) -> Iterator[Iterator[bytes]]:
        """Read the messages of the slot on the active gateway with a COPY query."""
        self._wait_for_slot(branch.peer_slot)
        with self._peer.cursor() as cursor, cursor.copy(query) as copy:
            copy.set_types(["bytea"])
            yield (data for (data,) in copy.rows())

    def _wait_for_slot(self, slot: str) -> None:
        query = "SELECT active FROM pg_replication_slots WHERE slot_name = %s"
        if not wait_until(lambda: not fetch_first_value(self._peer, query, slot), SLOT_TIMEOUT_S, 0.05):
            raise DatabaseFailure(
                Sentence(
                    "The replication slot %(slot)s on the active gateway is in use by another connection.", slot=slot
                ),
                Sentence("Look up that connection in pg_stat_replication on the active gateway."),
            )

    def _reset_own_slots(self, lost: Sequence[_DivergedStream]) -> None:
        """Recreate this gateway's lost slots.

        The changes in all its slots are already quarantined, so the slots may be advanced from now on.
        """
        for branch in lost:
            self._own.execute(
                "SELECT pg_drop_replication_slot(slot_name) FROM pg_replication_slots WHERE slot_name = %s",
                (branch.own_slot,),
            )
        slots.create_slots(self._own, self._scope, self._gateways.peer_id)


def _list_keys_of_created_rows(changes: ChangeKeyResolver, messages: Iterable[bytes]) -> Iterator[tuple[Name, Values]]:
    """Yield the keys of the rows that a stream's changes create. In a table without a key, the whole row is the key."""
    for change in Decoder().decode_all(messages):
        if not isinstance(change, Insert | Update) or not (table := changes.table(change.relation)):
            continue
        old = change.relation.name_values(change.old or change.new) if isinstance(change, Update) else {}
        new = old | change.relation.name_values(change.new)
        key = {name: value for name, value in new.items() if name in (table.key or table.columns)}
        if not key.items() <= old.items():
            yield (table.schema, table.name), key


def _list_key_uses(changes: ChangeKeyResolver, messages: Iterable[bytes], applied: int) -> Iterator[KeyUse]:
    """Yield the keys of a stream's changes. This gateway has the commits before the WAL position ``applied``."""
    is_applied = False
    for change in Decoder().decode_all(messages):
        if isinstance(change, Begin):
            is_applied = change.final_lsn < applied
        elif isinstance(change, Truncate):
            yield from (KeyUse(name, None, None) for name, _ in changes.touched(change))
        elif isinstance(change, Insert | Update | Delete) and (table := changes.table(change.relation)):
            new = {} if isinstance(change, Delete) else change.relation.name_values(change.new)
            old = {}
            if not isinstance(change, Insert):
                old = change.relation.name_values(change.old) if change.old else new
            columns = set(table.key or table.columns)
            is_identified = columns <= {
                column.name for column in change.relation.columns if column.in_key or not table.key
            }
            # With a deferrable key, an update may take a key before its former row has given it up.
            for row, is_new in ((old, False), (new and old | new, not (old and table.needs_full_identity))):
                if row:
                    key = {name: row.get(name) for name in columns} if is_identified else None
                    yield KeyUse((table.schema, table.name), key, None if is_applied else is_new)


@contextmanager
def _write_under_replication_origin(own: Connection, subscription: str) -> Iterator[None]:
    """Mark writes with the subscription's origin, so that they are never mistaken for local writes."""
    own.execute(
        "SELECT pg_replication_origin_session_setup('pg_' || oid) FROM pg_subscription "
        "WHERE subname = %s AND subdbid = (SELECT oid FROM pg_database WHERE datname = current_database())",
        (subscription,),
    )
    try:
        yield
    finally:
        if not own.closed:
            own.execute("SELECT pg_replication_origin_session_reset()")
