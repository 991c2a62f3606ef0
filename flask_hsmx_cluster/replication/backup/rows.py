"""The write step of a restore: makes a table equal to the backup's rows (:mod:`.staging`) with few writes.

A row whose key remains is updated in place, so it keeps its local columns on both gateways.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Final

from psycopg import errors, sql

from ..postgres.catalog import SharedTable
from ..postgres.row_sql import build_row_text_sql, join_identifiers, join_with_commas
from .owners import Owners
from .staging import get_staging_table

#: Pairs the rows by key, and stores the ctids of those that differ. Without a key, identical rows are numbered.
_COMPARE: Final = """
CREATE TABLE {differing} AS
SELECT present.part, present.place, staged.place AS source FROM ({present}) AS present FULL JOIN ({staged}) AS staged
USING (key, copy) WHERE present.content IS DISTINCT FROM staged.content
"""
_SIDE: Final = """
SELECT tableoid AS part, ctid AS place, sha256(textsend({key})) AS key, {copy} AS copy,
    sha256(textsend({row})) AS content
FROM {table} WHERE ({rows})
"""
_DELETE: Final = """
DELETE FROM {only} AS t USING {differing} AS d WHERE t.tableoid = d.part AND t.ctid = d.place AND d.source IS NULL
"""
_UPDATE: Final = """
UPDATE {only} AS t SET ({changing}) = ROW({changed})
FROM {differing} AS d JOIN {staging} AS s ON s.ctid = d.source WHERE t.tableoid = d.part AND t.ctid = d.place
"""
#: The count makes PostgreSQL delete all rows before it inserts the first.
_REINSERT: Final = """
WITH gone AS (
    DELETE FROM {only} AS t USING {differing} AS d WHERE t.tableoid = d.part AND t.ctid = d.place
    RETURNING d.source, (t.*)::{table} AS former)
INSERT INTO {table} ({all_columns}) OVERRIDING SYSTEM VALUE
SELECT {all_values} FROM gone JOIN {staging} AS s ON s.ctid = gone.source WHERE (SELECT count(*) FROM gone) > 0
"""
_INSERT: Final = """
INSERT INTO {table} ({columns}) OVERRIDING SYSTEM VALUE
SELECT {values} FROM {differing} AS d JOIN {staging} AS s ON s.ctid = d.source WHERE d.place IS NULL ORDER BY d.source
"""


class Difference:
    """The rows in which a locked table differs from the backup.

    :param swapped: whether the backup is from the other gateway, which stores mirrored columns the other way round.
    :param kept: the shared columns that only new rows get from the backup.
    """

    def __init__(self, owners: Owners, table: SharedTable, swapped: bool, kept: Sequence[str]) -> None:
        self.table = table
        self._owners = owners
        self._kept = (*table.local, *kept)
        self._compared = [name for name in table.columns if name not in kept]
        self._sources = {name: table.swapped(name) if swapped else name for name in table.columns}
        self._differing = sql.Identifier("pg_temp", f"hsmx_differing_{table.oid}")
        comparison = sql.SQL(_COMPARE).format(
            differing=self._differing,
            present=self._select_digests(table.only, self._compared),
            staged=self._select_digests(get_staging_table(table), (self._sources[name] for name in self._compared)),
        )
        #: The number of rows to insert, update or delete.
        self.size = owners.write(table.oid, comparison)

    def write(self) -> None:
        """Write the differing rows. New rows get the defaults of the local columns."""
        self._execute("ANALYZE {differing}")
        self._execute(_DELETE)
        if self.table.key and set(self.table.key) != set(self._compared):
            try:
                with self._owners.connection.transaction():
                    self._execute(_UPDATE)
            except (errors.UniqueViolation, errors.ExclusionViolation, errors.GeneratedAlways):
                self._execute(_REINSERT)  # rows have exchanged unique values, or a column cannot be updated
        self._execute(_INSERT)

    def _select_digests(self, table: sql.Composable, columns: Iterable[str]) -> sql.Composed:
        row = build_row_text_sql([sql.Identifier(name) for name in columns])
        key = build_row_text_sql([sql.Identifier(name) for name in self.table.key]) if self.table.key else row
        copy = "1" if self.table.key else "row_number() OVER (PARTITION BY sha256(textsend({})))"
        return sql.SQL(_SIDE).format(
            key=key, copy=sql.SQL(copy).format(row), row=row, table=table, rows=sql.SQL(self.table.rows or "true")
        )

    def _execute(self, statement: str) -> None:
        table = self.table
        values = {name: sql.Identifier("s", source) for name, source in self._sources.items()}
        changing = [name for name in self._compared if name not in table.key]
        kept = [sql.SQL("(gone.former).{}").format(sql.Identifier(name)) for name in self._kept]
        self._owners.write(
            table.oid,
            sql.SQL(statement).format(
                table=table.identifier,
                only=table.only,
                differing=self._differing,
                staging=get_staging_table(table),
                columns=join_identifiers(table.columns),
                values=join_with_commas(values.values()),
                changing=join_identifiers(changing),
                changed=join_with_commas(values[name] for name in changing),
                all_columns=join_identifiers((*self._compared, *self._kept)),
                all_values=join_with_commas([*(values[name] for name in self._compared), *kept]),
            ),
        )
