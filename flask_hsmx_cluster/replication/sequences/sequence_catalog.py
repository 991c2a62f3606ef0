"""Finds the sequences of shared tables in PostgreSQL's catalog, with the columns that take their numbers."""

import contextlib
from collections import defaultdict
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from decimal import Decimal
from functools import cached_property
from typing import Final, NamedTuple

from psycopg.rows import TupleRow

from ...errors import Values
from ..postgres.catalog import Name
from ..postgres.connections import Connection
from ..postgres.names import SCHEMA
from ..scope.scope import Scope, TableScope
from .sequence_numbering import SequenceNumbering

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
#: Selects the fields of each :class:`ChildTable`.
_CHILDREN: Final = b"""
SELECT inhparent, c.oid, nspname::text, relname::text, relkind = 'p',
    concat(relowner, relacl, nspacl, relrowsecurity, relforcerowsecurity)
FROM pg_inherits JOIN pg_class c ON c.oid = inhrelid JOIN pg_namespace n ON n.oid = relnamespace
WHERE relkind IN ('r', 'p', 'f') AND relpersistence <> 't' ORDER BY 2, 1
"""
#: What these two queries read. A change of a sequence's owning column also rewrites its row in ``pg_sequence``.
CATALOGS: Final = (
    *("pg_sequence", "pg_class", "pg_namespace", "pg_attribute"),
    *("pg_attrdef", "pg_index", "pg_inherits", "pg_cast"),
)


class ChildTable(NamedTuple):
    """A partition, or a table that inherits from another.

    :param privileges: a text that changes when the table's owner or privileges do.
    """

    parent_oid: int
    oid: int
    schema: str
    name: str
    is_partitioned: bool
    privileges: str


@dataclass(frozen=True)
class SequenceColumn:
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
class SequenceDefinition:
    """A sequence that is used by shared tables."""

    oid: int
    name: Name
    numbering: SequenceNumbering
    columns: tuple[SequenceColumn, ...]

    @cached_property
    def label(self) -> str:
        return ".".join(self.name)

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


@dataclass(frozen=True)
class SequenceCatalog:
    """What the catalog says about sequences. Two are equal if no definition or privilege has changed."""

    rows: Sequence[TupleRow]
    children: Sequence[ChildTable]

    @classmethod
    def read(cls, connection: Connection) -> SequenceCatalog:
        rows = connection.execute(_ALL, (SCHEMA,), prepare=True).fetchall()
        return cls(rows, [ChildTable(*row) for row in connection.execute(_CHILDREN)])

    def list_shared(self, scope: Scope) -> list[SequenceDefinition]:
        """Return the sequences, except those that only local tables and columns use."""
        return list(_shared_sequences(self.rows, scope))


def _shared_sequences(rows: Sequence[TupleRow], scope: Scope) -> Iterator[SequenceDefinition]:
    local = {(entry.schema, entry.table) for entry in scope.tables if entry.kind == "local"}
    own = {(entry.schema, entry.table, name) for entry in scope.tables for name in entry.local}
    unfiltered = {(entry.schema, entry.table): entry.columns for entry in scope.shared() if not entry.rows}
    declared = {name for entry in scope.shared() for name in entry.sequences}
    models: dict[str, set[Name]] = defaultdict(set)
    for entry in scope.tables:
        for name in entry.sequences:
            models[name].add((entry.schema, entry.table))
    fed: dict[TupleRow, list[SequenceColumn]] = defaultdict(list)
    for *sequence, schema, table, column, maximum, indexed, table_oid, _rights in rows:
        columns = fed[tuple(sequence)]
        if column:
            columns.append(SequenceColumn((schema, table), column, maximum and int(maximum), indexed, table_oid))
    for (oid, schema, name, start, step, least, maximum, cycles), columns in fed.items():
        by_model = not declared.isdisjoint((name, f"{schema}.{name}"))
        if columns and not by_model and all(col.table in local or (*col.table, col.name) in own for col in columns):
            continue
        fits = [column.most for column in columns if column.most is not None]
        known = bool(columns) and not by_model
        # A model that names the sequence is taken to use it for the column that the catalog has.
        users_are_known = bool(columns) and models[name] | models[f"{schema}.{name}"] <= {col.table for col in columns}
        shared = (col.table in unfiltered and col.name in (unfiltered[col.table] or (col.name,)) for col in columns)
        yield SequenceDefinition(
            oid,
            (schema, name),
            SequenceNumbering(
                start,
                step,
                max([least, *(-limit - 1 for limit in fits)]),
                min([maximum, *fits]),
                cycles,
                visible=known and not cycles and all(column.most is not None and column.indexed for column in columns),
                all_shared=users_are_known and all(shared),
            ),
            tuple(columns),
        )
