"""What a slot holds, in terms of the shared tables as they are now."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence

from psycopg import sql

from .catalog import Name, SharedTable
from .pgoutput import UNCHANGED, AnyMessage, Delete, Insert, Relation, Row, Truncate, Update
from .row_sql import Key


def peek(slot: str, upto: str, publications: Sequence[str]) -> sql.Composed:
    """Return the query for a slot's messages up to a position. They stay in it."""
    return sql.SQL(
        "SELECT data FROM pg_logical_slot_peek_binary_changes({}, {}, NULL, 'proto_version', '1', "
        "'publication_names', {})").format(slot, upto, ",".join(publications))


class Changes:
    """Finds the tables and keys of a stream's changes.

    :param tables: as the database of the slot has them.
    """

    def __init__(self, tables: Iterable[SharedTable]) -> None:
        self._by_oid = {table.oid: table for table in tables}
        self._by_name = {(table.schema, table.name): table for table in self._by_oid.values()}
        self._places: dict[int, tuple[Relation, tuple[int, ...]]] = {}

    def table(self, relation: Relation) -> SharedTable | None:
        """Return a relation's table, which may have been renamed since; None for a partition or what is not shared."""
        return self._by_oid.get(relation.id) or self._by_name.get((relation.schema, relation.table))

    def touched(self, message: AnyMessage) -> Iterator[tuple[Name, Key | None]]:
        """Yield the table and key of each row that a change touches; None: all rows of the table."""
        if isinstance(message, Truncate):
            for emptied in filter(None, map(self.table, message.relations)):
                yield (emptied.schema, emptied.name), None
        elif isinstance(message, Insert | Update | Delete) and (table := self.table(message.relation)):
            name = (table.schema, table.name)
            old = None if isinstance(message, Insert) else message.old
            if old is not None:
                yield name, self._key(message.relation, old)
            if not isinstance(message, Delete):
                yield name, self._key(message.relation, message.new, old)

    def columns(self, relation: Relation) -> int:
        """Return how many of a row's first columns have the whole key."""
        return max(self._placed(relation), default=-1) + 1

    def _key(self, relation: Relation, row: Row, old: Row | None = None) -> Key | None:
        """Return the key of a row. A large value that is part of it and was left as it was is in the former row."""
        key = []
        for place in self._placed(relation):
            value = row[place]
            if value is UNCHANGED and old is not None:
                value = old[place]
            if not isinstance(value, str):
                return None
            key.append(value)
        return tuple(key) or None

    def _placed(self, relation: Relation) -> tuple[int, ...]:
        """Return where in a row the columns of its key are; nowhere if the table had another key then."""
        known = self._places.get(relation.id)
        if known is None or known[0] is not relation:
            table = self.table(relation)
            sent = {column.name: place for place, column in enumerate(relation.columns) if column.in_key}
            key = table.key if table and set(table.key) <= set(sent) else ()
            known = self._places[relation.id] = relation, tuple(sent[name] for name in key)
        return known[1]
