"""The write step of a restore: makes a table equal to the backup's rows (:mod:`.staging`) with few writes.

A row whose key remains is updated in place, so it keeps its local columns on both gateways.

The app waits while the tables are locked. So the rows of a large table that are identical to the backup's are found
beforehand. PostgreSQL never alters a version of a row, so under the lock it suffices to see that the version remains.
"""

from collections.abc import Sequence
from typing import Final

from psycopg import errors, sql

from ..replication.postgres.catalog import SharedTable
from ..replication.postgres.row_sql import build_row_text_sql, join_identifiers, join_with_commas
from .owners import Owners
from .staging import get_staging_table

#: A smaller table is compared only under the lock, because that is as fast as the additional statements.
MIN_MATCHED_BYTES: Final = 200_000
#: A join copies its rows to temporary files. So it gets only the digests of rows that are larger on average.
MAX_JOINED_ROW_BYTES: Final = 300

_SIZE: Final = "SELECT pg_table_size(oid), reltuples FROM pg_class WHERE oid = %s::text::regclass"
#: Stores for each of the backup's rows the version of an identical row, if there is one. A later row may get the same
#: place, but not the same writer. Nothing can move the rows, because this statement's lock lasts until the commit.
_MATCH: Final = """
CREATE TABLE {matched} AS
SELECT present.part, present.place, present.writer, staged.place AS source
FROM ({staged}) AS staged LEFT JOIN ({present}) AS present
ON (present.key, present.copy) = (staged.key, staged.copy) AND {is_same};
ANALYZE {matched}
"""
#: Selects one row if the matches save more time under the lock than it takes to check them.
_MANY_MATCHES: Final = "SELECT FROM {matched} HAVING pg_catalog.count(place) * 3 > count(*)"
#: Stores the rows of either side that had no match, or have lost it since.
_LIST_UNMATCHED: Final = """
CREATE TABLE {unmatched} AS
SELECT present.part, present.place, matched.source
FROM (SELECT tableoid AS part, ctid AS place, xmin AS writer FROM {only} WHERE ({rows})) AS present
FULL JOIN (SELECT * FROM {matched} WHERE place IS NOT NULL) AS matched USING (part, place, writer)
WHERE present.place IS NULL OR matched.source IS NULL
UNION ALL SELECT NULL, NULL, source FROM {matched} WHERE place IS NULL;
ANALYZE {unmatched}
"""
#: Pairs the rows by key, and stores the ctids of those that differ. Without a key, identical rows are numbered.
_COMPARE: Final = """
CREATE TABLE {differing} AS
SELECT present.part, present.place, staged.place AS source FROM ({present}) AS present FULL JOIN ({staged}) AS staged
USING (key, copy) WHERE present.place IS NULL OR staged.place IS NULL OR NOT {is_same}
"""
#: Comparing the stored bytes works for any type, and is much faster than writing text. But a backup has only the text,
#: and some values have several forms, such as NaN. So the text decides if the bytes differ.
_IS_SAME: Final = "(pg_catalog.record_image_eq(ROW({0}), ROW({1})) OR ROW({0})::text = ROW({1})::text)"
#: ``OFFSET 0`` keeps PostgreSQL from computing the keys of rows that are not chosen.
_SIDE: Final = """
SELECT tableoid AS part, ctid AS place, xmin AS writer, {key} AS key, {copy} AS copy{values}
FROM {table} WHERE ({rows}) AND {chosen} OFFSET 0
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


class BackupDifference:
    """The rows in which a table differs from the backup. Create it before the table is locked.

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
        self._matched = sql.Identifier("pg_temp", f"hsmx_matched_{table.oid}")
        self._unmatched = sql.Identifier("pg_temp", f"hsmx_unmatched_{table.oid}")
        #: The number of rows to insert, update or delete. :meth:`compare` sets it.
        self.size = 0
        [(staged_bytes, staged_rows)] = owners.connection.execute(_SIZE, (get_staging_table(table).as_string(),))
        may_mix_types = any(name != source for name, source in self._sources.items())
        self._uses_digests = may_mix_types or staged_bytes > staged_rows * MAX_JOINED_ROW_BYTES
        self._is_matched = False
        if staged_bytes >= MIN_MATCHED_BYTES:
            self._execute(_MATCH, **self._select_sides())
            self._is_matched = bool(self._execute(_MANY_MATCHES))

    def compare(self) -> None:
        """Find the differing rows. The table must be locked."""
        if self._is_matched:
            self._execute(_LIST_UNMATCHED)
            sides = self._select_sides(
                "(tableoid, ctid) IN (SELECT part, place FROM {})", "ctid IN (SELECT source FROM {})"
            )
            # Old statistics can make a large table seem empty. A nested loop over it would take quadratic time.
            self._owners.connection.execute("SET LOCAL enable_nestloop = off")
            self.size = self._execute(_COMPARE, **sides)
            self._owners.connection.execute("SET LOCAL enable_nestloop TO DEFAULT")
        else:
            self.size = self._execute(_COMPARE, **self._select_sides())

    def write(self) -> None:
        """Write the differing rows. New rows get the defaults of the local columns."""
        self._execute("ANALYZE {differing}")
        self._execute(_DELETE)
        if self.table.key and set(self.table.key) != set(self._compared):
            try:
                with self._owners.connection.transaction():
                    self._execute(_UPDATE)
            except errors.UniqueViolation, errors.ExclusionViolation, errors.GeneratedAlways:
                self._execute(_REINSERT)  # rows have exchanged unique values, or a column cannot be updated
        self._execute(_INSERT)

    def _select_sides(self, present: str = "true", staged: str = "true") -> dict[str, sql.Composed]:
        """Return the queries for the table's and the backup's rows that meet a condition, and how to compare them."""
        sources = [self._sources[name] for name in self._compared]
        count = len(self._list_values(sources))
        fields = (
            join_with_commas(sql.Identifier(side, f"value_{place}") for place in range(count))
            for side in ("present", "staged")
        )
        return {
            "present": self._select_rows(self.table.only, self._compared, present),
            "staged": self._select_rows(get_staging_table(self.table), sources, staged),
            "is_same": sql.SQL(_IS_SAME).format(*fields),
        }

    def _list_values(self, columns: Sequence[str]) -> list[sql.Composable]:
        """Return what is compared of two rows with the same key. Without a key, their digest is the key."""
        if not self.table.key:
            return []
        return [_build_digest_sql(columns)] if self._uses_digests else list(map(sql.Identifier, columns))

    def _select_rows(self, table: sql.Composable, columns: Sequence[str], chosen: str) -> sql.Composed:
        if self.table.key:
            key = sql.SQL("textsend({})").format(build_row_text_sql(list(map(sql.Identifier, self.table.key))))
        else:
            key = _build_digest_sql(columns)
        return sql.SQL(_SIDE).format(
            key=key,
            copy=sql.SQL("1" if self.table.key else "row_number() OVER (PARTITION BY {})").format(key),
            values=sql.Composed(
                [
                    sql.SQL(", {} AS {}").format(value, sql.Identifier(f"value_{place}"))
                    for place, value in enumerate(self._list_values(columns))
                ]
            ),
            table=table,
            rows=sql.SQL(self.table.rows or "true"),
            chosen=sql.SQL(chosen).format(self._unmatched),
        )

    def _execute(self, statement: str, **more: sql.Composable) -> int:
        table = self.table
        values = {name: sql.Identifier("s", source) for name, source in self._sources.items()}
        changing = [name for name in self._compared if name not in table.key]
        kept = [sql.SQL("(gone.former).{}").format(sql.Identifier(name)) for name in self._kept]
        return self._owners.write(
            table.oid,
            sql.SQL(statement).format(
                **more,
                table=table.identifier,
                only=table.only,
                rows=sql.SQL(table.rows or "true"),
                matched=self._matched,
                unmatched=self._unmatched,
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


def _build_digest_sql(columns: Sequence[str]) -> sql.Composed:
    return sql.SQL("sha256(textsend({}))").format(build_row_text_sql(list(map(sql.Identifier, columns))))
