"""Loads rows by COPY without running the host's code as superuser.

COPY FROM STDIN cannot run in a function, and so not with :mod:`.owner_rights`. A table in which storing a row runs none
of the host's code is loaded directly. Any other table is filled by its owner from a temporary one.
"""

from collections.abc import Iterable, Sequence
from typing import Final

from psycopg import sql
from psycopg.abc import Buffer

from ..scope.scope import digest
from .connections import Connection, fetch_first_value
from .owner_rights import TableOwnerSession
from .row_sql import join_identifiers, join_with_commas

#: The input for COPY: either raw blocks in COPY's format, or rows as tuples.
Data = Iterable[Buffer | tuple[object, ...]]
#: Objects with a lower oid are built in.
_FIRST_USER_OID: Final = 16384
#: The node types of a parsed expression that either call no function, or name their function in ``funcid``.
_SIMPLE_NODES: Final = "VAR|CONST|FUNCEXPR|OPEXPR|SCALARARRAYOPEXPR|BOOLEXPR|NULLTEST|RELABELTYPE|SQLVALUEFUNCTION"
#: Tests whether storing these columns runs only built-in code that does not use the caller's rights.
#: A partitioned table never qualifies, because the lock does not keep a partition from being attached.
_IS_PLAIN: Final = rf"""
SELECT relkind = 'r' AND NOT relispartition
    AND NOT EXISTS (SELECT FROM pg_trigger WHERE tgrelid = c.oid AND tgenabled IN ('A', 'R'))
    AND NOT EXISTS (
        SELECT FROM pg_attribute JOIN pg_type t ON t.oid = atttypid LEFT JOIN pg_type element ON element.oid = t.typelem
        WHERE attrelid = c.oid AND t.oid >= {_FIRST_USER_OID}
            AND (t.typtype NOT IN ('b', 'e') OR element.typtype NOT IN ('b', 'e')))
    AND NOT EXISTS (
        SELECT FROM pg_index JOIN pg_opclass o ON o.oid = ANY (indclass::oid[])
        WHERE indrelid = c.oid AND o.oid >= {_FIRST_USER_OID} AND EXISTS (
            SELECT FROM pg_amproc JOIN pg_proc p ON p.oid = amproc JOIN pg_language l ON l.oid = prolang
            WHERE amprocfamily = opcfamily AND lanname NOT IN ('c', 'internal')))
    AND NOT EXISTS (
        SELECT FROM (
            SELECT conbin::text FROM pg_constraint WHERE conrelid = c.oid
            UNION ALL SELECT concat(indexprs, indpred) FROM pg_index WHERE indrelid = c.oid
            UNION ALL SELECT adbin::text FROM pg_attrdef JOIN pg_attribute ON (attrelid, attnum) = (adrelid, adnum)
            WHERE adrelid = c.oid AND attname <> ALL (%s::name[])) AS expression (tree)
        WHERE tree ~ '\{{(?!({_SIMPLE_NODES})\M)' OR EXISTS (
            SELECT FROM regexp_matches(tree, 'funcid (\d+)', 'g') AS called
            LEFT JOIN pg_proc p ON p.oid = called[1]::oid
            WHERE (p.proleakproof AND p.oid < {_FIRST_USER_OID}) IS NOT TRUE AND called[1] <> '0'))
FROM pg_class c WHERE oid = %s::regclass
"""
_IS_OURS: Final = "SELECT pg_get_userbyid(relowner) = current_user FROM pg_class WHERE oid = to_regclass(%s)"


def load_rows(
    owner: TableOwnerSession, table: sql.Identifier, columns: Sequence[str], data: Data, *, binary: bool = False
) -> int:
    """Add rows to a table, and return their number. The session must be in the replica role.

    :param binary: whether the data is in COPY's binary format. The columns must then have built-in types.
    """
    connection = owner.connection
    names = join_identifiers(columns)
    # The lock keeps the table unchanged after the check.
    connection.execute(sql.SQL("LOCK ONLY {} IN ROW EXCLUSIVE MODE").format(table))
    if _runs_only_builtin_code(connection, table, columns):
        return _copy(connection, table, columns, data, binary)

    name = digest([table.as_string(connection), *columns])
    typed = _create_staging_table(connection, f"hsmx_typed_{name}", sql.SQL("SELECT {} FROM {}").format(names, table))
    if _runs_only_builtin_code(connection, typed, columns):
        staging = typed
        rows = sql.SQL("TABLE {}").format(typed)
    else:  # a row literal is parsed as COPY would do it, whatever casts the host has defined
        texts = join_with_commas(sql.SQL("NULL::text AS {}").format(sql.Identifier(column)) for column in columns)
        staging = _create_staging_table(connection, f"hsmx_text_{name}", sql.SQL("SELECT {}").format(texts))
        parsed = "SELECT (parsed).* FROM (SELECT ROW({})::pg_catalog.text::{} AS parsed FROM {} OFFSET 0) AS t"
        rows = sql.SQL(parsed).format(names, typed, staging)
    _copy(connection, staging, columns, data, binary)
    count = owner.execute(sql.SQL("INSERT INTO {} ({}) OVERRIDING SYSTEM VALUE {}").format(table, names, rows))
    connection.execute(sql.SQL("TRUNCATE {}").format(staging))
    return count


def _create_staging_table(connection: Connection, name: str, shape: sql.Composed) -> sql.Identifier:
    """Return an empty temporary table with the columns of a query.

    The table is reused, because each dropped table would hold its locks until the transaction ends.
    """
    table = sql.Identifier("pg_temp", name)
    if not fetch_first_value(connection, _IS_OURS, f"pg_temp.{name}"):
        connection.execute(sql.SQL("CREATE TEMP TABLE {} ON COMMIT DROP AS {} WITH NO DATA").format(table, shape))
        # Granting is safe, because only this session can access the temporary table.
        connection.execute(sql.SQL("GRANT SELECT ON {} TO PUBLIC").format(table))
    return table


def _runs_only_builtin_code(connection: Connection, table: sql.Identifier, columns: Sequence[str]) -> bool:
    return bool(fetch_first_value(connection, _IS_PLAIN, list(columns), table.as_string(connection)))


def _copy(connection: Connection, table: sql.Identifier, columns: Sequence[str], data: Data, binary: bool) -> int:
    how = sql.SQL("(FORMAT binary)" if binary else "")
    with connection.cursor() as cursor:
        with cursor.copy(sql.SQL("COPY {} ({}) FROM STDIN {}").format(table, join_identifiers(columns), how)) as target:
            for block in data:
                if isinstance(block, tuple):
                    target.write_row(block)
                else:
                    target.write(block)
        return max(cursor.rowcount, 0)
