"""Archives: copies of this gateway's tables, made before the peer's rows replace them, as in the initial copy.

Each archive (*set* in the API) is a schema. It stays until an operator deletes it. The cluster never reads it again.
"""

import hashlib
import re
from collections.abc import Iterable
from typing import Final

from psycopg import sql

from ...core.i18n.sentence import Sentence
from ...errors import RequestRefused
from ..postgres import owner_rights
from ..postgres.catalog import Name, SharedTable, TableSpec, describe_tables
from ..postgres.connections import Connection, fetch_first_value, table
from ..postgres.owner_rights import TableOwnerSession
from ..postgres.row_sql import join_identifiers, join_with_commas
from .archive_info import Archive, ArchivedTable
from .schema import grant_read_to_owners

#: The schema of the current archive. The schemas of older archives have a timestamp suffix.
ASIDE: Final = "hsmx_cluster_aside"
#: The maximum length of a PostgreSQL identifier, in bytes.
MAX_NAME_LENGTH: Final = 63
#: Maximum number of archives listed (newest first), and of tables in each (largest first).
MAX_ARCHIVES: Final = 20
MAX_TABLES: Final = 50
#: Number of tables that are dropped at once, since each takes a lock.
DROP_BATCH_TABLES: Final = 100

_ARCHIVE_NAME: Final = re.compile(rf"{ASIDE}(_[0-9]{{14}}([0-9]{{6}})?)?")
_NOW: Final = """SELECT to_char(now() AT TIME ZONE 'UTC', 'YYYY-MM-DD"T"HH24:MI:SS') || '+00:00'"""
_ARCHIVES: Final = """
SELECT n.nspname, coalesce(obj_description(n.oid, 'pg_namespace'), ''), count(c.oid),
       coalesce(sum(greatest(c.reltuples, 0)), 0)::int8, coalesce(sum(pg_total_relation_size(c.oid)), 0)::int8
FROM pg_namespace n LEFT JOIN pg_class c ON c.relnamespace = n.oid AND c.relkind = 'r'
WHERE n.nspname ~ %s GROUP BY n.oid, n.nspname ORDER BY n.nspname = %s DESC, n.nspname DESC
"""
_TABLES: Final = """
SELECT coalesce(obj_description(c.oid, 'pg_class'), c.relname), c.relname::text, greatest(c.reltuples, 0)::int8,
       pg_total_relation_size(c.oid)
FROM pg_class c WHERE c.relnamespace = to_regnamespace(%s) AND c.relkind = 'r' ORDER BY 4 DESC, 2 LIMIT %s
"""


def archive_tables(connection: Connection, names: Iterable[Name], stamp: str = "") -> list[tuple[str, str, int]]:
    """Copy tables into the archive. Each copy's comment holds the original table's full name.

    :param stamp: a name prefix that distinguishes these copies from earlier copies of the same tables.
    :return: each table's full name, its copy's name as in SQL, and its number of rows.
    """
    sources = describe_tables(connection, [TableSpec(*name) for name in names]).values()
    if not sources:
        return []
    # One transaction for all tables, because ending one costs about as much as copying a small table.
    with owner_rights.transaction(connection) as owners:
        _open_archive(connection)
        copies = [_copy_table(owners.of(source.oid), source, stamp) for source in sources]
    grant_read_to_owners(connection)
    return copies


def _open_archive(connection: Connection) -> None:
    connection.execute(sql.SQL("CREATE SCHEMA IF NOT EXISTS {}").format(sql.Identifier(ASIDE)))
    # The archive bears the date of its latest table, so that nobody deletes new data for being old.
    at = fetch_first_value(connection, _NOW)
    connection.execute(sql.SQL("COMMENT ON SCHEMA {} IS {}").format(sql.Identifier(ASIDE), sql.Literal(at)))


def _copy_table(owner: TableOwnerSession, source: SharedTable, stamp: str) -> tuple[str, str, int]:
    connection = owner.connection
    qualified_name = f"{source.schema}.{source.name}"
    copy = table(ASIDE, _shorten_name(f"{stamp} {qualified_name}" if stamp else qualified_name))
    # Columns of custom types are copied as text, so that the copy does not stop a migration from dropping a type.
    columns = join_with_commas(
        sql.SQL("{0}" if column.type.portable else "{0}::text AS {0}").format(sql.Identifier(name))
        for name, column in source.every.items()
    )
    types = [column.declared if column.type.portable else "text" for column in source.every.values()]
    rows = owner.select(sql.SQL("SELECT {} FROM {}").format(columns, source.only), types)
    create = sql.SQL("CREATE TABLE {} ({}) AS {}").format(copy, join_identifiers(source.every), rows)
    count = connection.execute(create).rowcount
    connection.execute(sql.SQL("COMMENT ON TABLE {} IS {}").format(copy, sql.Literal(qualified_name)))
    connection.execute(sql.SQL("ANALYZE {}").format(copy))  # This gives the archive list its row estimate.
    return qualified_name, copy.as_string(connection), count


def rotate_archive(connection: Connection) -> str:
    """Rename the current archive, so that the next copy starts a new one. Return its new name, or "" without one."""
    if not fetch_first_value(connection, "SELECT to_regnamespace(%s) IS NOT NULL", ASIDE):
        return ""
    name = f"{ASIDE}_{make_timestamp(connection)}"
    connection.execute(sql.SQL("ALTER SCHEMA {} RENAME TO {}").format(sql.Identifier(ASIDE), sql.Identifier(name)))
    return name


def list_archives(connection: Connection) -> list[Archive]:
    """Return the archives, newest first."""
    archives = connection.execute(_ARCHIVES.encode(), (f"^{_ARCHIVE_NAME.pattern}$", ASIDE)).fetchmany(MAX_ARCHIVES)
    return [
        Archive(
            name=name,
            kept_at=kept_at,
            tables=tables,
            rows=rows,
            bytes=size,
            listed=_list_largest_tables(connection, name),
            current=name == ASIDE,
        )
        for name, kept_at, tables, rows, size in archives
    ]


def _list_largest_tables(connection: Connection, name: str) -> list[ArchivedTable]:
    tables = connection.execute(_TABLES.encode(), (name, MAX_TABLES))
    return [ArchivedTable(table=original, copy=copy, rows=rows, bytes=size) for original, copy, rows, size in tables]


def drop_archive(connection: Connection, name: str) -> Archive:
    """Delete an archive and return its description. Dependent objects, such as views, prevent this.

    :raises RequestRefused: there is no such archive, or it is being written.
    """
    known = {archive["name"]: archive for archive in list_archives(connection)} if _ARCHIVE_NAME.fullmatch(name) else {}
    if name not in known:
        raise RequestRefused(Sentence("There is no archived data with that name."), Sentence("Reload the list."))
    if name == ASIDE and fetch_first_value(connection, "SELECT copying FROM hsmx_cluster.node"):
        raise RequestRefused(
            Sentence("This archive cannot be deleted during the initial copy."),
            Sentence("Wait for the copy to finish."),
        )
    while tables := connection.execute(_TABLES.encode(), (name, DROP_BATCH_TABLES)).fetchall():
        names = sql.SQL(", ").join(table(name, copy) for _original, copy, *_size in tables)
        connection.execute(sql.SQL("DROP TABLE {}").format(names))
    connection.execute(sql.SQL("DROP SCHEMA {}").format(sql.Identifier(name)))
    return known[name]


def make_timestamp(connection: Connection) -> str:
    """Return the transaction's time in microseconds, as a unique suffix for names."""
    return str(fetch_first_value(connection, "SELECT to_char(now(), 'YYYYMMDDHH24MISSUS')"))


def _shorten_name(name: str) -> str:
    """Return a name that PostgreSQL won't truncate. A digest keeps shortened names distinct."""
    encoded = name.encode()
    if len(encoded) <= MAX_NAME_LENGTH:
        return name
    digest = hashlib.sha256(encoded).hexdigest()[:16]
    return f"{encoded[: MAX_NAME_LENGTH - 17].decode(errors='ignore')} {digest}"
