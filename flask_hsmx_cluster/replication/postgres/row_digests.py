"""Reads digests of a table's shared rows, by which a comparison and a resync find the rows that differ.

A row's digest is one hash of its shared columns' text. That of many rows is a sum, so their order does not matter.
"""

import struct
from collections.abc import Collection, Iterator, Sequence
from dataclasses import dataclass
from typing import Final

from psycopg import sql
from psycopg.rows import TupleRow

from . import owner_rights
from .connections import Connection
from .row_sql import Key, SharedRowsSql, build_row_text_sql, build_value_as_text_sql, join_with_commas

#: Number of rows that are compared in one chunk.
CHUNK_ROWS: Final = 10_000
#: Number of row digests that are read at once. It exceeds a chunk, so that one page shows that the chunk has ended.
PAGE_ROWS: Final = 2 * CHUNK_ROWS
#: Number of hash buckets for a table without a key; a power of two.
BUCKETS: Final = 4096
#: Digest of rows by their key.
Digests = dict[Key, int]


@dataclass(frozen=True)
class KeyRange:
    """A key range from ``after`` (exclusive) to ``upto`` (inclusive). None leaves that end open."""

    after: Key | None = None
    upto: Key | None = None


@dataclass(frozen=True)
class Digest:
    """The number of rows and the sum of their hashes."""

    rows: int
    total: int


@dataclass(frozen=True)
class RowDigests:
    """The digests of some rows, and the values of each key column in the same order.

    They are read as whole columns, which is several times faster than row by row.
    """

    digests: Sequence[int]
    key_columns: Sequence[Sequence[str]]

    def get_key(self, place: int) -> Key:
        return tuple(column[place] for column in self.key_columns)

    def items(self) -> Iterator[tuple[Key, int]]:
        return zip(zip(*self.key_columns, strict=True), self.digests, strict=True)


def read_next_chunk(
    connection: Connection, rows: SharedRowsSql, after: Key | None, size: int
) -> tuple[KeyRange, Digest]:
    """Return the range of the next rows after a key, and their digest. The last range is open-ended."""
    query = sql.SQL(
        "WITH part AS MATERIALIZED (SELECT {key}, {row} AS digest FROM {rows} AS t WHERE {where} "
        "ORDER BY {key} LIMIT {size}) SELECT count(*), coalesce(sum(digest), 0), "
        "(SELECT ARRAY[{texts}] FROM (SELECT * FROM part AS t ORDER BY {down} LIMIT 1) AS t) FROM part"
    ).format(
        key=join_with_commas(rows.key("t")),
        row=_row_digest_sql(rows),
        rows=rows.source,
        where=_range_condition(rows, KeyRange(after)),
        size=size,
        texts=_key_texts_sql(rows),
        down=join_with_commas(sql.SQL("{} DESC").format(column) for column in rows.key("t")),
    )
    [(count, total, last)] = _fetch(connection, rows, query, ["int8", "numeric", "text[]"])
    return KeyRange(after, tuple(last) if count == size else None), Digest(count, int(total))


def count_rows(connection: Connection, rows: SharedRowsSql) -> int:
    """Return the number of a table's shared rows."""
    [(count,)] = _fetch(connection, rows, sql.SQL("SELECT count(*) FROM {} AS t").format(rows.source), ["int8"])
    return int(count)


def read_range_digest(connection: Connection, rows: SharedRowsSql, part: KeyRange) -> Digest:
    """Return the digest of a range."""
    query = sql.SQL("SELECT count(*), coalesce(sum({}), 0) FROM {} AS t WHERE {}").format(
        _row_digest_sql(rows), rows.source, _range_condition(rows, part)
    )
    [(count, total)] = _fetch(connection, rows, query, ["int8", "numeric"])
    return Digest(count, int(total))


def read_row_digests(connection: Connection, rows: SharedRowsSql, part: KeyRange) -> Digests:
    """Return the digest of each row of a range."""
    return _query_digests(connection, rows, build_where_clause(rows, part))


def read_key_digests(connection: Connection, rows: SharedRowsSql, keys: Collection[Key]) -> Digests:
    """Return the digest of each existing row with one of these keys."""
    given = rows.keys(map(list, zip(*keys, strict=True)))
    # In the order of the index, the lookups read each of its pages only once.
    join = sql.SQL("JOIN (SELECT * FROM {} AS k ORDER BY {}) AS k ON {}")
    return _query_digests(
        connection, rows, join.format(given, join_with_commas(rows.key("k")), rows.same(rows.key("t"), rows.key("k")))
    )


def read_hash_bucket_digests(
    connection: Connection, rows: SharedRowsSql, buckets: Collection[Key] | None = None
) -> Digests:
    """Return the digest of each given hash bucket that has rows.

    With None, all buckets count. The whole table is read.
    """
    query = sql.SQL("SELECT digest & {}, sum(digest) FROM (SELECT {} AS digest FROM {} AS t OFFSET 0) AS t GROUP BY 1")
    totals = _fetch(
        connection, rows, query.format(BUCKETS - 1, _row_digest_sql(rows), rows.source), ["int8", "numeric"]
    )
    digests: Digests = {(str(bucket),): int(total) for bucket, total in totals}
    return digests if buckets is None else {key: digests[key] for key in buckets if key in digests}


def find_differing_keys(left: Digests, right: Digests) -> set[Key]:
    """Return the keys that only one gateway has, or whose rows differ."""
    return {key for key, _ in left.items() ^ right.items()}


def _query_digests(connection: Connection, rows: SharedRowsSql, which: sql.Composed) -> Digests:
    digests: Digests = {}
    for key, value in fetch_digests(connection, rows, which).items():
        # A table that has lost its unique index may have a key twice.
        digests[key] = digests.get(key, 0) + value
    return digests


def read_paged_digests(connection: Connection, rows: SharedRowsSql, part: KeyRange) -> Iterator[tuple[Key, int]]:
    """Yield the key and digest of each row of a range, however large it is."""
    for page in read_pages(connection, rows, part):
        yield from page.items()


def read_pages(connection: Connection, rows: SharedRowsSql, part: KeyRange) -> Iterator[RowDigests]:
    while True:
        page = read_page(connection, rows, part, PAGE_ROWS)
        yield page
        if len(page.digests) < PAGE_ROWS:
            return
        part = KeyRange(page.get_key(-1), part.upto)


def read_page(connection: Connection, rows: SharedRowsSql, part: KeyRange, size: int) -> RowDigests:
    """Return the first rows of a range, in the order of their keys."""
    order = sql.SQL(" ORDER BY {} FETCH FIRST {} ROWS WITH TIES").format(join_with_commas(rows.key("t")), size)
    return fetch_digests(connection, rows, build_where_clause(rows, part) + order)


def fetch_digests(connection: Connection, rows: SharedRowsSql, which: sql.Composed) -> RowDigests:
    query = sql.SQL(
        "SELECT coalesce(string_agg(int8send(digest), ''), ''), {} FROM (SELECT {}, {} AS digest FROM {} AS t {}) AS t"
    ).format(
        join_with_commas(
            sql.SQL("coalesce(pg_catalog.json_agg({}), '[]')").format(build_value_as_text_sql(column))
            for column in rows.key("t")
        ),
        join_with_commas(rows.key("t")),
        _row_digest_sql(rows),
        rows.source,
        which,
    )
    [(packed, *key_columns)] = _fetch(connection, rows, query, ["bytea", *["json"] * len(rows.table.key)])
    return RowDigests(struct.unpack(f">{len(packed) // 8}q", packed), key_columns)


def _fetch(connection: Connection, rows: SharedRowsSql, query: sql.Composed, types: Sequence[str]) -> list[TupleRow]:
    """Run a query on the table: on the subscriber as its owner, and on the publisher as the peer role."""
    if rows.here is None:
        return connection.execute(query).fetchall()
    with owner_rights.transaction(connection) as owners:
        return owners.of(rows.here.oid).fetch(query, types)


def build_where_clause(rows: SharedRowsSql, part: KeyRange) -> sql.Composed:
    return sql.SQL("WHERE {}").format(_range_condition(rows, part))


def _row_digest_sql(rows: SharedRowsSql) -> sql.Composed:
    return sql.SQL("hashtextextended({}, 0)").format(build_row_text_sql(rows.fields("t")))


def _key_texts_sql(rows: SharedRowsSql) -> sql.Composed:
    return join_with_commas(map(build_value_as_text_sql, rows.key("t")))


def _range_condition(rows: SharedRowsSql, part: KeyRange) -> sql.Composable:
    conditions = [
        rows.ordered(rows.key("t"), sign, rows.parsed(map(sql.Literal, bound)))
        for sign, bound in ((">", part.after), ("<=", part.upto))
        if bound is not None
    ]
    return sql.SQL(" AND ").join(conditions) if conditions else sql.SQL("true")
