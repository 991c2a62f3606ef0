"""Lets ``hsmx-cluster migrate`` retry on empty tables, if a passive gateway's outdated rows make it fail.

The rows are archived and deleted, and the gateway counts as being in its initial copy, so it cannot take over. If the
migration then works, the active gateway's rows are copied. Otherwise the old rows are put back.
"""

import logging
from collections.abc import Iterator
from typing import Final

import psycopg
from psycopg import sql

from ...core.i18n.sentence import Sentence
from ...errors import RequestRefused
from ..postgres import owner_rights
from ..postgres.catalog import SharedTable, TableSpec, describe_tables
from ..postgres.connections import Connection, fetch_first_value
from ..postgres.row_sql import SharedRowsSql, join_identifiers, join_with_commas
from ..postgres.server_shell import has_less_free_space
from ..prepare import table_checks
from ..resync import preservation
from ..scope.scope import Scope
from ..storage.archived_copies import ASIDE, make_timestamp

log = logging.getLogger(__name__)
#: The archive, its WAL and the WAL of the deletion each take about the tables' size.
SPACE_FACTOR: Final = 3
_SIZE: Final = """SELECT coalesce(sum(pg_table_size(coalesce(relid, oid))), 0)
FROM unnest(%s::oid[]) AS oid LEFT JOIN pg_partition_tree(oid) ON true"""
_IS_EMPTIED: Final = "SELECT copying AND EXISTS (TABLE hsmx_cluster.set_aside) FROM hsmx_cluster.node"
_NAMES: Final = """
SELECT jsonb_object_agg(c.oid, (nspname || '.' || relname) || ARRAY(
    SELECT attname::text FROM pg_attribute WHERE attrelid = c.oid AND attnum > 0 ORDER BY attnum))
FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace WHERE c.oid = ANY(%s::oid[])"""
_COPIES: Final = b"""
SELECT obj_description(c.oid, 'pg_class'), relname::text FROM hsmx_cluster.set_aside, pg_class c
WHERE relnamespace = to_regnamespace(%s) AND relkind = 'r' AND starts_with(relname, stamp)
"""
# Advancing own_lsn keeps the deletion and the reinsertion from being quarantined as this gateway's own writes.
_PUT_BACK: Final = b"""
UPDATE hsmx_cluster.node SET copying = false, own_lsn = pg_current_wal_insert_lsn();
DELETE FROM hsmx_cluster.set_aside; DELETE FROM hsmx_cluster.refreshed
"""


def empty_shared_tables(own: Connection, scope: Scope) -> None:
    """Archive and delete the shared rows. The unreplicated ones are in quarantine already.

    :raises RequestRefused: the disk has no room for the archive.
    """
    tables = table_checks.describe_existing_shared_tables(own, scope)
    oids = [table.oid for table in tables]
    needed = SPACE_FACTOR * int(fetch_first_value(own, _SIZE, oids))
    if has_less_free_space(own, needed) or has_less_free_space(own, needed, "base"):
        raise RequestRefused(
            Sentence("Archiving the shared rows needs %(mb)s MB on the database's disk.", mb=needed // 10**6 + 1)
        )
    with own.transaction():
        if own.execute("UPDATE hsmx_cluster.node SET copying = true WHERE NOT copying").rowcount:
            own.execute(f"INSERT INTO hsmx_cluster.set_aside VALUES (%s, ({_NAMES}))", (make_timestamp(own), oids))
            for table in tables:
                preservation.keep_and_clear_table(own, table)


def end_migration(own: Connection, scope: Scope, changed: bool) -> None:
    """If the rows were set aside, put them back into unchanged tables, or else request an initial copy."""
    if not fetch_first_value(own, _IS_EMPTIED):
        return
    if not changed:
        try:
            return _put_rows_back(own, scope)
        except psycopg.Error as error:
            log.error("The shared rows cannot be put back, and stay in the archive: %s", error.diag.message_primary)
    own.execute("UPDATE hsmx_cluster.node SET joined_system = NULL")


def _put_rows_back(own: Connection, scope: Scope) -> None:
    with owner_rights.transaction(own, as_replica=True) as owners:
        for table, copy, archived in _list_archived_copies(own, scope):
            names = (*table.columns, *table.local)
            # The mirror trigger swaps mirrored columns back.
            values = join_with_commas(archived[table.swapped(name)] for name in names)
            insert = sql.SQL("INSERT INTO {} ({}) OVERRIDING SYSTEM VALUE SELECT {} FROM {} AS old WHERE {}")
            shared = SharedRowsSql(table).condition
            owners.of(table.oid).execute(
                insert.format(table.identifier, join_identifiers(names), values, copy.identifier, shared)
            )
            own.execute(sql.SQL("DROP TABLE {}").format(copy.identifier))
    own.execute(_PUT_BACK)


def restore_local_columns(own: Connection, scope: Scope) -> None:
    """After an initial copy: give the rows that were set aside the values of their local columns again."""
    for table, copy, archived in _list_archived_copies(own, scope):
        local = [name for name in table.local if name in archived and not table.every[name].fixed]
        if not local or not table.key or not set(table.key) <= set(archived):
            continue
        mirrored = [name for name in table.columns if table.swapped(name) != name]  # their trigger swaps them back
        values = [archived[name] for name in local]
        rows = SharedRowsSql(table)
        update = sql.SQL("UPDATE {} AS t SET ({}) = ROW ({}) FROM {} AS old WHERE {}").format(
            table.only,
            join_identifiers([*local, *mirrored]),
            join_with_commas([*values, *(sql.Identifier("t", table.swapped(name)) for name in mirrored)]),
            copy.identifier,
            rows.same(rows.stored("t", table.key), [archived[name] for name in table.key]),
        )
        try:
            with owner_rights.transaction(own, as_replica=True) as owners:
                owners.of(table.oid).execute(update)
        except psycopg.DatabaseError as error:
            log.warning("The local columns of %s stay in the archive (SQLSTATE %s)", table, error.sqlstate)
    own.execute("DELETE FROM hsmx_cluster.set_aside")


def _list_archived_copies(
    own: Connection, scope: Scope
) -> Iterator[tuple[SharedTable, SharedTable, dict[str, sql.Composed]]]:
    """Yield each table that was set aside, its copy, and SQL for the archived value of each column that had one."""
    copies = {name: TableSpec(ASIDE, copy) for name, copy in own.execute(_COPIES, (ASIDE,))}
    for table in table_checks.describe_existing_shared_tables(own, scope) if copies else ():
        former = _read_former_names(own, table)
        if wanted := copies.get(former[f"{table.schema}.{table.name}"]):
            [copy] = describe_tables(own, [wanted]).values()
            role = sql.SQL(fetch_first_value(own, "SELECT hsmx_cluster.acting_role(%s::oid)::regrole::text", table.oid))
            grant = sql.SQL("GRANT USAGE ON SCHEMA {0} TO {1}; GRANT SELECT ON {2} TO {1}")
            own.execute(grant.format(sql.Identifier(ASIDE), role, copy.identifier))
            archived = {  # the archive has the host's own types as text
                name: sql.SQL("{}::{}").format(sql.Identifier("old", former[name]), sql.SQL(column.declared))
                for name, column in table.every.items()
                if former.get(name) in copy.every
            }
            yield table, copy, archived


def _read_former_names(own: Connection, table: SharedTable) -> dict[str, str]:
    """Map a table's and its columns' names to those before the migration. Recreated ones are matched by name."""
    [present] = fetch_first_value(own, _NAMES, [table.oid]).values()
    before = fetch_first_value(own, "SELECT names -> %s::text FROM hsmx_cluster.set_aside", str(table.oid)) or ()
    former = {
        name: old for name, old in zip(present, before, strict=False) if name in table.every or name == present[0]
    }
    return {name: name for name in present if name not in former.values()} | former
