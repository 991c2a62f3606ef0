"""Reads the quarantined transactions that :mod:`.reapply` is to apply, and the base of each change.

The *base* of a change is the row before it. It is the stored old row, or else the result of the row's previous change.
"""

from array import array
from bisect import bisect_left
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Final

from ..core.i18n.sentence import Sentence
from ..errors import RequestRefused, Values
from ..replication.postgres.catalog import SharedTable
from ..replication.postgres.connections import Connection, fetch_first_value
from ..replication.storage.quarantine_filter import FOUND_BY_COMPARISON, State
from ..replication.storage.quarantine_store import CHANGE_COLUMNS, NEW_KEY, StoredChange
from .row_history import Resync, RowHistory
from .transactions import build_from_clause

#: The maximum number of changes, and of their bytes, that are held in memory at once.
CHUNK_ROWS: Final = 1000
CHUNK_BYTES: Final = 2 << 20

#: Selects all changes of the transactions that contain the given changes, in order.
_MEMBERS: Final = f"""
SELECT chosen.ids[1], id, state, batch::text, schema_name, table_name, operation = 'truncate',
       coalesce(pg_column_size(new_row), 0) + coalesce(pg_column_size(old_row), 0), id = ANY(chosen.ids)
FROM {build_from_clause("id = ANY(%s)")} ORDER BY chosen.at, chosen.lsn, chosen.number, id"""
_CHANGES: Final = (
    f"SELECT {CHANGE_COLUMNS}, term, (end_lsn - '0/0')::bigint FROM hsmx_cluster.quarantine WHERE id = ANY(%s)"
)
_STATES: Final = "SELECT id, state FROM hsmx_cluster.quarantine WHERE id = ANY(%s)"
# An update that changes a row's key is also listed under the new key, because the next change uses that key.
_PREVIOUS: Final = f"""
SELECT id, previous FROM (
    SELECT id, has_base, lag(id) OVER (PARTITION BY schema_name, table_name, key::text COLLATE "C" ORDER BY id)
    FROM (
        SELECT id, schema_name, table_name, key, operation <> 'insert' FROM hsmx_cluster.quarantine
        WHERE batch = %(batch)s AND key IS NOT NULL
        UNION ALL
        SELECT id, schema_name, table_name, {NEW_KEY}, false
        FROM hsmx_cluster.quarantine WHERE batch = %(batch)s AND operation = 'update' AND NOT new_row @> key
    ) AS version (id, schema_name, table_name, key, has_base)
) AS chain (id, has_base, previous) WHERE has_base AND previous IS NOT NULL ORDER BY id"""
_RESYNCING: Final = "SELECT EXISTS (SELECT FROM hsmx_cluster.dirty_key WHERE batch = ANY(%s::uuid[]))"


@dataclass(slots=True)
class Change(StoredChange):
    """A change that is to be applied again.

    :param position: the WAL position of its commit.
    :param base: the row before the change, as far as it is known.
    :param waits_for: the id of the row's previous change, if that one is neither applied nor discarded.
    """

    term: int
    position: int
    base: Values | None = None
    waits_for: int = 0

    @property
    def compared(self) -> bool:
        """Whether the change was found by comparison. It then describes a row's state, not an actual write."""
        return self.note == FOUND_BY_COMPARISON

    @property
    def row_after(self) -> Values:
        """The row after an insert or update, without long values that stayed as they were."""
        return (self.key or {}) | (self.new_row or {})


@dataclass
class Transaction:
    """The changes of one quarantined transaction that are neither applied nor discarded.

    :param requested: maps the id of each change that the caller asked for to its state.
    :param sizes: maps the id of each waiting change to its stored size in bytes.
    """

    requested: dict[int, State] = field(default_factory=dict)
    sizes: dict[int, int] = field(default_factory=dict)
    tables: set[tuple[str, str]] = field(default_factory=set)
    truncates: bool = False

    def chunks(self) -> Iterator[list[int]]:
        """Yield the ids of the transaction's changes in chunks that fit into memory."""
        return split_to_fit_memory((change_id, 1, size) for change_id, size in self.sizes.items())


def split_to_fit_memory[Item](items: Iterable[tuple[Item, int, int]]) -> Iterator[list[Item]]:
    """Yield consecutive items in chunks that fit into memory. Each item comes with its rows and its bytes."""
    chunk: list[Item] = []
    rows = size = 0
    for item, item_rows, item_size in items:
        if chunk and (rows + item_rows > CHUNK_ROWS or size + item_size > CHUNK_BYTES):
            yield chunk
            chunk = []
            rows = size = 0
        chunk.append(item)
        rows += item_rows
        size += item_size
    if chunk:
        yield chunk


class PreviousChangeIndex:
    """Maps each change of one resync to the previous change of the same row. It is read only once, for speed."""

    def __init__(self, source: Connection, batch: str) -> None:
        self._ids = array("q")
        self._previous = array("q")
        with source.transaction(), source.cursor("hsmx_chain") as cursor:
            cursor.itersize = 10_000
            for change_id, previous in cursor.execute(_PREVIOUS, {"batch": batch}):
                self._ids.append(change_id)
                self._previous.append(previous)

    def previous(self, change_id: int) -> int:
        """Return the id of the previous change to the same row, or 0 if there is none."""
        place = bisect_left(self._ids, change_id)
        return self._previous[place] if place < len(self._ids) and self._ids[place] == change_id else 0


@dataclass
class IndexCache:
    """The indexes of a quarantine that are kept during a job."""

    chains: dict[str, PreviousChangeIndex] = field(default_factory=dict)
    histories: dict[tuple[Resync, int, tuple[str, ...]], RowHistory] = field(default_factory=dict)


class QuarantineReader:
    """Reads transactions and changes from one gateway's quarantine."""

    def __init__(self, connection: Connection, cache: IndexCache) -> None:
        self.connection = connection
        self._chains = cache.chains
        self._histories = cache.histories

    def transactions(self, ids: Sequence[int]) -> list[Transaction]:
        """Return the transactions of these changes in the order of their commits.

        :raises RequestRefused: the resync that quarantined the changes has not finished yet.
        """
        transactions: dict[int, Transaction] = {}
        batches = set()
        with self.connection.transaction(), self.connection.cursor("hsmx_members") as cursor:
            cursor.itersize = 10_000
            for first, change_id, state, batch, schema, table, truncates, size, requested in cursor.execute(
                _MEMBERS.encode(), (list(ids),)
            ):
                transaction = transactions.get(first) or transactions.setdefault(first, Transaction())
                batches.add(batch)
                if requested:
                    transaction.requested[change_id] = state
                if state == "kept":
                    transaction.sizes[change_id] = size
                    transaction.tables.add((schema, table))
                    transaction.truncates |= truncates
        if fetch_first_value(self.connection, _RESYNCING, list(batches)):
            raise RequestRefused(
                Sentence("The resync that found these changes has not finished."), Sentence("Try again later.")
            )
        return list(transactions.values())

    def changes(self, ids: Sequence[int]) -> Mapping[int, Change]:
        """Return the changes keyed by id, each with the row as it was before the change.

        :raises RequestRefused: one of the changes has been applied, discarded or deleted meanwhile.
        """
        changes = self._read(ids)
        if len(changes) < len(ids) or any(change.state != "kept" for change in changes.values()):
            raise RequestRefused(Sentence("The quarantine has changed meanwhile."), Sentence("Try again."))
        previous = {change.id: self._previous(change) for change in changes.values()}
        known = changes | self._read(set(previous.values()) - {0} - changes.keys())
        for change in changes.values():
            earlier = known.get(previous[change.id])
            base = change.old_row or self._read_row_after_change(earlier, change.new_row or (), known)
            # The old row counts as unknown if it lacks a column, which can happen after a change was deleted.
            change.base = base if base and base.keys() >= (change.new_row or {}).keys() else None
            change.waits_for = earlier.id if earlier and earlier.state == "kept" else 0
        return changes

    def read_change(self, change_id: int) -> Change:
        """Return a change in any state, without its base."""
        if change := self._read([change_id]).get(change_id):
            return change
        raise RequestRefused(Sentence("The quarantine has changed meanwhile."), Sentence("Try again."))

    def read_states(self, ids: Collection[int]) -> dict[int, State]:
        return dict(self.connection.execute(_STATES, (list(ids),)).fetchall()) if ids else {}

    def read_history(self, change: Change, table: SharedTable, columns: Iterable[str]) -> RowHistory:
        """Return the changes to a table that came into quarantine together with a change."""
        resync = Resync(change.batch, change.term, change.compared)
        names = tuple(sorted(columns))
        if (resync, table.oid, names) not in self._histories:
            self._histories[resync, table.oid, names] = RowHistory(self.connection, resync, table, names)
        return self._histories[resync, table.oid, names]

    def _read(self, ids: Iterable[int]) -> dict[int, Change]:
        ids = list(ids)
        return {row[0]: Change(*row) for row in self.connection.execute(_CHANGES, (ids,))} if ids else {}

    def _previous(self, change: Change) -> int:
        if change.operation in ("insert", "truncate") or change.compared:
            return 0
        if change.batch not in self._chains:
            self._chains[change.batch] = PreviousChangeIndex(self.connection, change.batch)
        return self._chains[change.batch].previous(change.id)

    def _read_row_after_change(
        self, change: Change | None, columns: Iterable[str], known: Mapping[int, Change]
    ) -> Values | None:
        """Return a row's values after a change, filling in the long values of ``columns`` that an update omitted."""
        if change is None or change.new_row is None:
            return None
        row = dict(change.new_row)
        missing = set(columns) - row.keys()
        while missing:
            if change is None:
                return None
            values = {**(change.old_row or {}), **(change.new_row or {})}
            row |= {name: values[name] for name in missing & values.keys()}
            missing -= values.keys()
            earlier = self._previous(change) if missing else 0
            change = known.get(earlier) or self._read(filter(None, [earlier])).get(earlier)
        return row
