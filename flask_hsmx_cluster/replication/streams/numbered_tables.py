"""Reads the last numbers that the tables have taken from their sequences."""

from collections import defaultdict
from collections.abc import Collection, Sequence
from dataclasses import replace
from typing import Final

from psycopg import sql
from psycopg.rows import TupleRow

from ..postgres import owner_rights, polling
from ..postgres.connections import Connection
from .sequence_catalog import SequenceColumn, SequenceDefinition
from .sequence_numbering import MAX_GAP, SequenceNumbering

#: Numbers in use are followed to a gap with at most this many queries. After that, all in the column count.
_MAX_GAP_QUERIES = 50
#: The limits of such a query are settings, because each distinct query stays prepared for the session.
_SET_LIMITS: Final = b"SELECT set_config('hsmx_cluster.least', %s, true), set_config('hsmx_cluster.most', %s, true)"
_LIMITS: Final = (
    sql.SQL("current_setting('hsmx_cluster.least')::int8"),
    sql.SQL("current_setting('hsmx_cluster.most')::int8"),
)


class NumberedTables:
    """Reads the numbers that are in use, with the table owners' rights.

    Superuser rights would be unsafe, because the planner evaluates the host's index expressions. Each partition and
    each inheriting table is read alone. A query of their parent would be planned again when any of them is analysed.

    :param children: as in :class:`.SequenceCatalog`.
    """

    def __init__(
        self, connection: Connection, sequences: Sequence[SequenceDefinition], children: Sequence[TupleRow]
    ) -> None:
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

    def read_last_drawn(self, connection: Connection, sequence: SequenceDefinition, last: int, highest: int) -> int:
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
        self,
        connection: Connection,
        sequences: Sequence[SequenceDefinition],
        indexed: bool,
        limits: Sequence[sql.SQL] = (),
    ) -> list[polling.NumberQuery[int]]:
        numbers = [
            (sequence.oid, column.table_oid, _build_last_used_sql(sequence.numbering, column, limits))
            for sequence in sequences
            for column in self._columns[sequence.oid]
            if column.indexed == indexed
        ]
        return polling.build_queries(connection, numbers)

    def _list_columns(self, sequence: SequenceDefinition) -> list[SequenceColumn]:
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


def _build_last_used_sql(
    numbering: SequenceNumbering, column: SequenceColumn, limits: Sequence[sql.SQL]
) -> sql.Composed:
    """Return SQL for the last number of a sequence that a column contains.

    A value equal to the sequence's limit is ignored, because the host may use it as a sentinel.
    """
    return sql.SQL("(SELECT {0}({1})::int8 FROM {2} WHERE {1} BETWEEN {3} AND {4} AND {1} <> {5})").format(
        sql.SQL("max" if numbering.step > 0 else "min"),
        sql.Identifier(column.name),
        sql.SQL("ONLY {}" if column.is_alone else "{}").format(sql.Identifier(*column.table)),
        *(limits or (numbering.least, numbering.most)),
        numbering.end,
    )
