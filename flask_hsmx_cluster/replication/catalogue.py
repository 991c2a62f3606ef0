"""A scope held against the database: where its tables are, how they look, how large they are."""

from __future__ import annotations

import os
from collections.abc import Iterator, Sequence
from dataclasses import replace
from typing import Final

from . import search_path
from .database import Connection, one
from .layout import Column, Layout, one_line
from .names import PUBLICATIONS
from .scope import Scope, TableScope
from .tables import Name, SharedTable, Wanted, describe, published

_HEIRS: Final = b"""
SELECT pn.nspname::text, p.relname::text, n.nspname::text, c.relname::text FROM pg_inherits
JOIN pg_class p ON p.oid = inhparent JOIN pg_namespace pn ON pn.oid = p.relnamespace
JOIN pg_class c ON c.oid = inhrelid JOIN pg_namespace n ON n.oid = c.relnamespace
WHERE c.relkind = 'r' AND NOT c.relispartition AND c.relpersistence <> 't' ORDER BY 3, 4, inhseqno
"""


def of_scope(scope: Scope) -> list[Wanted]:
    """Return the shared tables as they are declared."""
    return [Wanted(each.schema, each.table, each.columns or None, each.rows, each) for each in scope.shared()]


def tables_of(connection: Connection, scope: Scope) -> list[SharedTable]:
    """Return the shared tables that exist."""
    return list(describe(connection, of_scope(scope)).values())


def located(connection: Connection, scope: Scope) -> Scope:
    """Return a scope whose tables have the schemas in which the host finds them, in the same order."""
    places = search_path.locate(connection, [(each.schema, each.table) for each in scope.tables])
    return Scope(tuple(replace(each, schema=places[each.schema, each.table][0]) for each in scope.tables))


def present(connection: Connection, declared: Scope) -> Scope:
    """Return what of a scope can be shared now.

    Tables and columns that the host has not made yet are left out: a migration may come later than its firmware.
    A partition is shared with its table, and a table that inherits like its parent, unless it is declared itself.
    """
    scope = located(connection, declared)
    scope = Scope((*scope.tables, *_heirs(connection, scope)))
    there = describe(connection, of_scope(scope))
    partitions = {(part.schema, part.name) for table in there.values() for part in table.partitions}
    sent = {(each.schema, each.table): each.columns for each in published(connection, PUBLICATIONS)}
    return Scope(tuple(
        each if each.kind == "local" else _present(each, there[name], sent.get(name)) for each in scope.tables
        if (name := (each.schema, each.table)) not in partitions and (each.kind == "local" or name in there)
    ))


def _heirs(connection: Connection, scope: Scope) -> Iterator[TableScope]:
    children: dict[Name, list[Name]] = {}
    for parent_schema, parent_name, schema, name in connection.execute(_HEIRS):
        children.setdefault((parent_schema, parent_name), []).append((schema, name))
    known, parents = {(each.schema, each.table) for each in scope.tables}, list(scope.shared())
    for parent in parents:
        for schema, name in children.get((parent.schema, parent.table), ()):
            if (schema, name) not in known:
                known.add((schema, name))
                parents.append(replace(parent, schema=schema, table=name))
                yield parents[-1]


def _present(scope: TableScope, table: SharedTable, sent: Sequence[str] | None) -> TableScope:
    """Return a table's scope with the columns that it has now.

    :param sent: the columns that are published, if it is. No other undeclared one is added: its values were not copied.
    """
    if not scope.columns or not {*scope.key, *sum(scope.mirrored, ())} <= set(table.every):
        return scope  # Without a column that it needs, it cannot be shared at all: PostgreSQL says so.
    added = [name for name in table.local if scope.local and name not in scope.local and (not sent or name in sent)]
    return replace(scope, columns=(*table.columns, *added))


def layouts(connection: Connection, tables: Sequence[Wanted]) -> dict[str, Layout]:
    """Return how tables look, by name; those that are not there are left out."""
    return {layout.name: layout for layout in map(_layout, describe(connection, tables).values())}


def declared_layouts(connection: Connection, declared: Scope) -> dict[str, Layout]:
    """Return how the shared tables look, by the names under which they are declared."""
    scope = located(connection, declared)
    found = layouts(connection, of_scope(scope))
    return {told.name: replace(found[real.name], name=told.name)
            for told, real in zip(declared.tables, scope.tables, strict=True) if real.name in found}


def _layout(table: SharedTable) -> Layout:
    unique = (f"UNIQUE {index.definition}" for index in table.indexes if index.unique and not index.primary)
    return Layout(
        f"{table.schema}.{table.name}",
        tuple(Column(one_line(name), column.declared, name in table.columns, column.required, column.filled,
                     column.generated) for name, column in table.every.items()),
        () if table.by_whole_row else table.key,
        tuple(sorted({one_line(each) for each in (*unique, *table.checks)})),
        tuple((name, one_line(label)) for name in sorted(table.columns) for label in table.every[name].type.labels),
    )  # fmt: skip


def shared_bytes(connection: Connection, scope: Scope) -> int:
    """Return how large the shared tables are, with their indexes, bytes."""
    oids = [relation.oid for table in tables_of(connection, scope) for relation in table.relations]
    return int(one(connection, "SELECT sum(pg_total_relation_size(oid)) FROM unnest(%s::oid[]) AS oid", oids) or 0)


def free_bytes(connection: Connection) -> int | None:
    """Return how much is free where the server keeps its data, bytes; None if this process cannot see it."""
    found = disk(connection)
    return None if found is None else found[0]


def disk(connection: Connection) -> tuple[int, int] | None:
    """Return free and whole size of the disk with the server's data, bytes; None if this process cannot see it."""
    try:
        found = os.statvfs(str(one(connection, "SHOW data_directory")))
    except OSError:
        return None
    return found.f_bavail * found.f_frsize, found.f_blocks * found.f_frsize
