"""Copies all shared rows from a snapshot of the peer, over several pairs of connections.

A large table is split into page ranges that are copied in parallel.

This is the bulk transfer of the initial copy. :func:`.follow.first_copy` has the steps before and after it.
"""

import queue
import threading
import time
from collections.abc import Iterable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from typing import Final

from psycopg import sql
from psycopg.abc import Buffer

from ..api import CopyOrRejoinStatus
from ..postgres import copy_in, old_rows, owner_rights
from ..postgres.catalog import SharedTable, describe_local_copies_of_peer_tables
from ..postgres.connections import Connection
from ..postgres.gateways import Gateways, Snapshot
from ..postgres.row_sql import SharedRowsSql

#: Number of parallel copy workers. Each has a connection to both databases.
WORKERS: Final = 4
#: Number of table pages (32 MB) that a worker copies at a time.
RANGE_PAGES: Final = 4096
#: Size of the write buffer in bytes. Buffering is needed because PostgreSQL delivers one row at a time.
BUFFER_BYTES: Final = 1 << 16
#: The rows of a table with fewer pages are counted, and those of a larger one are estimated.
COUNTED_PAGES: Final = 1024

_PAGES: Final = b"""
SELECT coalesce(max(pg_relation_size(oid)), 0) / current_setting('block_size')::int,
       coalesce(sum(pg_table_size(oid)), 0)::bigint, coalesce(sum(greatest(reltuples, 0)), 0)::bigint,
       has_table_privilege(%s::oid, 'SELECT')
FROM pg_class WHERE relkind = 'r' AND oid = ANY(%s::oid[])
"""


class _CopyStopped(Exception):
    """The copy of a range was stopped, because another range has failed."""


@dataclass(frozen=True)
class _PageRange:
    """A range of pages in one table.

    ``pages`` has the first page, and the first page after the range. None leaves that end open.
    """

    table: SharedTable
    here: SharedTable
    pages: tuple[int | None, int | None]
    bytes: int

    @property
    def binary(self) -> bool:
        """Whether binary COPY is safe: both gateways use the same built-in types."""
        types = [(self.table.every[name].type, self.here.every[name].type) for name in self.table.columns]
        return all(
            peer_column.portable and own_column.portable and peer_column.base == own_column.base
            for peer_column, own_column in types
        )


class InitialCopy:
    """Copies all shared rows from the peer, in parallel page ranges.

    :param tables: the tables that the peer publishes.
    :param progress: the status in which the rows, bytes and tables are counted.
    """

    def __init__(self, gateways: Gateways, tables: Sequence[SharedTable], progress: CopyOrRejoinStatus) -> None:
        self._gateways = gateways
        self._tables = tables
        self._progress = progress
        self._lock = threading.Lock()
        self._stopped = threading.Event()
        self._ranges: queue.SimpleQueue[_PageRange] = queue.SimpleQueue()
        self._open: dict[int, int] = {}
        self._began = time.monotonic()

    def plan(self) -> None:
        """Split the tables into page ranges, and note the total size. The row count is PostgreSQL's estimate."""
        total_rows = total_bytes = 0
        ranges = []
        peer = self._gateways.peer
        ours = describe_local_copies_of_peer_tables(self._gateways.own, self._tables)
        for table in self._tables:
            local_table = ours[table.schema, table.name]
            oids = [relation.oid for relation in table.relations]
            pages, size, rows, readable = peer.execute(_PAGES, (table.oid, oids)).fetchall()[0]
            # A table that fails this test is not split into page ranges, but copied by a single connection.
            whole = readable and not old_rows.find_tables_whose_checks_may_reject_rows(table, local_table)
            if pages < COUNTED_PAGES:
                rows = peer.execute(
                    sql.SQL("SELECT count(*) FROM {} AS t").format(SharedRowsSql(table).source)
                ).fetchall()[0][0]
            total_rows += rows
            total_bytes += size
            starts = range(0, max(pages, 1), RANGE_PAGES)
            spans = [*zip(starts, [*starts[1:], None], strict=True)] if whole else [(None, None)]
            ranges += [_PageRange(table, local_table, span, size // len(spans)) for span in spans]
            self._open[table.oid] = len(spans)
        # The largest table's ranges are begun first, so that no worker is left alone with them at the end.
        for part in sorted(ranges, key=lambda chunk: -self._open[chunk.table.oid]):
            self._ranges.put(part)
        self._progress.update({"total": total_rows, "total_bytes": total_bytes, "tables": len(self._tables)})

    def run(self, snapshot: Snapshot) -> None:
        """Copy all page ranges from the peer. Each range is committed separately."""
        with ThreadPoolExecutor(WORKERS, "copy") as workers:
            for future in [workers.submit(self._copy_ranges, snapshot) for _ in range(WORKERS)]:
                future.result()

    def _copy_ranges(self, snapshot: Snapshot) -> None:
        try:
            with (
                self._gateways.open_own() as own,
                self._gateways.open_peer() as peer,
                peer.transaction(),
            ):
                snapshot.enter(peer)
                own.execute("SET session_replication_role = replica")
                own.execute("SET synchronous_commit = off")
                while not self._stopped.is_set():
                    self._copy(own, peer, self._ranges.get_nowait())
        except queue.Empty, _CopyStopped:
            pass
        except BaseException:
            self._stopped.set()
            raise

    def _copy(self, own: Connection, peer: Connection, part: _PageRange) -> None:
        table = part.table
        how = sql.SQL("(FORMAT binary)" if part.binary else "")
        pages = sql.Composed(
            [
                sql.SQL(" AND t.ctid {} {}").format(sql.SQL(sign), f"({page},0)")
                for sign, page in zip((">=", "<"), part.pages, strict=True)
                if page is not None
            ]
        )
        query = sql.SQL("COPY ({}{}) TO STDOUT {}").format(SharedRowsSql(table).select(table.columns), pages, how)

        def load() -> int:
            with peer.cursor() as peer_cursor, peer_cursor.copy(query) as source:
                blocks = self._read_copy_data_blocks(source)
                return copy_in.load_rows(owner, table.identifier, table.columns, blocks, binary=part.binary)

        with owner_rights.transaction(own) as owners:
            owner = owners.of(part.here.oid)
            checked = old_rows.find_tables_whose_checks_may_reject_rows(table, part.here)
            rows = old_rows.store_despite_checks(owner, peer, checked, load)
        self._count(part, rows)

    def _read_copy_data_blocks(self, rows: Iterable[Buffer]) -> Iterator[bytes]:
        block = bytearray()
        for row in rows:
            block += row
            if len(block) > BUFFER_BYTES:
                if self._stopped.is_set():
                    raise _CopyStopped
                yield bytes(block)
                block.clear()
        yield bytes(block)

    def _count(self, part: _PageRange, rows: int) -> None:
        progress = self._progress
        with self._lock:
            self._open[part.table.oid] -= 1
            progress["done"] += rows
            progress["total"] = max(progress["total"], progress["done"])
            progress["done_bytes"] += part.bytes
            progress["tables_done"] += not self._open[part.table.oid]
            if done := progress["done_bytes"]:
                progress["left_s"] = (time.monotonic() - self._began) * (progress["total_bytes"] - done) / done
