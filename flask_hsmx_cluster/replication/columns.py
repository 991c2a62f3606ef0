"""Columns of the host's tables, and what their types mean for copying and comparing values."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final

from psycopg import sql

from .database import Connection

_COLUMNS: Final = b"""
SELECT attrelid, atttypid, attname::text, format_type(atttypid, atttypmod), attnotnull,
       atthasdef OR attidentity <> '', attgenerated <> '', attidentity = 'a'
FROM pg_attribute WHERE attrelid = ANY(%s::oid[]) AND attnum > 0 AND NOT attisdropped ORDER BY attrelid, attnum
"""
#: A type consists of parts: a domain's base type, an array's elements, a composite type's fields.
_TYPES: Final = b"""
WITH RECURSIVE part (whole, oid, itself) AS (
    SELECT oid, oid, true FROM unnest(%s::oid[]) AS oid
    UNION
    SELECT whole, within.oid, itself AND t.typtype = 'd' FROM part JOIN pg_type t USING (oid), LATERAL (
        SELECT t.typbasetype WHERE t.typtype = 'd'
        UNION ALL SELECT t.typelem WHERE t.typsubscript = 'array_subscript_handler'::regproc
        UNION ALL SELECT atttypid FROM pg_attribute WHERE attrelid = t.typrelid AND attnum > 0 AND NOT attisdropped
    ) AS within (oid))
SELECT whole,
    min(format_type(t.oid, -1)) FILTER (WHERE itself AND t.typtype <> 'd'),
    bool_or(itself AND t.typtype = 'd'),
    coalesce(min((SELECT n.nspname::text FROM pg_operator o JOIN pg_namespace n ON n.oid = o.oprnamespace
                  WHERE itself AND t.typtype = 'b' AND (o.oprname, o.oprleft, o.oprright) = ('=', t.oid, t.oid)
                      AND o.oprnamespace = t.typnamespace)), 'pg_catalog'),
    bool_and(t.typnamespace = 'pg_catalog'::regnamespace AND t.typsend <> 0 AND t.typname !~ '^reg'),
    bool_or(t.oid = 'oid'::regtype),
    array_remove(array_agg(DISTINCT e.enumlabel::text), NULL),
    coalesce(array_agg(DISTINCT format_type(t.oid, -1)) FILTER (
        WHERE t.typtype = 'b' AND t.typsubscript <> 'array_subscript_handler'::regproc AND NOT EXISTS (
            SELECT FROM pg_opclass c JOIN pg_am m ON m.oid = c.opcmethod
            WHERE c.opcdefault AND m.amname IN ('btree', 'hash') AND (c.opcintype = t.oid OR c.opcintype IN (
                SELECT casttarget FROM pg_cast WHERE castsource = t.oid AND castmethod = 'b' AND castcontext = 'i')))
    ), '{}')
FROM part JOIN pg_type t USING (oid) LEFT JOIN pg_enum e ON e.enumtypid = t.oid GROUP BY whole
"""


@dataclass(frozen=True)
class Type:
    """A column's type.

    :param base: its name in SQL, without a length; of a domain, that of the base type.
    :param operators: the schema of its comparison operators. An extension has its own.
    :param portable: it is built in, and its binary form means the same on every server. That of ``regclass`` does not.
    :param holds_oids: its values may name large objects.
    :param labels: of the enums in it.
    :param without_equality: the types in it whose values PostgreSQL cannot compare, such as ``json``.
    """

    base: str
    domain: bool
    operators: str
    portable: bool
    holds_oids: bool
    labels: tuple[str, ...]
    without_equality: tuple[str, ...]

    def operator(self, sign: str) -> sql.Composed:
        """Return SQL for a comparison operator. The cluster's sessions have no schema of the host's in their path."""
        return sql.SQL("OPERATOR({}.{})").format(sql.Identifier(self.operators), sql.SQL(sign))

    def cast(self, value: sql.Composable) -> sql.Composed:
        """Return SQL for a value of the base type."""
        return sql.SQL("({})::{}").format(value, sql.SQL(self.base))

    def operand(self, value: sql.Composable) -> sql.Composable:
        """Return SQL for a value that the operators accept: a domain over an enum has none of its own."""
        return self.cast(value) if self.domain else value


@dataclass(frozen=True)
class Column:
    """One column.

    :param declared: its type as PostgreSQL writes it, with its length.
    :param required: it is ``NOT NULL``.
    :param filled: it has a default.
    :param generated: each gateway computes it.
    :param fixed: it is ``GENERATED ALWAYS AS IDENTITY``, so that no UPDATE can set it.
    """

    type: Type
    name: str
    declared: str
    required: bool
    filled: bool
    generated: bool
    fixed: bool


def read_columns(connection: Connection, tables: Sequence[int]) -> dict[int, dict[str, Column]]:
    """Return the columns of tables by the table's oid and their name. The search path must be ``pg_catalog``."""
    rows = connection.execute(_COLUMNS, (list(tables),)).fetchall()
    types = {
        oid: Type(base, domain, operators, portable, oids, tuple(labels), tuple(incomparable))
        for oid, base, domain, operators, portable, oids, labels, incomparable
        in connection.execute(_TYPES, (list({row[1] for row in rows}),))
    }  # fmt: skip
    found: dict[int, dict[str, Column]] = defaultdict(dict)
    for table, type_oid, name, *facts in rows:
        found[table][name] = Column(types[type_oid], name, *facts)
    return found
