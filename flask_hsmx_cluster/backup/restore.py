"""Restores a backup on the active gateway in one transaction, which replicates like any of the app's own.

The backup's rows are first loaded into temporary tables and matched with the real ones, while the app goes on. Then the
real tables are locked, the remaining rows are compared, and only those that differ are written. The host's triggers,
rules and foreign keys are suspended meanwhile: the backup has their results already, and they could change unreplicated
rows. The foreign keys are checked when they are added again.
"""

import time
from collections.abc import Callable, Mapping, Sequence
from contextlib import AbstractContextManager, ExitStack, nullcontext, suppress
from dataclasses import replace
from pathlib import Path
from typing import Final

from psycopg import errors, sql

from ..errors import RequestRefused
from ..replication.postgres import old_rows
from ..replication.postgres.catalog import Name, SharedTable, TableSpec, describe_tables
from ..replication.postgres.connections import Connection
from ..replication.postgres.search_path import HOST_ONLY
from ..replication.prepare import table_checks
from ..replication.scope.scope import Scope
from ..replication.sequences.sequence_numbering import MAX_GAP, SequenceNumbering
from ..replication.storage import schema
from .foreign_keys import read_foreign_keys, skip_orphaned_bulk_rows
from .formats import open_script
from .login import Login, Member
from .owners import Owners, act_as_owners
from .report import DanglingRows, RestoreReport
from .rows import BackupDifference
from .staging import Staging, get_staging_table

#: How long each attempt waits for a lock. Short attempts end before the app can become the victim of a deadlock.
#: Long ones make autovacuum give way. With the pauses, in which the app goes on, they take about 20 s.
LOCK_TIMEOUTS: Final = ("300ms", "300ms", "1500ms") * 4
LOCK_PAUSE_S: Final = 1.0
#: Selects the triggers and rules of these tables: the table, the statements that disable and enable each, and the
#: table's name if that needs an ACCESS EXCLUSIVE lock.
_REACTIONS: Final = b"""
SELECT relation::oid, format('ALTER TABLE ONLY %%s DISABLE %%s %%I', relation, kind, name),
    format('ALTER TABLE ONLY %%s ENABLE %%s %%s %%I', relation, CASE enabled WHEN 'A' THEN 'ALWAYS' END, kind, name),
    CASE kind WHEN 'RULE' THEN 'ONLY ' || relation END
FROM (
    SELECT tgrelid::regclass, 'TRIGGER', tgname, tgenabled FROM pg_trigger
    WHERE NOT tgisinternal AND tgname !~ '^(zz_)?hsmx_cluster_'
    UNION ALL SELECT ev_class::regclass, 'RULE', rulename, ev_enabled FROM pg_rewrite
) AS reaction (relation, kind, name, enabled) WHERE enabled IN ('O', 'A') AND relation = ANY (%(tables)s::oid[])
"""
#: Selects each sequence, with the column that owns it, and whether that column holds plain numbers.
_SEQUENCES: Final = f"""
SELECT seqrelid, ARRAY[nspname, relname]::text[], seqstart, seqincrement, seqmin, seqmax, seqcycle,
    attrelid, attname::text, atttypid IN ('int2'::regtype, 'int4'::regtype, 'int8'::regtype)
FROM pg_sequence
LEFT JOIN pg_depend ON (classid, objid, refclassid) = ('pg_class'::regclass, seqrelid, 'pg_class'::regclass)
    AND deptype IN ('a', 'i')
LEFT JOIN pg_attribute ON (attrelid, attnum) = (refobjid, refobjsubid)
JOIN pg_class c ON c.oid = seqrelid JOIN pg_namespace n ON n.oid = relnamespace WHERE {HOST_ONLY}
"""
_LAST_NUMBER: Final = "SELECT last_value::numeric - (NOT is_called)::int::numeric * {step}::numeric FROM {sequence}"
#: Selects the numbers beyond a sequence's position. Of those that are close together, the outer two show all wide gaps.
_NUMBERS_BEYOND: Final = """
SELECT min({column}), max({column}) FROM {staging}
WHERE ({column} - ({last})::numeric) * {step} > 0 AND (({end})::numeric - {column}) * {step} > 0
GROUP BY div({column} - ({last})::numeric, {width}) ORDER BY div({column} - ({last})::numeric, {width}) LIMIT 100000
"""


def restore_backup(
    login: Login,
    path: Path | None,
    declared: Scope,
    local: bool = False,
    connect_as_superuser: Callable[[], Connection] | None = None,
    while_locking: Callable[[], AbstractContextManager[None]] = nullcontext,
    *,
    skip_missing: bool = False,
    has_model: Callable[[str], bool] = lambda _table: True,
) -> RestoreReport:
    """Replace the shared rows by those of a backup.

    :param path: the backup, or None for the standard input.
    :param local: replace the local tables, rows and columns too.
    :param connect_as_superuser: lets the restore act as the owners of tables that are not the app's.
    :param while_locking: a context around the steps during which the app's writes wait.
    :param skip_missing: go on without the shared tables that only one of backup and database has.
    :param has_model: returns whether the app has a model for the table of this name.
    :raises RequestRefused: the gateway is passive, or the backup is damaged or does not fit.
    :raises OSError: the file cannot be read.
    """
    connection = login.connection
    if schema.installed(connection) and not schema.is_writable(connection):
        raise RequestRefused("This gateway does not accept writes.", "Restore the backup on the active gateway.")
    member = login.read_member()
    tables = _describe_host_tables(connection, declared, local)
    with act_as_owners(connection, connect_as_superuser) as owners, ExitStack() as transaction:
        with open_script(login, path) as (lines, origin):
            transaction.enter_context(connection.transaction())  # only now, because a pipe may have been slow
            transaction.enter_context(owners.suspend_event_triggers())
            transaction.enter_context(owners.stand_in_for_superusers())
            staging = Staging(owners, lines, tables, declared, local, skip_missing)
            staging.load()
        is_whole, origin = origin is not None, origin or staging.origin
        restored = staging.list_restorable_tables(
            is_whole, origin is not None and origin.is_opposite(member), has_model
        )
        skipped = skip_orphaned_bulk_rows(owners, restored)
        differences, notes = _match(owners, restored, origin, member, local)
        transaction.enter_context(while_locking())
        _lock(owners, restored)
        for difference in differences:
            difference.compare()
        differences = [difference for difference in differences if difference.size]
        _advance_sequences(owners, restored, staging.script.last_numbers)
        dangling = _write(owners, differences)
    written = {str(difference.table): difference.size for difference in differences}
    return RestoreReport(written, skipped, dangling, staging.notes + notes)


def _match(
    owners: Owners, tables: Sequence[SharedTable], origin: Member | None, member: Member, local: bool
) -> tuple[list[BackupDifference], list[str]]:
    """Return each table's difference from the backup, and sentences about the mirrored columns that stay."""
    swapped = origin is not None and origin.is_opposite(member)
    is_side_known = swapped or local or (origin is not None and origin.is_same_side(member))
    differences, notes = [], []
    for table in tables:
        kept = [] if is_side_known else [name for name in table.columns if table.swapped(name) != name]
        if kept:
            notes.append(
                f"{table}: existing rows keep the mirrored columns {', '.join(kept)}, because the dump may be from "
                "either gateway. Check them in rows that came back. With this gateway's own dump, --local "
                "restores them and the local data."
            )
        differences.append(BackupDifference(owners, table, swapped, kept))
    return differences, notes


def _describe_host_tables(connection: Connection, declared: Scope, local: bool) -> list[SharedTable]:
    """Describe all of the host's tables. Only the shared ones have a declaration.

    :param local: let the local rows and columns count as shared.
    """
    specs = {name: TableSpec(*name) for name in connection.execute(table_checks.HOST_TABLES.encode())}
    for spec in table_checks.build_table_specs(table_checks.restrict_scope_to_existing_tables(connection, declared)):
        if (spec.schema, spec.table) in specs:
            specs[spec.schema, spec.table] = replace(spec, columns=None, rows="") if local else spec
    return list(describe_tables(connection, list(specs.values())).values())


def _read_reactions(connection: Connection, tables: Sequence[SharedTable]) -> list[tuple[int, str, str, str | None]]:
    oids = [relation.oid for table in tables for relation in table.relations]
    return connection.execute(_REACTIONS, {"tables": oids}).fetchall()


def _lock(owners: Owners, tables: Sequence[SharedTable]) -> None:
    """Take all locks at once. To take a stronger one later would deadlock with an app that reads and then writes."""
    connection = owners.connection
    unreadable = {
        (end.only, end.oid) for key in read_foreign_keys(connection, tables) for end in (key.child, key.parent)
    }
    unreadable |= {(name, oid) for oid, _, _, name in _read_reactions(connection, tables) if name}
    unreadable |= {(table.only.as_string(), table.oid) for table in tables if _list_unsteady_relations(table)}
    locks = [
        *((oid, f"LOCK {name} IN ACCESS EXCLUSIVE MODE") for name, oid in sorted(unreadable)),
        *((table.oid, f"LOCK {table.only.as_string()} IN EXCLUSIVE MODE") for table in tables),
    ]
    # The app must not wait for a command that was suspended, or whose terminal hangs.
    connection.execute("SET LOCAL idle_in_transaction_session_timeout = '20s'")
    for timeout in LOCK_TIMEOUTS:
        with suppress(errors.LockNotAvailable, errors.DeadlockDetected), connection.transaction():
            connection.execute("SELECT set_config('lock_timeout', %s, true)", (timeout,))
            for oid, lock in locks:
                owners.alter(oid, lock)
            connection.execute("SET LOCAL lock_timeout = '20s'")
            return
        time.sleep(LOCK_PAUSE_S)
    raise RequestRefused(
        "Another session keeps the tables locked, such as a backup or an open transaction.",
        "Nothing was changed. Try again when it has ended. PostgreSQL's view pg_stat_activity lists the sessions.",
    )


def _write(owners: Owners, differences: Sequence[BackupDifference]) -> list[DanglingRows]:
    connection = owners.connection
    tables = [difference.table for difference in differences]
    keys = read_foreign_keys(connection, tables)
    reactions = _read_reactions(connection, tables)
    for key in keys:
        key.drop(owners)
    for oid, suspend, _, _ in reactions:
        owners.alter(oid, suspend)
    checks = [(each.table.oid, add) for each in differences for add in _write_despite_checks(owners, each)]
    connection.execute("SET CONSTRAINTS ALL IMMEDIATE")  # a table with pending checks cannot be altered
    for oid, add in checks:
        owners.alter(oid, add)
    for oid, _, resume, _ in reactions:
        owners.alter(oid, resume)
    return [dangling for key in keys if (dangling := key.add(owners))]


def _write_despite_checks(owners: Owners, difference: BackupDifference) -> list[str]:
    """Write a table's rows, without each CHECK that an old row need not pass. Return the statements that add those."""
    connection = owners.connection
    try:
        with connection.transaction():
            difference.write()
    except errors.CheckViolation as error:
        check = old_rows.find_violated_check(connection, error, _list_unsteady_relations(difference.table))
        if check is None or check.is_steady:
            raise
        owners.alter(difference.table.oid, check.drop)
        return [check.add, *_write_despite_checks(owners, difference)]
    return []


def _list_unsteady_relations(table: SharedTable) -> list[int]:
    return old_rows.find_tables_whose_checks_may_reject_rows(table, table)


def _advance_sequences(owners: Owners, tables: Sequence[SharedTable], last_numbers: Mapping[Name, int]) -> None:
    """Move sequences past the numbers that the backup has drawn. None goes back: quarantined rows keep theirs."""
    connection = owners.connection
    numbered = {(table.oid, column): table for table in tables for column in table.columns}
    for oid, name, *limits, owner, column, plain in connection.execute(_SEQUENCES.encode()).fetchall():
        table = numbered.get((owner, column))
        if not table and (owner or tuple(name) not in last_numbers):  # its column is not restored, or it has no number
            continue
        numbering = SequenceNumbering(*limits)
        sequence = sql.Identifier(*name).as_string()
        present = int(owners.read([oid], _LAST_NUMBER.format(step=numbering.step, sequence=sequence)))
        wanted = numbering.furthest(present, last_numbers.get(tuple(name), present))
        if table and plain:  # a passive gateway's sequence may lag behind its rows
            query = sql.SQL(_NUMBERS_BEYOND).format(
                column=sql.Identifier(column),
                staging=get_staging_table(table),
                last=wanted,
                step=numbering.step,
                end=numbering.end,
                width=MAX_GAP * numbering.step,
            )
            wanted = numbering.follow(wanted, (number for pair in connection.execute(query) for number in pair))
        if wanted != present:
            # After RESTART, setval() is rolled back with the transaction.
            owners.alter(oid, f"ALTER SEQUENCE {sequence} RESTART")
            owners.alter(oid, f"SELECT pg_catalog.setval({oid}::oid, {wanted})")
