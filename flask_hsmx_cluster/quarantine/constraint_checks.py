"""Enforces foreign keys and deferrable constraints by queries, while quarantined changes are reapplied.

That session has ``session_replication_role = replica``, which disables the triggers behind these constraints. The
queries read the *notes* of :mod:`.replay_mode`, a temporary table with each written row before and after. Like
PostgreSQL's own checks, they run as the owner of the table that they search.
"""

from collections.abc import Collection, Iterator
from typing import Final, NamedTuple

from psycopg import sql
from psycopg.rows import class_row

from ..replication.postgres.connections import Connection
from ..replication.postgres.names import SCHEMA
from ..replication.scope.scope import Scope, quote_identifier
from .target import TargetTable, Write, create_temp_function

# The error names the cluster's schema, so that it can be told apart from an error raised by a host's trigger.
_REFUSE: Final = f"""
BEGIN
    RAISE USING ERRCODE = code, MESSAGE = message, SCHEMA = '{SCHEMA}', TABLE = relation, CONSTRAINT = name;
END"""
# Waits for the transactions that are already writing to the table. One of them may hold an uncommitted duplicate, which
# our check cannot see, and which it will not check again. Later writers notice our rows by themselves. A table lock
# would do too, but would make all writers queue up.
_AWAIT_WRITERS: Final = """
DECLARE
    writers text[];
BEGIN
    FOR attempt IN 1..70 LOOP
        writers := ARRAY(
            SELECT virtualtransaction FROM pg_catalog.pg_locks
            WHERE relation = written AND mode = 'RowExclusiveLock' AND granted
                AND database = (SELECT oid FROM pg_catalog.pg_database WHERE datname = pg_catalog.current_database())
                AND pid IS DISTINCT FROM pg_catalog.pg_backend_pid()
                AND (writers IS NULL OR virtualtransaction = ANY (writers)));
        IF writers = '{}' THEN
            RETURN;
        END IF;
        PERFORM pg_catalog.pg_sleep(0.01);
    END LOOP;
    PERFORM pg_temp.hsmx_refuse('55P03', 'another transaction that writes to the table stays open', '', '');
END"""
#: SQL for the name of the operator ``o``, and for the rows of the table ``t`` without those of inheriting tables.
_OPERATOR: Final = "format('OPERATOR(%%s.%%s)', o.oprnamespace::regnamespace, o.oprname)"
_ONLY: Final = "concat(CASE WHEN {0}.relkind <> 'p' THEN 'ONLY ' END, {0}.oid::regclass)"
#: A constraint is in force if it has enabled triggers. A partition's copy is skipped if its parent's is checked.
_IN_FORCE: Final = """c.{0} = ANY(%(relations)s::oid[])
    AND EXISTS (SELECT FROM pg_trigger WHERE tgconstraint = c.oid AND tgenabled IN ('O', 'A'))
    AND NOT EXISTS (SELECT FROM pg_constraint WHERE oid = c.conparentid AND {0} = ANY(%(relations)s::oid[]))"""
#: Selects the foreign keys from and to a table, except temporal ones. ``joined`` matches parent ``p`` and child ``f``.
_FOREIGN_KEYS: Final = f"""
SELECT conname::text AS name, {_IN_FORCE.format("conrelid")} AS references_out,
    {_IN_FORCE.format("confrelid")} AS is_referenced,
    child.oid AS child, child.relname::text AS child_name, {_ONLY.format("child")} AS child_rows,
    parent.oid AS parent, parent.relname::text AS parent_name, {_ONLY.format("parent")} AS parent_rows,
    (pg_identify_object_as_address('pg_class'::regclass, coalesce(pg_partition_root(child.oid), child.oid), 0))
        .object_names AS child_root,
    confmatchtype = 'f' AS matches_full, confdeltype::text AS on_delete, confupdtype::text AS on_update, k.*
FROM pg_constraint c JOIN pg_class child ON child.oid = conrelid
JOIN pg_class parent ON parent.oid = confrelid, LATERAL (
    SELECT array_agg(f.attname::text ORDER BY place) AS child_columns,
        array_agg(p.attname::text ORDER BY place) AS parent_columns,
        array_agg(f.attname::text) FILTER (WHERE (f.attnum = ANY (confdelsetcols)) IS NOT FALSE) AS reset_columns,
        string_agg(format('p.%%I::%%s %%s f.%%I::%%s', p.attname, format_type(oprleft, -1), {_OPERATOR}, f.attname,
                          format_type(oprright, -1)), ' AND ') AS joined
    FROM unnest(conkey, confkey, conpfeqop) WITH ORDINALITY AS key (own, other, operator, place)
    JOIN pg_attribute f ON (f.attrelid, f.attnum) = (conrelid, own)
    JOIN pg_attribute p ON (p.attrelid, p.attnum) = (confrelid, other) JOIN pg_operator o ON o.oid = operator) AS k
WHERE contype = 'f' AND ARRAY[conrelid, confrelid] && %(relations)s::oid[]
    AND NOT to_jsonb(c) @> '{{"conperiod": true}}' ORDER BY c.oid"""
#: Selects each deferrable unique or exclusion constraint: the values that it compares, and when two rows clash.
_DEFERRABLE: Final = f"""
SELECT conname::text, CASE contype WHEN 'x' THEN '23P01' ELSE '23505' END, t.oid, relname::text, {_ONLY.format("t")},
    coalesce(pg_get_expr(indpred, indrelid), 'true'), k.*
FROM pg_constraint c JOIN pg_class t ON t.oid = conrelid JOIN pg_index i ON i.indexrelid = conindid, LATERAL (
    SELECT string_agg(format('%%s AS k%%s', pg_get_indexdef(conindid, place, false), place), ', '),
        string_agg(format('(a.k%%1$s::%%2$s %%3$s b.k%%1$s::%%2$s OR %%4$L AND a.k%%1$s IS NULL AND b.k%%1$s IS NULL)',
                          place, format_type(oprleft, -1), {_OPERATOR}, indnullsnotdistinct), ' AND ')
    FROM generate_series(1, indnkeyatts) AS place JOIN pg_opclass class ON class.oid = indclass[place - 1]
    JOIN pg_operator o ON o.oid = coalesce(conexclop[place], (
        SELECT amopopr FROM pg_amop WHERE (amopfamily, amoplefttype, amoprighttype, amopstrategy)
            = (opcfamily, opcintype, opcintype, 3)))) AS k
WHERE contype IN ('p', 'u', 'x') AND condeferrable AND relkind = 'r' AND conrelid = ANY(%(relations)s::oid[])
    AND EXISTS (SELECT FROM pg_trigger WHERE tgconstraint = c.oid AND tgenabled IN ('O', 'A'))"""

#: Selects the values of a key that the writes have added (1) and removed (-1), as the table ``{alias}``.
_BALANCE: Final = """(
    SELECT {columns}, sum(hsmx_sign) AS hsmx_balance, max(hsmx_sign) AS hsmx_max FROM (
        SELECT (side.row).*, hsmx_sign FROM {notes},
            LATERAL (VALUES (new, 1, 'DELETE'), (old, -1, 'INSERT')) AS side (row, hsmx_sign, absent)
        WHERE operation <> absent AND part IN (SELECT hsmx_cluster.tree({table})) AND number > $1) AS written
    WHERE {filled} GROUP BY {columns} OFFSET 0) AS {alias}"""
# OFFSET 0 makes PostgreSQL look up each key, where it might otherwise read the whole table.
# Each written reference locks its parent. As in PostgreSQL, only an added one must have a parent.
_MISSING_PARENT: Final = """
PERFORM {refusal} FROM {balance} WHERE CASE WHEN hsmx_max < 0 THEN false
    WHEN EXISTS (SELECT FROM {parent_rows} AS p WHERE {joined} OFFSET 0 FOR KEY SHARE) THEN false
    ELSE hsmx_balance > 0 END"""
#: Refuses the removal of a key that a child row still refers to.
_ORPHANS: Final = """
PERFORM {refusal} FROM {balance}
WHERE hsmx_balance < 0 AND EXISTS (SELECT FROM {child_rows} AS f WHERE {joined} OFFSET 0)"""
#: Applies a foreign key's action to the children of the rows that were deleted, or whose key has changed.
_CASCADE: Final = """
{action} (SELECT (old).* FROM {notes} WHERE number > $1 AND part IN (SELECT hsmx_cluster.tree({table}))
          AND (operation = 'DELETE' OR ROW({old})::text <> ROW({new})::text)) AS p WHERE {joined}"""
# It looks for a stored row that clashes both with a written row and with another stored row.
_CLASH: Final = """
PERFORM {refusal} FROM (
    SELECT {values} FROM (SELECT (new).* FROM {notes} WHERE number > $1 AND part = {table} AND operation <> 'DELETE')
    AS written WHERE {condition} OFFSET 0) AS b
WHERE EXISTS (
    SELECT FROM (SELECT ctid, {values} FROM {rows} WHERE {condition}) AS a WHERE {clash} AND EXISTS (
        SELECT FROM (SELECT ctid, {values} FROM {rows} WHERE {condition}) AS b WHERE {clash} AND a.ctid <> b.ctid
        OFFSET 0) OFFSET 0)"""
#: The new value of a referring column, by the foreign key's action.
_RESET_TO: Final = {"n": "NULL", "d": "DEFAULT"}


class Check(NamedTuple):
    """A statement that checks the latest writes to a table, or passes them on to a local table.

    :param table: the table whose owner runs the statement.
    :param statement: its PL/pgSQL. It leaves out the writes up to the number ``$1``.
    :param columns: the columns whose update matters. None means all.
    """

    table: int
    statement: str
    operations: tuple[str, ...] = ("INSERT", "UPDATE", "DELETE")
    columns: frozenset[str] | None = None
    cascades: bool = False

    def concerns(self, write: Write) -> bool:
        return write.operation in self.operations and (
            write.operation != "UPDATE" or self.columns is None or not self.columns.isdisjoint(write.columns)
        )


class _ForeignKey(NamedTuple):
    """A row of :data:`_FOREIGN_KEYS`. ``joined`` is the SQL that matches a parent ``p`` with a child ``f``."""

    name: str
    references_out: bool
    is_referenced: bool
    child: int
    child_name: str
    child_rows: str
    parent: int
    parent_name: str
    parent_rows: str
    child_root: list[str]
    matches_full: bool
    on_delete: str
    on_update: str
    child_columns: list[str]
    parent_columns: list[str]
    reset_columns: list[str]
    joined: str


def create_functions(active: Connection) -> None:
    """Create the temporary functions that the checks call."""
    signature = "(code text, message text, relation text, name text) RETURNS void"
    create_temp_function(active, "hsmx_refuse", signature, _REFUSE)
    create_temp_function(active, "hsmx_await_writers", "(written oid) RETURNS void", _AWAIT_WRITERS)


def build_checks(active: Connection, target: TargetTable, scope: Scope) -> Iterator[Check]:
    """Yield the checks and cascades that follow a write to a table."""
    given = {"relations": [relation.oid for relation in target.table.relations]}
    for key in active.cursor(row_factory=class_row(_ForeignKey)).execute(_FOREIGN_KEYS, given).fetchall():
        if key.references_out:
            yield _check_reference(target, key, outgoing=True)
        if key.is_referenced:
            yield _check_reference(target, key, outgoing=False)
            declared = scope.find(*key.child_root)
            if declared is None or declared.kind == "local":
                yield from _build_cascades(target, key)
    for name, code, oid, table, rows, condition, values, clash in active.execute(_DEFERRABLE, given).fetchall():
        refusal = _build_refusal(code, _quote(f'Two rows violate the constraint "{name}".'), table, name)
        parts = {"rows": rows, "condition": condition, "values": values, "clash": clash, "refusal": refusal}
        yield Check(target.table.oid, f"PERFORM pg_temp.hsmx_await_writers({oid})", ("INSERT", "UPDATE"))
        yield Check(target.table.oid, _CLASH.format(notes=target.notes, table=oid, **parts), ("INSERT", "UPDATE"))


def _check_reference(target: TargetTable, key: _ForeignKey, *, outgoing: bool) -> Check:
    """Return the check that added references have a parent, or else that removed keys have no child."""
    names = key.child_columns if outgoing else key.parent_columns
    columns = ", ".join(map(quote_identifier, names))
    problem = (
        f'is not present in table "{key.parent_name}".'
        if outgoing
        else f'is still referenced from table "{key.child_name}".'
    )
    start = _quote(f"Key ({', '.join(names)})=")
    message = f"pg_catalog.concat({start}, ROW({columns}), ' ', {_quote(problem)})"
    balance = _BALANCE.format(
        columns=columns,
        notes=target.notes,
        table=key.child if outgoing else key.parent,
        filled=f"num_nonnulls({columns}) > 0" if key.matches_full else f"num_nulls({columns}) = 0",
        alias="f" if outgoing else "p",
    )
    return Check(
        key.parent if outgoing else key.child,
        (_MISSING_PARENT if outgoing else _ORPHANS).format(
            **key._asdict(),
            balance=balance,
            refusal=_build_refusal("23503", message, key.child_name, key.name),
        ),
        ("INSERT" if outgoing else "DELETE", "UPDATE"),
        _select_watched_columns(target, names),
    )


def _build_cascades(target: TargetTable, key: _ForeignKey) -> Iterator[Check]:
    """Yield the ON DELETE and ON UPDATE actions of a local table's foreign key."""
    old, new = ([f"({side}).{quote_identifier(name)}" for name in key.parent_columns] for side in ("old", "new"))
    for operation, kind in (("DELETE", key.on_delete), ("UPDATE", key.on_update)):
        columns = key.reset_columns if operation == "DELETE" else key.child_columns
        names = ", ".join(map(quote_identifier, columns))
        if kind in _RESET_TO:
            action = (
                f"UPDATE {key.child_rows} AS f SET ({names}) = ROW({', '.join([_RESET_TO[kind]] * len(columns))}) FROM"
            )
        elif kind != "c":
            continue
        elif operation == "DELETE":
            action = f"DELETE FROM {key.child_rows} AS f USING"
        else:
            latest = f"SELECT {', '.join(new)} FROM {target.notes} WHERE number > $1"
            action = f"UPDATE {key.child_rows} AS f SET ({names}) = ({latest}) FROM"
        parts = {"old": ", ".join(old), "new": ", ".join(new), "joined": key.joined}
        statement = _CASCADE.format(action=action, notes=target.notes, table=key.parent, **parts)
        yield Check(key.child, statement, (operation,), _select_watched_columns(target, key.parent_columns), True)


def _select_watched_columns(target: TargetTable, names: Collection[str]) -> frozenset[str] | None:
    """Return the columns whose update can change a key. A generated column can change with any."""
    return None if any(target.table.every[name].generated for name in names) else frozenset(names)


def _build_refusal(code: str, message: str, table: str, constraint: str) -> str:
    return f"pg_temp.hsmx_refuse('{code}', {message}, {_quote(table)}, {_quote(constraint)})"


def _quote(text: str) -> str:
    return sql.Literal(text).as_string()
