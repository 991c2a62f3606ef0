"""Decides where this gateway's rows go before the peer's replace them. Whatever replaces rows calls this first.

===============================================  ==========================================================
what this gateway has                            where it goes
===============================================  ==========================================================
changes to shared data that the peer never got   the quarantine, from which an operator can apply them
too many of those, at a repair                   the archive, with a warning
a table, a column or rows that were local        the archive, with a warning, unless the peer has them too
any rows of a table that is copied from scratch  the archive
a partition's rows that no resync will compare   the archive
an older version of the peer's rows              nowhere
what a migration has derived from shared rows    nowhere, because the peer has derived the same
===============================================  ==========================================================

Local data is not quarantined, because each gateway has given out its own keys: the same key may mean unrelated rows.

An event says where the rows went. :mod:`..events` derives the quarantine's, and :mod:`..storage.archive_notices` holds
the archive's.
"""

from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from dataclasses import dataclass
from itertools import islice
from typing import Final
from uuid import UUID, uuid4

from psycopg import sql

from ..postgres import owner_rights
from ..postgres.catalog import Name, SharedTable, TableSpec, describe_local_copies_of_peer_tables, describe_tables
from ..postgres.connections import Connection, fetch_first_value
from ..postgres.names import SCHEMA, SUBSCRIPTION
from ..postgres.row_sql import Key, SharedRowsSql
from ..storage import archive_notices, archived_copies, local_data, quarantine_store
from ..storage.archive_info import ArchiveReason
from ..storage.quarantine_store import Slot, Source
from .local_values import has_own_values, has_own_values_in_parts, read_digests_of_parts
from .peer_changes import PeerChanges
from .rejoin_plan import StreamPlan
from .row_resync import RowReplacement

#: A repair archives a table with more differences. In quarantine, they take many times their size.
MAX_QUARANTINED_ROWS: Final = 100_000


# Tables that are copied from scratch -------------------------------------------------------------------------------


def keep_before_initial_copy(own: Connection, peer: Connection, tables: Sequence[SharedTable], is_retry: bool) -> None:
    """Begin a new archive with the tables that the peer publishes.

    :param is_retry: an interrupted copy or a migration has already archived what this gateway shares.
    """
    local_data.record_migrated_parts(own, describe_local_copies_of_peer_tables(own, tables).values())
    if is_retry:
        keep_local_data(own, peer, tables)
        return
    if renamed := archived_copies.rotate_archive(own):  # an archive from a former cluster may exist
        archive_notices.follow_renamed_archive(own, archived_copies.ASIDE, renamed)
    _archive(own, [(table.schema, table.name) for table in tables if table.schema != SCHEMA], "copied", stamp="")
    _settle(own, local_data.list_endangered_parts(own, tables))


def keep_and_clear_table(own: Connection, table: SharedTable, reason: ArchiveReason = "copied") -> None:
    """Archive and delete the shared rows of this gateway's table, if it has any."""
    rows = SharedRowsSql(table)
    with owner_rights.transaction(own, as_replica=True) as owners:
        owner = owners.of(table.oid)
        if owner.execute(sql.SQL("{} LIMIT 1").format(rows.select(()))):
            _archive(own, [(table.schema, table.name)], reason)
            owner.execute(sql.SQL("DELETE FROM {} WHERE {}").format(table.only, rows.condition))


def keep_partition(own: Connection, name: Name) -> None:
    """Archive a partition that is about to lose rows, if it has any."""
    table = describe_tables(own, [TableSpec(*name)])[name]
    with owner_rights.transaction(own, as_replica=True) as owners:
        if owners.of(table.oid).execute(sql.SQL("SELECT FROM {} LIMIT 1").format(table.only)):
            _archive(own, [name], "copied")


def keep_and_clear_new_tables(own: Connection, peer: Connection, tables: Sequence[SharedTable]) -> None:
    """Make room for the copy of tables that the peer has begun to publish."""
    ours = describe_local_copies_of_peer_tables(own, tables)
    with own.transaction():
        for table in tables:
            # Only the keys count, because a migration may have seeded a new table on both gateways, with now().
            was_local = table.schema != SCHEMA and has_own_values(own, peer, table, ())
            keep_and_clear_table(own, ours[table.schema, table.name], "local" if was_local else "copied")
        _settle(own, local_data.list_endangered_parts(own, tables))


# Local data in tables that are replicated --------------------------------------------------------------------------


def keep_local_data(
    own: Connection, peer: Connection, tables: Collection[SharedTable], unreplicated: Collection[Name] = ()
) -> None:
    """Archive the tables in which the peer's rows would replace values that were local, and that the peer lacks.

    :param tables: the tables as the peer publishes them.
    :param unreplicated: those of them that were local as a whole.
    """
    endangered = local_data.list_endangered_parts(own, tables)
    for table in tables:
        name = table.schema, table.name
        parts = [part for part in endangered if part.table == name]
        if (
            has_own_values(own, peer, table, table.columns)
            if name in unreplicated
            else has_own_values_in_parts(own, peer, table, parts)
        ):
            with own.transaction():
                _archive(own, [name], "local")
                _settle(own, parts)
        else:
            local_data.forget_shared_parts(own, parts)


def keep_before_sharing(own: Connection, names: Iterable[Name]) -> None:
    """Archive the local columns and rows of these tables before the peer publishes them.

    From then on, each update in the stream overwrites one. Values that are already archived are not archived again.
    """
    recorded = local_data.read_parts(own)
    for name, table in describe_tables(own, [TableSpec(*name) for name in names]).items():
        parts = [part for part in recorded if part.table == name]
        digest = " ".join(f"{each.rows}:{each.total}" for each in read_digests_of_parts(own, table, parts))
        if digest and any(part.archived != digest for part in parts):
            with own.transaction():
                _archive(own, [name], "local")
                local_data.mark_archived(own, parts, digest)


# Changes to shared data --------------------------------------------------------------------------------------------


def keep_unsent_writes(own: Connection, source: Source, slots: Iterable[Slot]) -> int:
    """Quarantine the writes that these slots have and the peer lacks, and return their number."""
    return quarantine_store.quarantine_writes(own, source, slots)


@dataclass(frozen=True)
class Resync:
    """What a resync knows about the rows that it is about to replace.

    :param never_synced: the tables of which no slot has all changes.
    :param stalled_at: the peer's WAL position after which a change could not be applied, if that is the cause.
    """

    plan: StreamPlan
    changes: PeerChanges
    knows_peer_changes: bool
    never_synced: frozenset[Name]
    stalled_at: int | None

    def read_rows_changed_on_peer(self) -> Iterator[tuple[SharedTable, Key | None]]:
        """Return the rows that the peer has changed since the fork point, or all if its slot is lost."""
        if self.knows_peer_changes:
            return self.changes.read_changed_rows()
        return ((table, None) for table in self.changes.tables)


def keep_before_resync(own: Connection, source: Source, replacement: RowReplacement, resync: Resync) -> int:
    """Quarantine the changes that were made here and that no slot has, and return their number.

    Every other row that differs is either in quarantine already, or only older than the peer's.
    """
    strays = kept = 0
    if resync.stalled_at is not None:
        strays = _quarantine_stray_rows(source, replacement, resync, resync.stalled_at)
    if resync.plan.may_have_written_any_row or resync.never_synced:
        batch = uuid4()
        only = None if resync.plan.may_have_written_any_row else resync.never_synced
        kept = replacement.quarantine_differences(batch, source, only)
        if resync.plan.may_have_deleted_any_row:
            kept += _quarantine_deletions(batch, source, replacement, resync)
        if kept:
            quarantine_store.clear_old_values_of_conflicting_rows(own, batch, resync.read_rows_changed_on_peer())
    return strays + kept


def _quarantine_stray_rows(source: Source, replacement: RowReplacement, resync: Resync, applied: int) -> int:
    """Quarantine the rows that may have stalled a stream by using a key or unique value of the peer's."""
    names = {
        (table.schema, table.name)
        for table in resync.changes.tables
        if table.schema != SCHEMA and any(relation.indexes for relation in table.relations)
    }
    with resync.changes.read_key_uses(applied=applied) as uses:
        return replacement.quarantine_stray_rows(uuid4(), source, names - resync.never_synced, uses)


def _quarantine_deletions(batch: UUID, source: Source, replacement: RowReplacement, resync: Resync) -> int:
    """Quarantine the deletions that no slot has recorded. Tables that were never replicated are skipped."""
    tables = resync.changes.tables
    names = {(table.schema, table.name) for table in tables if table.schema != SCHEMA} - resync.never_synced
    if resync.knows_peer_changes:
        with resync.changes.read_created_keys() as created:
            return replacement.quarantine_deletions(batch, source, names, created)
    if resync.plan.stream.subscription == SUBSCRIPTION:
        return replacement.quarantine_deletions(batch, source, names, None)
    return 0  # otherwise each new row of a log table would count as deleted here


@dataclass(frozen=True)
class DifferingRows:
    """What a comparison has found in one table.

    :param count_rows: returns the number of its shared rows on this gateway, and on the peer.
    """

    table: SharedTable
    keys: Iterable[Key]
    count_rows: Callable[[], tuple[int, int]]


def keep_before_repair(
    own: Connection, peer: Connection, node_id: str, differing: Sequence[DifferingRows], max_keys: int
) -> tuple[int, dict[Name, set[Key]]]:
    """Quarantine the passive gateway's version of each differing row, or archive a table that has too many.

    :return: the number of quarantined rows, and the differing keys of each table that has at most ``max_keys``.
    """
    found: dict[Name, set[Key]] = {}
    with owner_rights.transaction(own) as owners:
        replacement = RowReplacement(owners, peer, [rows.table for rows in differing])
        for rows in differing:
            table = rows.table
            keys = list(islice(rows.keys, MAX_QUARANTINED_ROWS + 1))
            if not table.key or len(keys) > MAX_QUARANTINED_ROWS:
                here, there = rows.count_rows()
                # Without a key, each of the "keys" stands for many rows.
                if table.key or abs(here - there) > MAX_QUARANTINED_ROWS:
                    _archive(own, [(table.schema, table.name)], "too_many", peer_rows=there)
                    continue
            for key in keys:
                replacement.add((table.schema, table.name), key, ours=True)
            if table.key and len(keys) <= max_keys:
                found[table.schema, table.name] = set(keys)
        replacement.fetch()
        term = fetch_first_value(own, "SELECT term FROM hsmx_cluster.node")
        return replacement.quarantine_differences(uuid4(), Source(node_id, term)), found


def keep_quarantine(own: Connection) -> None:
    """Archive the quarantine of a gateway that leaves its cluster, if changes still wait there."""
    if quarantine_store.count_waiting_changes(own):
        owner_rights.install(own)  # the schema may still be that of an older version
        archived_copies.archive_tables(own, [(SCHEMA, "quarantine")], archived_copies.make_timestamp(own))


def _archive(
    own: Connection, names: Iterable[Name], reason: ArchiveReason, *, stamp: str | None = None, peer_rows: int = 0
) -> None:
    """Archive tables, and have an event name those with rows. By default, a copy's name begins with the time."""
    prefix = archived_copies.make_timestamp(own) if stamp is None else stamp
    for table, copy, rows in archived_copies.archive_tables(own, names, prefix):
        if rows or reason == "too_many":
            archive_notices.record_notice(
                own, {"table": table, "copy": copy, "rows": rows, "peer_rows": peer_rows, "reason": reason}
            )


def _settle(own: Connection, archived: Sequence[local_data.LocalPart]) -> None:
    local_data.mark_archived(own, archived)
    local_data.forget_shared_parts(own, archived)
