"""Makes the passive gateway's rows equal to the active one's, after a comparison has found differences.

One transaction quarantines the rows that differ and lists them in ``dirty_key``. The agent then starts a resync
(:mod:`..resync.rejoin`), which replaces the listed rows without a race against the change stream, and also after a
crash.
"""

from __future__ import annotations

import time
from collections.abc import Collection, Iterable
from dataclasses import dataclass
from typing import Final
from uuid import uuid4

from psycopg.types.json import Jsonb

from ...core.i18n.sentence import Sentence
from ...errors import RequestRefused
from ..failover import subscriptions
from ..postgres import owner_rights
from ..postgres.catalog import Name, SharedTable
from ..postgres.connections import Connection, DatabaseFailure, fetch_first_value, translate_errors
from ..postgres.row_sql import Key
from ..resync.row_resync import RowReplacement
from ..resync.verify import ComparedDatabases, TableComparison, VerifyResult, plan_table_comparisons
from ..storage.quarantine_store import Source

#: A table with more differing rows is replaced as a whole.
MAX_DIRTY_KEYS: Final = 10_000
RESYNC_TIMEOUT_S: Final = 1800.0
RESYNC_POLL_INTERVAL_S: Final = 0.2

_MARK_DIRTY: Final = "INSERT INTO hsmx_cluster.dirty_key (batch, schema_name, table_name, key) VALUES (%s, %s, %s, %s)"


@dataclass(frozen=True)
class RepairResult:
    """The tables that were repaired, and the number of changes that went into quarantine."""

    tables: tuple[str, ...]
    quarantined: int


def quarantine_differences(replicas: ComparedDatabases, result: VerifyResult) -> RepairResult:
    """Quarantine the passive gateway's version of each differing row, and request a resync that replaces the rows.

    :param result: the result of a comparison that has just ended.
    :raises ClusterError: the repair is not possible. Nothing was changed.
    """
    own = replicas.passive
    differing = {table.table: table for table in result.tables if table.differing}
    with translate_errors(Sentence("The data cannot be repaired")):
        tables = {
            name: table for name, table in plan_table_comparisons(replicas).items() if str(table.table) in differing
        }
        with owner_rights.transaction(own) as owners:
            replacement = RowReplacement(owners, replicas.active, [comparison.table for comparison in tables.values()])
            dirty: dict[Name, Collection[Key] | None] = {}
            for name, comparison in tables.items():
                known = differing[str(comparison.table)]
                keys = comparison.differences() if known.incomplete else known.differing
                dirty[name] = _collect_differences(replacement, comparison, keys)
            replacement.fetch()
            term = fetch_first_value(own, "SELECT term FROM hsmx_cluster.node")
            quarantined = replacement.quarantine_differences(uuid4(), Source(replicas.passive_id, term))
            # Either this gateway has become active, or a running resync would discard the newly marked keys.
            if not _is_replicating_from_peer(own):
                raise RequestRefused(
                    Sentence("The data cannot be repaired while the passive gateway does not replicate."),
                    Sentence("Try again later."),
                )
            for name, dirty_keys in dirty.items():
                _mark_rows_for_resync(own, tables[name].table, dirty_keys)
    return RepairResult(tuple(differing), quarantined)


def wait_for_resync(passive: Connection) -> None:
    """Wait until the resync has replaced the marked rows and replication is streaming again."""
    deadline = time.monotonic() + RESYNC_TIMEOUT_S
    with translate_errors(Sentence("The data cannot be repaired")):
        while not _is_replicating_from_peer(passive):
            if time.monotonic() > deadline:
                raise DatabaseFailure(
                    Sentence("The resync that replaces the rows has not finished."),
                    Sentence("It goes on. The status page shows what it waits for."),
                )
            time.sleep(RESYNC_POLL_INTERVAL_S)


def _is_replicating_from_peer(passive: Connection) -> bool:
    # The order matters: a resync disables its subscription before it deletes the keys.
    if fetch_first_value(passive, "SELECT EXISTS (SELECT FROM hsmx_cluster.dirty_key)"):
        return False
    streams = subscriptions.read_subscription_states(passive)
    return bool(streams) and all(stream.enabled for stream in streams)


def _collect_differences(
    replacement: RowReplacement, comparison: TableComparison, keys: Iterable[Key]
) -> set[Key] | None:
    """Mark the differing rows for replacement. Return their keys, or None if the whole table must be replaced."""
    table = comparison.table
    collected: set[Key] = set()
    for key in keys:
        replacement.add((table.schema, table.name), key, ours=True)
        if len(collected) <= MAX_DIRTY_KEYS:
            collected.add(key)
    return collected if table.key and len(collected) <= MAX_DIRTY_KEYS else None


def _mark_rows_for_resync(own: Connection, table: SharedTable, keys: Collection[Key] | None) -> None:
    batch = uuid4()
    values = [None] if keys is None else [Jsonb(dict(zip(table.key, key, strict=True))) for key in keys]
    with own.cursor() as cursor:
        cursor.executemany(_MARK_DIRTY, [(batch, table.schema, table.name, value) for value in values])
