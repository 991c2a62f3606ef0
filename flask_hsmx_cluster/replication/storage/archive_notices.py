"""Lists the tables that were archived, until the agent has recorded an event for them.

A notice is written in the transaction that archives its table, so it survives a power cut with it.
"""

from typing import Final

from ..postgres.connections import Connection, fetch_first_value
from .archive_info import OnlyArchivedTable

# This table is created outside the versioned schema migrations, so that a downgrade stays possible.
_TABLE: Final = b"""CREATE TABLE IF NOT EXISTS hsmx_cluster.only_archived (
    name text NOT NULL, copy text PRIMARY KEY, own_rows bigint NOT NULL, peer_rows bigint NOT NULL)"""
_HAS_REASON: Final = """SELECT EXISTS (SELECT FROM pg_attribute
WHERE attrelid = 'hsmx_cluster.only_archived'::regclass AND attname = 'reason')"""
_ADD_REASON: Final = b"ALTER TABLE hsmx_cluster.only_archived ADD reason text NOT NULL DEFAULT 'too_many'"
_RECORD: Final = b"""
INSERT INTO hsmx_cluster.only_archived VALUES (%(table)s, %(copy)s, %(rows)s, %(peer_rows)s, %(reason)s)
ON CONFLICT (copy) DO UPDATE SET own_rows = excluded.own_rows"""
# A migration that fails puts its archived rows back, and drops their copies.
_TAKE: Final = b"""
WITH taken AS (
    DELETE FROM hsmx_cluster.only_archived WHERE NOT EXISTS (SELECT FROM hsmx_cluster.migration) RETURNING *)
SELECT name, copy, own_rows, peer_rows, reason FROM taken WHERE to_regclass(copy) IS NOT NULL ORDER BY 1, 2"""
_MOVE: Final = b"UPDATE hsmx_cluster.only_archived SET copy = regexp_replace(copy, %s, %s)"


def install(connection: Connection) -> None:
    connection.execute(_TABLE)
    if not fetch_first_value(connection, _HAS_REASON):
        connection.execute(_ADD_REASON)


def record_notice(connection: Connection, archived: OnlyArchivedTable) -> None:
    connection.execute(_RECORD, archived)


def follow_renamed_archive(connection: Connection, former: str, present: str) -> None:
    connection.execute(_MOVE, (f'^"{former}"', f'"{present}"'))


def take_notices(connection: Connection) -> list[OnlyArchivedTable]:
    """Return and forget the notices."""
    return [
        OnlyArchivedTable(table=name, copy=copy, rows=rows, peer_rows=peer_rows, reason=reason)
        for name, copy, rows, peer_rows, reason in connection.execute(_TAKE)
    ]
