"""Chooses what a backup has: all that the app's role can read, which must include all that is shared."""

from dataclasses import dataclass
from typing import Final

from psycopg import sql

from ..errors import RequestRefused
from ..replication.postgres.catalog import Name, read_published_tables
from ..replication.postgres.connections import Connection
from ..replication.postgres.names import PUBLICATIONS, SCHEMA
from ..replication.postgres.search_path import HOST_ONLY
from ..replication.prepare import table_checks
from ..replication.scope.scope import Scope
from ..replication.sequences.sequence_catalog import SequenceCatalog

#: Selects each table or sequence that pg_dump cannot read, the statement that cures that, and the relations that are
#: left out with it: its partitioned table first, and then all partitions of that.
_UNREADABLE: Final = f"""
SELECT c.oid, relkind = 'S', c.oid::regclass::text, CASE
    WHEN NOT has_schema_privilege(n.oid, 'USAGE') THEN format('GRANT USAGE ON SCHEMA %I TO %I', nspname, current_user)
    WHEN row_security_active(c.oid) THEN format('ALTER ROLE %I BYPASSRLS', current_user)
    ELSE format('GRANT SELECT ON %s TO %I', c.oid::regclass, current_user) END,
    ARRAY(SELECT (pg_identify_object_as_address('pg_class'::regclass, member, 0)).object_names
        FROM (SELECT relid::oid, level FROM pg_partition_tree(pg_partition_root(c.oid))
            UNION SELECT c.oid, 0 WHERE NOT relispartition) AS tree (member, level) ORDER BY level)
FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace WHERE relkind IN ('r', 'p', 'S') AND {HOST_ONLY}
    AND NOT EXISTS (SELECT FROM pg_depend WHERE (classid, objid, deptype) = ('pg_class'::regclass, c.oid, 'e'))
    AND (row_security_active(c.oid)
        OR NOT (has_schema_privilege(n.oid, 'USAGE') AND has_table_privilege(c.oid, 'SELECT')))
ORDER BY 3
""".encode()


@dataclass(frozen=True)
class Contents:
    """What a backup has.

    :param options: makes ``pg_dump`` leave out the local data that it cannot read.
    :param notes: a sentence for each table or sequence that is left out.
    """

    shared: set[Name]
    options: list[str]
    notes: list[str]


def choose_contents(connection: Connection, declared: Scope) -> Contents:
    """Return what a backup of this database has.

    :param declared: what counts as shared besides the publications.
    :raises RequestRefused: the role cannot read something that is shared.
    """
    scope = table_checks.restrict_scope_to_existing_tables(connection, declared)
    tables = (*read_published_tables(connection, PUBLICATIONS), *table_checks.build_table_specs(scope))
    shared = {(table.schema, table.table) for table in tables if table.schema != SCHEMA}
    unreadable = connection.execute(_UNREADABLE).fetchall()
    fed = {
        each.oid: {column.table for column in each.columns}
        for each in SequenceCatalog.read(connection).list_shared(Scope(()))
    }
    contents, cures = Contents(shared, [], []), {}
    for oid, is_sequence, name, cure, relations in unreadable:
        users = fed.get(oid) if is_sequence else {tuple(relations[0])}
        if not users or not shared.isdisjoint(users):  # a sequence without a column may be a shared model's
            cures[name] = cure
            continue
        option = "--exclude-table-data" if is_sequence else "--exclude-table"
        contents.options.extend(f"{option}={sql.Identifier(*relation).as_string()}" for relation in relations)
        contents.notes.append(
            f"{'.'.join(relations[0])}: left out, because it is local, and the app's role cannot read {name}. "
            f"To include it, run as postgres: {cure}"
        )
    if cures:
        statements = "; ".join(dict.fromkeys(cures.values()))
        raise RequestRefused(
            f"The app's role cannot read this shared data: {', '.join(cures)}.",
            f"No backup was written. Run this as postgres, on both gateways: `{statements}`",
        )
    return contents
