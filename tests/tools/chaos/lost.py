"""Looks for acknowledged writes: in force on the active gateway, or kept for people on one of the two."""

from __future__ import annotations

from collections.abc import Collection, Iterable

from psycopg import sql

from flask_hsmx_cluster.replication.postgres.connections import table
from flask_hsmx_cluster.replication.storage import archived_copies
from flask_hsmx_cluster.replication.storage.schema import installed
from sample_app.lab.postgres import PostgresServer

_MISSING = """SELECT name FROM unnest(%s::text[]) AS name EXCEPT
SELECT CASE note WHEN '' THEN code ELSE note END FROM voucher"""
_QUARANTINED = """SELECT CASE new_row ->> 'note' WHEN '' THEN new_row ->> 'code' ELSE new_row ->> 'note' END
FROM {} WHERE table_name = 'voucher'"""
#: Where names of vouchers are kept, by the table's whole name: in quarantine, or put aside by one that has joined.
_NAME_QUERIES = {
    "hsmx_cluster.quarantine": _QUARANTINED,
    "public.voucher": "SELECT CASE note WHEN '' THEN code ELSE note END FROM {}",
}


def lost(active: PostgresServer, servers: Iterable[PostgresServer], names: Collection[str]) -> list[str]:
    """Return which of the names are neither on the active gateway nor kept on one, in quarantine or put aside.

    :raises psycopg.Error: one of them does not answer.
    """
    with active.connect() as connection:
        missing = {name for (name,) in connection.execute(_MISSING, (list(names),)).fetchall()}
    for server in servers if missing else ():
        missing -= _list_preserved_names(server)
    return sorted(missing)


def _list_preserved_names(server: PostgresServer) -> set[str]:
    with server.connect() as connection:
        copies = [
            (copy["table"], table(archive["name"], copy["copy"]))
            for archive in archived_copies.list_archives(connection)
            for copy in archive["listed"]
        ]
        if installed(connection):
            copies.append(("hsmx_cluster.quarantine", table("hsmx_cluster", "quarantine")))
        queries = [sql.SQL(_NAME_QUERIES[whole]).format(where) for whole, where in copies if whole in _NAME_QUERIES]
        return {name for query in queries for (name,) in connection.execute(query).fetchall()}
