"""Counts the rows of the shared tables, which an operator compares before a gateway joins."""

from __future__ import annotations

import time
from typing import Final

from psycopg import sql

from . import table_checks
from .catalog import Relation, SharedTable
from .connections import Connection
from .scope import Scope

#: A larger table is estimated, bytes.
MAX_COUNTED_BYTES = 32 * 1024 * 1024
#: Tables that are left after this time are estimated, s.
COUNT_TIMEOUT_S = 3.0

_STATISTICS: Final = """
SELECT pg_relation_size(oid), greatest(reltuples::int8, pg_stat_get_live_tuples(oid)) FROM pg_class WHERE oid = %s::oid
"""


def count_rows(connection: Connection, scope: Scope) -> dict[str, int]:
    """Return the number of rows in each shared table that exists. Its local rows count too."""
    deadline = time.monotonic() + COUNT_TIMEOUT_S
    tables = table_checks.tables_of(connection, table_checks.present_scope(connection, scope))
    return {
        f"{table.schema}.{table.name}": sum(
            _count(connection, table, relation, deadline) for relation in table.relations if not relation.partitioned
        )
        for table in tables
    }


def _count(connection: Connection, table: SharedTable, relation: Relation, deadline: float) -> int:
    size, estimate = connection.execute(_STATISTICS, (relation.oid,)).fetchall()[0]
    if size == 0:
        return 0
    if size > MAX_COUNTED_BYTES or time.monotonic() > deadline:
        return int(estimate)
    # Planning a SELECT would run the host's functions in index expressions, as superuser. COPY is not planned.
    columns = sql.SQL("({})").format(sql.Identifier(table.columns[0])) if table.columns else sql.SQL("")
    return connection.execute(sql.SQL("COPY {} {} TO '/dev/null'").format(relation.identifier, columns)).rowcount
