"""Makes the passive gateway's rows equal to the active one's, after a comparison has found differences.

One transaction quarantines the rows that differ and lists them in ``dirty_key``. The agent then starts a rejoin
(:mod:`..resync.rejoin`), which replaces the listed rows without a race against the change stream, and also after a
crash. :mod:`..resync.preservation` archives a table instead if it has too many differences.

A migration by hand can leave different rows too, as a default of ``now()`` does. So each table whose definition has
changed is compared, and repaired in the same way. Nobody wrote its differences, so they don't go to quarantine.
"""

from collections.abc import Collection
from dataclasses import dataclass
from typing import Final
from uuid import uuid4

from psycopg.types.json import Jsonb

from ...core.i18n.sentence import Sentence
from ...core.linux.clock import wait_until
from ...errors import RequestRefused
from ..api import RepairSummary
from ..postgres.catalog import SchemaMismatch, SharedTable, read_shared_tables
from ..postgres.connections import Connection, fetch_first_value
from ..postgres.failures import DatabaseFailure, translate_errors
from ..postgres.names import PUBLICATIONS, REJOIN_LOCK
from ..postgres.row_sql import Key
from ..resync import preservation
from ..storage import migration_state
from ..streams import subscriptions
from .comparison import ComparedDatabases, TableComparison, TableResult, VerifyResult, plan_table_comparisons

#: A table with more differing rows is replaced as a whole, unless the comparison's result has all their keys.
MAX_DIRTY_KEYS: Final = 10_000
RESYNC_TIMEOUT_S: Final = 1800.0
RESYNC_POLL_INTERVAL_S: Final = 0.2

_MARK_DIRTY: Final = """
INSERT INTO hsmx_cluster.dirty_key (batch, schema_name, table_name, key)
SELECT %s, %s, %s, nullif(key, 'null') FROM jsonb_array_elements(%s) AS key
"""
_REDEFINED: Final = b"SELECT relation::oid, array_agg(version::text) FROM hsmx_cluster.redefined GROUP BY 1"
_FORGET_REDEFINED: Final = b"DELETE FROM hsmx_cluster.redefined WHERE relation = %s::oid AND version = ANY(%s::xid8[])"


@dataclass(frozen=True)
class RedefinedTable:
    """A table that is to be compared.

    :param records: for each gateway that has changed the table: its database, the table's oid, and the transactions.
    """

    comparison: TableComparison
    records: list[tuple[Connection, int, list[str]]]


def quarantine_differences(replicas: ComparedDatabases, result: VerifyResult) -> RepairSummary:
    """Quarantine the passive gateway's version of each differing row, and request a resync that replaces the rows.

    :param result: the result of a comparison that has just ended.
    :raises ClusterError: the repair is not possible. Nothing was changed.
    """
    own = replicas.passive
    differing = {table.table: table for table in result.tables if table.differing}
    with translate_errors(Sentence("The data cannot be repaired")):
        known = {
            comparison: found
            for comparison in plan_table_comparisons(replicas).values()
            if (found := differing.get(str(comparison.table)))
        }
        rows = [
            preservation.DifferingRows(
                comparison.table,
                comparison.differences() if _lacks_needed_keys(found) else found.differing,
                comparison.count_rows,
            )
            for comparison, found in known.items()
        ]
        with own.transaction():
            quarantined, dirty = preservation.keep_before_repair(
                own, replicas.active, replicas.passive_id, rows, MAX_DIRTY_KEYS
            )
            # Either this gateway has become active, or a running resync would discard the newly marked keys.
            if not _is_replicating_from_peer(own):
                raise RequestRefused(
                    Sentence("The data cannot be repaired while the passive gateway does not replicate."),
                    Sentence("Try again later."),
                )
            for comparison, found in known.items():
                table = comparison.table
                _mark_rows_for_resync(own, table, dirty.get((table.schema, table.name), _get_every_key(found)))
    return RepairSummary(tables=list(differing), quarantined=quarantined)


def _lacks_needed_keys(result: TableResult) -> bool:
    return result.incomplete and len(result.differing) <= preservation.MAX_QUARANTINED_ROWS


def _get_every_key(result: TableResult) -> Collection[Key] | None:
    """Return the keys of all differing rows, or None if they are not known."""
    return result.differing if result.key_columns and not result.incomplete else None


def repair_redefined_tables(replicas: ComparedDatabases) -> list[str]:
    """Compare the tables whose definition has changed, and request a resync of the rows that differ.

    Replication goes on during the comparison.

    :return: descriptions of the actions taken.
    """
    repaired: list[str] = []
    for redefined in list_redefined_tables(replicas):
        table = redefined.comparison.table
        result = redefined.comparison.run(lambda _rows: None)
        with replicas.passive.transaction():
            # A running resync would discard the marked keys. The next check compares again.
            if result.problem or not _is_replicating_from_peer(replicas.passive):
                break
            if result.differing:
                _mark_rows_for_resync(replicas.passive, table, _get_every_key(result))
                text = Sentence("Different after a migration, and copied again: %(table)s", table=table.name)
                repaired.append(text)
        for connection, oid, versions in redefined.records:
            connection.execute(_FORGET_REDEFINED, (oid, versions))
    return repaired


def list_tables_to_resync(passive: Connection) -> list[str]:
    """Return the tables whose rows a resync has yet to replace. A migration's own changes are none of those."""
    query = "SELECT DISTINCT table_name FROM hsmx_cluster.dirty_key WHERE schema_name <> 'hsmx_cluster' ORDER BY 1"
    return [] if migration_state.read_state(passive).migrated else [name for (name,) in passive.execute(query)]


def list_redefined_tables(replicas: ComparedDatabases) -> list[RedefinedTable]:
    """Return the tables that both gateways have redefined, or whose columns are the same again after one has."""
    here, there = _read_redefinitions(replicas.passive), _read_redefinitions(replicas.active)
    if not here and not there:
        return []
    try:
        comparisons = plan_table_comparisons(replicas)
    except SchemaMismatch:  # the passive gateway is still to be migrated
        return []
    due = []
    for name, ours in read_shared_tables(replicas.passive, PUBLICATIONS).items():
        if (comparison := comparisons.get(name)) and not comparison.obstacle:
            theirs = comparison.table
            sides = (replicas.passive, ours.oid, here), (replicas.active, theirs.oid, there)
            records = [(server, oid, versions[oid]) for server, oid, versions in sides if oid in versions]
            if len(records) == len(sides) or (records and _list_column_types(ours) == _list_column_types(theirs)):
                due.append(RedefinedTable(comparison, records))
    return due


def _read_redefinitions(connection: Connection) -> dict[int, list[str]]:
    return dict(connection.execute(_REDEFINED).fetchall())


def _list_column_types(table: SharedTable) -> dict[str, tuple[str, tuple[str, ...]]]:
    return {name: (table.every[name].declared, table.every[name].type.labels) for name in table.columns}


def wait_for_resync(passive: Connection) -> None:
    """Wait until the resync has replaced the marked rows and replication is streaming again."""
    with translate_errors(Sentence("The data cannot be repaired")):
        if not wait_until(lambda: _is_replicating_from_peer(passive), RESYNC_TIMEOUT_S, RESYNC_POLL_INTERVAL_S):
            raise DatabaseFailure(
                Sentence("The resync that replaces the rows has not finished."),
                Sentence("It goes on. The status page shows what it waits for."),
            )


def _is_replicating_from_peer(passive: Connection) -> bool:
    """In a transaction, True also keeps a rejoin from beginning until the commit."""
    # The rejoin of a new agent leaves the subscriptions enabled, so only its lock shows it.
    if not fetch_first_value(passive, "SELECT pg_try_advisory_xact_lock_shared(%s)", REJOIN_LOCK):
        return False
    # The order matters: a resync disables its subscription before it deletes the keys.
    if fetch_first_value(passive, "SELECT EXISTS (SELECT FROM hsmx_cluster.dirty_key)"):
        return False
    streams = subscriptions.read_subscription_states(passive)
    return bool(streams) and all(stream.enabled for stream in streams)


def _mark_rows_for_resync(own: Connection, table: SharedTable, keys: Collection[Key] | None) -> None:
    values = [None] if keys is None else [dict(zip(table.key, key, strict=True)) for key in keys]
    own.execute(_MARK_DIRTY, (uuid4(), table.schema, table.name, Jsonb(values)))
