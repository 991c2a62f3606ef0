"""Keeps the trigger that records a sequence's position in the same transaction as the rows.

A table needs it only if its rows do not reveal the last number in use.
"""

from collections import defaultdict
from collections.abc import Iterator, Sequence
from typing import Final

from psycopg import sql

from ..postgres.catalog import SharedTable
from ..postgres.connections import Connection
from ..postgres.names import SEQUENCE_TRIGGER
from ..postgres.row_sql import join_with_commas
from ..scope.scope import Scope
from .sequence_catalog import SequenceCatalog

_TRIGGERS: Final = b"SELECT tgrelid, tgrelid::regclass::text, tgargs FROM pg_trigger WHERE tgname = %s"
#: Selects the source code of the functions that triggers and defaults call, to find the sequences that they use.
_CALLED: Final = rb"""
SELECT array_agg(relid), lower(concat(coalesce(pg_get_function_sqlbody(p.oid), p.prosrc), ' ', arguments)) FROM (
    SELECT tgrelid, tgfoid, replace(encode(tgargs, 'escape'), '\000', ' ') FROM pg_trigger
    WHERE NOT tgisinternal AND tgname !~ '^hsmx_cluster'
    UNION
    SELECT adrelid, refobjid, pg_get_expr(adbin, 0) FROM pg_attrdef d
    JOIN pg_attribute ON (attrelid, attnum) = (adrelid, adnum) AND attgenerated = ''
    JOIN pg_depend ON (classid, objid, refclassid) = ('pg_attrdef'::regclass, d.oid, 'pg_proc'::regclass)
) AS called (relid, function, arguments) JOIN pg_proc p ON p.oid = function GROUP BY 2
"""


def build_trigger_statements(
    connection: Connection, scope: Scope, tables: Sequence[SharedTable]
) -> Iterator[sql.Composed]:
    """Yield the statements that add or drop the trigger."""
    hidden = [each for each in SequenceCatalog.read(connection).list_shared(scope) if not each.numbering.visible]
    users: dict[object, set[int]] = defaultdict(set)  # by a table's oid or name, or a declared name
    for sequence in hidden:
        for user in (sequence.label, sequence.name[1], *(column.table for column in sequence.columns)):
            users[user].add(sequence.oid)
    for oids, text in connection.execute(_CALLED):
        mentioned = [each.oid for each in hidden if each.name[1].lower() in text] if "nextval" in text else ()
        for oid in oids:
            users[oid].update(mentioned)
    slack = {sequence.oid: sequence.numbering.slack for sequence in hidden}
    present = {oid: (name, bytes(args)) for oid, name, args in connection.execute(_TRIGGERS, (SEQUENCE_TRIGGER,))}
    trigger = sql.Identifier(SEQUENCE_TRIGGER)
    for table in tables:
        declared = table.wanted.declared.sequences if table.wanted.declared else ()
        used = {oid for user in (table.oid, (table.schema, table.name), *declared) for oid in users[user]}
        given = [f"{oid} {slack[oid]}" for oid in sorted(used)]
        for relation in table.relations if given else ():
            if present.pop(relation.oid, ("", b""))[1].decode().split("\0")[:-1] != given:
                yield sql.SQL(
                    "CREATE OR REPLACE TRIGGER {} AFTER INSERT OR UPDATE ON {} "
                    "EXECUTE FUNCTION hsmx_cluster.tell_sequences({})"
                ).format(trigger, relation.identifier, join_with_commas(map(sql.Literal, given)))
    for name, _ in present.values():
        yield sql.SQL("DROP TRIGGER {} ON {}").format(trigger, sql.SQL(name))
