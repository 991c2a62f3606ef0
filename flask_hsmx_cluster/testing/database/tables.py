"""Reads and writes the shared part of the host's tables."""

from collections.abc import Iterator, Mapping
from dataclasses import dataclass

from sqlalchemy import ColumnElement, Connection, Table, inspect, select, text

from ...replication.scope.scope import TableScope

Key = tuple[object, ...]
Row = Mapping[str, object]
Rows = dict[Key, Row]


@dataclass(frozen=True, eq=False)
class SharedTable:
    model: Table
    scope: TableScope

    @property
    def columns(self) -> tuple[str, ...]:
        return self.scope.columns or tuple(column.name for column in self.model.columns)

    @property
    def key(self) -> tuple[str, ...]:
        return self.scope.key or tuple(column.name for column in self.model.primary_key) or self.columns

    def read(self, connection: Connection) -> Rows:
        """Return the shared columns of the shared rows; none if the table has not been created yet."""
        if not self._exists(connection):
            return {}
        query = select(*(column for column in self.model.columns if column.name in self.columns))
        found = connection.execute(query.where(text(self.scope.rows or "1 = 1")))
        rows = (dict(zip(found.keys(), values, strict=True)) for values in found)
        return {tuple(row[name] for name in self.key): row for row in rows}

    def write(self, connection: Connection, key: Key, row: Row | None) -> None:
        """Insert or replace a row, or with None delete it. A table that has been dropped is skipped."""
        if not self._exists(connection):
            return
        columns = {column.name: column for column in self.model.columns}
        match: list[ColumnElement[bool]] = [columns[name] == value for name, value in zip(self.key, key, strict=True)]
        values = {columns[name]: value for name, value in (row or {}).items()}
        if row is None:
            connection.execute(self.model.delete().where(*match))
        elif not connection.execute(self.model.update().where(*match).values(values)).rowcount:
            connection.execute(self.model.insert().values(values))

    def _exists(self, connection: Connection) -> bool:
        return inspect(connection).has_table(self.model.name, self.model.schema)


@dataclass(frozen=True)
class RowChange:
    """A row before and after a transaction. None means that it does not exist."""

    table: SharedTable
    key: Key
    old: Row | None
    new: Row | None


def list_changes(table: SharedTable, before: Rows, after: Rows) -> Iterator[RowChange]:
    for key in {**before, **after}:
        if before.get(key) != after.get(key):
            yield RowChange(table, key, before.get(key), after.get(key))
