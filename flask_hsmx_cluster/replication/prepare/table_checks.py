"""Checks the *scope*, the host app's declaration of shared tables, against the tables that really exist.

It finds their schemas, layouts and sizes, and whatever would keep them from being replicated.
"""

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import replace
from itertools import batched
from typing import Final

from psycopg import sql

from ...core.i18n.sentence import Sentence, join_sentences
from ...errors import Finding
from ..postgres import replica_identity, search_path, stored_tables
from ..postgres.catalog import Name, SharedTable, TableSpec, describe_tables, read_published_tables
from ..postgres.connections import Connection, fetch_first_value
from ..postgres.failures import translate_errors
from ..postgres.names import PUBLICATIONS, SCHEMA
from ..scope.patterns import is_local
from ..scope.rules import UNPUBLISHABLE, Local, format_declaration, rule_for
from ..scope.scope import Scope, TableScope
from ..scope.table_schema import ColumnLayout, Layout, shorten_to_single_line
from ..storage.migration_state import list_undeclared_tables

_INHERITANCE: Final = b"""
SELECT pn.nspname::text, p.relname::text, n.nspname::text, c.relname::text FROM pg_inherits
JOIN pg_class p ON p.oid = inhparent JOIN pg_namespace pn ON pn.oid = p.relnamespace
JOIN pg_class c ON c.oid = inhrelid JOIN pg_namespace n ON n.oid = c.relnamespace
WHERE c.relkind = 'r' AND NOT c.relispartition AND c.relpersistence <> 't' ORDER BY 3, 4, inhseqno
"""
#: Maximum number of tables named in a finding.
MAX_NAMES_SHOWN: Final = 5
#: Selects the host's triggers that also fire in an apply worker. Foreign key triggers are excluded.
_TRIGGERS: Final = b"""
SELECT t.tgrelid::regclass::text, quote_ident(t.tgname) FROM pg_trigger t
JOIN pg_proc p ON p.oid = t.tgfoid JOIN pg_namespace n ON n.oid = p.pronamespace
WHERE t.tgrelid = ANY(%s::oid[]) AND t.tgenabled IN ('A', 'R') AND NOT t.tgisinternal AND n.nspname <> %s
"""
#: Selects NOT VALID constraints that, unlike a table's CHECK, are not dropped while old rows are stored.
_NOT_VALID: Final = b"""
SELECT CASE contypid WHEN 0 THEN 'TABLE ' || conrelid::regclass ELSE 'DOMAIN ' || contypid::regtype END,
    quote_ident(conname)
FROM pg_constraint WHERE NOT convalidated AND (contype = 'n' AND conrelid = ANY(%(oids)s::oid[]) OR contypid IN (
    SELECT unnest(ARRAY[t.oid, nullif(t.typelem, 0), nullif(t.typbasetype, 0)])
    FROM pg_attribute JOIN pg_type t ON t.oid = atttypid WHERE attrelid = ANY(%(oids)s::oid[])))
"""
HOST_TABLES: Final = f"""
SELECT n.nspname::text, c.relname::text FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace
WHERE c.relkind IN ('r', 'p') AND NOT c.relispartition AND {search_path.HOST_ONLY}
    AND NOT EXISTS (SELECT FROM pg_depend WHERE (classid, objid, deptype) = ('pg_class'::regclass, c.oid, 'e'))
ORDER BY 1, 2
"""
#: Selects event triggers, which are risky because they run with the rights of whoever changes the schema.
_EVENT_TRIGGERS: Final = b"""
SELECT evtname::text, p.oid::regprocedure::text FROM pg_event_trigger JOIN pg_proc p ON p.oid = evtfoid
JOIN pg_roles r ON r.oid = proowner WHERE evtenabled <> 'D' AND NOT rolsuper ORDER BY 1
"""
_LARGE_OBJECTS: Final = "SELECT EXISTS (SELECT FROM pg_largeobject_metadata)"


def build_table_specs(scope: Scope) -> list[TableSpec]:
    """Return the shared tables as they are declared."""
    return [TableSpec(table.schema, table.table, table.columns or None, table.rows, table) for table in scope.shared()]


def describe_existing_shared_tables(connection: Connection, scope: Scope) -> list[SharedTable]:
    """Return the shared tables that exist."""
    return list(describe_tables(connection, build_table_specs(scope)).values())


def resolve_schemas(connection: Connection, scope: Scope) -> Scope:
    """Look up the PostgreSQL schema of each declared table, keeping the order of the tables."""
    places = search_path.resolve_table_names(connection, [(table.schema, table.table) for table in scope.tables])
    schemas = ((table, places[table.schema, table.table][0]) for table in scope.tables)
    return Scope(tuple(table if schema == table.schema else replace(table, schema=schema) for table, schema in schemas))


def expand_patterns(connection: Connection, declared: Scope) -> Scope:
    """Replace the name patterns in a declaration of shared tables with the tables that match them."""
    if not declared.patterns:
        return declared
    scope = resolve_schemas(connection, declared)
    known = {(table.schema, table.table) for table in (*scope.tables, *_find_inheriting_tables(connection, scope))}
    known |= {(table.schema, table.table) for table in declared.tables}
    return replace(
        declared,
        tables=(*declared.tables, *stored_tables.find_tables_matching_patterns(connection, declared, known)),
        patterns=(),
        admitted=None,
    )


def restrict_scope_to_existing_tables(connection: Connection, declared: Scope) -> Scope:
    """Return the part of a scope that can be shared now.

    Missing tables and columns are omitted, since a migration may run after the firmware upgrade. Partitions are shared
    with their table. An inheriting table follows its parent unless it is declared itself. What PostgreSQL cannot
    publish becomes local.
    """
    scope = resolve_schemas(connection, expand_patterns(connection, declared))
    scope = scope.with_local_tables(stored_tables.find_renamed(connection, declared))
    scope = Scope((*scope.tables, *_find_inheriting_tables(connection, scope)))
    scope = Scope((*scope.tables, *list_undeclared_tables(connection, scope)))
    scope = scope.with_local_tables(stored_tables.find_unpublishable(connection))
    existing = describe_tables(connection, build_table_specs(scope))
    partitions = {(part.schema, part.name) for table in existing.values() for part in table.partitions}
    sent = {(table.schema, table.table): table.columns for table in read_published_tables(connection, PUBLICATIONS)}
    return Scope(
        tuple(
            entry if entry.kind == "local" else _update_scope_to_current_columns(entry, existing[name], sent.get(name))
            for entry in scope.tables
            if (name := (entry.schema, entry.table)) not in partitions and (entry.kind == "local" or name in existing)
        )
    )


def list_other_tables(connection: Connection, declared: Scope) -> list[Name]:
    """Return the host's tables that a scope does not cover."""
    known = {(table.schema, table.table) for table in restrict_scope_to_existing_tables(connection, declared).tables}
    names = connection.execute(HOST_TABLES.encode())
    return [name for name in names if name not in known and "".join(name).isprintable()]


def explain_unpublishable_tables(connection: Connection, declared: Scope) -> dict[str, str]:
    """Return why tables cannot be shared, by their declared names."""
    reasons = stored_tables.find_renamed(connection, declared) | stored_tables.find_unpublishable(connection)
    return {
        entry.name: reason
        for entry, real in zip(declared.tables, resolve_schemas(connection, declared).tables, strict=True)
        if entry.kind != "local" and (reason := reasons.get((real.schema, real.table)))
    }


def _find_inheriting_tables(connection: Connection, scope: Scope) -> Iterator[TableScope]:
    children: dict[Name, list[Name]] = {}
    for parent_schema, parent_name, schema, name in connection.execute(_INHERITANCE):
        children.setdefault((parent_schema, parent_name), []).append((schema, name))
    known = {(table.schema, table.table) for table in scope.tables}
    parents = list(scope.shared())
    for parent in parents:
        for schema, name in children.get((parent.schema, parent.table), ()):
            if (schema, name) not in known:
                known.add((schema, name))
                parents.append(replace(parent, schema=schema, table=name))
                yield parents[-1]


def _update_scope_to_current_columns(scope: TableScope, table: SharedTable, sent: Sequence[str] | None) -> TableScope:
    """Return a table's sharing declaration, updated to the columns that the table has now.

    :param sent: the table's published columns, if any. Other undeclared columns are not added, because their values
        were never copied.
    """
    if not scope.columns or not {*scope.key, *sum(scope.mirrored, ())} <= set(table.every):
        return scope  # a required column is missing; PostgreSQL will report it
    added = [name for name in table.local if scope.local and name not in scope.local and (not sent or name in sent)]
    return replace(scope, columns=(*table.columns, *added))


def read_layouts(connection: Connection, tables: Sequence[TableSpec]) -> dict[str, Layout]:
    """Return the layouts of the existing tables by name."""
    return {layout.name: layout for layout in map(_build_layout, describe_tables(connection, tables).values())}


def read_layouts_by_declared_name(connection: Connection, declared: Scope) -> dict[str, Layout]:
    """Return the shared tables' layouts by their declared names."""
    declared = expand_patterns(connection, declared)
    scope = resolve_schemas(connection, declared)
    by_name = read_layouts(connection, build_table_specs(scope))
    return {
        entry.name: replace(by_name[real.name], name=entry.name)
        for entry, real in zip(declared.tables, scope.tables, strict=True)
        if real.name in by_name
    }


def _build_layout(table: SharedTable) -> Layout:
    unique = (f"UNIQUE {index.definition}" for index in table.indexes if index.unique and not index.primary)
    return Layout(
        f"{table.schema}.{table.name}",
        tuple(
            ColumnLayout(
                shorten_to_single_line(name),
                column.declared,
                name in table.columns,
                column.required,
                column.filled,
                column.generated,
            )
            for name, column in table.every.items()
        ),
        () if table.needs_full_identity else table.key,
        tuple(sorted({shorten_to_single_line(text) for text in (*unique, *table.checks)})),
        tuple(
            (name, shorten_to_single_line(label))
            for name in sorted(table.columns)
            for label in table.every[name].type.labels
        ),
    )


def measure_shared_tables_size(connection: Connection, scope: Scope) -> int:
    """Return the size of the shared tables, including indexes."""
    oids = [
        relation.oid for table in describe_existing_shared_tables(connection, scope) for relation in table.relations
    ]
    return int(
        fetch_first_value(connection, "SELECT sum(pg_total_relation_size(oid)) FROM unnest(%s::oid[]) AS oid", oids)
        or 0
    )


def check_tables(connection: Connection, tables: Sequence[Name], declared: Scope | None = None) -> Iterator[Finding]:
    """Yield findings for tables that cannot be replicated or would allow privilege escalation.

    :param declared: the sharing declarations of the tables, or None if the tables are fully shared.
    """
    scope = declared or Scope(tuple(TableScope(*name, "shared") for name in tables))
    with translate_errors(Sentence("The shared tables cannot be inspected")):
        present = restrict_scope_to_existing_tables(connection, scope)
        shared = describe_existing_shared_tables(connection, present)
        relations = {(relation.schema, relation.name): relation.oid for table in shared for relation in table.relations}
        places = search_path.resolve_table_names(connection, [(table.schema, table.table) for table in scope.tables])
        found = {*relations, *((entry.schema, entry.table) for entry in present.tables)}
        yield from (_build_missing_table_finding(connection, *name) for name in tables if places[name] not in found)
        yield from _check_kinds(present, shared, {place: name for name, place in places.items()})
        yield from _check_tables_under_views(connection, scope, present)
        for table in shared:
            yield from _check_table(connection, table)
        for owner, name in connection.execute(_NOT_VALID, {"oids": list(relations.values())}).fetchall():
            yield Finding(
                "table_constraint",
                Sentence(
                    "The constraint %(name)s of %(owner)s is NOT VALID, so copying old rows may fail.",
                    name=name,
                    owner=owner,
                ),
                Sentence(
                    "Correct the rows that violate it, then run: ALTER %(owner)s VALIDATE CONSTRAINT %(name)s",
                    owner=owner,
                    name=name,
                ),
            )
        for name, trigger in connection.execute(_TRIGGERS, (list(relations.values()), SCHEMA)).fetchall():
            yield Finding(
                "table_trigger",
                Sentence(
                    "The trigger %(trigger)s of %(name)s would also run on the passive gateway.",
                    trigger=trigger,
                    name=name,
                ),
                Sentence(
                    "To run it only on the gateway that writes the row: ALTER TABLE %(name)s ENABLE "
                    "TRIGGER %(trigger)s",
                    name=name,
                    trigger=trigger,
                ),
            )
        for trigger, function in connection.execute(_EVENT_TRIGGERS).fetchall():
            yield Finding(
                "database_event_trigger",
                Sentence(
                    "The event trigger %(trigger)s runs as a superuser when the agent changes the schema, but its "
                    "function belongs to an ordinary role.",
                    trigger=shorten_to_single_line(trigger),
                ),
                Sentence(
                    "Review the function, then run: ALTER FUNCTION %(function)s OWNER TO postgres",
                    function=shorten_to_single_line(function),
                ),
                blocking=False,
            )


def check_for_undeclared_data(connection: Connection, declared: Scope) -> Iterator[Finding]:
    """Yield findings for data that is not declared as shared, and that only one gateway would therefore have."""
    yield from declared.findings
    with translate_errors(Sentence("The database's tables cannot be inspected")):
        yield from stored_tables.report_patterns_without_tables(connection, declared)
        known = {
            (table.schema, table.table) for table in restrict_scope_to_existing_tables(connection, declared).tables
        }
        # An operator may have shared a table that the firmware does not declare.
        known |= {(table.schema, table.table) for table in read_published_tables(connection, PUBLICATIONS)}
        unknown = [
            shorten_to_single_line(f"{schema}.{name}")
            for schema, name in connection.execute(HOST_TABLES.encode())
            if (schema, name) not in known and not isinstance(rule_for(name), Local)
        ]
        if unknown:
            names = ", ".join(unknown[:MAX_NAMES_SHOWN])
            if (more := len(unknown) - MAX_NAMES_SHOWN) > 0:
                names = Sentence("%(names)s and %(n)s more, which “What is shared” lists", names=names, n=more)
            yield Finding(
                "table_unknown",
                Sentence("These tables have no model or declaration and are not replicated: %(names)s.", names=names),
                Sentence(
                    "Pass your models to HSMXCluster (metadata=Base.metadata), or declare each table: "
                    "scope={'name': 'shared'} or 'local'. A site can also share them with HSMX_CLUSTER_SHARED_TABLES."
                ),
                blocking=not (declared.tables or declared.patterns),
            )
        if fetch_first_value(connection, _LARGE_OBJECTS):
            yield Finding(
                "database_large_objects",
                Sentence("The database has large objects. They are not replicated."),
                Sentence("Store data that both gateways need in bytea columns."),
                blocking=False,
            )


def _build_missing_table_finding(connection: Connection, schema: str, name: str) -> Finding:
    text = Sentence("The shared table %(schema)s.%(name)s does not exist.", schema=schema, name=name)
    remedy = Sentence("Run the firmware's migration (for example: flask db upgrade).")
    if others := list(search_path.find_schemas_containing_tables(connection, [name]).get(name, ())):
        schemas = ", ".join(others[:MAX_NAMES_SHOWN])
        text = join_sentences([text, Sentence("Schemas with a table of that name: %(schemas)s.", schemas=schemas)])
        remedy = Sentence(
            "Set the schema in the table's model, or for its owner: ALTER ROLE ... SET search_path. "
            "Otherwise: %(remedy)s",
            remedy=remedy,
        )
    return Finding("table_missing", text, remedy)


def _check_kinds(present: Scope, shared: Sequence[SharedTable], declared_as: Mapping[Name, Name]) -> Iterator[Finding]:
    """Report unlogged and foreign tables, several at a time, because an alarm quotes only one finding."""
    found = [(entry.name, (entry.schema, entry.table)) for entry in present.tables if entry.why == UNPUBLISHABLE]
    for table in shared:
        unlogged = (part for part in table.partitions if not part.logged)
        found += ((f"{part.schema}.{part.name}", (table.schema, table.name)) for part in unlogged)
    for some in map(dict, batched(found, MAX_NAMES_SHOWN, strict=False)):
        tables = {".".join(declared_as.get(place, place)) for place in some.values()}
        yield Finding(
            "table_kind",
            Sentence(
                "%(names)s cannot be replicated: the rows are in unlogged or foreign tables.", names=", ".join(some)
            ),
            Sentence(
                "To share an unlogged table, run ALTER TABLE ... SET LOGGED on both gateways. Otherwise declare this "
                "on both, in place of any other declaration: %(line)s. That makes the whole table local, with all its "
                "partitions and child tables.",
                line="; ".join(format_declaration(name, "local") for name in sorted(tables)),
            ),
        )


def _check_tables_under_views(connection: Connection, declared: Scope, present: Scope) -> Iterator[Finding]:
    """Report undeclared tables under a model's view, several at a time. The app may write to them through the view."""
    known = {(entry.schema, entry.table) for entry in present.tables}
    found = [
        (shorten_to_single_line(".".join(name)), shorten_to_single_line(view))
        for name, view in stored_tables.find_tables_under_views(connection, present).items()
        if name not in known and not is_local(declared, *name)
    ]
    for some in map(dict, batched(found, MAX_NAMES_SHOWN, strict=False)):
        yield Finding(
            "table_under_view",
            Sentence(
                "These tables under the view %(views)s have no model or declaration, and are not replicated: "
                "%(names)s.",
                views=", ".join(dict.fromkeys(some.values())),
                names=", ".join(some),
            ),
            Sentence(
                "Declare each of them shared or local on both gateways, for example: %(line)s",
                line=format_declaration(next(iter(some)), "shared"),
            ),
            blocking=False,
        )


def _check_table(connection: Connection, table: SharedTable) -> Iterator[Finding]:
    name = f"{table.schema}.{table.name}"
    if table.needs_full_identity and (
        columns := replica_identity.find_columns_preventing_full_identity(connection, table)
    ):
        yield Finding(
            "table_identity",
            Sentence(
                "%(name)s has no usable key, and its column %(columns)s is local, swapped or generated. "
                "PostgreSQL cannot replicate an UPDATE or DELETE on it.",
                name=name,
                columns=columns[0],
            ),
            Sentence("Add a primary key, or a unique constraint on shared NOT NULL columns that is not deferrable."),
        )
    for column in (table.every[shared] for shared in table.columns):
        if column.name in table.filter_columns and not column.type.portable:
            yield Finding(
                "table_rows",
                Sentence(
                    "The shared rows of %(name)s are selected by %(column)s, which has the type "
                    "%(declared)s. PostgreSQL can only filter rows by built-in types.",
                    name=name,
                    column=column.name,
                    declared=column.declared,
                ),
                Sentence("Use a text column, for example Enum(native_enum=False)."),
            )
        if column.type.holds_oids:
            statement = (
                sql.SQL("ALTER TABLE {0} ALTER {1} TYPE bytea USING lo_get({1})")
                .format(table.identifier, sql.Identifier(column.name))
                .as_string(connection)
            )
            yield Finding(
                "table_large_objects",
                Sentence(
                    "%(name)s.%(column)s can refer to large objects. They are not replicated and would "
                    "be missing after a failover.",
                    name=name,
                    column=column.name,
                ),
                Sentence("Declare the column local, or run: %(statement)s", statement=statement),
                blocking=column.type.domain or fetch_first_value(connection, _LARGE_OBJECTS),
            )
