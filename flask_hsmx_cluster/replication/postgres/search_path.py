"""Resolves unqualified names: tables of models without a schema, and references in the host's functions.

An apply worker has an empty search path, which breaks functions called by constraints, generated columns and indexes.
The host's path is therefore pinned on these functions until the gateway leaves.
"""

import re
from collections.abc import Iterable, Iterator, Sequence
from typing import Final

from psycopg import sql

from .catalog import Name, SharedTable
from .connections import Connection, fetch_first_value
from .names import APPLY_ROLE, SCHEMA
from .row_sql import join_identifiers

#: SQL condition: the schema ``n`` belongs to the host.
HOST_ONLY: Final = "n.nspname !~ '^(pg_|information_schema$|hsmx_cluster($|_aside))'"

_CONFIGURED: Final = """
SELECT coalesce(
    (SELECT substr(setting, length('search_path=') + 1) FROM pg_db_role_setting, unnest(setconfig) AS setting
     WHERE setrole IN (0, (SELECT oid FROM pg_roles WHERE rolname = %s)) AND starts_with(setting, 'search_path=')
         AND setdatabase IN (0, (SELECT oid FROM pg_database WHERE datname = current_database()))
     ORDER BY setrole = 0, setdatabase = 0 LIMIT 1),
    (SELECT setting FROM pg_file_settings WHERE name = 'search_path' ORDER BY seqno DESC LIMIT 1),
    (SELECT boot_val FROM pg_settings WHERE name = 'search_path'))
"""
_ENTRY: Final = re.compile(r'"((?:[^"]|"")*)"|([^\s,]+)')
_NAMESAKES: Final = f"""
SELECT c.relname::text, n.nspname::text, pg_get_userbyid(c.relowner)::text
FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace
WHERE c.relname = ANY(%s) AND c.relkind IN ('r', 'p', 'v', 'm', 'f') AND {HOST_ONLY} ORDER BY 1, 2
"""
#: Selects the objects that are evaluated when a row is stored, such as constraints, defaults and indexes.
#: Defaults only count for columns that the peer does not send. The search is slow, and needless if the host has no
#: function.
_REACHED: Final = f"""
WITH RECURSIVE reached (classid, objid, relid) AS (
    SELECT 'pg_class'::regclass::oid, oid, oid FROM unnest(%(tables)s::oid[]) AS oid
    WHERE EXISTS (SELECT FROM pg_proc JOIN pg_namespace n ON n.oid = pronamespace WHERE {HOST_ONLY})
    UNION
    SELECT next.*, r.relid FROM reached r, LATERAL (
        SELECT refclassid, refobjid FROM pg_depend d WHERE (d.classid, d.objid) = (r.classid, r.objid)
            AND refclassid IN ('pg_proc'::regclass, 'pg_operator'::regclass, 'pg_type'::regclass)
        UNION ALL
        SELECT d.classid, d.objid FROM pg_depend d WHERE (refclassid, refobjid) = (r.classid, r.objid)
            AND deptype IN ('a', 'i')
            AND d.classid IN ('pg_constraint'::regclass, 'pg_class'::regclass, 'pg_attrdef'::regclass)
            AND NOT EXISTS (
                SELECT FROM pg_attribute WHERE d.classid = 'pg_attrdef'::regclass AND attgenerated = ''
                    AND (attrelid, attnum) = (refobjid, refobjsubid) AND attname <> ALL(%(local)s))
    ) AS next)
"""
_UNPINNED: Final = f"""{_REACHED}
SELECT DISTINCT ON (p.oid) p.oid::regprocedure::text, r.relid
FROM reached r JOIN pg_proc p ON (r.classid, r.objid) = ('pg_proc'::regclass, p.oid)
JOIN pg_language l ON l.oid = p.prolang JOIN pg_namespace n ON n.oid = p.pronamespace
WHERE l.lanname NOT IN ('c', 'internal') AND p.prosqlbody IS NULL AND {HOST_ONLY}
    AND NOT EXISTS (SELECT FROM unnest(p.proconfig) AS setting WHERE starts_with(setting, 'search_path='))
ORDER BY p.oid, r.relid
"""
#: PostgreSQL tracks no dependencies of a function's body, so every name in the body counts as a dependency.
#: The host's code runs with the rights granted here, so they never exceed those of the table's owner.
_DENIED: Final = rf"""{_REACHED},
source (oid, name, text) AS MATERIALIZED (
    SELECT p.oid, lower(proname), CASE WHEN l.lanname IN ('c', 'internal') THEN ''
        ELSE lower(coalesce(pg_get_function_sqlbody(p.oid), prosrc)) END
    FROM pg_proc p JOIN pg_namespace n ON n.oid = pronamespace JOIN pg_language l ON l.oid = prolang WHERE {HOST_ONLY}),
called (oid, text, owner) AS (
    SELECT source.oid, text, relowner FROM reached JOIN source ON (classid, objid) = ('pg_proc'::regclass, source.oid)
    JOIN pg_class c ON c.oid = relid
    UNION
    SELECT source.oid, source.text, owner FROM called JOIN source ON hsmx_cluster.mentions(called.text, source.name))
SELECT 'EXECUTE ON ROUTINE ' || oid::regprocedure FROM called
WHERE has_function_privilege(owner, oid, 'EXECUTE') AND NOT has_function_privilege(%(role)s, oid, 'EXECUTE')
UNION
SELECT 'SELECT ON ' || c.oid::regclass FROM called, pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace
WHERE c.relkind IN ('r', 'p', 'v', 'm') AND {HOST_ONLY} AND hsmx_cluster.mentions(text, c.relname)
    AND has_table_privilege(owner, c.oid, 'SELECT') AND NOT has_table_privilege(%(role)s, c.oid, 'SELECT')
UNION
SELECT 'USAGE ON SCHEMA ' || n.oid::regnamespace FROM pg_namespace n
WHERE {HOST_ONLY} AND NOT has_schema_privilege(%(role)s, n.oid, 'USAGE')
"""
_INDEXES: Final = b"""
SELECT c.oid::regclass::text FROM pg_depend JOIN pg_class c ON (classid, objid) = ('pg_class'::regclass, c.oid)
WHERE (refclassid, refobjid) = ('pg_proc'::regclass, %s::regprocedure) AND c.relkind = 'i'
"""
_PINNED: Final = b"""
SELECT oid::regprocedure::text FROM pg_proc, unnest(proconfig) AS setting
WHERE setting ~ '^search_path=.*, hsmx_cluster$'
"""


def find_schemas_containing_tables(connection: Connection, tables: Iterable[str]) -> dict[str, dict[str, str]]:
    """Return for each table name the schemas that contain such a table, and the table's owner in each."""
    owners_by_name: dict[str, dict[str, str]] = {}
    for name, schema, owner in connection.execute(_NAMESAKES.encode(), (list(tables),)):
        owners_by_name.setdefault(name, {})[schema] = owner
    return owners_by_name


def resolve_table_names(connection: Connection, tables: Sequence[Name]) -> dict[Name, Name]:
    """Resolve table names. A table that is not in ``public`` is looked up in its owner's search path."""
    candidates = find_schemas_containing_tables(connection, (name for schema, name in tables if schema == "public"))
    # The app may set its path per connection, which the catalog does not show.
    public_is_unused = not any("public" in owners for owners in candidates.values())
    places = {table: table for table in tables}
    paths: dict[str, list[str]] = {}
    for name, owners in candidates.items():
        if "public" in owners:
            continue
        paths |= {owner: _read_role_search_path(connection, owner) for owner in owners.values() if owner not in paths}
        free = [schema for schema in owners if (schema, name) not in places]
        on_path = [(paths[owners[schema]].index(schema), schema) for schema in free if schema in paths[owners[schema]]]
        if on_path or (public_is_unused and len(free) == 1):
            places["public", name] = (min(on_path)[1] if on_path else free[0], name)
    return places


def infer_search_path(connection: Connection, oid: int) -> list[str]:
    """Return the search path that a table's writers probably use.

    It consists of the owner's search path, the table's schema, and then the host's other schemas.
    """
    owner = fetch_first_value(connection, "SELECT pg_get_userbyid(relowner)::text FROM pg_class WHERE oid = %s", oid)
    schemas = [
        name
        for (name,) in connection.execute(
            f"SELECT n.nspname::text FROM pg_namespace n, pg_class c WHERE c.oid = %s AND {HOST_ONLY} "
            "ORDER BY n.oid <> c.relnamespace, 1".encode(),
            (oid,),
        )
    ]
    path = [name for name in _read_role_search_path(connection, owner) if name in schemas]
    return list(dict.fromkeys([*path, *schemas] if schemas[0] in path else [schemas[0], *path, *schemas]))


def build_set_search_path_statements(connection: Connection, tables: Sequence[SharedTable]) -> Iterator[sql.Composed]:
    """Yield the statements that pin the search path of these tables' functions, so that apply workers can run them."""
    given = {
        "tables": [table.oid for table in tables],
        "local": [name for table in tables for name in table.local],
        "role": APPLY_ROLE,
    }
    for function, table in connection.execute(_UNPINNED.encode(), given).fetchall():
        # A search path that ends with the cluster's schema marks the setting as made by the cluster.
        path = join_identifiers([*infer_search_path(connection, table), "pg_temp", SCHEMA])
        yield sql.SQL("ALTER ROUTINE {} SET search_path = {}").format(sql.SQL(function), path)
        yield from _build_index_reload_statements(connection, function)
    if fetch_first_value(connection, "SELECT to_regrole(%s)", APPLY_ROLE):
        for (right,) in connection.execute(_DENIED.encode(), given).fetchall():
            yield sql.SQL("GRANT {} TO {}").format(sql.SQL(right), sql.Identifier(APPLY_ROLE))


def reset_function_search_paths(connection: Connection) -> None:
    """Remove the search paths that the cluster has pinned."""
    for (function,) in connection.execute(_PINNED).fetchall():
        connection.execute(sql.SQL("ALTER ROUTINE {} RESET search_path").format(sql.SQL(function)))
        for statement in _build_index_reload_statements(connection, function):
            connection.execute(statement)


def _build_index_reload_statements(connection: Connection, function: str) -> list[sql.Composed]:
    """Return no-op statements that make open sessions reload the indexes that use a function.

    A function with a pinned search path is no longer inlined. A session that cached the inlined form would skip the
    index.
    """
    return [
        sql.SQL("ALTER INDEX {} RESET (autovacuum_enabled)").format(sql.SQL(name))
        for (name,) in connection.execute(_INDEXES, (function,))
    ]


def _read_role_search_path(connection: Connection, role: str) -> list[str]:
    """Return the search path with which a role's sessions begin."""
    entries = _ENTRY.findall(fetch_first_value(connection, _CONFIGURED, role))
    names = (quoted.replace('""', '"') or plain.lower() for quoted, plain in entries)
    return [role if name == "$user" else name for name in names]
