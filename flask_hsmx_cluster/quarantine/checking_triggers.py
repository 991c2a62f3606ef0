"""Runs the host app's validating triggers while quarantined changes are reapplied (:mod:`.replay_mode`).

That session has ``session_replication_role = replica``, so ordinary triggers don't fire. Those that write must stay
off, but those that only check a row should still refuse a bad one. They are told apart by their source code.

Only a trigger can call a trigger function. So the function is copied into a temporary one, which takes ``NEW``, ``OLD``
and the ``TG_`` variables as its arguments.
"""

import re
from typing import Final

from ..replication.postgres.catalog import SharedTable
from ..replication.postgres.connections import Connection

#: Selects the PL/pgSQL triggers that call no volatile function of the host's. ``tgtype`` has these flags: 1 for each
#: row, 2 BEFORE, 4 INSERT, 8 DELETE and 16 UPDATE.
_TRIGGERS: Final = r"""
SELECT t.oid, prosrc, tgenabled = 'A' OR num_nonnulls(tgoldtable, tgnewtable) > 0,
    CASE WHEN tgdeferrable THEN 'DEFERRED' ELSE moment END,
    format($copy$
        DROP FUNCTION IF EXISTS %%1$s;
        CREATE FUNCTION %%1$s("new" record, "old" record, tg_op text, tg_name name, tg_when text, tg_level text,
            tg_relid oid, tg_relname name, tg_table_name name, tg_table_schema name, tg_nargs int, tg_argv text[])
        RETURNS record %%2$s;
        GRANT EXECUTE ON FUNCTION %%1$s TO PUBLIC;
        ALTER FUNCTION %%1$s OWNER TO %%3$s$copy$, copy, substr(pg_get_functiondef(p.oid), 1 + length(format(
            E'CREATE OR REPLACE FUNCTION %%s.%%I()\n RETURNS trigger', pronamespace::regnamespace, proname))),
        proowner::regrole),
    format($call$
        IF (ARRAY[note.operation] && %%L AND %%s IN (0, note.part) AND (note.operation <> 'UPDATE' OR %%s)) THEN
            IF (%%s) THEN
                IF %%s(new, old, note.operation, %%L, %%L, %%L, %%s, %%L, %%L, %%L, %%s, %%L)::text
                    IS DISTINCT FROM coalesce(new, old)::text
                THEN
                    %%s;
                END IF;
            END IF;
        END IF;$call$,
        ARRAY(SELECT event FROM (VALUES (4, 'INSERT'), (8, 'DELETE'), (16, 'UPDATE')) AS events (flag, event)
              WHERE tgtype & flag <> 0),
        CASE level WHEN 'ROW' THEN tgrelid ELSE 0 END,
        (SELECT coalesce('note.columns && ' || quote_literal(array_agg(attname)), 'true') FROM pg_attribute
         WHERE attrelid = tgrelid AND attnum = ANY (tgattr::int2[])),
        coalesce(substring(pg_get_triggerdef(t.oid) FROM ' FOR EACH \w+ WHEN (.*) EXECUTE FUNCTION '), 'true'),
        copy, tgname, moment, level, tgrelid, relname, relname, nspname, tgnargs,
        (SELECT format('[0:%%s]=%%s', tgnargs - 1, array_agg(convert_from(decode(argument, 'escape'),
                                                                        getdatabaseencoding())))
         FROM unnest((string_to_array(encode(tgargs, 'escape'), '\000'))[:tgnargs]) AS argument HAVING tgnargs > 0),
        CASE WHEN (moment, level) = ('BEFORE', 'ROW') THEN $$RAISE 'The row was not written.'$$ ELSE 'NULL' END)
FROM pg_trigger t JOIN pg_proc p ON p.oid = tgfoid JOIN pg_language l ON l.oid = prolang
JOIN pg_class c ON c.oid = tgrelid JOIN pg_namespace n ON n.oid = relnamespace, LATERAL (
    SELECT CASE tgtype & 2 WHEN 0 THEN 'AFTER' ELSE 'BEFORE' END AS moment,
        CASE tgtype & 1 WHEN 0 THEN 'STATEMENT' ELSE 'ROW' END AS level,
        'pg_temp.hsmx_trigger_' || p.oid AS copy) AS derived
WHERE tgrelid = ANY(%(relations)s::oid[]) AND (level = 'ROW' OR tgrelid = %(root)s::oid) AND tgenabled IN ('O', 'A')
    AND lanname = 'plpgsql' AND pronamespace <> 'hsmx_cluster'::regnamespace AND NOT EXISTS (
        WITH RECURSIVE called (source, may_write) AS (
            SELECT p.prosrc, false
            UNION SELECT coalesce(pg_get_function_sqlbody(f.oid), f.prosrc), f.provolatile = 'v'
            FROM called JOIN pg_proc f ON hsmx_cluster.mentions(source, f.proname)
                AND strpos(regexp_replace(lower(source), '"?[[:space:]]*[(]', '(', 'g'), lower(f.proname) || '(') > 0
            WHERE f.prorettype <> 'trigger'::regtype
                AND f.pronamespace NOT IN ('pg_catalog'::regnamespace, 'hsmx_cluster'::regnamespace))
        SELECT FROM called WHERE may_write)
ORDER BY tgname"""

_NOT_CODE: Final = re.compile(r"--[^\n]*|/\*.*?\*/|\be'(\\.|[^'\\])*'|'[^']*'|(\$\w*\$).*?\2", re.DOTALL)
_ACTS: Final = re.compile(
    r"\b(insert|(?<!for )(?<!key )update|delete|merge|truncate|copy|execute|call|notify|pg_notify|nextval|setval)\b"
    r"|(;|>>|\b(begin|then|else|loop|into|strict|for|foreach|diagnostics)\b)\s*(\w+\.)?new\b"
    r"|\binto\b[\w\s,.]*,\s*new\b|\balias\b"
    r"|\breturn\s+(?!(new|old|null)\s*;|coalesce\s*\(\s*(new|old)\s*,\s*(new|old)\s*\))"
)


def is_validation_only_trigger(source: str) -> bool:
    """Return whether a PL/pgSQL trigger function neither writes nor changes its row; False if in doubt."""
    code = " ".join(_NOT_CODE.sub(" ", source.lower()).replace('"', "").split())
    return bool(code) and not _ACTS.search(code)


def build_calls(active: Connection, table: SharedTable, *, enabled: bool) -> tuple[dict[str, str], list[int]]:
    """Copy the functions of a table's checking triggers.

    :return: PL/pgSQL that calls them, by the moment at which they fire. It reads the variables ``note``, ``new`` and
        ``old``. The second value lists the triggers that only PostgreSQL can fire: those that have transition tables,
        or are enabled ``ALWAYS``.
    """
    calls = dict.fromkeys(("BEFORE", "AFTER", "DEFERRED"), "")
    native = []
    given = {"root": table.oid, "relations": [relation.oid for relation in table.relations]}
    for oid, source, is_native, moment, copy, call in active.execute(_TRIGGERS, given).fetchall() if enabled else ():
        if not is_validation_only_trigger(source):
            continue
        if is_native:
            native.append(oid)
        else:
            active.execute(copy)
            calls[moment] += call
    return calls, native
