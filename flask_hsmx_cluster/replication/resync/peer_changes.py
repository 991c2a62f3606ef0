"""Reads from the active gateway's slot which rows it has changed. The changes stay in the slot.

A resync (:mod:`.stream_resync`) uses this on the returning gateway, to fetch only those rows and to detect conflicts.
"""

from collections.abc import Iterable, Iterator, Sequence
from contextlib import contextmanager
from typing import Final

from psycopg import sql

from ...core.i18n.sentence import Sentence
from ...core.linux.clock import wait_until
from ..postgres.catalog import Name, SharedTable
from ..postgres.connections import Connection, fetch_first_value
from ..postgres.failures import DatabaseFailure
from ..postgres.gateways import SLOT_TIMEOUT_S
from ..postgres.pgoutput import Begin, Decoder, Delete, Insert, Truncate, Update
from ..postgres.row_sql import Key
from ..storage.quarantine_filter import Values
from ..storage.quarantine_store import ChangeKeyResolver, build_slot_peek_query
from .rejoin_plan import DivergedStream
from .row_resync import KeyUse

# Selects only the delete, insert, relation, truncate and update messages of a slot.
_TOUCHED: Final = "COPY ({} WHERE get_byte(data, 0) IN (68, 73, 82, 84, 85)) TO STDOUT (FORMAT binary)"
_MESSAGES: Final = "COPY ({}) TO STDOUT (FORMAT binary)"
# Selects the insert and update messages after a given position, and the relation messages needed to decode them.
_CREATED: Final = (
    "COPY ({} WHERE get_byte(data, 0) IN (73, 85) AND lsn >= {} OR get_byte(data, 0) = 82) TO STDOUT (FORMAT binary)"
)


class PeerChanges:
    """The active gateway's changes to some tables of one stream, up to a WAL position."""

    def __init__(self, peer: Connection, stream: DivergedStream, position: str, tables: Sequence[SharedTable]) -> None:
        self._peer = peer
        self._stream = stream
        self._peek = build_slot_peek_query(stream.peer_slot, position, stream.publications)
        self.tables = tables

    def read_changed_rows(self) -> Iterator[tuple[SharedTable, Key | None]]:
        """Yield the table and the key of each changed row. None stands for all rows of the table."""
        by_name = {(table.schema, table.name): table for table in self.tables}
        changes = ChangeKeyResolver(self.tables)
        with self._read_messages(sql.SQL(_TOUCHED).format(self._peek)) as messages:
            for message in Decoder().decode_all(messages):
                for name, key in changes.touched(message):
                    yield by_name[name], key

    @contextmanager
    def read_created_keys(self) -> Iterator[Iterator[tuple[Name, Values]]]:
        with self._read_messages(sql.SQL(_CREATED).format(self._peek, self._stream.start_lsn)) as messages:
            yield _list_keys_of_created_rows(ChangeKeyResolver(self.tables), messages)

    @contextmanager
    def read_key_uses(self, applied: int) -> Iterator[Iterator[KeyUse]]:
        with self._read_messages(sql.SQL(_MESSAGES).format(self._peek)) as messages:
            yield _list_key_uses(ChangeKeyResolver(self.tables), messages, applied)

    @contextmanager
    def _read_messages(self, query: sql.Composed) -> Iterator[Iterator[bytes]]:
        """Read the messages of the slot on the active gateway with a COPY query."""
        self._wait_for_slot(self._stream.peer_slot)
        with self._peer.cursor() as cursor, cursor.copy(query) as copy:
            copy.set_types(["bytea"])
            yield (data for (data,) in copy.rows())

    def _wait_for_slot(self, slot: str) -> None:
        query = "SELECT active FROM pg_replication_slots WHERE slot_name = %s"
        if not wait_until(lambda: not fetch_first_value(self._peer, query, slot), SLOT_TIMEOUT_S, 0.05):
            raise DatabaseFailure(
                Sentence(
                    "The replication slot %(slot)s on the active gateway is in use by another connection.", slot=slot
                ),
                Sentence("Look up that connection in pg_stat_replication on the active gateway."),
            )


def _list_keys_of_created_rows(changes: ChangeKeyResolver, messages: Iterable[bytes]) -> Iterator[tuple[Name, Values]]:
    """Yield the keys of the rows that a stream's changes create. In a table without a key, the whole row is the key."""
    for change in Decoder().decode_all(messages):
        if not isinstance(change, Insert | Update) or not (table := changes.table(change.relation)):
            continue
        old = change.relation.name_values(change.old or change.new) if isinstance(change, Update) else {}
        new = old | change.relation.name_values(change.new)
        key = {name: value for name, value in new.items() if name in (table.key or table.columns)}
        if not key.items() <= old.items():
            yield (table.schema, table.name), key


def _list_key_uses(changes: ChangeKeyResolver, messages: Iterable[bytes], applied: int) -> Iterator[KeyUse]:
    """Yield the keys of a stream's changes. This gateway has the commits before the WAL position ``applied``."""
    is_applied = False
    for change in Decoder().decode_all(messages):
        if isinstance(change, Begin):
            is_applied = change.final_lsn < applied
        elif isinstance(change, Truncate):
            yield from (KeyUse(name, None, None) for name, _ in changes.touched(change))
        elif isinstance(change, Insert | Update | Delete) and (table := changes.table(change.relation)):
            new = {} if isinstance(change, Delete) else change.relation.name_values(change.new)
            old = {}
            if not isinstance(change, Insert):
                old = change.relation.name_values(change.old) if change.old else new
            columns = set(table.key or table.columns)
            is_identified = columns <= {
                column.name for column in change.relation.columns if column.in_key or not table.key
            }
            # With a deferrable key, an update may take a key before its former row has given it up.
            for row, is_new in ((old, False), (new and old | new, not (old and table.needs_full_identity))):
                if row:
                    key = {name: row.get(name) for name in columns} if is_identified else None
                    yield KeyUse((table.schema, table.name), key, None if is_applied else is_new)
