"""Restores a backup in one transaction, which replicates like any of the app's own.

The backup's rows are staged first, while the app goes on. Then the tables are locked and compared with them, and only
the rows that differ are written. The host's triggers, rules and foreign keys are suspended meanwhile: the backup has
their results already, and they could change local rows. The foreign keys are checked when they return.
"""

from __future__ import annotations

import time
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from typing import Final

from psycopg import errors, sql

from ...errors import RequestRefused
from ..postgres import old_rows, stored_tables
from ..postgres.catalog import SharedTable, TableSpec, describe_tables
from ..postgres.connections import Connection, fetch_first_value
from ..postgres.search_path import HOST_ONLY
from ..prepare import table_checks
from ..scope.scope import Scope
from ..storage import schema
from .archive import verify_backup
from .login import Login, Member
from .rows import Difference
from .staging import Staging, get_staging_table

#: How long each attempt waits for a lock. Short attempts end before the app can become the victim of a deadlock.
#: Long ones make autovacuum give way. With the pauses, in which the app goes on, they take about 20 s.
LOCK_TIMEOUTS: Final = ("300ms", "300ms", "1500ms") * 4
LOCK_PAUSE_S: Final = 1.0
#: Selects what reacts to a write to these tables: the statements that suspend and resume it, and the tables that
#: nobody can read in between. PostgreSQL lets only a superuser disable a foreign key, so it is dropped.
_REACTIONS: Final = b"""
SELECT format('ALTER TABLE %%s DROP CONSTRAINT %%I', conrelid::regclass, conname),
    format('ALTER TABLE %%1$s ADD CONSTRAINT %%2$I %%3$s; COMMENT ON CONSTRAINT %%2$I ON %%1$s IS %%4$L',
        conrelid::regclass, conname, pg_get_constraintdef(oid), obj_description(oid, 'pg_constraint')),
    ARRAY[conrelid, confrelid]::regclass[]::text[]
FROM pg_constraint WHERE contype = 'f' AND conparentid = 0 AND ARRAY[conrelid, confrelid] && %(tables)s::oid[]
UNION ALL
SELECT format('ALTER TABLE ONLY %%s DISABLE %%s %%I', relation, kind, name),
    format('ALTER TABLE ONLY %%s ENABLE %%s %%s %%I', relation, CASE enabled WHEN 'A' THEN 'ALWAYS' END, kind, name),
    ARRAY(SELECT relation::text WHERE kind = 'RULE')
FROM (
    SELECT tgrelid::regclass, 'TRIGGER', tgname, tgenabled FROM pg_trigger
    WHERE NOT tgisinternal AND tgname !~ '^(zz_)?hsmx_cluster_'
    UNION ALL SELECT ev_class::regclass, 'RULE', rulename, ev_enabled FROM pg_rewrite
) AS reaction (relation, kind, name, enabled) WHERE enabled IN ('O', 'A') AND relation = ANY (%(tables)s::oid[])
"""
#: Selects each sequence, with the column that owns it, and whether that column holds plain numbers.
_SEQUENCES: Final = f"""
SELECT seqrelid, seqrelid::regclass::text, seqincrement, seqmin, seqmax, attrelid, attname::text,
    atttypid IN ('int2'::regtype, 'int4'::regtype, 'int8'::regtype)
FROM pg_sequence
LEFT JOIN pg_depend ON (classid, objid, refclassid) = ('pg_class'::regclass, seqrelid, 'pg_class'::regclass)
    AND deptype IN ('a', 'i')
LEFT JOIN pg_attribute ON (attrelid, attnum) = (refobjid, refobjsubid)
JOIN pg_class c ON c.oid = seqrelid JOIN pg_namespace n ON n.oid = relnamespace WHERE {HOST_ONLY}
"""


def restore_backup(login: Login, path: Path, declared: Scope, local: bool = False) -> dict[str, int]:
    """Replace the shared rows by those of a backup. Return the number of written rows for each table that differed.

    :param local: replace the local tables, rows and columns too.
    :raises RequestRefused: the gateway is passive, or the backup is damaged or does not fit.
    :raises OSError: the file cannot be read.
    """
    connection = login.connection
    if schema.installed(connection) and not schema.is_writable(connection):
        raise RequestRefused("This gateway does not accept writes.", "Restore the backup on the active gateway.")
    member = login.read_member()
    swapped = verify_backup(path).is_opposite(member)
    tables = _describe_host_tables(connection, declared, member, local)
    restored = [table for table in tables if local or table.wanted.declared]
    with connection.transaction():
        staging = Staging(connection, tables, restored)
        with login.run("pg_restore", "--data-only", "--file=-", str(path.absolute())) as script:
            staging.load(script)
        staging.require_same_schema()
        _lock(connection, restored)
        differences = [each for table in restored if (each := Difference(connection, table, swapped)).size]
        _advance_sequences(connection, restored, staging.last_numbers)
        _write(connection, differences)
    return {str(difference.table): difference.size for difference in differences}


def _describe_host_tables(connection: Connection, declared: Scope, member: Member, local: bool) -> list[SharedTable]:
    """Describe all of the host's tables. Only the shared ones have a declaration.

    :param local: let the local rows and columns count as shared.
    """
    kept = stored_tables.list_still_shared(connection, declared, member.node_id, member.peer_id)
    declared = declared.with_formerly_shared_tables(kept if member.peer_id else ())
    specs = {name: TableSpec(*name) for name in connection.execute(table_checks.HOST_TABLES.encode())}
    for spec in table_checks.build_table_specs(table_checks.restrict_scope_to_existing_tables(connection, declared)):
        if (spec.schema, spec.table) in specs:
            specs[spec.schema, spec.table] = replace(spec, columns=None, rows="") if local else spec
    return list(describe_tables(connection, list(specs.values())).values())


def _read_reactions(connection: Connection, tables: Sequence[SharedTable]) -> list[tuple[str, str, list[str]]]:
    oids = [relation.oid for table in tables for relation in table.relations]
    return connection.execute(_REACTIONS, {"tables": oids}).fetchall()


def _lock(connection: Connection, tables: Sequence[SharedTable]) -> None:
    """Take all locks at once. To take a stronger one later would deadlock with an app that reads and then writes."""
    unreadable = {name for *_, names in _read_reactions(connection, tables) for name in names}
    unreadable |= {table.only.as_string() for table in tables if _list_unsteady_relations(table)}
    locks = [
        *(sql.SQL("LOCK {} IN ACCESS EXCLUSIVE MODE").format(sql.SQL(name)) for name in sorted(unreadable)),
        *(sql.SQL("LOCK {} IN EXCLUSIVE MODE").format(table.only) for table in tables),
    ]
    # The app must not wait for a command that was suspended, or whose terminal hangs.
    connection.execute("SET LOCAL idle_in_transaction_session_timeout = '20s'")
    for timeout in LOCK_TIMEOUTS:
        with suppress(errors.LockNotAvailable, errors.DeadlockDetected), connection.transaction():
            connection.execute("SELECT set_config('lock_timeout', %s, true)", (timeout,))
            connection.execute(sql.SQL("; ").join([*locks, sql.SQL("SET LOCAL lock_timeout = '20s'")]))
            return
        time.sleep(LOCK_PAUSE_S)
    raise RequestRefused(
        "Another session keeps the tables locked, such as a backup or an open transaction.",
        "Nothing was changed. Try again when it has ended. PostgreSQL's view pg_stat_activity lists the sessions.",
    )


def _write(connection: Connection, differences: Sequence[Difference]) -> None:
    reactions = _read_reactions(connection, [difference.table for difference in differences])
    for suspend, _, _ in reactions:
        connection.execute(suspend.encode())
    checks = [add for difference in differences for add in _write_despite_checks(connection, difference)]
    connection.execute("SET CONSTRAINTS ALL IMMEDIATE")  # a table with pending checks cannot be altered
    for statement in (*checks, *(resume for _, resume, _ in reactions)):
        connection.execute(statement.encode())


def _write_despite_checks(connection: Connection, difference: Difference) -> list[str]:
    """Write a table's rows, without each CHECK that an old row need not pass. Return the statements that add those."""
    try:
        with connection.transaction():
            difference.write()
    except errors.CheckViolation as error:
        check = old_rows.find_violated_check(connection, error, _list_unsteady_relations(difference.table))
        if check is None or check.is_steady:
            raise
        connection.execute(check.drop.encode())
        return [check.add, *_write_despite_checks(connection, difference)]
    return []


def _list_unsteady_relations(table: SharedTable) -> list[int]:
    return old_rows.find_tables_whose_checks_may_reject_rows(table, table)


def _advance_sequences(connection: Connection, tables: Sequence[SharedTable], last_numbers: Mapping[int, int]) -> None:
    """Move sequences past the backup's numbers. None goes back, because quarantined rows keep their numbers."""
    owners = {(table.oid, column): table for table in tables for column in table.columns}
    for oid, name, step, least, most, owner, column, plain in connection.execute(_SEQUENCES.encode()).fetchall():
        table = owners.get((owner, column))
        if owner and not table:  # it numbers something local
            continue
        numbers = [last_numbers.get(oid)]
        if table and plain:  # a passive gateway's sequence may lag behind its rows
            used = sql.SQL("SELECT {0}({1}) FROM {2} WHERE {1} BETWEEN {3} AND {4} AND {1} <> {5}").format(
                sql.SQL("max" if step > 0 else "min"),
                sql.Identifier(column),
                get_staging_table(table),
                least,
                most,
                most if step > 0 else least,
            )
            numbers.append(fetch_first_value(connection, used.as_string()))
        last, called = connection.execute(f"SELECT last_value, is_called FROM {name}".encode()).fetchall()[0]
        present = last if called else last - step
        if ahead := [number for number in numbers if number is not None and (number - present) * step > 0]:
            # After RESTART, setval() is rolled back with the transaction.
            connection.execute(f"ALTER SEQUENCE {name} RESTART".encode())
            connection.execute("SELECT setval(%s::oid, %s)", (oid, max(ahead) if step > 0 else min(ahead)))
