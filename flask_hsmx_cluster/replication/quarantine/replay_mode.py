"""Lets a transaction replay logged changes exactly, while constraints and the write fence stay in force.

The log already has what the host's triggers, rules and cascading foreign keys did, so they must not act again.
``session_replication_role`` would also switch off foreign keys and deferrable constraints, and ``ALTER TABLE`` would
block the guests' writes. So the catalog is changed, and restored before the commit: no other session sees it.

* The host's rules and triggers are off, except for triggers that only check.
* Foreign keys between shared tables are deferrable and take no action. A row that only the active gateway has is
  therefore never deleted by a cascade.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from typing import Final, NamedTuple

from psycopg import sql

from ..postgres.catalog import SharedTable
from ..postgres.connections import Connection
from ..postgres.row_sql import join_with_commas
from ..scope.scope import Scope

_TRIGGERS: Final = """
SELECT t.oid, tgenabled::text, tgdeferrable, tgfoid, tgisinternal, proname::text,
       CASE WHEN lanname = 'plpgsql' AND NOT EXISTS (
           WITH RECURSIVE called (source, may_write) AS (
               SELECT p.prosrc, false
               UNION SELECT coalesce(pg_get_function_sqlbody(f.oid), f.prosrc), f.provolatile = 'v'
               FROM called JOIN pg_proc f ON hsmx_cluster.mentions(source, f.proname)
                   AND strpos(regexp_replace(lower(source), '"?[[:space:]]*[(]', '(', 'g'), lower(f.proname) || '(') > 0
               WHERE f.prorettype <> 'trigger'::regtype
                   AND f.pronamespace NOT IN ('pg_catalog'::regnamespace, 'hsmx_cluster'::regnamespace))
           SELECT FROM called WHERE may_write
       ) THEN prosrc ELSE '' END,
       n.nspname::text, other.relname::text,
       to_regproc('"RI_FKey_noaction_' || right(proname, 3) || '"')::oid
FROM pg_trigger t JOIN pg_proc p ON p.oid = tgfoid JOIN pg_language l ON l.oid = prolang
LEFT JOIN pg_class other ON other.oid = coalesce(pg_partition_root(nullif(tgconstrrelid, 0)), tgconstrrelid)
LEFT JOIN pg_namespace n ON n.oid = other.relnamespace
WHERE tgrelid = ANY(%s::oid[]) AND tgenabled IN ('O', 'A') AND pronamespace <> 'hsmx_cluster'::regnamespace"""
_RULES: Final = "SELECT oid, ev_enabled::text FROM pg_rewrite WHERE ev_class = ANY(%s::oid[]) AND ev_enabled <> 'D'"
_SET_TRIGGERS: Final = """
UPDATE pg_trigger t SET tgenabled = new.enabled::"char", tgdeferrable = new.defers, tgfoid = new.function
FROM unnest(%s::oid[], %s::text[], %s::bool[], %s::oid[]) AS new (oid, enabled, defers, function)
WHERE t.oid = new.oid"""
_SET_RULES: Final = """
UPDATE pg_rewrite r SET ev_enabled = new.enabled::"char" FROM unnest(%s::oid[], %s::text[]) AS new (oid, enabled)
WHERE r.oid = new.oid"""
# This no-op update of pg_class makes the session reload the tables' triggers and rules.
_RELOAD: Final = "UPDATE pg_class SET relhastriggers = relhastriggers WHERE oid = ANY(%s::oid[])"

_NOT_CODE: Final = re.compile(r"--[^\n]*|/\*.*?\*/|\be'(\\.|[^'\\])*'|'[^']*'|(\$\w*\$).*?\2", re.DOTALL)
_ACTS: Final = re.compile(
    r"\b(insert|(?<!for )(?<!key )update|delete|merge|truncate|copy|execute|call|notify|pg_notify|nextval|setval)\b"
    r"|(;|>>|\b(begin|then|else|loop|into|strict|for|foreach|diagnostics)\b)\s*(\w+\.)?new\b"
    r"|\binto\b[\w\s,.]*,\s*new\b|\balias\b"
    r"|\breturn\s+(?!(new|old|null)\s*;|coalesce\s*\(\s*(new|old)\s*,\s*(new|old)\s*\))"
)


class _Trigger(NamedTuple):
    oid: int
    enabled: str
    deferrable: bool
    function: int


def is_validation_only_trigger(source: str) -> bool:
    """Return whether a PL/pgSQL trigger function neither writes nor changes its row; False if in doubt."""
    code = " ".join(_NOT_CODE.sub(" ", source.lower()).replace('"', "").split())
    return bool(code) and not _ACTS.search(code)


@contextmanager
def replay_mode(active: Connection, tables: Sequence[SharedTable], scope: Scope, *, checks: bool) -> Iterator[bool]:
    """Configure the current transaction's triggers and rules for reapplying quarantined changes.

    Before leaving the context, the caller must run the deferred constraint checks or roll back.

    :param checks: whether the host app's triggers that only validate rows stay enabled.
    :return: whether the transaction may have deferred checks.
    """
    relations = [relation.oid for table in tables for relation in table.relations]
    names = join_with_commas(table.only for table in tables)
    # This lock keeps other sessions from creating or dropping triggers on the tables.
    active.execute(sql.SQL("LOCK {} IN ROW EXCLUSIVE MODE").format(names))
    pairs = list(_read_triggers(active, relations, scope, checks))
    changed = [(usual, replaying) for usual, replaying in pairs if usual != replaying]
    rules = active.execute(_RULES, (relations,)).fetchall()
    if changed or rules:
        active.execute(sql.SQL("LOCK {} IN SHARE UPDATE EXCLUSIVE MODE").format(names))
        _set_trigger_and_rule_states(
            active, relations, [replaying for _, replaying in changed], [(oid, "D") for oid, _ in rules]
        )
    yield any(replaying.deferrable for _, replaying in pairs)
    if changed or rules:
        _set_trigger_and_rule_states(active, relations, [usual for usual, _ in changed], rules)


def _read_triggers(
    active: Connection, relations: list[int], scope: Scope, checks: bool
) -> Iterator[tuple[_Trigger, _Trigger]]:
    """Yield each trigger's current enabled state, and the state that a replay needs."""
    for row in active.execute(_TRIGGERS, (relations,)).fetchall():
        usual = _Trigger(*row[:4])
        internal, function, source, other_schema, other_table, no_action = row[4:]
        other = scope.find(other_schema, other_table) if other_table else None
        if not internal:
            yield usual, usual if checks and is_validation_only_trigger(source) else usual._replace(enabled="D")
        elif function.startswith("RI_FKey_check_"):
            yield usual, usual._replace(deferrable=True)
        elif function.startswith("RI_FKey_") and other and other.kind != "local":
            yield usual, usual._replace(deferrable=True, function=no_action)
        else:
            yield usual, usual


def _set_trigger_and_rule_states(
    active: Connection, relations: list[int], triggers: list[_Trigger], rules: list[tuple[int, str]]
) -> None:
    for statement, rows in ((_SET_TRIGGERS, triggers), (_SET_RULES, rules)):
        if rows:
            active.execute(statement, list(map(list, zip(*rows, strict=True))))
    active.execute(_RELOAD, (relations,))
