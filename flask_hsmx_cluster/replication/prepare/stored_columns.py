"""Reads the columns of tables that have no model, for the coverage report."""

import json
from collections.abc import Sequence
from typing import Final

from ..api import StoredColumn
from ..postgres import search_path
from ..postgres.connections import Connection

#: The most bytes of one reply. A pattern may match thousands of tables.
MAX_BYTES: Final = 600_000
_COLUMNS: Final = b"""
SELECT attname::text, format_type(atttypid, atttypmod),
    EXISTS (SELECT FROM pg_constraint WHERE conrelid = c.oid AND contype = 'p' AND attnum = ANY (conkey)),
    attgenerated <> '', attidentity <> '' OR coalesce(pg_get_expr(adbin, adrelid) ~ '^nextval', false)
FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace JOIN pg_attribute ON attrelid = c.oid
    LEFT JOIN pg_attrdef ON (adrelid, adnum) = (attrelid, attnum)
WHERE nspname = %s AND relname = %s AND attnum > 0 AND NOT attisdropped ORDER BY attnum
"""


def read_columns(connection: Connection, tables: Sequence[tuple[str, str]]) -> dict[str, list[StoredColumn]]:
    """Return the columns of the first tables, by their declared names."""
    places = search_path.resolve_table_names(connection, tables)
    found = {}
    size = 0
    for table in tables:
        columns = [
            StoredColumn(name=name, type=kind, is_key=is_key, is_computed=is_computed, uses_sequence=uses_sequence)
            for name, kind, is_key, is_computed, uses_sequence in connection.execute(_COLUMNS, places[table])
        ]
        size += len(json.dumps([table, columns]))
        if size > MAX_BYTES:
            break
        if columns:
            found[".".join(table)] = columns
    return found
