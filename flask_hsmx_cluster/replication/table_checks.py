"""What keeps the host's tables from being replicated, or would be missing after a fail-over."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Final

from psycopg import sql

from ..errors import Finding
from . import catalogue, identity, search_path
from .database import Connection, failures, one
from .layout import one_line
from .names import SCHEMA
from .rules import Local, rule_for
from .scope import Scope, TableScope
from .tables import Name, SharedTable

#: Tables that one finding names.
NAMED_MOST: Final = 5

#: Triggers that an apply worker runs too. Ours, and those of foreign keys, are known.
_TRIGGERS: Final = b"""
SELECT t.tgrelid::regclass::text, quote_ident(t.tgname) FROM pg_trigger t
JOIN pg_proc p ON p.oid = t.tgfoid JOIN pg_namespace n ON n.oid = p.pronamespace
WHERE t.tgrelid = ANY(%s::oid[]) AND t.tgenabled IN ('A', 'R') AND NOT t.tgisinternal AND n.nspname <> %s
"""
#: Unlike a table's CHECK, these cannot be suspended while old rows are stored.
_NOT_VALID: Final = b"""
SELECT CASE contypid WHEN 0 THEN 'TABLE ' || conrelid::regclass ELSE 'DOMAIN ' || contypid::regtype END,
    quote_ident(conname)
FROM pg_constraint WHERE NOT convalidated AND (contype = 'n' AND conrelid = ANY(%(oids)s::oid[]) OR contypid IN (
    SELECT unnest(ARRAY[t.oid, nullif(t.typelem, 0), nullif(t.typbasetype, 0)])
    FROM pg_attribute JOIN pg_type t ON t.oid = atttypid WHERE attrelid = ANY(%(oids)s::oid[])))
"""
_STORED: Final = f"""
SELECT n.nspname::text, c.relname::text FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace
WHERE c.relkind IN ('r', 'p', 'm') AND NOT c.relispartition AND {search_path.OF_HOST}
    AND NOT EXISTS (SELECT FROM pg_depend WHERE (classid, objid, deptype) = ('pg_class'::regclass, c.oid, 'e'))
ORDER BY 1, 2
"""
_LARGE_OBJECTS: Final = "SELECT EXISTS (SELECT FROM pg_largeobject_metadata)"


def check_tables(connection: Connection, tables: Sequence[Name], declared: Scope | None = None) -> Iterator[Finding]:
    """Yield what keeps shared tables from being replicated, or would make them a way to more rights.

    :param declared: says what of them is shared; None: everything.
    """
    scope = declared or Scope(tuple(TableScope(*name, "shared") for name in tables))
    with failures("The shared tables cannot be looked at"):
        found = catalogue.tables_of(connection, catalogue.present(connection, scope))
        relations = {(each.schema, each.name): each.oid for table in found for each in table.relations}
        places = search_path.locate(connection, [(each.schema, each.table) for each in scope.tables])
        yield from (_missing(connection, *name) for name in tables if places[name] not in relations)
        for table in found:
            yield from _table(connection, table)
        for owner, name in connection.execute(_NOT_VALID, {"oids": list(relations.values())}).fetchall():
            yield Finding(
                "table_constraint", f"The constraint {name} of {owner} is NOT VALID: old rows may fail to be copied.",
                f"Correct the rows that break it, then: ALTER {owner} VALIDATE CONSTRAINT {name}")
        for name, trigger in connection.execute(_TRIGGERS, (list(relations.values()), SCHEMA)).fetchall():
            yield Finding("table_trigger", f"On the passive gateway {name}'s trigger {trigger} would run too.",
                          f"ALTER TABLE {name} ENABLE TRIGGER {trigger} makes it run where rows are written only.")


def check_scope(connection: Connection, declared: Scope) -> Iterator[Finding]:
    """Yield what the host stores beside its scope, and so on one gateway only."""
    yield from declared.findings
    with failures("The database's tables cannot be looked at"):
        known = {(each.schema, each.table) for each in catalogue.present(connection, declared).tables}
        unknown = [one_line(f"{schema}.{name}") for schema, name in connection.execute(_STORED.encode())
                   if (schema, name) not in known and not isinstance(rule_for(name), Local)]
        if unknown:
            more = f" and {len(unknown) - NAMED_MOST} more" if len(unknown) > NAMED_MOST else ""
            yield Finding(
                "table_unknown",
                f"No model or declaration names {', '.join(unknown[:NAMED_MOST])}{more}: these are not replicated.",
                "Give HSMXCluster your models (metadata=Base.metadata), or declare each: scope={'name': 'shared'} or "
                "'local'. A materialized view is local: refresh it on both gateways.", blocking=not declared.tables)
        if one(connection, _LARGE_OBJECTS):
            yield Finding("database_large_objects", "The database has large objects. They are not replicated.",
                          "Store what both gateways need in columns of the type bytea.", blocking=False)


def _missing(connection: Connection, schema: str, name: str) -> Finding:
    text = f"The shared table {schema}.{name} does not exist here."
    remedy = "Run the firmware's migration on this gateway (for example: flask db upgrade)."
    if others := list(search_path.namesakes(connection, [name]).get(name, ())):
        text += f" One of that name is in the schema {' and '.join(others[:NAMED_MOST])}."
        remedy = f"State the schema in its model, or for its owner: ALTER ROLE ... SET search_path. Or: {remedy}"
    return Finding("table_missing", text, remedy)


def _table(connection: Connection, table: SharedTable) -> Iterator[Finding]:
    name = f"{table.schema}.{table.name}"
    if unlogged := [each for each in table.relations if not each.logged]:
        yield Finding("table_kind", f"{unlogged[0].schema}.{unlogged[0].name} is no ordinary, logged table.",
                      f"Declare {name} local. An unlogged table can be shared after ALTER TABLE ... SET LOGGED.")
        return
    if table.by_whole_row and (columns := identity.left_out(connection, table)):
        yield Finding(
            "table_identity",
            f"{name} has no usable key, and its column {columns[0]} is local, mirrored or generated: PostgreSQL cannot "
            "replicate an UPDATE or DELETE of it.",
            "Give it a primary key or a unique constraint that is not deferrable, over shared NOT NULL columns.")
    for column in (table.every[each] for each in table.columns):
        if column.name in table.filtered_by and not column.type.portable:
            yield Finding(
                "table_rows", f"The shared rows of {name} are chosen by {column.name}, of the type {column.declared}. "
                "PostgreSQL filters rows by built-in types only.", "Make it text, for example Enum(native_enum=False).")
        if column.type.holds_oids:
            yield Finding(
                "table_large_objects",
                f"{name}.{column.name} can refer to large objects. They are not replicated, and would be missing after "
                "a fail-over.",
                sql.SQL("Declare the column local, or: ALTER TABLE {0} ALTER {1} TYPE bytea USING lo_get({1})").format(
                    table.identifier, sql.Identifier(column.name)).as_string(connection),
                blocking=column.type.domain or one(connection, _LARGE_OBJECTS))
