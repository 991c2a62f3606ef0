"""Compares the shared rows of both gateways while writes go on.

Each table is walked in chunks of its key. Where the digests of two chunks differ, the rows that do not match are
*suspects*. The cause may be mere replication lag, or a collation that puts a row in another chunk. Every suspect is
therefore read again by its key, in rounds:

* It is *equal* once the passive gateway has a value that the active one had.
* It *differs* if the passive gateway keeps one other value through all rounds, although it has applied every write.
* Otherwise it is *unsettled*: it was written all the time, and nothing is known about it.

A table without key is divided into buckets by its rows' hashes, and a bucket is treated as a row.
"""

import time
from collections import defaultdict
from collections.abc import Callable, Generator, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from dataclasses import dataclass
from itertools import batched
from typing import Final

from ...core.i18n.sentence import Sentence
from ..api import ComparisonProgress
from ..postgres.catalog import Name, SharedTable, describe_local_copies_of_peer_tables, read_shared_tables
from ..postgres.connections import Connection, fetch_first_value
from ..postgres.failures import DatabaseFailure, translate_errors
from ..postgres.names import SUBSCRIPTION
from ..postgres.row_digests import (
    CHUNK_ROWS,
    Digest,
    KeyRange,
    RowDigests,
    build_where_clause,
    count_rows,
    fetch_digests,
    find_differing_keys,
    read_hash_bucket_digests,
    read_key_digests,
    read_next_chunk,
    read_page,
    read_pages,
    read_range_digest,
)
from ..postgres.row_sql import Key, SharedRowsSql
from ..scope.scope import Scope
from ..streams import subscriptions

#: The comparison of a table stops after this many differing keys.
MAX_KEYS: Final = 1000
#: How often a suspect row is read again. Once is not enough: a row may change and change back between two readings.
RECHECK_ROUNDS: Final = 8
ROUND_INTERVAL_S: Final = 0.05
#: How long the passive gateway gets to apply what the active one has written, in seconds.
APPLY_TIMEOUT_S: Final = 10.0
#: Selects how many WAL bytes the passive gateway lacks up to a position, or None if it has no slot yet.
_LACKING = """
SELECT max(%s::pg_lsn - confirmed_flush_lsn)::bigint FROM pg_replication_slots WHERE slot_name = ANY(%s)
"""
#: Suspects are read many times, so their pages are cached. By default, PostgreSQL would scan the whole table for them.
_PREFER_INDEXES: Final = "SELECT set_config('random_page_cost', current_setting('seq_page_cost'), false)"


@dataclass(frozen=True)
class TableResult:
    """The result of comparing one table.

    :param rows: rows of the active gateway that were compared.
    :param key_columns: the names of the key columns. A table without a key has none, and differs only as a whole.
    :param differing: the keys of rows that differ or exist on only one gateway.
    :param incomplete: whether the comparison stopped early because too many rows differ.
    :param unsettled: the rows that could not be compared because they kept changing.
    :param problem: why the table, or a part of it, could not be compared.
    """

    table: str
    rows: int = 0
    key_columns: tuple[str, ...] = ()
    differing: tuple[Key, ...] = ()
    incomplete: bool = False
    unsettled: int = 0
    problem: str = ""

    @property
    def equal(self) -> bool:
        return not (self.differing or self.incomplete or self.unsettled or self.problem)


@dataclass(frozen=True)
class VerifyResult:
    """The comparison of all shared tables."""

    tables: tuple[TableResult, ...]
    seconds: float

    @property
    def equal(self) -> bool:
        return all(table.equal for table in self.tables)


@dataclass(frozen=True)
class ComparedDatabases:
    """Connections to both gateways' databases. They are in autocommit mode, and only the comparison uses them.

    :param active: the connection to the active gateway, which keeps accepting writes.
    :param passive_id: node id of the passive gateway.
    """

    active: Connection
    passive: Connection
    scope: Scope
    passive_id: str


def verify(
    active: Connection,
    passive: Connection,
    scope: Scope,
    passive_id: str,
    *,
    progress: Callable[[ComparisonProgress], None] = lambda _: None,
    chunk: int = CHUNK_ROWS,
    all_keys: int = 0,
) -> VerifyResult:
    """Compare the shared tables of both gateways. See :class:`ComparedDatabases` for the first parameters.

    :param chunk: the number of rows that are compared at a time.
    :param all_keys: until the tables together have this many differing keys, none stops at :data:`MAX_KEYS`.
    :raises DatabaseFailure: a connection fails.
    :raises SchemaMismatch: the passive gateway lacks a table or column.
    """
    begun = time.monotonic()
    with translate_errors(Sentence("The data cannot be compared")):
        tables = plan_table_comparisons(ComparedDatabases(active, passive, scope, passive_id), chunk)
        for connection in (active, passive):
            connection.execute(_PREFER_INDEXES)
        expected = [_estimate_rows(active, comparison.table) for comparison in tables.values()]
        results: list[TableResult] = []

        def report(rows: int) -> None:
            number = len(results)
            before = sum(result.rows for result in results)
            table_rows = max(rows, expected[number])
            progress(
                ComparisonProgress(
                    table=str(comparison.table),
                    tables_done=number,
                    tables=len(tables),
                    rows=rows,
                    expected=table_rows,
                    all_rows=before + rows,
                    all_expected=before + table_rows + sum(expected[number + 1 :]),
                )
            )

        for comparison in tables.values():
            results.append(comparison.run(report, all_keys))
            all_keys -= len(results[-1].differing)
    unpublished = Sentence("The active gateway does not publish this table.")
    results += [
        TableResult(declared.name.removeprefix("public."), problem=unpublished)
        for declared in scope.shared()
        if (declared.schema, declared.table) not in tables
    ]
    return VerifyResult(tuple(results), time.monotonic() - begun)


def plan_table_comparisons(replicas: ComparedDatabases, chunk: int = CHUNK_ROWS) -> dict[Name, TableComparison]:
    """Return a comparison for each table that the active gateway publishes."""
    tables: dict[Name, TableComparison] = {}
    for subscription, publications in subscriptions.PUBLICATIONS_OF.items():
        published = read_shared_tables(replicas.active, publications, replicas.scope)
        stored = describe_local_copies_of_peer_tables(replicas.passive, list(published.values()))
        declared = read_shared_tables(replicas.passive, publications, replicas.scope)
        copied = subscriptions.read_subscribed_tables(replicas.passive, subscription)
        for name, table in published.items():
            comparison = tables[name] = TableComparison(replicas, subscription, table, stored[name], chunk)
            if not copied.get(name):
                comparison.obstacle = Sentence("The passive gateway has not copied this table yet.")
            elif name in declared and not _publishes_all_shared_data(table, declared[name]):
                comparison.obstacle = Sentence("The active gateway publishes other rows or columns of this table.")
    return dict(sorted(tables.items()))


def _publishes_all_shared_data(published: SharedTable, declared: SharedTable) -> bool:
    """Return whether the active gateway publishes all the data that the passive gateway shares.

    Unpublished data cannot be read for a comparison.
    """
    columns = {column for column in declared.columns if column in published.every}
    return published.rows == declared.rows and columns <= set(published.columns)


class TableComparison:
    """Compares one table on both gateways.

    :param table: the table as the active gateway has it.
    :param stored: the table as the passive gateway has it.
    :ivar obstacle: the reason why the table cannot be compared, if that is known beforehand.
    """

    def __init__(
        self, replicas: ComparedDatabases, subscription: str, table: SharedTable, stored: SharedTable, chunk: int
    ) -> None:
        self.table = table
        self.obstacle = ""
        self._active = replicas.active
        self._passive = replicas.passive
        self._subscription = subscription
        # The bulk stream may deliver a commit that is still invisible on the active gateway, so all slots are awaited.
        self._slots = [subscriptions.get_slot_name(name, replicas.passive_id) for name in {subscription, SUBSCRIPTION}]
        self._source = SharedRowsSql(table)
        self._mirror = SharedRowsSql(table, stored)
        self._chunk = chunk
        self._read = read_key_digests if table.key else read_hash_bucket_digests
        self._rows = 0
        self._unsettled: set[Key] = set()

    def run(self, report: Callable[[int], None], max_keys: int = 0) -> TableResult:
        """Compare the table, stopping after ``max_keys`` differences, but not before :data:`MAX_KEYS`.

        ``report`` receives the number of compared rows.
        """
        max_keys = max(max_keys, MAX_KEYS)
        keys: set[Key] = set()
        problem = self.obstacle
        if not problem:
            try:
                with (
                    translate_errors(Sentence("The table cannot be read")),
                    closing(self.differences(report)) as differences,
                ):
                    for key in differences:
                        keys.add(key if self.table.key else ())
                        if len(keys) > max_keys:
                            break
            except DatabaseFailure as error:
                if self._active.closed or self._passive.closed:
                    raise
                problem = error.message
        return TableResult(
            str(self.table),
            self._rows,
            self.table.key,
            differing=tuple(sorted(keys)[:max_keys]),
            incomplete=len(keys) > max_keys,
            unsettled=len(self._unsettled),
            problem=problem,
        )

    def count_rows(self) -> tuple[int, int]:
        """Return the number of shared rows on the passive gateway, and on the active one."""
        return count_rows(self._passive, self._mirror), count_rows(self._active, self._source)

    def differences(self, report: Callable[[int], None] = lambda _: None) -> Generator[Key]:
        """Yield the key of each differing row, or the number of each differing hash bucket. A key may be yielded twice.

        :raises DatabaseFailure: the passive gateway does not catch up.
        """
        with closing(self._find_possibly_differing_keys(report)) as suspects:
            for batch in batched(suspects, self._chunk, strict=False):
                yield from self._recheck_differing_rows(set(batch))

    def _find_possibly_differing_keys(self, report: Callable[[int], None]) -> Generator[Key]:
        """Yield the keys of the rows that differ when first read. Replication lag may be the only cause."""
        if not self.table.key:
            self._rows = read_range_digest(self._active, self._source, KeyRange()).rows
            yield from find_differing_keys(
                read_hash_bucket_digests(self._active, self._source),
                read_hash_bucket_digests(self._passive, self._mirror),
            )
            report(self._rows)
            return
        part, active = self._read_chunk(None, by_row=False)
        differs = False
        with ThreadPoolExecutor(1) as executor:
            while True:
                # The active gateway reads the next chunk while the passive one reads this. After a difference, more
                # are likely, so it reads the rows' digests at once instead of hashing the rows twice.
                following = executor.submit(self._read_chunk, part.upto, by_row=differs) if part.upto else None
                differs = False
                for key in self._find_mismatches(part, active):
                    differs = True
                    yield key
                self._rows += active.rows if isinstance(active, Digest) else len(active.digests)
                report(self._rows)
                if not following:
                    return
                part, active = following.result()

    def _read_chunk(self, after: Key | None, by_row: bool) -> tuple[KeyRange, Digest | RowDigests]:
        """Return the range of the active gateway's next rows, and their common digest or each row's."""
        if not by_row:
            return read_next_chunk(self._active, self._source, after, self._chunk)
        page = read_page(self._active, self._source, KeyRange(after), self._chunk)
        return KeyRange(after, page.get_key(-1) if len(page.digests) >= self._chunk else None), page

    def _find_mismatches(self, part: KeyRange, active: Digest | RowDigests) -> Iterator[Key]:
        """Yield the keys in a range whose rows differ. The range may hold any number of rows on the passive gateway."""
        if isinstance(active, Digest):
            if read_range_digest(self._passive, self._mirror, part) == active:
                return
            active = fetch_digests(self._active, self._source, build_where_clause(self._source, part))
        unmatched = {digest: place for place, digest in enumerate(active.digests)}  # a digest covers the key too
        keys: set[Key] = set()
        if len(unmatched) < len(active.digests):  # a table that has lost its unique index may have a row twice
            keys = {active.get_key(place) for place, digest in enumerate(active.digests) if unmatched[digest] != place}
        for page in read_pages(self._passive, self._mirror, part):
            yield from keys
            keys = {page.get_key(at) for at, digest in enumerate(page.digests) if unmatched.pop(digest, None) is None}
        yield from keys.union(map(active.get_key, unmatched.values()))

    def _recheck_differing_rows(self, suspects: set[Key]) -> list[Key]:
        """Read the suspect rows again, and return those that still differ."""
        active_values: dict[Key, set[int | None]] = defaultdict(set)
        passive_values: dict[Key, set[int | None]] = defaultdict(set)
        for number in range(RECHECK_ROUNDS + 1):
            if not suspects:
                break
            if number:  # the first re-read clears most suspect rows without waiting
                time.sleep(ROUND_INTERVAL_S)
                self._wait_for_passive_to_catch_up()
            before = self._read(self._active, self._source, suspects)
            passive = self._read(self._passive, self._mirror, suspects)
            suspects = {key for key in suspects if passive.get(key) != before.get(key)}
            after = self._read(self._active, self._source, suspects) if suspects else {}
            for key in suspects:
                active_values[key] |= {before.get(key), after.get(key)}
                if number:
                    passive_values[key].add(passive.get(key))
            suspects = {key for key in suspects if passive.get(key) not in active_values[key]}
        unsettled = {key for key in suspects if len(passive_values[key]) > 1}
        self._unsettled |= unsettled
        return sorted(suspects - unsettled)

    def _wait_for_passive_to_catch_up(self) -> None:
        position = fetch_first_value(self._active, "SELECT pg_current_wal_insert_lsn()::text")
        deadline = time.monotonic() + APPLY_TIMEOUT_S
        while (lacking := fetch_first_value(self._active, _LACKING, position, self._slots)) is None or lacking > 0:
            if time.monotonic() > deadline:
                size = fetch_first_value(self._active, "SELECT pg_size_pretty(%s::bigint)", lacking)
                behind = Sentence("The passive gateway is still catching up (%(size)s left).", size=size)
                raise DatabaseFailure(
                    behind if size else Sentence("The initial copy is not complete yet."), Sentence("Try again later.")
                )
            time.sleep(0.005)
        # The subscriptions are checked too, because after a failover a slot advances without changes being applied.
        streams = subscriptions.read_subscription_states(self._passive)
        if not any(stream.enabled and stream.name == self._subscription for stream in streams):
            raise DatabaseFailure(Sentence("Replication stopped during the comparison."), Sentence("Try again later."))


def _estimate_rows(connection: Connection, table: SharedTable) -> int:
    oids = [relation.oid for relation in table.relations if not relation.partitioned]
    query = "SELECT sum(greatest(reltuples, 0)) FROM pg_class WHERE oid = ANY(%s::oid[])"
    return int(fetch_first_value(connection, query, oids) or 0)
