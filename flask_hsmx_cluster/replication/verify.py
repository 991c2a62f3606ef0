"""Compares the shared rows of both gateways while writes go on.

Each table is walked in chunks of its key. The digest of a chunk is a sum over its rows, so their order does not matter,
and one row costs each server one hash of its shared columns' text. Where two chunks differ their rows are compared,
and a row counts as different only if the active gateway had the same value before and after the passive one was read,
and the passive one had applied everything up to the first reading. A row that is written all the time may stay
unsettled; that is reported separately.
"""

from __future__ import annotations

import json
import time
from collections.abc import Callable, Collection, Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from typing import Any, Final

from psycopg import sql

from ..sentence import Sentence
from . import subscriptions as replication_subscriptions
from .catalog import SharedTable, counterparts, shared_tables
from .connections import Connection, DatabaseFailure, failures, fetch_one
from .row_sql import Key, Rows, listed, row_text, text
from .scope import Scope
from .task import BackgroundTask

#: Rows of one chunk.
CHUNK: Final = 10_000
#: The comparison of a table stops after this many differing keys.
MAX_KEYS: Final = 1000
#: Readings of a row that is being written, and the pause before each, s.
ROUNDS: Final = 8
PAUSE_S: Final = 0.05
#: How long the passive gateway gets to apply what the active one has written, s.
MAX_APPLY_S: Final = 10.0
#: Bytes of the log that the passive gateway lacks up to a position; None if nothing is kept for it yet.
_LACKING = """
SELECT max(%s::pg_lsn - confirmed_flush_lsn)::bigint FROM pg_replication_slots WHERE slot_name = ANY(%s)
"""
#: Digest of rows by their key.
Digests = dict[Key, int]
#: Keys shown of each table that differs.
KEYS_SHOWN = 20
#: Characters shown of each part of a key, and bytes of JSON of all keys: they are part of every status reply.
KEY_CHARACTERS = 80
KEYS_BYTES = 100_000


@dataclass(frozen=True)
class Range:
    """A key range from ``after`` (exclusive) to ``upto`` (inclusive). None leaves that end open."""

    after: Key | None = None
    upto: Key | None = None


@dataclass(frozen=True)
class Digest:
    """The number of rows and the sum of their hashes."""

    rows: int
    total: int


@dataclass(frozen=True)
class VerifyProgress:
    """How far a comparison has come.

    :param rows: rows of this table that are compared.
    :param expected: rows that PostgreSQL believes this table to have.
    :param all_rows: rows of all tables that are compared, of ``all_expected``.
    """

    table: str
    tables_done: int
    tables: int
    rows: int
    expected: int
    all_rows: int
    all_expected: int


@dataclass(frozen=True)
class TableResult:
    """The comparison of one table.

    :param rows: rows of the active gateway that were compared.
    :param key_columns: () for a table without key, of which only the whole is compared.
    :param differing: keys of rows that only one of them has, or that differ; at most :data:`MAX_KEYS`.
    :param incomplete: there are more of them; the rest of the table was not compared.
    :param unsettled: rows that were written whenever they were read.
    """

    table: str
    rows: int
    key_columns: tuple[str, ...]
    differing: tuple[Key, ...]
    incomplete: bool
    unsettled: int

    @property
    def equal(self) -> bool:
        return not self.differing and not self.incomplete and not self.unsettled


@dataclass(frozen=True)
class VerifyResult:
    """The comparison of all shared tables."""

    tables: tuple[TableResult, ...]
    seconds: float

    @property
    def equal(self) -> bool:
        return all(table.equal for table in self.tables)


def verify(
    active: Connection,
    passive: Connection,
    scope: Scope,
    passive_id: str,
    *,
    progress: Callable[[VerifyProgress], None] = lambda _: None,
    chunk: int = CHUNK,
) -> VerifyResult:
    """Compare the shared tables of both gateways.

    :param active: where writes go on. Both connections in autocommit mode and used by nobody else meanwhile.
    :param passive_id: node id of the passive gateway.
    :param chunk: rows of one chunk.
    :raises DatabaseFailure: one of them fails, or the passive one is still catching up.
    :raises SchemaMismatch: the passive one lacks a table or column.
    """
    begun = time.monotonic()
    subscriptions = replication_subscriptions.subscriptions(scope)
    publications = [
        name for subscription in subscriptions for name in replication_subscriptions.PUBLICATIONS_OF[subscription]
    ]
    slots = tuple(replication_subscriptions.slot_of(subscription, passive_id) for subscription in subscriptions)
    with failures(Sentence("The data cannot be compared")), ThreadPoolExecutor(1) as executor:
        tables = list(shared_tables(active, publications, scope).values())
        ours = counterparts(passive, tables)
        expected = [_expected(active, table) for table in tables]
        results: list[TableResult] = []
        for number, table in enumerate(tables):
            compare = _Comparison(active, passive, table, ours[table.schema, table.name], slots, executor)
            before, after = sum(result.rows for result in results), sum(expected[number + 1 :])
            for rows in compare.walk(chunk):
                here = max(rows, expected[number])
                done, whole = before + rows, before + here + after
                progress(VerifyProgress(str(table), number, len(tables), rows, here, done, whole))
            results.append(compare.result())
    return VerifyResult(tuple(results), time.monotonic() - begun)


class _Comparison:
    """The running comparison of one table."""

    def __init__(
        self,
        active: Connection,
        passive: Connection,
        table: SharedTable,
        here: SharedTable,
        slots: tuple[str, ...],
        executor: ThreadPoolExecutor,
    ) -> None:
        self._active, self._passive = active, passive
        self._table, self._source, self._mirror = table, Rows(table), Rows(table, here)
        self._slots = slots
        self._executor = executor
        self._rows = self._unsettled = 0
        self._differing: list[Key] = []
        self._incomplete = False

    def walk(self, chunk: int) -> Iterator[int]:
        """Compare chunk by chunk; yields the rows that are done."""
        if not self._table.key:
            yield from self._whole()
            return
        upto: Key | None = None
        part, here = next_chunk(self._active, self._source, upto, chunk)
        while not self._incomplete:
            there = self._executor.submit(digest, self._passive, self._mirror, part)
            upto = part.upto
            # The active gateway reads the next chunk while the passive one reads this.
            following = next_chunk(self._active, self._source, upto, chunk) if upto is not None else None
            if there.result() != here:
                self._compare(part)
            self._rows += here.rows
            yield self._rows
            if following is None:
                return
            part, here = following

    def result(self) -> TableResult:
        self._differing.sort()
        return TableResult(
            str(self._table), self._rows, self._table.key, tuple(self._differing), self._incomplete, self._unsettled
        )

    def _whole(self) -> Iterator[int]:
        """Compare a table without key."""
        for _ in range(ROUNDS):
            before = digest(self._active, self._source, Range())
            self._wait_for_apply()
            there = digest(self._passive, self._mirror, Range())
            after = digest(self._active, self._source, Range())
            self._rows = after.rows
            if there in (before, after):
                break
            if before == after:
                self._differing.append(())
                break
            time.sleep(PAUSE_S)
        else:
            self._unsettled = 1
        yield self._rows

    def _compare(self, part: Range) -> None:
        """Find the rows of a chunk that really differ."""
        other = self._executor.submit(row_digests, self._passive, self._mirror, part)
        here = row_digests(self._active, self._source, part)
        open_keys = differing(here, other.result())
        for number in range(ROUNDS):
            if not open_keys:
                return
            if len(open_keys) > MAX_KEYS:
                open_keys = set(sorted(open_keys)[: MAX_KEYS + 1])
            time.sleep(PAUSE_S if number else 0)
            open_keys = self._settle(open_keys)
            if len(self._differing) > MAX_KEYS:
                self._incomplete = True
                del self._differing[MAX_KEYS:]
                return
        self._unsettled += len(open_keys)

    def _settle(self, keys: Collection[Key]) -> set[Key]:
        """Read rows again, and return the keys that are still undecided."""
        before = digests_of(self._active, self._source, keys)
        self._wait_for_apply()
        there = digests_of(self._passive, self._mirror, keys)
        after = digests_of(self._active, self._source, keys)
        left = set()
        for key in keys:
            values = before.get(key), after.get(key)
            if there.get(key) in values:
                continue
            if values[0] == values[1]:
                self._differing.append(key)
            else:
                left.add(key)
        return left

    def _wait_for_apply(self) -> None:
        position = fetch_one(self._active, "SELECT pg_current_wal_insert_lsn()::text")
        deadline = time.monotonic() + MAX_APPLY_S
        while (lacking := fetch_one(self._active, _LACKING, position, list(self._slots))) is None or lacking > 0:
            if time.monotonic() > deadline:
                size = fetch_one(self._active, "SELECT pg_size_pretty(%s::bigint)", lacking)
                behind = Sentence("The passive gateway is still catching up (%(size)s left).", size=size)
                raise DatabaseFailure(
                    behind if size else Sentence("The initial copy is not complete yet."), Sentence("Try again later.")
                )
            time.sleep(0.005)


# Digests -----------------------------------------------------------------------------------------------------------


def next_chunk(connection: Connection, rows: Rows, after: Key | None, size: int) -> tuple[Range, Digest]:
    """Return the range of the next rows behind a key, and their digest; the last range is open."""
    query = sql.SQL(
        "WITH part AS MATERIALIZED (SELECT {key}, {row} AS digest FROM {rows} AS t WHERE {where} "
        "ORDER BY {key} LIMIT {size}) SELECT count(*), coalesce(sum(digest), 0), "
        "(SELECT ARRAY[{texts}] FROM (SELECT * FROM part AS t ORDER BY {down} LIMIT 1) AS t) FROM part"
    ).format(
        key=listed(rows.key("t")),
        row=_row_digest(rows),
        rows=rows.source,
        where=_in(rows, Range(after)),
        size=size,
        texts=_key_texts(rows),
        down=listed(sql.SQL("{} DESC").format(column) for column in rows.key("t")),
    )
    count, total, last = connection.execute(query).fetchone() or (0, 0, None)
    return Range(after, tuple(last) if count == size else None), Digest(count, int(total))


def digest(connection: Connection, rows: Rows, part: Range) -> Digest:
    """Return the digest of a range."""
    query = sql.SQL("SELECT count(*), coalesce(sum({}), 0) FROM {} AS t WHERE {}").format(
        _row_digest(rows), rows.source, _in(rows, part)
    )
    count, total = connection.execute(query).fetchone() or (0, 0)
    return Digest(count, int(total))


def row_digests(connection: Connection, rows: Rows, part: Range) -> Digests:
    """Return the digest of each row of a range."""
    return _digests(connection, rows, sql.SQL("WHERE {}").format(_in(rows, part)))


def digests_of(connection: Connection, rows: Rows, keys: Collection[Key]) -> Digests:
    """Return the digest of each existing row with one of these keys."""
    return _digests(
        connection,
        rows,
        sql.SQL("JOIN {} AS k ON {}").format(
            rows.keys(map(list, zip(*keys, strict=True))), rows.same(rows.key("t"), rows.key("k"))
        ),
    )


def differing(left: Digests, right: Digests) -> set[Key]:
    """Return the keys that only one gateway has, or whose rows differ."""
    return {key for key, _ in left.items() ^ right.items()}


def _digests(connection: Connection, rows: Rows, which: sql.Composed) -> Digests:
    query = sql.SQL("SELECT {}, {} FROM {} AS t {}").format(_key_texts(rows), _row_digest(rows), rows.source, which)
    return {tuple(key): value for *key, value in connection.execute(query)}


def _row_digest(rows: Rows) -> sql.Composed:
    return sql.SQL("hashtextextended({}, 0)").format(row_text(rows.fields("t")))


def _key_texts(rows: Rows) -> sql.Composed:
    return listed(map(text, rows.key("t")))


def _in(rows: Rows, part: Range) -> sql.Composable:
    conditions = [
        rows.ordered(rows.key("t"), sign, rows.parsed(map(sql.Literal, bound)))
        for sign, bound in ((">", part.after), ("<=", part.upto))
        if bound is not None
    ]
    return sql.SQL(" AND ").join(conditions) if conditions else sql.SQL("true")


def _expected(connection: Connection, table: SharedTable) -> int:
    oids = [relation.oid for relation in table.relations if not relation.partitioned]
    query = "SELECT sum(greatest(reltuples, 0)) FROM pg_class WHERE oid = ANY(%s::oid[])"
    return int(fetch_one(connection, query, oids) or 0)


class Verifying(BackgroundTask):
    """Runs :func:`verify` in the background."""

    def __init__(self) -> None:
        super().__init__("verify", under_way=False, error="", began_at="", ended_at="", progress=None, result=None)

    def begin(
        self, active: Callable[[], Connection], passive: Callable[[], Connection], scope: Scope, passive_id: str
    ) -> dict[str, Any]:
        def compare() -> dict[str, Any]:
            with active() as there, passive() as here:
                return {"result": _plain(verify(there, here, scope, passive_id, progress=self._report))}

        self._start(compare)
        return self.state()

    def _report(self, progress: VerifyProgress) -> None:
        took_s, left_s = time.monotonic() - self._began, self._left_s(progress.all_rows, progress.all_expected)
        self._update(progress={**vars(progress), "took_s": round(took_s, 1), "left_s": left_s})


def _plain(result: VerifyResult) -> dict[str, Any]:
    tables, left = [], KEYS_BYTES
    for table in result.tables:
        keys = [[str(part)[:KEY_CHARACTERS] for part in key] for key in table.differing[:KEYS_SHOWN]]
        while keys and len(json.dumps(keys)) > left:
            keys.pop()
        left -= len(json.dumps(keys)) if keys else 0
        tables.append(
            {
                "table": table.table,
                "rows": table.rows,
                "equal": table.equal,
                "key_columns": list(table.key_columns),
                "differing": keys,
                "differing_rows": len(table.differing),
                "unsettled": table.unsettled,
                "incomplete": table.incomplete,
            }
        )
    return {"equal": result.equal, "seconds": round(result.seconds, 3), "tables": tables}
