"""Completes the *scope*, the host app's declaration of shared tables, from PostgreSQL's catalog.

It finds the tables that match declared name patterns, and the relations that PostgreSQL cannot publish.
"""

from collections.abc import Collection, Iterator
from typing import Final

from ...core.i18n.sentence import Sentence
from ...errors import Finding
from ..scope import patterns
from ..scope.rules import STILL_LOCAL, UNPUBLISHABLE, VIEW
from ..scope.scope import Scope, TableScope
from . import search_path
from .catalog import Name
from .connections import Connection, fetch_first_value

#: Selects the host's replicable tables. Partitions and the tables of extensions are excluded.
_REPLICABLE: Final = f"""
SELECT n.nspname::text, c.relname::text FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace
WHERE c.relkind IN ('r', 'p') AND c.relpersistence = 'p' AND NOT c.relispartition AND {search_path.HOST_ONLY}
    AND NOT EXISTS (SELECT FROM pg_depend WHERE (classid, objid, deptype) = ('pg_class'::regclass, c.oid, 'e'))
ORDER BY 1, 2
"""
#: A foreign partition counts for its table, because a copy of that would change rows on the foreign server.
_UNPUBLISHABLE: Final = f"""
WITH foreign_root AS (SELECT coalesce(pg_partition_root(ftrelid), ftrelid)::oid FROM pg_foreign_table)
SELECT n.nspname::text, c.relname::text, c.relkind IN ('v', 'm')
FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace
WHERE NOT c.relispartition AND {search_path.HOST_ONLY}
    AND (c.relkind IN ('v', 'm') OR c.relpersistence = 'u' OR c.oid IN (TABLE foreign_root))
"""
#: Selects the host's tables that the given views use, also through other views. A partition counts as its table.
_UNDER_VIEWS: Final = f"""
WITH RECURSIVE used (view_name, relation) AS (
    SELECT nspname || '.' || relname, c.oid FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace
    WHERE (nspname, relname) IN (SELECT * FROM unnest(%s::name[], %s::name[]))
    UNION SELECT view_name, refobjid FROM used JOIN pg_class v ON v.oid = relation AND v.relkind IN ('v', 'm')
    JOIN pg_rewrite r ON ev_class = relation
    JOIN pg_depend ON (classid, objid, refclassid) = ('pg_rewrite'::regclass, r.oid, 'pg_class'::regclass))
SELECT n.nspname::text, c.relname::text, min(view_name) FROM used
JOIN pg_class c ON c.oid = coalesce(pg_partition_root(relation), relation) JOIN pg_namespace n ON n.oid = c.relnamespace
WHERE c.relkind IN ('r', 'p') AND {search_path.HOST_ONLY}
    AND NOT EXISTS (SELECT FROM pg_depend WHERE (classid, objid, deptype) = ('pg_class'::regclass, c.oid, 'e'))
GROUP BY 1, 2 ORDER BY 1, 2
"""
#: The cluster's schema may be missing, come from an older dump, or be closed to this role.
_IS_PAIRED: Final = """SELECT count(*) = 3 FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace
WHERE nspname = 'hsmx_cluster' AND relname IN ('migration', 'partition', 'publication_row')
    AND has_table_privilege(c.oid, 'SELECT')"""
#: The command's migration creates its tables on both gateways, and nothing is replicated in between.
_IS_MIGRATING: Final = "SELECT EXISTS (SELECT FROM hsmx_cluster.migration)"
_UNPUBLISHED: Final = f"""
SELECT nspname || '.' || relname, c.oid IN (SELECT relation::oid FROM hsmx_cluster.partition WHERE relation IS NOT NULL)
FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace
WHERE relkind IN ('r', 'p') AND NOT relispartition AND {search_path.HOST_ONLY}
    AND c.oid NOT IN (SELECT member FROM hsmx_cluster.publication_row)""".encode()
_NAMES: Final = b"""
SELECT nspname::text, relname::text FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace
WHERE c.oid = ANY(%s::oid[])"""


def find_tables_matching_patterns(connection: Connection, scope: Scope, known: Collection[Name]) -> list[TableScope]:
    """Return the sharing declaration of each table that matches a declared name pattern.

    A pattern begins to share only a table that is admitted, and never a detached partition.

    :param known: the tables that already have a declaration.
    """
    found = patterns.expand(scope.patterns, (name for name in _list_replicable_tables(connection) if name not in known))
    if not fetch_first_value(connection, _IS_PAIRED):
        return found
    admitted = None if scope.admitted is None or fetch_first_value(connection, _IS_MIGRATING) else set(scope.admitted)
    held = {
        name
        for name, is_detached in connection.execute(_UNPUBLISHED)
        if is_detached or (admitted is not None and name not in admitted)
    }
    return [table for table in found if table.kind == "local" or table.name not in held]


def find_unpublishable(connection: Connection) -> dict[Name, str]:
    """Return the host's relations that PostgreSQL cannot publish, each with the reason."""
    rows = connection.execute(_UNPUBLISHABLE.encode())
    return {(schema, name): VIEW if is_view else UNPUBLISHABLE for schema, name, is_view in rows}


def find_tables_under_views(connection: Connection, scope: Scope) -> dict[Name, str]:
    """Return the tables on which the views of a scope rest, each with the name of such a view."""
    if not (views := [entry for entry in scope.tables if entry.why == VIEW]):
        return {}
    rows = connection.execute(_UNDER_VIEWS.encode(), ([view.schema for view in views], [view.table for view in views]))
    return {(schema, name): view for schema, name, view in rows}


def report_patterns_without_tables(connection: Connection, scope: Scope) -> Iterator[Finding]:
    """Yield a finding for each sharing pattern that covers no table."""
    sharing = scope.sharing_patterns()
    tables = _list_replicable_tables(connection) if sharing else []
    for pattern in sharing:
        if not any(patterns.matches(pattern, *name) for name in tables):
            yield Finding(
                "table_pattern",
                Sentence("The pattern %(pattern)s matches no table.", pattern=pattern.name),
                Sentence(
                    "Create the tables on both gateways, or correct the pattern. Write schema.pattern outside public."
                ),
                blocking=False,
            )


def find_renamed(connection: Connection, scope: Scope) -> dict[Name, str]:
    """Return the present names of the tables that stay local under any name, each with the reason."""
    return dict.fromkeys(connection.execute(_NAMES, (list(scope.local_oids),)) if scope.local_oids else (), STILL_LOCAL)


def _list_replicable_tables(connection: Connection) -> list[Name]:
    """Return the host's tables that can be replicated."""
    rows = connection.execute(_REPLICABLE.encode())
    return [(schema, table) for schema, table in rows if f"{schema}{table}".isprintable()]
