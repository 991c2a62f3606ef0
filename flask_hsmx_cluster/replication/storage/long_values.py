"""Keeps the TOASTed values of a row that an UPDATE makes match a publication's row filter.

PostgreSQL publishes such an UPDATE as an INSERT. It does not log a TOASTed value that the UPDATE left unchanged, so the
peer would store NULL. A trigger therefore has those values written again. ``REPLICA IDENTITY FULL`` would also log
them, but it rules out local columns.
"""

from collections.abc import Iterable, Iterator
from typing import Final

from psycopg import sql

from ..postgres import owner_rights
from ..postgres.catalog import SharedTable
from ..postgres.connections import Connection

#: The name makes this trigger fire last, after any host app trigger that changes whether the row is shared.
TRIGGER: Final = "zz_hsmx_cluster_detoast"
FUNCTION: Final = """
-- The trigger's argument is the row condition. The function runs with the writer's rights, as guard_row() does.
CREATE OR REPLACE FUNCTION hsmx_cluster.detoast() RETURNS trigger
LANGUAGE plpgsql SECURITY INVOKER SET search_path = pg_catalog AS $$
DECLARE
    enters boolean;
BEGIN
    EXECUTE format('SELECT (SELECT (%1$s) IS NOT TRUE FROM (SELECT ($1).*) AS row) '
        'AND (SELECT (%1$s) IS TRUE FROM (SELECT ($2).*) AS row)', TG_ARGV[0]) INTO enters USING OLD, NEW;
    IF enters THEN
        RETURN (ARRAY[NEW])[1];  -- an array holds the values themselves, not pointers to them
    END IF;
    RETURN NEW;
EXCEPTION WHEN syntax_error_or_access_rule_violation OR data_exception THEN
    RETURN NEW;  -- The trigger outlives a downgrade, and the condition may no longer fit the columns.
END
$$;
"""
#: Selects each table that has the trigger, with the trigger's condition.
#: The condition is NULL if the trigger is disabled on the table or on one of its partitions.
_INSTALLED: Final = b"""
SELECT tgrelid, tgrelid::regclass::text, CASE WHEN NOT EXISTS (
    SELECT FROM pg_trigger part WHERE part.tgname = t.tgname AND part.tgenabled NOT IN ('O', 'A')
        AND part.tgrelid IN (SELECT hsmx_cluster.tree(t.tgrelid)))
    THEN convert_from(rtrim(tgargs, decode('00', 'hex')), getdatabaseencoding()) END
FROM pg_trigger t WHERE tgname = %s AND tgparentid = 0
"""
_CREATE: Final = (
    "CREATE OR REPLACE TRIGGER {} BEFORE UPDATE ON {} FOR EACH ROW EXECUTE FUNCTION hsmx_cluster.detoast({})"
)


def build_trigger_statements(connection: Connection, tables: Iterable[SharedTable]) -> Iterator[sql.Composed]:
    """Yield SQL that adds the trigger for long (TOAST) values to row-filtered tables, and drops it from all others."""
    installed = connection.execute(_INSTALLED, (TRIGGER,)).fetchall()
    conditions = {oid: condition for oid, _, condition in installed}
    filtered = {table.oid: table for table in tables if table.rows}
    for oid, name, _ in installed:
        if oid not in filtered:
            yield sql.SQL("DROP TRIGGER {} ON {}").format(sql.Identifier(TRIGGER), sql.SQL(name))
    for oid, table in filtered.items():
        if conditions.get(oid) != table.rows:
            creation = sql.SQL(_CREATE).format(sql.Identifier(TRIGGER), table.identifier, sql.Literal(table.rows))
            yield owner_rights.build_row_trigger_sql(table.identifier, creation)
