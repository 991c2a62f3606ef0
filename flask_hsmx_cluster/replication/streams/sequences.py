"""Advances sequences at a takeover. Logical replication omits them, and no number may be used twice.

The active gateway writes its sequence positions to a replicated table every second, and the passive gateway stays ahead
of them. Numbers drawn since then are found at the promotion, in the indexed column. Where that fails, as for a number
inside a text, a trigger records the position in the same transaction as the rows. Numbers beyond a wide gap in the
column were imported, not drawn, so no sequence moves there: the next import would overwrite the rows that it numbers.
"""

from __future__ import annotations

import contextlib
from collections import defaultdict
from collections.abc import Collection, Iterable, Iterator, Sequence
from dataclasses import dataclass, replace
from decimal import Decimal
from functools import cached_property
from typing import Final

from psycopg import InternalError, ProgrammingError, sql
from psycopg.errors import LockNotAvailable, OutOfMemory
from psycopg.rows import TupleRow

from ...errors import Values
from ..postgres import owner_rights, polling
from ..postgres.catalog import Name, SharedTable
from ..postgres.catalog_version import read_catalog_version
from ..postgres.connections import Connection, nonblocking_transaction
from ..postgres.names import SCHEMA, SEQUENCE_TRIGGER
from ..postgres.row_sql import join_with_commas
from ..scope.scope import Scope, TableScope

#: How many sequence numbers are skipped at a failover, so that those of lost or quarantined rows are not reused.
SAFETY_MARGIN: Final = 1000
#: How many sequence numbers are skipped if a locked table hides the last number in use.
LOCKED_TABLE_MARGIN: Final = 100_000
#: Numbers in use count as drawn from a sequence up to a gap of more than this many.
MAX_GAP: Final = 100_000
#: They are followed with at most this many queries. After that, all the numbers in the column count.
_MAX_GAP_QUERIES = 50
#: The limits of such a query are settings, because each distinct query stays prepared for the session.
_SET_LIMITS: Final = b"SELECT set_config('hsmx_cluster.least', %s, true), set_config('hsmx_cluster.most', %s, true)"
_LIMITS: Final = (
    sql.SQL("current_setting('hsmx_cluster.least')::int8"),
    sql.SQL("current_setting('hsmx_cluster.most')::int8"),
)
#: At most one in this many of a sequence's remaining numbers is skipped.
#: The first value applies if the rows reveal the last number in use, and the second if they do not.
_ONE_IN_VISIBLE = 1000
_ONE_IN_HIDDEN = 50
#: Selects each sequence together with each column that owns it or takes values from it.
#: A column that stores the plain number comes with its maximum, and with whether an index begins with it.
#: The last field changes when the privileges on the sequence or the column change.
_ALL: Final = rb"""
SELECT s.seqrelid, n.nspname::text, c.relname::text, s.seqstart, s.seqincrement, s.seqmin, s.seqmax, s.seqcycle,
    tn.nspname::text, t.relname::text, a.attname::text,
    CASE WHEN a.attidentity <> '' OR e.adbin::text !~ '\{(?!FUNCEXPR|CONST|COERCETODOMAIN|RELABELTYPE)'
    AND NOT EXISTS (
        SELECT FROM regexp_matches(e.adbin::text, 'funcid (\d+)', 'g') AS called
        WHERE called[1]::oid <> 'nextval'::regproc AND called[1]::oid NOT IN (SELECT castfunc FROM pg_cast))
    THEN CASE coalesce(nullif(y.typbasetype, 0), y.oid)
        WHEN 'int2'::regtype THEN 32767 WHEN 'int4'::regtype THEN 2147483647
        WHEN 'int8'::regtype THEN 9223372036854775807
        WHEN 'numeric'::regtype THEN CASE a.atttypmod WHEN -1 THEN 9223372036854775807
            ELSE 10::numeric ^ (((a.atttypmod - 4) >> 16) - ((a.atttypmod - 4) & 1023)) - 1 END END END,
    EXISTS (SELECT FROM pg_index i WHERE i.indrelid = t.oid AND i.indkey[0] = a.attnum AND i.indpred IS NULL
            AND pg_index_column_has_property(i.indexrelid, 1, 'orderable')),
    t.oid, concat(c.relowner, c.relacl, n.nspacl, t.relowner, t.relacl, t.relrowsecurity, t.relforcerowsecurity)
FROM pg_sequence s JOIN pg_class c ON c.oid = s.seqrelid JOIN pg_namespace n ON n.oid = c.relnamespace
LEFT JOIN LATERAL (
    SELECT refobjid, refobjsubid FROM pg_depend WHERE (classid, objid) = ('pg_class'::regclass, s.seqrelid)
        AND refclassid = 'pg_class'::regclass AND deptype IN ('a', 'i')
    UNION
    SELECT adrelid, adnum FROM pg_depend JOIN pg_attrdef d ON (classid, objid) = ('pg_attrdef'::regclass, d.oid)
    JOIN pg_class p ON p.oid = adrelid AND NOT p.relispartition
    WHERE (refclassid, refobjid) = ('pg_class'::regclass, s.seqrelid)) AS fed (relid, attnum) ON true
LEFT JOIN pg_class t ON t.oid = fed.relid LEFT JOIN pg_namespace tn ON tn.oid = t.relnamespace
LEFT JOIN pg_attribute a ON (a.attrelid, a.attnum) = (fed.relid, fed.attnum) LEFT JOIN pg_type y ON y.oid = a.atttypid
LEFT JOIN pg_attrdef e ON (e.adrelid, e.adnum) = (fed.relid, fed.attnum)
WHERE n.nspname <> %s AND c.relpersistence <> 't'
ORDER BY s.seqrelid, t.oid, a.attnum
"""
#: Selects each partition and inheriting table after its parent's oid.
_CHILDREN: Final = b"""
SELECT inhparent, c.oid, nspname::text, relname::text, relkind = 'p',
    concat(relowner, relacl, nspacl, relrowsecurity, relforcerowsecurity)
FROM pg_inherits JOIN pg_class c ON c.oid = inhrelid JOIN pg_namespace n ON n.oid = relnamespace
WHERE relkind IN ('r', 'p', 'f') AND relpersistence <> 't' ORDER BY 2, 1
"""
#: What these two queries read. A change of a sequence's owning column also rewrites its row in ``pg_sequence``.
_CATALOGS: Final = (
    *("pg_sequence", "pg_class", "pg_namespace", "pg_attribute"),
    *("pg_attrdef", "pg_index", "pg_inherits", "pg_cast"),
)
_LAST_VALUES: Final = b"SELECT ARRAY(SELECT pg_sequence_last_value(oid) FROM unnest(%s::oid[]) AS oid)"
#: Deletes the rows that the position trigger has added.
#: The trigger gives each row a unique name (with a newline), so that transactions never contend for a row.
_FORGET_TRIGGERED: Final = rb"DELETE FROM hsmx_cluster.sequence_position WHERE strpos(name, E'\n') > 0"
#: Writes the changed sequence positions for the peer.
_REPORT: Final = b"""
INSERT INTO hsmx_cluster.sequence_position (name, last_value)
SELECT * FROM unnest(%s::text[], %s::int8[]) AS now (name, last_value) WHERE last_value IS NOT NULL
    AND last_value IS DISTINCT FROM (SELECT last_value FROM hsmx_cluster.sequence_position WHERE name = now.name)
ON CONFLICT (name) DO UPDATE SET last_value = excluded.last_value
"""
_POSITION: Final = """(SELECT CASE WHEN is_called THEN last_value
    WHEN abs(last_value::numeric - {step}) < 9e18 THEN last_value - {step} END FROM {})"""
_REPORTED: Final = rb"""
SELECT split_part(name, E'\n', 1), last_value FROM hsmx_cluster.sequence_position ORDER BY name COLLATE "C"
"""
_MOVE: Final = b"SELECT count(setval(oid, value)) FROM unnest(%s::oid[], %s::int8[]) AS moved (oid, value)"
#: The app may have drawn numbers since the position was read.
_MOVE_FORWARD: Final = b"""
SELECT setval(oid, value) FROM (VALUES (%s::oid, %s::int8)) AS moved (oid, value)
WHERE coalesce((value::numeric - pg_sequence_last_value(oid)) * %s > 0, true)
"""
_TRIGGERS: Final = b"SELECT tgrelid, tgrelid::regclass::text, tgargs FROM pg_trigger WHERE tgname = %s"
#: Selects the source code of the functions that triggers and defaults call, to find the sequences that they use.
_CALLED: Final = rb"""
SELECT array_agg(relid), lower(concat(coalesce(pg_get_function_sqlbody(p.oid), p.prosrc), ' ', arguments)) FROM (
    SELECT tgrelid, tgfoid, replace(encode(tgargs, 'escape'), '\000', ' ') FROM pg_trigger
    WHERE NOT tgisinternal AND tgname !~ '^hsmx_cluster'
    UNION
    SELECT adrelid, refobjid, pg_get_expr(adbin, 0) FROM pg_attrdef d
    JOIN pg_attribute ON (attrelid, attnum) = (adrelid, adnum) AND attgenerated = ''
    JOIN pg_depend ON (classid, objid, refclassid) = ('pg_attrdef'::regclass, d.oid, 'pg_proc'::regclass)
) AS called (relid, function, arguments) JOIN pg_proc p ON p.oid = function GROUP BY 2
"""


@dataclass(frozen=True)
class SequenceNumbering:
    """The range and direction of a sequence.

    :param least: the lowest number that both the sequence and its columns allow.
    :param most: the highest such number.
    :param visible: whether indexes reveal the last number that is in use.
    :param all_shared: whether only shared rows use this sequence.
    """

    start: int
    step: int
    least: int
    most: int
    cycles: bool = False
    visible: bool = True
    all_shared: bool = True

    @property
    def end(self) -> int:
        """The limit towards which the sequence counts."""
        return self.most if self.step > 0 else self.least

    @property
    def slack(self) -> int:
        """How far the sequence may advance beyond the position that the peer knows.

        The safety margin covers this gap.
        """
        plenty = (self.most - self.least) // abs(self.step) >= SAFETY_MARGIN * _ONE_IN_VISIBLE
        return SAFETY_MARGIN // 10 * abs(self.step) if plenty and not self.cycles else 0

    def is_beyond_gap(self, number: int, last: int) -> bool:
        """Return whether a number is too far ahead of ``last`` to have been drawn after it."""
        return not self.cycles and (number - last) // self.step > MAX_GAP

    def follow(self, last: int, used: Iterable[int]) -> int:
        """Return the furthest of these numbers that no wide gap parts from ``last``; ``last`` if there is none."""
        for number in sorted(used, reverse=self.step < 0):
            if (number - last) * self.step > 0 and not self.is_beyond_gap(number, last):
                last = number
        return last

    def target(self, own: int | None, used: int | None, reported: Sequence[int], leap: bool = False) -> int | None:
        """Return the value to set the sequence to, or None if it needs no change.

        :param own: the sequence's last value on this gateway.
        :param used: the last number that the table rows use.
        :param reported: the positions that the peer has reported, with the newest last.
        :param leap: whether a large range must be skipped because the rows could not be read.
        """
        before = self.start - self.step
        if self.cycles:
            return self._compute_cycling_target(own, reported[-1] if reported else before if used is None else used)
        known = [number for number in (*reported, used, own if leap else None) if number is not None]
        last = (max if self.step > 0 else min)(known, default=before)
        sure = self.visible and not leap
        if sure and last == before and own is None:
            return None
        left = max(0, (self.end - last) // self.step)
        margin = min(
            LOCKED_TABLE_MARGIN if leap else SAFETY_MARGIN, left // (_ONE_IN_VISIBLE if sure else _ONE_IN_HIDDEN)
        )
        ahead = -1 if own is None else (own - last) // self.step
        # The peer has restarted a sequence with a small range.
        restarted = bool(reported) and self.all_shared and margin < SAFETY_MARGIN and ahead > 2 * margin
        if ahead * 2 >= margin and not restarted:
            return None
        target = max(self.least, min(self.most, last + margin * self.step))
        return None if target == own else target

    def _compute_cycling_target(self, own: int | None, last: int) -> int | None:
        """Return the target of a cycling sequence."""
        first = self.least if self.step > 0 else self.most
        size = (self.end - first) // self.step + 1
        margin = min(SAFETY_MARGIN, size // _ONE_IN_HIDDEN)
        farthest = margin if self.all_shared else size // 2  # this gateway may use the sequence for its local rows
        if own is not None and margin <= (own - last) // self.step % size <= farthest:
            return None
        return first + ((last - first) // self.step + margin) % size * self.step


@dataclass(frozen=True)
class _SequenceColumn:
    """A column whose values come from a sequence.

    :param most: the largest number that fits into the column, or None if the column stores a derived value.
    :param is_alone: whether the table is read without its partitions and the tables that inherit from it.
    """

    table: Name
    name: str
    most: int | None
    indexed: bool
    table_oid: int
    is_alone: bool = False


@dataclass(frozen=True)
class _Sequence:
    """A sequence that is used by shared tables."""

    oid: int
    name: Name
    numbering: SequenceNumbering
    columns: tuple[_SequenceColumn, ...]

    @cached_property
    def label(self) -> str:
        return ".".join(self.name)

    def position(self) -> sql.Composed:
        """Return SQL for the last number that the sequence has issued.

        After the sequence was restarted, this number differs from ``last_value``.
        """
        return sql.SQL(_POSITION).format(sql.Identifier(*self.name), step=self.numbering.step)

    def list_numbers(self, table: TableScope, key: Sequence[str], rows: Sequence[Values]) -> Iterator[int]:
        """Yield this sequence's numbers in a table's rows. One that only a model names is taken to feed the key."""
        if self.columns:
            names = [each.name for each in self.columns if each.table == (table.schema, table.table) and each.most]
        else:
            is_declared = not {self.label, self.name[1]}.isdisjoint(table.sequences)
            names = list(key) if is_declared and len(key) == 1 else []
        numbering = self.numbering
        for text in (row.get(name) for row in rows for name in names):
            with contextlib.suppress(ArithmeticError):  # a key that is no number
                if text and numbering.least <= (number := Decimal(text)) <= numbering.most and number != numbering.end:
                    yield int(number)

    def build_last_used_sql(self, column: _SequenceColumn, limits: Sequence[sql.SQL] = ()) -> sql.Composed:
        """Return SQL for the last number of this sequence that a column contains.

        A value equal to the sequence's limit is ignored, because the host may use it as a sentinel.
        """
        numbering = self.numbering
        return sql.SQL("(SELECT {0}({1})::int8 FROM {2} WHERE {1} BETWEEN {3} AND {4} AND {1} <> {5})").format(
            sql.SQL("max" if numbering.step > 0 else "min"),
            sql.Identifier(column.name),
            sql.SQL("ONLY {}" if column.is_alone else "{}").format(sql.Identifier(*column.table)),
            *(limits or (numbering.least, numbering.most)),
            numbering.end,
        )


class SharedSequences:
    """Keeps the sequences of shared tables from reusing numbers after a failover.

    Sequences that only local tables use are left out.

    :param connection: the connection on which the sequences are looked up.
    """

    def __init__(self, connection: Connection, scope: Scope) -> None:
        self._scope = scope
        self._version = read_catalog_version(connection, *_CATALOGS)
        self._inheritance = read_catalog_version(connection, "pg_inherits")
        self._rows = connection.execute(_ALL, (SCHEMA,), prepare=True).fetchall()
        self._children = connection.execute(_CHILDREN).fetchall()
        self._all = list(_shared_sequences(self._rows, scope))
        self._position_queries: list[polling.NumberQuery[int]] = []
        self._tables: _NumberedTables | None = None
        self._publishing = polling.ChangeDetector()
        self._advancing = polling.ChangeDetector()

    def refreshed(self, connection: Connection) -> SharedSequences:
        """Return the current sequences: a migration may have created, renamed or dropped sequences or their columns."""
        if read_catalog_version(connection, *_CATALOGS) == self._version:
            return self
        current = SharedSequences(connection, self._scope)
        if (current._rows, current._children) != (self._rows, self._children):
            return current
        self._version, self._inheritance = current._version, current._inheritance
        return self

    def forget_polls(self) -> None:
        """Make the next poll read all sequences and tables."""
        self._publishing.reset()
        self._advancing.reset()

    def publish_positions(self, connection: Connection) -> None:
        """On the active gateway, write the changed sequence positions to a table that is replicated to the peer."""
        if not self._all:
            return
        with contextlib.suppress(LockNotAvailable), self._polling(connection):
            if self._publishing.is_poll_due(connection, _read_last_values(connection, self._all)):
                self._publish(connection)

    def publish_final_positions(self, connection: Connection) -> None:
        """Publish the positions at a handover. The sequences are looked up again only if needed, which takes time."""
        self.forget_polls()
        if all(sequence.numbering.visible for sequence in self._all):
            with contextlib.suppress(ProgrammingError, InternalError):  # as in move()
                return self.publish_positions(connection)
        return self.refreshed(connection).publish_positions(connection)

    def advance_ahead_of_peer(self, connection: Connection) -> int:
        """On the passive gateway: advance the sequences that are not far enough ahead, and return their number."""
        with contextlib.suppress(LockNotAvailable), self._polling(connection):
            if self._advancing.is_poll_due(connection):
                return self._advance_sequences(connection)
        return 0

    def move(self, connection: Connection) -> int:
        """Advance the sequences at a promotion.

        If a table is locked, skip a large fixed range in all sequences instead.
        """
        self.forget_polls()
        # After these errors, a sequence was dropped since the lookup, or privileges have changed.
        with contextlib.suppress(ProgrammingError, InternalError):
            return self._advance_with_fallback(connection)
        return SharedSequences(connection, self._scope)._advance_with_fallback(connection)

    def advance_past(
        self, connection: Connection, table: TableScope, key: Sequence[str], rows: Sequence[Values]
    ) -> None:
        """On the active gateway: advance the sequences that would give out a number of these rows again.

        The peer may have numbered them while their table was local.
        """
        for sequence in self._all:
            numbering = sequence.numbering
            used = list(sequence.list_numbers(table, key, rows))
            if numbering.cycles or not used:
                continue
            own = _read_position(connection, sequence)
            last = (max if numbering.step > 0 else min)(used) if own is None else numbering.follow(own, used)
            is_behind = own is None or (last - own) * numbering.step > 0
            if is_behind and (target := numbering.target(own, last, ())) is not None:
                connection.execute(_MOVE_FORWARD, (sequence.oid, target, numbering.step))

    def changes(self, connection: Connection, tables: Sequence[SharedTable]) -> Iterator[sql.Composed]:
        """Yield the statements that add or drop the trigger which records sequence positions.

        A table needs that trigger only if its rows do not reveal the last sequence number in use.
        """
        hidden = [sequence for sequence in self._all if not sequence.numbering.visible]
        users: dict[object, set[int]] = defaultdict(set)  # by a table's oid or name, or a declared name
        for sequence in hidden:
            for user in (sequence.label, sequence.name[1], *(column.table for column in sequence.columns)):
                users[user].add(sequence.oid)
        for oids, text in connection.execute(_CALLED):
            mentioned = [each.oid for each in hidden if each.name[1].lower() in text] if "nextval" in text else ()
            for oid in oids:
                users[oid].update(mentioned)
        slack = {sequence.oid: sequence.numbering.slack for sequence in hidden}
        present = {oid: (name, bytes(args)) for oid, name, args in connection.execute(_TRIGGERS, (SEQUENCE_TRIGGER,))}
        trigger = sql.Identifier(SEQUENCE_TRIGGER)
        for table in tables:
            declared = table.wanted.declared.sequences if table.wanted.declared else ()
            used = {oid for user in (table.oid, (table.schema, table.name), *declared) for oid in users[user]}
            given = [f"{oid} {slack[oid]}" for oid in sorted(used)]
            for relation in table.relations if given else ():
                if present.pop(relation.oid, ("", b""))[1].decode().split("\0")[:-1] != given:
                    yield sql.SQL(
                        "CREATE OR REPLACE TRIGGER {} AFTER INSERT OR UPDATE ON {} "
                        "EXECUTE FUNCTION hsmx_cluster.tell_sequences({})"
                    ).format(trigger, relation.identifier, join_with_commas(map(sql.Literal, given)))
        for name, _ in present.values():
            yield sql.SQL("DROP TRIGGER {} ON {}").format(trigger, sql.SQL(name))

    @contextlib.contextmanager
    def _polling(self, connection: Connection) -> Iterator[None]:
        """Run a poll in a transaction that hardly waits for locks. If it fails, the next one makes up for it."""
        try:
            with nonblocking_transaction(connection):
                yield
        except BaseException:
            self.forget_polls()
            raise

    def _publish(self, connection: Connection) -> None:
        connection.execute(_FORGET_TRIGGERED, prepare=True)  # first, so that what is read covers the deleted rows
        positions = _read_last_values(connection, self._all)
        if restarted := {oid for oid, value in positions.items() if value is None}:
            self._position_queries = self._position_queries or _build_position_queries(connection, self._all)
            positions |= polling.read_numbers(connection, polling.select_queries(self._position_queries, restarted))
        report = [each.label for each in self._all], [positions[each.oid] for each in self._all]
        connection.execute(_REPORT, report, prepare=True)

    def _advance_with_fallback(self, connection: Connection) -> int:
        try:
            with nonblocking_transaction(connection):
                if read_catalog_version(connection, "pg_inherits") != self._inheritance:  # rows in a new partition
                    return SharedSequences(connection, self._scope)._advance_sequences(connection)
                return self._advance_sequences(connection)
        except (LockNotAvailable, OutOfMemory):  # the latter: PostgreSQL has no room for more locks
            with connection.transaction():
                return self._advance_sequences(connection, leap=True)

    def _advance_sequences(self, connection: Connection, leap: bool = False) -> int:
        if not self._all:
            return 0
        reported = _read_reported_positions(connection)
        own = _read_last_values(connection, self._all)
        used: dict[int, list[int]] = {}
        if not leap:
            self._tables = self._tables or _NumberedTables(connection, self._all, self._children)
            used = self._tables.read_last_used(
                connection, {each.oid for each in self._all if each.label not in reported}
            )
        targets = {}
        for sequence in self._all:
            numbering, own_value, positions = sequence.numbering, own[sequence.oid], reported.get(sequence.label, ())
            furthest = max if numbering.step > 0 else min
            last = highest = furthest(used.get(sequence.oid, ()), default=None)
            if (
                self._tables
                and positions
                and highest is not None
                and numbering.is_beyond_gap(highest, furthest(positions))
            ):
                last = self._tables.read_last_drawn(connection, sequence, furthest(positions), highest)
                # Version 0.11 has moved it just past the imported numbers, and so does a pass before the first report.
                # The import may have grown since, so that the sequence would give out numbers that are in use.
                if own_value is not None and numbering.is_beyond_gap(own_value, last):
                    end = self._tables.read_last_drawn(connection, sequence, own_value, highest)
                    if (end == highest or end != own_value) and (own_value - end) // numbering.step <= SAFETY_MARGIN:
                        own_value, last = (last, last) if numbering.all_shared else (own_value, end)
            if (target := numbering.target(own_value, last, positions, leap)) is not None:
                targets[sequence.oid] = target
        if targets:
            connection.execute(_MOVE, (list(targets), list(targets.values())), prepare=True)
        return len(targets)


class _NumberedTables:
    """Reads the numbers that are in use, with the table owners' rights.

    Superuser rights would be unsafe, because the planner evaluates the host's index expressions. Each partition and
    each inheriting table is read alone. A query of their parent would be planned again when any of them is analysed.

    :param children: the rows of ``_CHILDREN``.
    """

    def __init__(self, connection: Connection, sequences: Sequence[_Sequence], children: Sequence[TupleRow]) -> None:
        self._children: dict[int, list[TupleRow]] = defaultdict(list)
        for row in children:
            self._children[row[0]].append(row)
        groups = owner_rights.group_by_reading_role(connection, {oid for row in children for oid in row[:2]})
        self._readers = {oid: role for role, oids in groups.items() for oid in oids}
        self._columns = {sequence.oid: self._list_columns(sequence) for sequence in sequences}
        self._indexed = self._build_queries(connection, sequences, indexed=True)
        # Each of these reads whole tables, so it must not run for the sake of another sequence.
        self._unindexed = [
            query
            for sequence in sequences
            if not all(column.indexed for column in self._columns[sequence.oid])
            for query in self._build_queries(connection, [sequence], indexed=False)
        ]
        self._limited: dict[int, list[polling.NumberQuery[int]]] = {}

    def read_last_used(self, connection: Connection, unreported: Collection[int]) -> dict[int, list[int]]:
        """Return each table's last number, by sequence. Without an index, it is read only for ``unreported`` ones."""
        queries = [*self._indexed, *polling.select_queries(self._unindexed, unreported)]
        used: dict[int, list[int]] = defaultdict(list)
        for oid, number in polling.read_numbers(connection, queries):
            if number is not None:
                used[oid].append(number)
        return used

    def read_last_drawn(self, connection: Connection, sequence: _Sequence, last: int, highest: int) -> int:
        """Follow the numbers in the indexed columns from a reported position towards ``highest``, up to a wide gap."""
        numbering = sequence.numbering
        if sequence.oid not in self._limited:
            self._limited[sequence.oid] = self._build_queries(connection, [sequence], indexed=True, limits=_LIMITS)
        for _ in range(_MAX_GAP_QUERIES):
            if not numbering.is_beyond_gap(highest, last):
                break
            connection.execute(_SET_LIMITS, [str(limit) for limit in sorted((last, last + MAX_GAP * numbering.step))])
            found = polling.read_numbers(connection, self._limited[sequence.oid])
            if (further := numbering.follow(last, (number for _, number in found if number is not None))) == last:
                return last
            last = further
        return highest

    def _build_queries(
        self, connection: Connection, sequences: Sequence[_Sequence], indexed: bool, limits: Sequence[sql.SQL] = ()
    ) -> list[polling.NumberQuery[int]]:
        numbers = [
            (sequence.oid, column.table_oid, sequence.build_last_used_sql(column, limits))
            for sequence in sequences
            for column in self._columns[sequence.oid]
            if column.indexed == indexed
        ]
        return polling.build_queries(connection, numbers)

    def _list_columns(self, sequence: _Sequence) -> list[_SequenceColumn]:
        """Return the columns that store a sequence's plain numbers, with each partition and inheriting table apart.

        If one of those has another reader, which may be a superuser, all are read through their parent.
        """
        columns = []
        for column in (each for each in sequence.columns if each.most is not None):
            descendants = list(self._children.get(column.table_oid, ()))
            for _, oid, *_ in descendants:
                descendants += self._children.get(oid, ())
            if any(self._readers.get(oid) != self._readers.get(column.table_oid) for _, oid, *_ in descendants):
                columns.append(column)
                continue
            columns.append(replace(column, is_alone=True))
            columns += (
                replace(column, table=(schema, name), table_oid=oid, is_alone=True)
                for _, oid, schema, name, is_partitioned, _ in descendants
                if not is_partitioned
            )
        return list(dict.fromkeys(columns))


def _build_position_queries(connection: Connection, sequences: Sequence[_Sequence]) -> list[polling.NumberQuery[int]]:
    """Superuser rights would be unsafe, because the host may have replaced a sequence with a view."""
    return polling.build_queries(connection, [(each.oid, each.oid, each.position()) for each in sequences])


def _read_position(connection: Connection, sequence: _Sequence) -> int | None:
    """Return the last number that a sequence has issued. It is read with its owner's rights, if that is possible."""
    queries = _build_position_queries(connection, [sequence])
    return (dict(polling.read_numbers(connection, queries)) or _read_last_values(connection, [sequence]))[sequence.oid]


def _read_last_values(connection: Connection, sequences: Sequence[_Sequence]) -> dict[int, int | None]:
    """Return the last value of each sequence, or None if it has issued no number since its start or restart."""
    oids = [sequence.oid for sequence in sequences]
    values = connection.execute(_LAST_VALUES, (oids,), prepare=True).fetchall()[0][0]
    return dict(zip(oids, values, strict=True))


def _read_reported_positions(connection: Connection) -> dict[str, list[int]]:
    """Return the positions that the peer has reported, by the sequence's label, with the newest last."""
    reported: dict[str, list[int]] = {}
    for name, value in connection.execute(_REPORTED, prepare=True).fetchall():
        reported.setdefault(name, []).append(value)
    return reported


def _shared_sequences(rows: Sequence[TupleRow], scope: Scope) -> Iterator[_Sequence]:
    local = {(entry.schema, entry.table) for entry in scope.tables if entry.kind == "local"}
    own = {(entry.schema, entry.table, name) for entry in scope.tables for name in entry.local}
    whole = {(entry.schema, entry.table) for entry in scope.shared() if not entry.rows and not entry.columns}
    declared = {name for entry in scope.shared() for name in entry.sequences}
    fed: dict[TupleRow, list[_SequenceColumn]] = defaultdict(list)
    for *sequence, schema, table, column, maximum, indexed, table_oid, _rights in rows:
        columns = fed[tuple(sequence)]
        if column:
            columns.append(_SequenceColumn((schema, table), column, maximum and int(maximum), indexed, table_oid))
    for (oid, schema, name, start, step, least, maximum, cycles), columns in fed.items():
        by_model = not declared.isdisjoint((name, f"{schema}.{name}"))
        if columns and not by_model and all(col.table in local or (*col.table, col.name) in own for col in columns):
            continue
        fits = [column.most for column in columns if column.most is not None]
        known = bool(columns) and not by_model
        yield _Sequence(
            oid,
            (schema, name),
            SequenceNumbering(
                start,
                step,
                max([least, *(-limit - 1 for limit in fits)]),
                min([maximum, *fits]),
                cycles,
                visible=known and not cycles and all(column.most is not None and column.indexed for column in columns),
                all_shared=known and all(column.table in whole for column in columns),
            ),
            tuple(columns),
        )
