"""Records which tables are in sync, so that a new or recreated table is recognised and copied.

A migration may drop a table and create another of the same name, which only the oid reveals. So the cluster's table
``followed`` has each synced table's oid on this gateway (``here``) and on the peer (``there``).

The table ``unreplicated`` lists those that were local or partly unlogged for a while. An entry starts nothing. It stays
until a resync is about to replace that table's rows, and has them archived first.
"""

from collections.abc import Iterable

from psycopg import sql

from ..postgres.catalog import Name, SharedTable, read_published_tables
from ..postgres.connections import Connection
from ..postgres.names import APPLY_ROLE, PUBLICATIONS, SCHEMA
from ..scope.scope import Scope

_CURRENT_OIDS = """
SELECT n.nspname::text AS schema_name, c.relname::text AS table_name, c.oid AS here, p.there
FROM unnest(%s::text[], %s::text[], %s::oid[]) AS p (schema_name, table_name, there)
JOIN pg_namespace n ON n.nspname = p.schema_name JOIN pg_class c ON c.relnamespace = n.oid AND c.relname = p.table_name
"""
#: Subscribed tables whose initial copy is complete.
_COMPLETE = """
SELECT r.srrelid FROM pg_subscription_rel r JOIN pg_subscription s ON s.oid = r.srsubid
WHERE s.subdbid = (SELECT oid FROM pg_database WHERE datname = current_database())
    AND s.subname IN ('hsmx_cluster', 'hsmx_cluster_bulk') AND r.srsubstate = 'r'
"""
_RECORD_FOLLOWED = f"""
INSERT INTO hsmx_cluster.followed {_CURRENT_OIDS}
ON CONFLICT (schema_name, table_name) DO UPDATE SET here = excluded.here, there = excluded.there
"""
_RECORD_REPLICATED = b"""
INSERT INTO hsmx_cluster.followed SELECT nspname, relname, c.oid, 0 FROM hsmx_cluster.publication_row
JOIN pg_class c ON c.oid = member JOIN pg_namespace n ON n.oid = relnamespace WHERE nspname <> %s
ON CONFLICT (schema_name, table_name) DO UPDATE SET here = excluded.here, there = 0 WHERE followed.here <> excluded.here
"""
#: Selects the tables and partitions that a role may not read. The SQL function ``distrust`` revokes that right.
_DISTRUSTED = b"""
SELECT part::text FROM unnest(%s::oid[]) AS root, hsmx_cluster.tree(root) AS part
WHERE NOT has_table_privilege(%s, part, 'SELECT')
"""
_FORGET_INCOMPLETE = f"DELETE FROM hsmx_cluster.followed WHERE here NOT IN ({_COMPLETE})"
_MARK_RECREATED = f"""
INSERT INTO hsmx_cluster.dirty_key (batch, schema_name, table_name)
SELECT gen_random_uuid(), schema_name, table_name FROM ({_CURRENT_OIDS}) AS now
WHERE here IN ({_COMPLETE}) AND (here, there) NOT IN (SELECT here, there FROM hsmx_cluster.followed)
RETURNING table_name
"""
_UNCOPIED = f"""
SELECT schema_name, table_name FROM ({_CURRENT_OIDS}) AS now
WHERE here NOT IN ({_COMPLETE}) OR (here, there) NOT IN (SELECT here, there FROM hsmx_cluster.followed)
"""
_RECORD_UNREPLICATED = f"""
INSERT INTO hsmx_cluster.unreplicated SELECT c.oid FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace
WHERE (nspname, relname) IN (SELECT * FROM unnest(%s::text[], %s::text[])) AND c.oid IN ({_COMPLETE})
ON CONFLICT DO NOTHING
"""
#: The entry of a table that is still local here stays, because the app may go on writing to it.
_TAKE_UNREPLICATED = f"""
WITH now AS ({_CURRENT_OIDS}), taken AS (
    DELETE FROM hsmx_cluster.unreplicated USING now
    WHERE relation = here AND here IN (SELECT member FROM hsmx_cluster.publication_row))
SELECT schema_name, table_name FROM now JOIN hsmx_cluster.unreplicated ON relation = here
"""
#: Selects the tables that enter or leave the publications, given the names of those that are to be shared.
_CHANGED = b"""
SELECT c.oid, published.member IS NULL FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace
LEFT JOIN hsmx_cluster.publication_row AS published ON member = c.oid
WHERE nspname <> 'hsmx_cluster' AND EXISTS (SELECT FROM hsmx_cluster.publication_row)
    AND (member IS NULL) = ((nspname, relname) IN (SELECT * FROM unnest(%s::name[], %s::name[])))
"""
_ON_ENTERING = (
    b"SELECT hsmx_cluster.distrust(relation) FROM hsmx_cluster.unreplicated WHERE relation = %s::oid",
    b"DELETE FROM hsmx_cluster.unreplicated WHERE relation = %s::oid AND hsmx_cluster.leased()",
)
_ON_LEAVING = (
    # A table that a migration renames leaves only until the new firmware declares it.
    b"""INSERT INTO hsmx_cluster.unreplicated SELECT %s::oid WHERE NOT EXISTS (SELECT FROM hsmx_cluster.migration)
    ON CONFLICT DO NOTHING""",
    b"SELECT hsmx_cluster.announce_distrust(%s::oid) WHERE hsmx_cluster.leased()",
)


def record_synced_tables(own: Connection, published: Iterable[SharedTable]) -> None:
    """Record the oids of the tables that are in sync on both gateways, apart from replication lag.

    A changed oid later reveals that a migration has recreated a table. Rows written to such a table before it is
    published again are not replicated.

    :param published: the peer's published tables. Read them before copying or comparing, so that a table recreated
        meanwhile is found next time.
    """
    tables = _split_into_schema_and_table_arrays(published)
    own.execute(_RECORD_FOLLOWED.encode(), tables)
    grant_select_to_apply_role(own, [oid for (oid,) in own.execute("SELECT here FROM hsmx_cluster.followed")])


def grant_select_to_apply_role(own: Connection, tables: Iterable[int]) -> None:
    """Grant the apply role read access to the tables that are in sync again, or whose rows are being replaced."""
    for (name,) in own.execute(_DISTRUSTED, (list(tables), APPLY_ROLE)).fetchall():
        own.execute(sql.SQL("GRANT SELECT ON {} TO {}").format(sql.SQL(name), sql.Identifier(APPLY_ROLE)))


def forget_unsynced_tables(own: Connection) -> None:
    """On promotion, drop the sync records of tables that are not subscribed or not completely copied."""
    own.execute(_FORGET_INCOMPLETE.encode())


def forget_unpublished_tables(own: Connection, peer: Connection) -> None:
    """Drop the records of tables that the peer no longer sends, so that they are copied anew if it does again."""
    followed = own.execute("SELECT schema_name, table_name FROM hsmx_cluster.followed").fetchall()
    published = {(table.schema, table.table) for table in read_published_tables(peer, PUBLICATIONS)}
    for name in followed:
        if name not in published:
            own.execute("DELETE FROM hsmx_cluster.followed WHERE (schema_name, table_name) = (%s, %s)", name)


def record_change_of_scope(own: Connection, scope: Scope) -> None:
    """Record which tables enter and leave the publications. Call it before they are recreated for this scope.

    A table that was not published for a while has missed rows, whichever gateway it was. So it is copied anew when it
    returns, even if the passive gateway has stayed subscribed to it.
    """
    shared = scope.shared()
    changed = own.execute(_CHANGED, ([each.schema for each in shared], [each.table for each in shared])).fetchall()
    for oid, enters in changed:
        for statement in _ON_ENTERING if enters else _ON_LEAVING:
            own.execute(statement, (oid,))
    local = [entry for entry in scope.tables if entry.kind == "local"]  # also those that never were published here
    own.execute(_RECORD_UNREPLICATED.encode(), ([entry.schema for entry in local], [entry.table for entry in local]))


def take_unreplicated_tables(own: Connection, published: Iterable[SharedTable]) -> list[Name]:
    """Return and forget the tables that the peer shares again, and of which only this gateway may have some rows."""
    return list(own.execute(_TAKE_UNREPLICATED.encode(), _split_into_schema_and_table_arrays(published)))


def mark_recreated_tables(own: Connection, published: Iterable[SharedTable]) -> list[str]:
    """On the passive gateway, mark the tables that the peer has recreated for a resync; return their names."""
    return [name for (name,) in own.execute(_MARK_RECREATED.encode(), _split_into_schema_and_table_arrays(published))]


def list_never_synced_tables(own: Connection, peer: Connection, published: Iterable[SharedTable]) -> frozenset[Name]:
    """Return the tables that were never replicated since they were created. Either gateway may lack rows of them."""
    query = "SELECT schema_name, table_name, {}, {} FROM hsmx_cluster.followed"
    known = {*own.execute(query.format("here", "there")), *peer.execute(query.format("there", "here"))}
    now = set(own.execute(_CURRENT_OIDS.encode(), _split_into_schema_and_table_arrays(published)))
    return frozenset((schema, name) for schema, name, _, _ in now - known)


def list_uncopied_tables(own: Connection, published: Iterable[SharedTable]) -> set[Name]:
    """On the passive gateway, return the tables whose rows are still to be copied."""
    return set(own.execute(_UNCOPIED.encode(), _split_into_schema_and_table_arrays(published)))


def record_replicated_tables(active: Connection) -> None:
    """Record that the peer has the rows of every published table.

    Call this before a migration changes the table oids.
    """
    active.execute(_RECORD_REPLICATED, (SCHEMA,))


def list_tables_followed_by_peer(peer: Connection) -> list[int]:
    """Return the oids of this gateway's tables that the peer has copied."""
    return [oid for (oid,) in peer.execute("SELECT there FROM hsmx_cluster.followed")]


def _split_into_schema_and_table_arrays(published: Iterable[SharedTable]) -> tuple[list[str], list[str], list[int]]:
    tables = [table for table in published if table.schema != SCHEMA]
    return [table.schema for table in tables], [table.name for table in tables], [table.oid for table in tables]
