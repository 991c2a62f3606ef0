"""The table to which :mod:`.reapply` applies quarantined changes: locks its rows, and builds the statements.

Values are text, as PostgreSQL writes them and the quarantine stores them.

*Mirrored* columns are pairs whose values a trigger swaps in rows from the peer. That trigger fires for these writes
too, so the values are swapped beforehand.
"""

import json
from collections import defaultdict
from collections.abc import Collection, Iterable, Sequence
from typing import NamedTuple

from psycopg import pq, sql

from ..errors import Values
from ..replication.postgres import search_path
from ..replication.postgres.catalog import SharedTable
from ..replication.postgres.connections import Connection
from ..replication.postgres.owner_rights import TableOwnerSession
from ..replication.postgres.row_sql import build_json_object_sql, build_value_as_text_sql, join_with_commas
from ..replication.scope.scope import TableScope

#: Pairs of column and value that find a row. In a table without a key they are the whole row.
Key = tuple[tuple[str, str | None], ...]


class Row(NamedTuple):
    """A row of the active gateway.

    :param place: the row's physical location as table oid and ctid. It is None once the row has been rewritten.
    """

    values: Values
    place: tuple[int, str] | None = None


class Write(NamedTuple):
    """A statement that writes one row.

    :param columns: the columns that an update changes.
    :param selection: the query for the row before an update or deletion.
    """

    operation: str
    statement: str
    selection: str = ""
    columns: Collection[str] = ()


def create_temp_function(active: Connection, name: str, signature: str, body: str) -> None:
    """Create a PL/pgSQL function for this session, which every table's owner may call."""
    creation = """
        DROP FUNCTION IF EXISTS {0};
        CREATE FUNCTION {0} {1} LANGUAGE plpgsql AS {2};
        GRANT EXECUTE ON FUNCTION {0} TO PUBLIC"""
    active.execute(sql.SQL(creation).format(sql.Identifier("pg_temp", name), sql.SQL(signature), body))


class TargetTable:
    """A table to which changes are reapplied. Its statements are plain strings, because composing them is too slow."""

    def __init__(self, active: Connection, table: SharedTable, declared: TableScope) -> None:
        self.table = table
        self.declared = declared
        self.search_path = search_path.infer_search_path(active, table.oid)
        self._active = active
        self._escaping = pq.Escaping(active.pgconn)
        #: The temporary table that has the written rows.
        self.notes = f"pg_temp.hsmx_notes_{table.oid}"
        self.name = table.identifier.as_string(active)
        self._only = table.only.as_string(active)
        self._quoted = {name: sql.Identifier(name).as_string(active) for name in table.columns}
        self._texts = {name: build_value_as_text_sql(sql.Identifier(name)).as_string(active) for name in table.columns}
        self._comparisons = {name: self._build_column_equals_sql(name) for name in table.key}

    def is_unique(self, key: Collection[str]) -> bool:
        """Return whether these columns identify at most one row, even in the middle of a transaction."""
        return not self.table.needs_full_identity and set(key) == set(self.table.key)

    def lock(self, owner: TableOwnerSession, keys: Iterable[Key]) -> dict[Key, list[Row]]:
        """Return the rows that have these keys, locked."""
        by_columns: dict[tuple[str, ...], list[Key]] = defaultdict(list)
        for key in keys:
            by_columns[tuple(name for name, _ in key)].append(key)
        rows: dict[Key, list[Row]] = defaultdict(list)
        for columns, alike in by_columns.items():
            query = self._build_select(columns, alike)
            for number, oid, ctid, values in owner.fetch(query, ("int8", "oid", "text", "json")):
                row = dict(zip(self.table.columns, values, strict=True))
                rows[alike[number - 1]].append(Row(row, (oid, ctid)))
        return rows

    def insert(self, values: Values) -> Write:
        values = self.declared.swap_mirrored_columns(values)  # The mirror trigger swaps them back.
        columns = ", ".join(map(self._quoted.__getitem__, values))
        literals = ", ".join(map(self._build_literal, values.values()))
        return Write("INSERT", f"INSERT INTO {self.name} AS t ({columns}) OVERRIDING SYSTEM VALUE VALUES ({literals})")

    def update(self, row: Row, values: Values) -> Write:
        # The mirror trigger swaps its columns on every update, so they are all assigned.
        mirrored = {name: row.values[name] for pair in self.declared.mirrored for name in pair}
        assignments = ", ".join(
            f"{self._quoted[name]} = {self._build_literal(value)}"
            for name, value in self.declared.swap_mirrored_columns(mirrored | values).items()
        )
        where = self._build_where(row)
        statement = f"UPDATE {self._only} AS t SET {assignments} WHERE {where}"
        return Write("UPDATE", statement, f"SELECT * FROM {self._only} WHERE {where}", values.keys())

    def delete(self, row: Row) -> Write:
        rows = f"FROM {self._only} AS t WHERE {self._build_where(row)}"
        return Write("DELETE", f"DELETE {rows}", f"SELECT * {rows}")

    def call(self, number: int, write: Write) -> str:
        """Return the statement that makes a write through the table's function from :mod:`.replay_mode`."""
        columns = ", ".join(map(self._build_literal, write.columns))
        statement = f"{write.statement} RETURNING t.tableoid, (t.*)::{self.name} AS new"
        return (
            f"SELECT pg_temp.hsmx_write_{self.table.oid}({number}, '{write.operation}', ARRAY[{columns}]::text[], "
            f"{self._build_literal(write.selection)}, {self._build_literal(statement)})"
        )

    def _build_where(self, row: Row) -> str:
        if row.place:
            return f"tableoid = {row.place[0]} AND ctid = '{row.place[1]}'"
        conditions = [
            f"{column_equals} {self._build_literal(row.values[name])}::{self.table.every[name].type.base}"
            for name, column_equals in self._comparisons.items()
            if name in row.values
        ]
        if conditions and not self.table.needs_full_identity:
            return " AND ".join(conditions)
        conditions += [
            f"{self._texts[name]} IS NOT DISTINCT FROM {self._build_literal(value)}"
            for name, value in row.values.items()
        ]
        return f"(tableoid, ctid) = (SELECT tableoid, ctid FROM {self._only} WHERE {' AND '.join(conditions)} LIMIT 1)"

    def _build_column_equals_sql(self, name: str) -> str:
        kind = self.table.every[name].type
        return sql.SQL("{} {}").format(kind.operand(sql.Identifier(name)), kind.operator("=")).as_string(self._active)

    def _build_literal(self, value: str | None) -> str:
        return "NULL" if value is None else self._escaping.escape_literal(value.encode()).decode()

    def _build_select(self, columns: Sequence[str], keys: Sequence[Key]) -> sql.Composed:
        """Return the query that selects and locks the rows with these keys.

        The query uses equality operators only for columns with a unique index, because other columns may have none.
        """
        stored = [sql.Identifier("t", name) for name in columns]
        locked = sql.SQL(
            "SELECT {number}, t.tableoid, t.ctid::text, to_json(ARRAY[{values}]) FROM {tables} FOR UPDATE OF t"
        )
        values = join_with_commas(build_value_as_text_sql(sql.Identifier("t", name)) for name in self.table.columns)
        array = json.dumps([dict(key) for key in keys], ensure_ascii=False)
        given = sql.SQL("jsonb_array_elements({}) WITH ORDINALITY AS given (key, number)").format(array)
        unique = (set(index.columns) for index in self.table.indexes if index.unique and index.plain)
        if set(columns) in unique and all(value is not None for key in keys for _, value in key):
            condition = sql.SQL(" AND ").join(
                sql.SQL("{} {} {}").format(
                    kind.operand(column), kind.operator("="), kind.cast(sql.SQL("given.key ->> {}").format(name))
                )
                for name, column in zip(columns, stored, strict=True)
                for kind in [self.table.every[name].type]
            )
            tables = sql.SQL("{} AS t WHERE {}").format(self.table.only, condition)
            lookup = locked.format(number=sql.SQL("given.number"), values=values, tables=tables)
            return sql.SQL("SELECT row.* FROM {}, LATERAL ({}) AS row").format(given, lookup)
        tables = sql.SQL("{} JOIN {} AS t ON given.key = {}").format(
            given, self.table.only, build_json_object_sql(columns, stored)
        )
        return locked.format(number=sql.SQL("given.number"), values=values, tables=tables)
