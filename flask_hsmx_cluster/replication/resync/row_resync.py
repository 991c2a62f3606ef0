"""Replaces rows of shared tables with the peer's, in bulk and in one local transaction.

Only keys that either gateway changed since the fork are replaced. The new rows come from one snapshot of the peer at a
known WAL position, where replication then continues. The commit that replaces the rows also stores that position in the
subscription's origin, so rows and position still match after a crash.

:mod:`.stream_resync` uses :class:`RowReplacement` in this order: mark keys, fetch the peer's rows, let
:mod:`.preservation` quarantine the local rows that would be lost, apply.
"""

from collections.abc import Collection, Iterable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from functools import partial
from typing import Final, NamedTuple
from uuid import UUID

from psycopg import sql
from psycopg.types.json import Jsonb

from ..postgres import copy_in, old_rows
from ..postgres.catalog import Name, SharedTable, describe_local_copies_of_peer_tables
from ..postgres.connections import Connection
from ..postgres.owner_rights import TableOwnerSession, TableOwnerTransaction
from ..postgres.row_digests import (
    CHUNK_ROWS,
    KeyRange,
    find_differing_keys,
    read_next_chunk,
    read_range_digest,
    read_row_digests,
)
from ..postgres.row_sql import (
    Key,
    SharedRowsSql,
    build_json_object_sql,
    build_row_text_sql,
    build_value_as_text_sql,
    join_identifiers,
    join_with_commas,
)
from ..storage.quarantine_filter import CHANGED_ON_BOTH, FOUND_BY_COMPARISON, Values
from ..storage.quarantine_store import Source

#: Keys that are held in memory before they are written to a temporary table.
MAX_BUFFERED_KEYS: Final = 50_000
#: Rows that are fetched at once from the peer.
FETCH_ROWS: Final = 10_000

#: These join methods are disabled to force index lookups. The planner misjudges joins with new temporary tables.
_SCANNING_JOINS: Final = ("hashjoin", "mergejoin")
#: This join method is disabled for tables without statistics, because the planner assumes that they are empty.
_LOOPING_JOINS: Final = ("nestloop",)

_QUARANTINE: Final = """
INSERT INTO hsmx_cluster.quarantine (batch, source_node, term, xid, end_lsn, committed_at, schema_name, table_name,
    operation, key, new_row, old_row, note)
SELECT {batch}, {node}, {term}, 0, pg_current_wal_lsn(), now(), {schema}, {name}, change.*, {note}
FROM ({changes}) AS change (operation, key, new_row, old_row)
WHERE NOT EXISTS (SELECT FROM ({excepted}) AS d (schema_name, table_name, key)
                  WHERE d.schema_name = {schema} AND d.table_name = {name} AND d.key = change.key)
"""
_CHANGE_TYPES: Final = ("text", "jsonb", "jsonb", "jsonb")
_DIRTY_KEYS: Final = "SELECT schema_name, table_name, key FROM hsmx_cluster.dirty_key"
_DIRTY: Final = """
SELECT ARRAY(SELECT key ->> name FROM unnest(%s::text[]) AS name) FROM hsmx_cluster.dirty_key
WHERE schema_name = %s AND table_name = %s AND key IS NOT NULL
"""
_DIRTY_TABLES: Final = b"""
SELECT schema_name, table_name, bool_or(key IS NULL) FROM hsmx_cluster.dirty_key GROUP BY 1, 2
"""
_CREATED_KEYS: Final = b"CREATE TEMP TABLE hsmx_created (schema_name text, table_name text, key jsonb) ON COMMIT DROP"
# A differing row that the peer has not created was on both gateways before. So its key names the same row on both.
_MARK_COMMON: Final = b"""
UPDATE hsmx_cluster.quarantine AS q SET was_common = true
WHERE batch = %s AND schema_name = %s AND table_name = %s AND operation = 'update' AND NOT EXISTS (
    SELECT FROM pg_temp.hsmx_created AS c
    WHERE (c.schema_name, c.table_name, c.key) = (q.schema_name, q.table_name, q.key))
"""
_USED_KEYS: Final = b"""
CREATE TEMP TABLE hsmx_used (number bigint, schema_name text, table_name text, key jsonb, is_new boolean) ON COMMIT DROP
"""
#: Selects the rows that the peer's changes expect to find here. The first change that is still to be applied decides.
_EXPECTED_KEYS: Final = f"""
SELECT schema_name, table_name, key FROM (
    SELECT DISTINCT ON (schema_name, table_name, key) * FROM pg_temp.hsmx_used
    ORDER BY schema_name, table_name, key, is_new IS NULL, number
) AS first WHERE is_new IS NOT TRUE UNION ALL {_DIRTY_KEYS}"""
_FORGET_DIRTY: Final = b"DELETE FROM hsmx_cluster.dirty_key WHERE schema_name = %s AND table_name = %s"


class KeyUse(NamedTuple):
    """A key that a change of the peer names. In a table without a key, it is the whole row.

    :param key: None if the change may concern any row.
    :param is_new: whether the peer had no such row before. None if this gateway has already applied the change.
    """

    table: Name
    key: Values | None
    is_new: bool | None


@dataclass
class _TableBeingReplaced:
    """One table whose rows are being replaced.

    A key counts as known if this gateway has the row or has changed it. Rows with other keys are simply inserted.

    :param shared: the table as the peer has it.
    :param here: the table as this gateway has it.
    """

    number: int
    shared: SharedTable
    here: SharedTable
    owner: TableOwnerSession
    whole: bool = False
    has_marked_keys: bool = False
    #: The numbers of replaced rows and of new rows.
    known: int = 0
    unknown: int = 0

    def __post_init__(self) -> None:
        self.theirs = SharedRowsSql(self.shared)
        self.ours = SharedRowsSql(self.shared, self.here)

    def get_temp_table_name(self, kind: str) -> sql.Identifier:
        """Return the name of a temporary table that belongs to this table."""
        return sql.Identifier("pg_temp", f"hsmx_{kind}_{self.number}")

    def run(self, template: str, **more: sql.Composable) -> int:
        """Run a :meth:`statement` as the table's owner, and return how many rows it affected."""
        return self.owner.execute(self.statement(template, **more))

    def select(self, template: str, types: Sequence[str], **more: sql.Composable) -> sql.Composed:
        """Return a subquery that runs a statement as the table's owner, so that the superuser can read the result."""
        return self.owner.select(self.statement(template, **more), types)

    def statement(self, template: str, **more: sql.Composable) -> sql.Composed:
        """Build an SQL statement from a template.

        The aliases are ``t`` for the table, ``o`` for an old row, ``n`` for a new row and ``k`` for a key.
        """
        shared = self.shared
        rows = self.ours
        stored_key = rows.stored("t", shared.key)
        parts: dict[str, sql.Composable] = {
            kind: self.get_temp_table_name(kind) for kind in ("raw", "keys", "new", "saved", "kept")
        }
        noted = sql.SQL("EXISTS (SELECT FROM {} AS k WHERE k.known AND {})").format(
            parts["keys"], rows.same(stored_key, rows.key("k"))
        )
        return sql.SQL(template).format(
            **parts,
            **more,
            table=self.here.identifier,
            only=self.here.only,
            source=rows.source,
            schema=shared.schema,
            name=shared.name,
            columns=join_identifiers(shared.columns),
            key=join_with_commas(rows.key("")),
            touched=rows.condition if self.whole else sql.SQL("{} AND {}").format(rows.condition, noted),
            n_columns=join_with_commas(rows.fields("n")),
            n_is_t=rows.same(rows.key("n"), stored_key),
            n_is_o=rows.same(rows.key("n"), rows.key("o")),
            k_is_o=rows.same(rows.key("k"), rows.key("o")),
        )

    def build_old_new_row_match_sql(self) -> tuple[sql.Composed, sql.Composed]:
        """Return the SQL condition that pairs an old row with its new row, and SQL for the helper column ``nth``."""
        if self.shared.key:
            return self.statement("{n_is_o}"), sql.SQL("1").format()
        old, new, either = (build_row_text_sql(self.ours.fields(alias)) for alias in ("o", "n", ""))
        same = sql.SQL("{} = {} AND o.nth = n.nth").format(old, new)  # a key may occur several times
        return same, sql.SQL("row_number() OVER (PARTITION BY {})").format(either)

    def as_json(self, alias: str, columns: Sequence[str] = ()) -> sql.Composed:
        """Return SQL that converts a row, or some of its columns, to the JSON that the quarantine stores."""
        names = columns or self.shared.columns
        return build_json_object_sql(names, self.ours.fields(alias, map(self.shared.swapped, names)))


class RowReplacement:
    """Collects row keys, fetches those rows from the peer, and replaces the local rows.

    :param owners: a transaction in this gateway's database. Ordinary triggers no longer fire in that transaction.
    :param peer: a connection to the peer's database, inside a snapshot transaction.
    :param tables: the tables that the peer publishes.
    :raises SchemaMismatch: a table or column is missing here.
    """

    def __init__(self, owners: TableOwnerTransaction, peer: Connection, tables: Sequence[SharedTable]) -> None:
        self._own = owners.connection
        self._peer = peer
        self._own.execute("SET LOCAL session_replication_role = replica")
        ours = describe_local_copies_of_peer_tables(self._own, tables)
        self._tables: dict[Name, _TableBeingReplaced] = {}
        for number, shared in enumerate(tables):
            local_table = ours[shared.schema, shared.name]
            self._tables[shared.schema, shared.name] = _TableBeingReplaced(
                number, shared, local_table, owners.of(local_table.oid)
            )
        self._buffered_keys: dict[Name, set[tuple[bool, Key]]] = {}
        self._count = 0
        self.rows = 0

    def add(self, name: Name, key: Key | None, *, ours: bool) -> None:
        """Mark a row for replacement. If the key is None, or the table has no key, mark all rows.

        :param ours: whether this gateway, rather than the peer, changed the row.
        """
        table = self._tables[name]
        if key is None or not table.shared.key:
            table.whole = True
            return
        buffered = self._buffered_keys.setdefault(name, set())
        before = len(buffered)
        buffered.add((ours, key))
        self._count += len(buffered) - before
        if self._count >= MAX_BUFFERED_KEYS:
            self._write_buffered_keys()

    def add_dirty_keys(self) -> None:
        """Mark the rows of quarantined changes for replacement. Their keys are read from the table ``dirty_key``."""
        for schema, name, whole in self._own.execute(_DIRTY_TABLES).fetchall():
            table = self._tables.get((schema, name))
            if table is None:
                continue
            if whole:
                self.add((schema, name), None, ours=True)
            dirty_rows = self._own.execute(_DIRTY, (list(table.shared.key), schema, name)).fetchall()
            for (key,) in dirty_rows:
                self.add((schema, name), None if None in key else tuple(key), ours=True)

    def mark_differing_rows(self, only: Collection[Name] | None = None) -> None:
        """Mark every row that differs from the peer's snapshot. Nobody may write here meanwhile.

        :param only: the tables to compare, or None for all tables.
        """
        for name, table in self._tables.items():
            if only is not None and name not in only:
                continue
            if not table.shared.key:
                own_digest = read_range_digest(self._own, table.ours, KeyRange())
                if own_digest != read_range_digest(self._peer, table.theirs, KeyRange()):
                    self.add(name, None, ours=True)
                continue
            after: Key | None = None
            while True:
                part, peer_digest = read_next_chunk(self._peer, table.theirs, after, CHUNK_ROWS)
                if read_range_digest(self._own, table.ours, part) != peer_digest:
                    own_digests = read_row_digests(self._own, table.ours, part)
                    for key in find_differing_keys(own_digests, read_row_digests(self._peer, table.theirs, part)):
                        self.add(name, key, ours=True)
                after = part.upto
                if after is None:
                    break

    def fetch(self) -> None:
        """Fetch the peer's rows for all marked keys."""
        self._write_buffered_keys()
        for table in self._tables_with_marked_rows():
            self._create_temp_table(table, "new", table.ours.source)
            if table.whole:
                self._copy_rows(table.theirs.source, table, known=True)
            else:
                self._separate_existing_and_new_keys(table)
                if table.known:
                    self._fetch_rows_by_key(table, known=True)
            self._own.execute(table.statement("ANALYZE {new}"))

    def _separate_existing_and_new_keys(self, table: _TableBeingReplaced) -> None:
        """Separate the keys of rows to replace from those of new rows.

        Sort the keys, so that neighbours are handled together.
        """
        shape = "SELECT {key}, true AS ours, true AS theirs, true AS known FROM {source} AS o"
        self._create_temp_table(table, "keys", table.statement(shape))
        with self._disable_planner_methods(_SCANNING_JOINS):
            table.run(
                "INSERT INTO {keys} SELECT k.*, k.ours OR o.here IS NOT NULL AS known "
                "FROM (SELECT {key}, bool_or(ours) AS ours, bool_or(NOT ours) AS theirs FROM {raw} "
                "GROUP BY {key} ORDER BY {key}) AS k "
                "LEFT JOIN (SELECT {key}, true AS here FROM {source} AS o) AS o ON {k_is_o}"
            )
        self._own.execute(table.statement("ANALYZE {keys}"))
        counted = table.statement("SELECT count(*) FILTER (WHERE known), count(*) FILTER (WHERE NOT known) FROM {keys}")
        [(table.known, table.unknown)] = table.owner.fetch(counted, ["int8", "int8"])

    @contextmanager
    def _disable_planner_methods(self, joins: Sequence[str]) -> Iterator[None]:
        for name in joins:
            self._own.execute(f"SET LOCAL enable_{name} = off".encode())
        yield
        for name in joins:
            self._own.execute(f"SET LOCAL enable_{name} = on".encode())

    def store_base_rows(self) -> None:
        """Store for each quarantined change the row as it was before the change, using the rows fetched from the peer.

        If only this gateway changed a row, the peer still has the earlier value. If both gateways changed the row, the
        earlier value is lost, and the change is shown as a conflict.
        """
        with self._disable_planner_methods(_LOOPING_JOINS):
            for table in self._tables_with_marked_rows():
                if table.shared.key and not table.whole:
                    self._store_earlier_rows_of_table(table)

    def _store_earlier_rows_of_table(self, table: _TableBeingReplaced) -> None:
        self._own.execute(
            table.statement(
                "CREATE TEMP TABLE {kept} ON COMMIT DROP AS SELECT q.id, q.key, "
                "row_number() OVER (PARTITION BY q.batch, q.key ORDER BY q.id) = 1 AS is_first "
                "FROM hsmx_cluster.quarantine AS q WHERE q.schema_name = {schema} AND q.table_name = {name} "
                "AND q.batch IN (SELECT batch FROM hsmx_cluster.dirty_key)"
            )
        )
        table.owner.take(table.get_temp_table_name("kept"))
        self._own.execute(table.statement("ANALYZE {kept}"))
        key = table.shared.key
        parsed = table.ours.renamed(table.ours.parsed(sql.SQL("q.key ->> {}").format(name) for name in key), key)
        changes = table.statement("(SELECT q.id, q.is_first, {parsed} FROM {kept} AS q OFFSET 0)", parsed=parsed)
        on_both = table.select(
            "SELECT o.id FROM {changes} AS o JOIN {keys} AS k ON {k_is_o} WHERE k.ours AND k.theirs",
            ["int8"],
            changes=changes,
        )
        self._own.execute(
            sql.SQL(
                "UPDATE hsmx_cluster.quarantine AS q SET note = {} FROM ({}) AS o (id) "
                "WHERE q.id = o.id AND q.note = ''"
            ).format(CHANGED_ON_BOTH, on_both)
        )
        bases = table.select(
            "SELECT o.id, {new_row} FROM {changes} AS o JOIN {keys} AS k ON {k_is_o} JOIN {new} AS n ON {n_is_o} "
            "WHERE o.is_first AND NOT k.theirs",
            ["int8", "jsonb"],
            changes=changes,
            new_row=table.as_json("n"),
        )
        self._own.execute(
            sql.SQL(
                "UPDATE hsmx_cluster.quarantine AS q SET old_row = o.base FROM ({}) AS o (id, base) "
                "WHERE q.id = o.id AND q.operation IN ('update', 'delete') AND q.old_row IS NULL"
            ).format(bases)
        )

    def quarantine_differences(self, batch: UUID, source: Source, only: Collection[Name] | None = None) -> int:
        """Quarantine the rows that are about to be overwritten, when no slot has their history.

        Rows that were already quarantined from a slot are skipped.

        :param only: the tables to handle, or None for all tables.
        """
        kept = 0
        for table in self._tables_with_marked_rows(only):
            rows = table.ours
            old = build_row_text_sql(rows.fields("o"))
            new = build_row_text_sql(rows.fields("n"))
            same, nth = table.build_old_new_row_match_sql()
            changes = table.select(
                "SELECT CASE WHEN n.nth IS NULL THEN 'insert' ELSE 'update' END, {row_key}, {row}, "
                "CASE WHEN n.nth IS NOT NULL THEN {new_row} END "
                "FROM (SELECT *, {nth} AS nth FROM ({select} AND {touched}) AS o) AS o "
                "LEFT JOIN (SELECT *, {nth} AS nth FROM {new}) AS n ON {same} "
                "WHERE n.nth IS NULL OR {old_text} <> {new_text}",
                _CHANGE_TYPES,
                same=same,
                nth=nth,
                old_text=old,
                new_text=new,
                select=rows.select(table.shared.columns),
                row_key=table.as_json("o", table.shared.key),
                row=table.as_json("o"),
                new_row=table.as_json("n"),
            )
            kept += self._quarantine_changes(table, batch, source, changes, _DIRTY_KEYS)
        return kept

    def quarantine_deletions(
        self, batch: UUID, source: Source, only: Collection[Name], created: Iterable[tuple[Name, Values]] | None
    ) -> int:
        """Quarantine a deletion for each row that the resync will restore, when no slot has its history.

        :param only: the tables to handle.
        :param created: the keys that the peer has created since the data diverged. If they are unknown, each deletion
            becomes a conflict for an operator to decide.
        """
        self._own.execute(_CREATED_KEYS)
        with self._own.cursor() as cursor, cursor.copy("COPY pg_temp.hsmx_created FROM STDIN") as copy:
            for name, key in created or ():
                copy.write_row((*name, Jsonb(key)))
        self._own.execute("ANALYZE pg_temp.hsmx_created")
        kept = 0
        for table in self._tables_with_marked_rows(only):
            same, nth = table.build_old_new_row_match_sql()
            changes = table.select(
                "SELECT text 'delete', {row_key}, NULL::jsonb, {base}::jsonb "
                "FROM (SELECT *, {nth} AS nth FROM {new}) AS n WHERE NOT EXISTS "
                "(SELECT FROM (SELECT *, {nth} AS nth FROM ({select} AND {touched}) AS o) AS o WHERE {same})",
                _CHANGE_TYPES,
                same=same,
                nth=nth,
                select=table.ours.select(table.shared.columns),
                row_key=table.as_json("n", table.shared.key),
                base=sql.NULL if created is None else table.as_json("n"),
            )
            excepted = f"TABLE pg_temp.hsmx_created UNION ALL {_DIRTY_KEYS}"
            kept += self._quarantine_changes(table, batch, source, changes, excepted)
            if created is not None:
                with self._disable_planner_methods(_LOOPING_JOINS):
                    self._own.execute(_MARK_COMMON, (batch, table.shared.schema, table.shared.name))
        return kept

    def quarantine_stray_rows(self, batch: UUID, source: Source, only: Collection[Name], uses: Iterable[KeyUse]) -> int:
        """Quarantine the rows that are about to be overwritten and never came from the peer, as if entered by hand.

        :param only: the tables to handle.
        :param uses: the keys of the peer's changes, in their order.
        """
        names = set(only) - {(schema, name) for schema, name, whole in self._own.execute(_DIRTY_TABLES) if whole}
        self._own.execute(_USED_KEYS)
        with self._own.cursor() as cursor, cursor.copy("COPY pg_temp.hsmx_used FROM STDIN") as copy:
            for number, use in enumerate(uses):
                if use.key is None:
                    names.discard(use.table)
                elif use.table in names:
                    copy.write_row((number, *use.table, Jsonb(use.key), use.is_new))
        self._own.execute("ANALYZE pg_temp.hsmx_used")
        kept = 0
        for table in self._tables_with_marked_rows(names):
            changes = table.select(
                "SELECT text 'insert', {row_key}, {row}, NULL::jsonb FROM ({select} AND {touched}) AS o "
                "WHERE NOT EXISTS (SELECT FROM {new} AS n WHERE {old_text} = {new_text})",
                _CHANGE_TYPES,
                old_text=build_row_text_sql(table.ours.fields("o")),
                new_text=build_row_text_sql(table.ours.fields("n")),
                select=table.ours.select(table.shared.columns),
                row_key=table.as_json("o", table.shared.key),
                row=table.as_json("o"),
            )
            kept += self._quarantine_changes(table, batch, source, changes, _EXPECTED_KEYS)
        return kept

    def _quarantine_changes(
        self, table: _TableBeingReplaced, batch: UUID, source: Source, changes: sql.Composed, excepted: str
    ) -> int:
        """Quarantine the changes that a comparison has found, and return their number.

        :param changes: a query for the operation, the key, the new row and the old row of each change.
        :param excepted: a query for the schema, the table and the key of each change to leave out.
        """
        statement = table.statement(
            _QUARANTINE,
            batch=sql.Literal(batch),
            node=sql.Literal(source.node),
            term=sql.Literal(source.term),
            note=sql.Literal(FOUND_BY_COMPARISON),
            changes=changes,
            excepted=sql.SQL(excepted),
        )
        with self._disable_planner_methods(_LOOPING_JOINS):
            return self._own.execute(statement).rowcount

    def apply(self) -> None:
        """Replace the local rows with the rows fetched from the peer.

        A unique value may have moved between rows, so obsolete rows and rows with changed unique values are deleted
        first. All other rows are updated in place, which touches the fewest pages.
        """
        with self._disable_planner_methods(_SCANNING_JOINS):
            for table in self._tables_with_marked_rows():
                checked = old_rows.find_tables_whose_checks_may_reject_rows(table.shared, table.here)
                self.rows += old_rows.store_despite_checks(
                    table.owner, self._peer, checked, partial(self._apply, table)
                )
        for name in self._tables:
            self._own.execute(_FORGET_DIRTY, name)

    def _apply(self, table: _TableBeingReplaced) -> int:
        """Replace the rows of one table, and return how many were written."""
        count = 0
        insert = "INSERT INTO {table} ({columns}) OVERRIDING SYSTEM VALUE SELECT {n_columns} FROM {new} AS n"
        if not table.shared.key:
            table.run("DELETE FROM {only} AS t WHERE {touched}")
            count += table.run(insert)
        elif table.whole or table.known:
            count += self._replace_existing_rows(table)
            count += table.run(insert + " WHERE NOT EXISTS (SELECT FROM {source} AS o WHERE {n_is_o})")
        return count + (self._fetch_rows_by_key(table, known=False) if table.unknown else 0)

    def _replace_existing_rows(self, table: _TableBeingReplaced) -> int:
        """Delete or update the existing rows. A row that is deleted and inserted again keeps its local columns."""
        shared = table.shared
        rows = table.ours
        local = table.here.local
        pinned = table.here.pinned
        count = 0
        self._own.execute(table.statement("CREATE INDEX ON {new} ({key})"))
        self._create_temp_table(table, "saved", rows.select(shared.key + local))
        table.run(
            "WITH gone AS (DELETE FROM {only} AS t WHERE {touched} AND NOT EXISTS (SELECT FROM {new} AS n "
            "WHERE {n_is_t} AND {before} = {after}) RETURNING {to_save}) INSERT INTO {saved} SELECT * FROM gone",
            before=build_row_text_sql(rows.stored("t", pinned)),
            after=build_row_text_sql(rows.fields("n", pinned)),
            to_save=join_with_commas(rows.stored("t", shared.key + local)),
        )
        # Mirrored columns are always assigned, because the mirror trigger swaps their values on every update.
        if others := [name for name in shared.columns if name not in pinned or shared.swapped(name) != name]:
            count += table.run(
                "UPDATE {only} AS t SET ({others}) = ROW ({n_others}) FROM {new} AS n WHERE {n_is_t} "
                "AND {before} <> {after}",
                others=join_identifiers(others),
                n_others=join_with_commas(rows.fields("n", others)),
                before=build_row_text_sql(rows.stored("t", others)),
                after=build_row_text_sql(rows.fields("n", others)),
            )
        if local:
            self._own.execute(table.statement("ANALYZE {saved}"))
            count += table.run(
                "INSERT INTO {table} ({columns}, {local}) OVERRIDING SYSTEM VALUE "
                "SELECT {n_columns}, {o_local} FROM {saved} AS o JOIN {new} AS n ON {n_is_o}",
                local=join_identifiers(local),
                o_local=join_with_commas(rows.fields("o", local)),
            )
        return count

    def _tables_with_marked_rows(self, only: Collection[Name] | None = None) -> list[_TableBeingReplaced]:
        return [
            table
            for name, table in self._tables.items()
            if (table.whole or table.has_marked_keys) and (only is None or name in only)
        ]

    def _write_buffered_keys(self) -> None:
        """Write the buffered keys to temporary tables."""
        for name, buffered in self._buffered_keys.items():
            table = self._tables[name]
            if not table.has_marked_keys:
                table.has_marked_keys = True
                self._create_temp_table(table, "raw", table.statement("SELECT {key}, true AS ours FROM {source} AS o"))
            columns = [*table.ours.aliases(table.shared.key), "ours"]
            copy_in.load_rows(
                table.owner, table.get_temp_table_name("raw"), columns, ((*key, ours) for ours, key in buffered)
            )
        self._buffered_keys.clear()
        self._count = 0

    def _fetch_rows_by_key(self, table: _TableBeingReplaced, *, known: bool) -> int:
        """Fetch rows by key in large batches, without parsing the keys in Python.

        :param known: True to fetch the rows that replace local rows. False to fetch new rows, which go straight into
            the table.
        :return: the number of rows fetched.
        """
        rows = table.theirs
        count = 0
        query = table.select(
            "SELECT {arrays} FROM (SELECT *, row_number() OVER () / {size} AS part FROM {keys} WHERE known = {known}) "
            "AS k GROUP BY part",
            ["text"] * len(table.shared.key),
            size=sql.Literal(FETCH_ROWS),
            known=sql.Literal(known),
            arrays=join_with_commas(
                sql.SQL("array_agg({})::text").format(build_value_as_text_sql(column)) for column in rows.key("k")
            ),
        )
        with self._own.cursor(f"hsmx_fetch_{table.number}_{known}") as cursor:
            cursor.itersize = 1
            cursor.execute(query)
            for keys in cursor:
                count += self._copy_rows(
                    sql.SQL("(SELECT n.* FROM {} AS k JOIN {} AS n ON {})").format(
                        rows.keys(keys), rows.source, rows.same(rows.key("k"), rows.key("n"))
                    ),
                    table,
                    known=known,
                )
        return count

    def _copy_rows(self, query: sql.Composed, table: _TableBeingReplaced, *, known: bool) -> int:
        """Copy rows from the peer, and return their number.

        If ``known`` is set, the rows go into a temporary table. Otherwise they go straight into the real table.
        """
        columns = table.shared.columns
        with self._peer.cursor() as peer_cursor, peer_cursor.copy(sql.SQL("COPY {} TO STDOUT").format(query)) as source:
            if known:
                return copy_in.load_rows(
                    table.owner, table.get_temp_table_name("new"), table.ours.aliases(columns), source
                )
            return copy_in.load_rows(table.owner, table.here.identifier, columns, source)

    def _create_temp_table(self, table: _TableBeingReplaced, kind: str, query: sql.Composed) -> None:
        """Create an empty temporary table with a query's columns, as superuser. The owner may lack that right."""
        name = table.get_temp_table_name(kind)
        self._own.execute(sql.SQL("CREATE TEMP TABLE {} ON COMMIT DROP AS {} WITH NO DATA").format(name, query))
        table.owner.take(name)
