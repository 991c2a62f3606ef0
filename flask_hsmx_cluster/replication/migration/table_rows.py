"""Judges which gateway has the hotel's rows of a table that was local. :mod:`.newly_shared` refuses failovers by it."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from ..postgres.catalog import Name
from ..postgres.connections import Connection
from ..postgres.row_sql import SharedRowsSql
from ..prepare import row_counts, table_checks
from ..resync.verify import KeyRange, read_range_digest
from ..scope.scope import Scope, TableScope
from .peer_api import TableRows

#: Larger tables get no digest, because the request for a failover waits for it.
MAX_DIGESTED_ROWS: Final = 10_000


def summarise(connection: Connection, names: Sequence[Name]) -> dict[Name, TableRows]:
    """Return the number of rows in each table, and a digest of them. A table that does not exist has none."""
    if not names:
        return {}
    scope = Scope(tuple(TableScope(*name, "shared") for name in names))
    counts = row_counts.count_rows(connection, scope)
    summaries = {name: TableRows(schema=name[0], table=name[1], rows=counts.get(".".join(name), 0)) for name in names}
    small = tuple(each for each in scope.tables if 0 < summaries[each.schema, each.table]["rows"] <= MAX_DIGESTED_ROWS)
    for table in table_checks.describe_existing_shared_tables(connection, Scope(small)):
        digest = read_range_digest(connection, SharedRowsSql(table, table), KeyRange())
        summaries[table.schema, table.name]["digest"] = str(digest.total)
    return summaries


def outweighs(active: TableRows, passive: TableRows, is_known: bool) -> bool:
    """Return whether the active gateway's rows are taken for the hotel's: they are more, or as many but different.

    :param is_known: the active gateway's firmware knows the table. Otherwise it may be new, with the rows that its
        migration wrote on each gateway.
    """
    if active["rows"] != passive["rows"]:
        return active["rows"] > passive["rows"]
    is_equal = not active["rows"] or ("digest" in active and active["digest"] == passive.get("digest"))
    return is_known and not is_equal
