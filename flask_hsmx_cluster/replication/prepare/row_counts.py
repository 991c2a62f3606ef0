"""Counts the rows of the host's tables, without running its code as superuser.

The counts show what a join would replace, and whether a restored database has lost its rows.
:mod:`..postgres.owner_rights` says why even a SELECT can run the host's code.
"""

import time
from collections.abc import Iterable
from typing import Final

from psycopg import sql

from ..postgres import polling
from ..postgres.catalog import Relation, SharedTable
from ..postgres.connections import Connection, fetch_first_value
from ..scope.scope import Scope
from . import table_checks

#: The row count of a table larger than this many bytes is estimated instead of counted.
MAX_COUNTED_BYTES = 32 * 1024 * 1024
#: Time limit for exact counting, in seconds. The row counts of the remaining tables are estimated.
COUNT_TIMEOUT_S = 3.0

_STATISTICS: Final = """
SELECT pg_relation_size(oid), greatest(reltuples::int8, pg_stat_get_live_tuples(oid)) FROM pg_class WHERE oid = %s::oid
"""
_EXISTING: Final = b"""
SELECT name, relation::oid FROM unnest(%s::text[]) AS name, to_regclass(name) AS relation WHERE relation IS NOT NULL
"""
_HAS_PAGES: Final = """
SELECT coalesce((SELECT sum(pg_relation_size(relid)) FROM pg_partition_tree(oid)), pg_relation_size(oid)) > 0
FROM pg_class WHERE oid = %s::oid
"""


def count_rows(connection: Connection, scope: Scope) -> dict[str, int]:
    """Return the number of rows in each shared table that exists. Its local rows count too."""
    deadline = time.monotonic() + COUNT_TIMEOUT_S
    tables = table_checks.describe_existing_shared_tables(
        connection, table_checks.restrict_scope_to_existing_tables(connection, scope)
    )
    return {
        f"{table.schema}.{table.name}": sum(
            _count_table_rows(connection, table, relation, deadline)
            for relation in table.relations
            if not relation.partitioned
        )
        for table in tables
    }


def find_nonempty_tables(connection: Connection, names: Iterable[str]) -> tuple[str, ...]:
    """Return the quoted names of non-empty tables. A table that its owner cannot read is judged by its size."""
    tables = connection.execute(_EXISTING, (list(names),)).fetchall()
    tests = [polling.WantedNumber(name, oid, sql.SQL(f"(SELECT 1 FROM {name} LIMIT 1)")) for name, oid in tables]
    found = dict(polling.read_numbers(connection, polling.build_queries(connection, tests)))
    return tuple(
        name
        for name, oid in tables
        if (found[name] if name in found else fetch_first_value(connection, _HAS_PAGES, oid))
    )


def _count_table_rows(connection: Connection, table: SharedTable, relation: Relation, deadline: float) -> int:
    size, estimate = connection.execute(_STATISTICS, (relation.oid,)).fetchall()[0]
    if size == 0:
        return 0
    if size > MAX_COUNTED_BYTES or time.monotonic() > deadline:
        return int(estimate)
    # COPY is used because it is not planned. Planning a SELECT would run the host's index functions as superuser.
    columns = sql.SQL("({})").format(sql.Identifier(table.columns[0])) if table.columns else sql.SQL("")
    return connection.execute(sql.SQL("COPY {} {} TO '/dev/null'").format(relation.identifier, columns)).rowcount
