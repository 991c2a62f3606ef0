"""Finds out whether a table has values that the peer lacks. :mod:`.preservation` archives it only then."""

from collections.abc import Iterator, Sequence
from dataclasses import replace
from itertools import batched

from psycopg import errors, sql

from ..postgres.catalog import SharedTable, describe_local_copies_of_peer_tables
from ..postgres.connections import Connection
from ..postgres.row_digests import CHUNK_ROWS, Digest, KeyRange, read_key_digests, read_paged_digests, read_range_digest
from ..postgres.row_sql import SharedRowsSql, join_identifiers
from ..storage.local_data import LocalPart


def has_own_values(
    own: Connection, peer: Connection, table: SharedTable, columns: Sequence[str], condition: str = "true"
) -> bool:
    """Return whether the peer lacks one of this gateway's rows, or has another value in one of these columns.

    :param table: the table as the peer publishes it.
    :param condition: SQL that selects the rows to look at.
    """
    [here] = describe_local_copies_of_peer_tables(own, [table]).values()
    theirs = _narrow(table, [*table.key, *columns] if table.key else table.columns, "true")
    ours = SharedRowsSql(_narrow(theirs, theirs.columns, condition), here)
    if not table.key:
        return bool(read_range_digest(own, ours, KeyRange()).rows) and (
            read_range_digest(own, SharedRowsSql(theirs, here), KeyRange())
            != read_range_digest(peer, SharedRowsSql(theirs), KeyRange())
        )
    digests = read_paged_digests(own, ours, KeyRange())
    for page in map(dict, batched(digests, CHUNK_ROWS, strict=False)):
        if read_key_digests(peer, SharedRowsSql(theirs), page) != page:
            return True
    return False


def has_own_values_in_parts(own: Connection, peer: Connection, table: SharedTable, parts: Sequence[LocalPart]) -> bool:
    try:
        return any(has_own_values(own, peer, table, *selection) for selection in _select_parts(table, parts))
    except errors.UndefinedColumn, errors.UndefinedFunction:  # a migration has changed a former filter's column
        return True


def read_digests_of_parts(own: Connection, table: SharedTable, parts: Sequence[LocalPart]) -> list[Digest]:
    """Return digests of the values that these parts of this gateway's table have, or [] if they have none."""
    selected = (_narrow(table, *selection) for selection in _select_parts(table, parts))
    digests = (read_range_digest(own, SharedRowsSql(each, table), KeyRange()) for each in selected)
    return [digest for digest in digests if digest.rows]


def _select_parts(table: SharedTable, parts: Sequence[LocalPart]) -> Iterator[tuple[Sequence[str], str]]:
    """Yield columns, and the condition for the rows in which they have local values."""
    if columns := sorted(part.column for part in parts if part.is_column):
        has_value = sql.SQL("pg_catalog.num_nonnulls({}) > 0").format(join_identifiers(columns))
        yield [*table.key, *columns], has_value.as_string()
    for part in parts:
        if part.row_filter:
            yield table.columns, f"({part.row_filter}) IS NOT TRUE"


def _narrow(table: SharedTable, columns: Sequence[str], condition: str) -> SharedTable:
    rows = f"({table.rows or 'true'}) AND ({condition})"
    return replace(table, wanted=replace(table.wanted, columns=tuple(dict.fromkeys(columns)), rows=rows))
