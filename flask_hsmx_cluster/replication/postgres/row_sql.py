"""Builds the SQL that selects and compares a shared table's rows, for the copy, the resync and the comparison.

Queries and temporary tables alias the host's columns as ``c0``, ``c1`` and so on, to avoid name collisions.
"""

from collections.abc import Iterable, Sequence

from psycopg import sql

from .catalog import SharedTable

#: Values of a table's key, as text.
Key = tuple[str, ...]
#: SQL for some values of one row.
Fields = Sequence[sql.Composable]


class SharedRowsSql:
    """Builds SQL for the shared rows of one table.

    :param table: the table as the publisher has it.
    :param here: the table as the subscriber has it, if the rows are read there. Mirrored columns are then swapped back.
    """

    def __init__(self, table: SharedTable, here: SharedTable | None = None) -> None:
        self.table = table
        self._stored = here or table
        self.here = here
        self._aliases = {name: f"c{place}" for place, name in enumerate((*table.columns, *self._stored.local))}
        self._types = [table.every[name].type for name in table.key]

    @property
    def condition(self) -> sql.SQL:
        """SQL that is true for the shared rows."""
        return sql.SQL(f"({self.table.rows or 'true'})")

    @property
    def source(self) -> sql.Composed:
        """A subquery of the shared rows and columns. The peer may read no other columns."""
        return sql.SQL("({})").format(self.select(self.table.columns))

    def select(self, columns: Sequence[str]) -> sql.Composed:
        """Return a query for these columns of the shared rows.

        The query ends in a WHERE clause, and aliases the table as ``t``.
        """
        return sql.SQL("SELECT {} FROM {} AS t WHERE {}").format(
            self.renamed(self.stored("t", columns), columns), self._stored.only, self.condition
        )

    def stored(self, alias: str, columns: Iterable[str]) -> Fields:
        """Return SQL for columns under their real names in the table."""
        return [sql.Identifier(alias, self.table.swapped(name) if self.here else name) for name in columns]

    def fields(self, alias: str, columns: Iterable[str] | None = None) -> Fields:
        """Return SQL references to columns of a subquery or a temporary table. The default is all shared columns."""
        names = self.table.columns if columns is None else columns
        return [sql.Identifier(*filter(None, (alias, self._aliases[name]))) for name in names]

    def aliases(self, columns: Iterable[str]) -> list[str]:
        """Return the names that columns have in a query or a temporary table."""
        return [self._aliases[name] for name in columns]

    def key(self, alias: str) -> Fields:
        """Return SQL references to the key columns of a subquery or a temporary table."""
        return self.fields(alias, self.table.key)

    def renamed(self, values: Fields, columns: Iterable[str]) -> sql.Composed:
        """Return a select list in which each value is named with the alias of its column."""
        return join_with_commas(
            sql.SQL("{} AS {}").format(*pair) for pair in zip(values, self.fields("", columns), strict=True)
        )

    def parsed(self, texts: Iterable[sql.Composable]) -> Fields:
        """Return SQL that converts the text values of a key to the columns' types."""
        return [kind.cast(text) for kind, text in zip(self._types, texts, strict=True)]

    def keys(self, arrays: Iterable[str | list[str]]) -> sql.Composed:
        """Return a subquery of keys. ``arrays`` has the text values of each key column."""
        return sql.SQL("(SELECT {} FROM unnest({}) AS given ({}))").format(
            self.renamed(self.parsed(self.key("given")), self.table.key),
            join_with_commas(sql.SQL("{}::text[]").format(array) for array in arrays),
            join_with_commas(self.key("")),
        )

    def same(self, first: Fields, other: Fields) -> sql.Composed:
        """Return the condition that two keys are equal."""
        return sql.SQL(" AND ").join(self._compare_key_columns(first, "=", other))

    def ordered(self, first: Fields, sign: str, other: Fields) -> sql.Composable:
        """Return an SQL condition that compares two keys with ``>`` or ``<=``, and can use the key's index."""
        if len({kind.operators for kind in self._types}) == 1:
            left, right = (
                join_with_commas(kind.operand(value) for kind, value in zip(self._types, key, strict=True))
                for key in (first, other)
            )
            return sql.SQL("({}) {} ({})").format(left, self._types[0].operator(sign), right)
        # A row comparison can use operators from only one schema, so the columns are compared one by one.
        condition = self._compare_key_columns(first, sign, other)[-1]
        steps = zip(
            self._compare_key_columns(first, f"{sign[0]}=", other),
            self._compare_key_columns(first, sign[0], other),
            strict=True,
        )
        for loose, strict in reversed(list(steps)[:-1]):
            condition = sql.SQL("({} AND ({} OR {}))").format(loose, strict, condition)
        return condition

    def _compare_key_columns(self, first: Fields, sign: str, other: Fields) -> list[sql.Composed]:
        return [
            sql.SQL("{} {} {}").format(kind.operand(left), kind.operator(sign), kind.operand(right))
            for kind, left, right in zip(self._types, first, other, strict=True)
        ]


def join_with_commas(parts: Iterable[sql.Composable]) -> sql.Composed:
    """Join SQL fragments with commas."""
    return sql.SQL(", ").join(parts)


def join_identifiers(names: Iterable[str]) -> sql.Composed:
    """Return names, quoted and separated by commas."""
    return join_with_commas(map(sql.Identifier, names))


def build_value_as_text_sql(value: sql.Composable) -> sql.Composed:
    """Return SQL that formats a value as text the way replication does.

    A plain cast gives other text for some types.
    """
    template = 'CASE pg_catalog.num_nulls({0}) WHEN 0 THEN pg_catalog.concat({0}) COLLATE "default" END'
    return sql.SQL(template).format(value)


def build_row_text_sql(values: Fields) -> sql.Composed:
    """Return SQL that combines values into one text, so that values of any type can be compared."""
    return sql.SQL("ROW({})::text").format(join_with_commas(values))


def build_json_object_sql(columns: Sequence[str], values: Fields) -> sql.Composed:
    """Return SQL for a row as the quarantine stores it."""
    return sql.SQL("jsonb_object({}::text[], ARRAY[{}]::text[])").format(
        list(columns), join_with_commas(map(build_value_as_text_sql, values))
    )
