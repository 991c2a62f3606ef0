"""Reads the last numbers that the tables have taken from their sequences.

A new active gateway moves each sequence past them (:mod:`.sequences`). But not every number in a column was *drawn*
from its sequence. An import may have brought its own, far ahead, and a sequence that followed those could run out::

    1 2 3 ... 870 ... 912             a gap of more than MAX_GAP             9000001 9000002
              |       |                                                              |
              |       the last drawn number                                          the last used number
              the position that the peer has last reported

"Last" means in the direction in which the sequence counts, which may be downwards.
"""

from collections import defaultdict
from collections.abc import Collection, Sequence
from dataclasses import replace
from typing import Final

from psycopg import sql

from ..postgres import owner_rights, polling
from ..postgres.connections import Connection
from .sequence_catalog import ChildTable, SequenceColumn, SequenceDefinition
from .sequence_numbering import MAX_GAP, SequenceNumbering

#: The search for a gap ends after this many queries. All used numbers then count as drawn.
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
    """

    def __init__(
        self, connection: Connection, sequences: Sequence[SequenceDefinition], children: Sequence[ChildTable]
    ) -> None:
        self._children: dict[int, list[ChildTable]] = defaultdict(list)  # by the parent's oid
        for child in children:
            self._children[child.parent_oid].append(child)
        related = {oid for child in children for oid in (child.parent_oid, child.oid)}
        by_role = owner_rights.group_by_reading_role(connection, related)
        self._reading_roles = {oid: role for role, oids in by_role.items() for oid in oids}
        self._columns = {sequence.oid: self._list_columns(sequence) for sequence in sequences}
        self._indexed = self._build_queries(connection, sequences, indexed=True)
        # Each of these reads whole tables, so it must not run for the sake of another sequence.
        self._unindexed = [
            query
            for sequence in sequences
            if not all(column.indexed for column in self._columns[sequence.oid])
            for query in self._build_queries(connection, [sequence], indexed=False)
        ]
        self._limited: dict[int, list[polling.NumberQuery[int]]] = {}  # by sequence: its queries within _LIMITS

    def read_last_used(self, connection: Connection, unreported: Collection[int]) -> dict[int, list[int]]:
        """Return each column's last used number, by the oid of its sequence.

        :param unreported: the sequences whose position the peer has not reported. Only for these is a column read that
            has no index.
        """
        queries = [*self._indexed, *polling.select_queries(self._unindexed, unreported)]
        used: dict[int, list[int]] = defaultdict(list)
        for oid, number in polling.read_numbers(connection, queries):
            if number is not None:
                used[oid].append(number)
        return used

    def read_last_drawn(self, connection: Connection, sequence: SequenceDefinition, start: int, last_used: int) -> int:
        """Return the last number before the first gap after ``start``, or ``last_used`` if there is no gap.

        Each query finds the last number within ``MAX_GAP`` of the one before. Only indexed columns are read.
        """
        numbering = sequence.numbering
        if sequence.oid not in self._limited:
            self._limited[sequence.oid] = self._build_queries(connection, [sequence], indexed=True, limits=_LIMITS)
        drawn = start
        for _ in range(_MAX_GAP_QUERIES):
            if not numbering.is_beyond_gap(last_used, drawn):  # no gap fits between the two
                break
            least, most = sorted((drawn, drawn + MAX_GAP * numbering.step))
            connection.execute(_SET_LIMITS, [str(least), str(most)])
            found = polling.read_numbers(connection, self._limited[sequence.oid])
            further = numbering.follow(drawn, (number for _, number in found if number is not None))
            if further == drawn:  # the gap begins here
                return drawn
            drawn = further
        return last_used

    def _build_queries(
        self,
        connection: Connection,
        sequences: Sequence[SequenceDefinition],
        indexed: bool,
        limits: Sequence[sql.SQL] = (),
    ) -> list[polling.NumberQuery[int]]:
        numbers = [
            polling.WantedNumber(
                sequence.oid, column.table_oid, _build_last_used_sql(sequence.numbering, column, limits)
            )
            for sequence in sequences
            for column in self._columns[sequence.oid]
            if column.indexed == indexed
        ]
        return polling.build_queries(connection, numbers)

    def _list_columns(self, sequence: SequenceDefinition) -> list[SequenceColumn]:
        """Return the columns that store a sequence's plain numbers, with each partition and inheriting table apart.

        If one of those is read by another role, which may be a superuser, all are read through their parent.
        """
        columns = []
        for column in sequence.columns:
            if column.most is None:  # it stores a derived value
                continue
            descendants = self._list_descendants(column.table_oid)
            role = self._reading_roles.get(column.table_oid)
            if any(self._reading_roles.get(each.oid) != role for each in descendants):
                columns.append(column)
                continue
            columns.append(replace(column, is_alone=True))
            columns += (
                replace(column, table=(each.schema, each.name), table_oid=each.oid, is_alone=True)
                for each in descendants
                if not each.is_partitioned  # that one has no rows of its own
            )
        return list(dict.fromkeys(columns))

    def _list_descendants(self, oid: int) -> list[ChildTable]:
        descendants = list(self._children.get(oid, ()))
        for each in descendants:  # the list grows by each one's children
            descendants += self._children.get(each.oid, ())
        return descendants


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
