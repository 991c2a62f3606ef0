"""Sets replica identities, by which the passive gateway finds the row of an UPDATE or DELETE.

Without a suitable one, both statements fail on the active gateway.
"""

from collections.abc import Iterable, Iterator
from typing import Final

from psycopg import sql

from ..scope.scope import digest
from .catalog import Relation, SharedTable
from .connections import Connection, fetch_first_value
from .names import SCHEMA

#: From this version on PostgreSQL refuses generated columns in a replica identity.
_GENERATED_REFUSED: Final = 180000
_NOTE: Final = "INSERT INTO hsmx_cluster.identified VALUES ({}) ON CONFLICT DO NOTHING"
_RESET: Final = b"""
SELECT hsmx_cluster.identify(relation, NULL, 'DEFAULT') FROM hsmx_cluster.identified JOIN pg_class ON oid = relation
"""
_CLUSTER_TABLES_WITHOUT_KEY: Final = b"""
SELECT relname::text FROM pg_class c WHERE relnamespace = 'hsmx_cluster'::regnamespace AND relkind = 'r'
    AND relpersistence = 'p' AND relreplident = 'd'
    AND NOT EXISTS (SELECT FROM pg_index WHERE indrelid = c.oid AND indisprimary)
"""
#: Gives a type such as ``json`` a default operator class, which an apply worker needs to compare whole rows.
_EQUALITY: Final = """
CREATE FUNCTION hsmx_cluster.same_text({type}, {type}) RETURNS boolean IMMUTABLE STRICT RETURN $1::text = $2::text;
CREATE FUNCTION hsmx_cluster.hash_text({type}) RETURNS integer IMMUTABLE STRICT RETURN hashtext($1::text);
CREATE OPERATOR hsmx_cluster.= (FUNCTION = hsmx_cluster.same_text, LEFTARG = {type}, RIGHTARG = {type});
CREATE OPERATOR CLASS hsmx_cluster.{name} DEFAULT FOR TYPE {type} USING hash
    AS OPERATOR 1 hsmx_cluster.=, FUNCTION 1 hsmx_cluster.hash_text({type})
"""


def build_replica_identity_fixes(connection: Connection, tables: Iterable[SharedTable]) -> Iterator[sql.Composed]:
    """Yield the statements that replace unsuitable replica identities."""
    incomparable: set[str] = set()
    for table in tables:
        whole_row_works = not find_columns_preventing_full_identity(connection, table)
        whole = whole_row_works and (table.needs_full_identity or (table.identity == "f" and _has_primary_key(table)))
        if whole:
            incomparable.update(name for column in table.every.values() for name in column.type.without_equality)
        for relation in table.relations:
            if identity := _full_identity_sql(relation) if whole else _key_identity_sql(relation, table):
                yield sql.SQL("ALTER TABLE ONLY {} REPLICA IDENTITY {}").format(relation.identifier, identity)
                if relation is table:
                    yield sql.SQL(_NOTE).format(table.oid)
    for name in sorted(incomparable):
        yield sql.SQL(_EQUALITY).format(type=sql.SQL(name), name=sql.Identifier(f"text_ops_{digest(name)}"))


def set_replica_identity_of_cluster_tables(connection: Connection) -> None:
    """Give the cluster's tables a replica identity. The host may publish them, for example with ``FOR ALL TABLES``."""
    for (name,) in connection.execute(_CLUSTER_TABLES_WITHOUT_KEY).fetchall():
        connection.execute(sql.SQL("ALTER TABLE {} REPLICA IDENTITY FULL").format(sql.Identifier(SCHEMA, name)))


def reset_replica_identities(connection: Connection) -> None:
    """Reset the replica identities that the cluster has set to the default."""
    if fetch_first_value(connection, "SELECT to_regclass('hsmx_cluster.identified')"):
        connection.execute(_RESET)


def find_columns_preventing_full_identity(connection: Connection, table: SharedTable) -> list[str]:
    """Return the columns that rule out ``REPLICA IDENTITY FULL``."""
    # An apply worker prefers the primary key to the whole row.
    needed = {name for index in table.indexes if index.primary and index.immediate for name in index.columns}
    strict = connection.info.server_version >= _GENERATED_REFUSED
    return [
        name
        for name, column in table.every.items()
        if name in table.local or table.swapped(name) != name or (column.generated and (strict or name in needed))
    ]


def _has_primary_key(table: SharedTable) -> bool:
    return table.key_index is not None and table.key_index.primary


def _full_identity_sql(relation: Relation) -> sql.Composable | None:
    return None if relation.identity == "f" else sql.SQL("FULL")


def _key_identity_sql(relation: Relation, table: SharedTable) -> sql.Composable | None:
    fitting = [
        index
        for index in relation.indexes
        if index.columns == table.key and index.unique and index.plain and index.immediate
    ]
    if not fitting or any(index.chosen for index in fitting):
        return None
    if any(index.primary for index in fitting):
        return None if relation.identity == "d" else sql.SQL("DEFAULT")
    return sql.SQL("USING INDEX {}").format(sql.Identifier(fitting[0].name))
