"""Reads the host's definitions from PostgreSQL's catalog, as SQL.

Each query selects a kind, a name, a table, the SQL, and two texts to compare: one between equal major versions, and one
between different ones. NULL stands for the column before it, and an array for parts in any order. Indexes and
constraints are known by what they do, because their names depend on how a database was made.
"""

import re
from collections.abc import Iterator
from typing import Final

from ...core.i18n.sentence import replace_unprintable
from ..postgres.catalog_version import read_catalog_version
from ..postgres.connections import Connection
from ..postgres.search_path import HOST_ONLY
from ..scope.expressions import normalize_expressions
from .comparison import make_digest
from .worker_api import DIGEST_LENGTH, MAX_NAME, MAX_SQL, Definition

_SCHEMAS: Final = f"SELECT oid FROM pg_namespace n WHERE {HOST_ONLY}"
_RELATIONS: Final = f"SELECT oid FROM pg_class WHERE relnamespace IN ({_SCHEMAS})"
#: The rows that the definitions come from. Those of temporary objects change all the time.
_SOURCES: Final = (
    f"pg_class WHERE relnamespace IN ({_SCHEMAS})",
    f"pg_proc WHERE pronamespace IN ({_SCHEMAS})",
    f"pg_type WHERE typnamespace IN ({_SCHEMAS})",
    f"pg_constraint WHERE connamespace IN ({_SCHEMAS})",
    f"pg_namespace n WHERE {HOST_ONLY}",
    f"pg_attribute WHERE attnum > 0 AND attrelid IN ({_RELATIONS})",
    f"pg_attrdef WHERE adrelid IN ({_RELATIONS})",
    f"pg_index WHERE indrelid IN ({_RELATIONS})",
    f"pg_trigger WHERE tgrelid IN ({_RELATIONS})",
    f"pg_rewrite WHERE ev_class IN ({_RELATIONS})",
    *("pg_policy", "pg_extension", "pg_authid", "hsmx_cluster.publication_row"),
)
_SHARED: Final = (
    "SELECT member FROM hsmx_cluster.publication_row UNION SELECT relation FROM hsmx_cluster.shared_partitions()"
)
_HEAD: Final = f"""
WITH made_by_others AS (SELECT classid, objid FROM pg_depend WHERE deptype IN ('e', 'i') AND objsubid = 0
    AND refclassid IN ('pg_extension'::regclass, 'pg_type'::regclass)),
tables AS (SELECT *, oid::regclass::text AS name FROM pg_class WHERE relkind IN ('r', 'p')
    AND relnamespace IN ({_SCHEMAS}) AND oid IN ({{}})),
views AS (SELECT *, oid::regclass::text AS name FROM pg_class WHERE relkind IN ('v', 'm')
    AND relnamespace IN ({_SCHEMAS}) AND (tableoid, oid) NOT IN (TABLE made_by_others)),
routines AS (SELECT *, oid::regprocedure::text AS name FROM pg_proc
    WHERE pronamespace IN ({_SCHEMAS}) AND (tableoid, oid) NOT IN (TABLE made_by_others)),
relations AS (SELECT oid, name, name AS place, relispartition AS is_partition FROM tables
    UNION ALL SELECT oid, name, '', false FROM views)
"""
_GENERATED: Final = """CASE WHEN attidentity <> '' THEN
        concat('GENERATED ', CASE attidentity WHEN 'a' THEN 'ALWAYS' ELSE 'BY DEFAULT' END, ' AS IDENTITY')
    WHEN attgenerated <> '' THEN concat('GENERATED ALWAYS AS (', pg_get_expr(adbin, adrelid), ')',
        CASE attgenerated WHEN 's' THEN ' STORED' END) END"""
#: The columns are compared elsewhere. They are listed for a gateway that lacks the table.
_TABLES: Final = f"""
SELECT CASE WHEN relispartition THEN 'partition' ELSE 'table' END, 'table ' || name, name,
    CASE WHEN relispartition THEN format('CREATE TABLE %s PARTITION OF %s%s;', name,
        (SELECT inhparent::regclass FROM pg_inherits WHERE inhrelid = t.oid), division)
    ELSE format('CREATE TABLE %s (%s)%s; ALTER TABLE %1$s OWNER TO %4$s;', name, concat_ws(', ', (
        SELECT string_agg(concat_ws(' ', quote_ident(attname), coalesce(serial, format_type(atttypid, atttypmod)),
            CASE WHEN serial IS NULL THEN coalesce({_GENERATED}, 'DEFAULT ' || pg_get_expr(adbin, adrelid)) END,
            CASE WHEN attnotnull THEN 'NOT NULL' END), ', ' ORDER BY attnum)
        FROM pg_attribute LEFT JOIN pg_attrdef ON (adrelid, adnum) = (attrelid, attnum), LATERAL (
            SELECT CASE WHEN pg_get_expr(adbin, adrelid) ~ '^nextval' THEN CASE format_type(atttypid, -1)
                WHEN 'smallint' THEN 'smallserial' WHEN 'integer' THEN 'serial' WHEN 'bigint' THEN 'bigserial' END END
        ) AS numbered (serial) WHERE attrelid = t.oid AND attnum > 0 AND NOT attisdropped), (
        SELECT string_agg(pg_get_constraintdef(oid), ', ') FROM pg_constraint
        WHERE conrelid = t.oid AND contype IN ('p', 'u'))), division, relowner::regrole) END, division, NULL
FROM tables t, concat(' ' || pg_get_expr(relpartbound, 0), ' PARTITION BY ' || pg_get_partkeydef(t.oid)) AS division
"""
_FUNCTIONS: Final = """
SELECT 'other', 'function ' || name, '', CASE prokind WHEN 'a' THEN (
        SELECT format('CREATE AGGREGATE %s (%s);', name, concat_ws(', ', 'SFUNC = ' || aggtransfn,
            'STYPE = ' || aggtranstype::regtype, 'FINALFUNC = ' || nullif(aggfinalfn::oid, 0)::regproc,
            'INITCOND = ' || quote_literal(agginitval))) FROM pg_aggregate WHERE aggfnoid = routines.oid)
    ELSE rtrim(pg_get_functiondef(oid), E'\\n') || ';' END, NULL, CASE WHEN prosqlbody IS NOT NULL THEN '' END
FROM routines
"""
_VIEWS: Final = """
SELECT 'other', 'view ' || name, '', head || E' AS\\n' || pg_get_viewdef(oid), NULL, head
FROM views, concat(CASE relkind WHEN 'v' THEN 'CREATE OR REPLACE VIEW ' ELSE 'CREATE MATERIALIZED VIEW ' END, name, (
    SELECT ' WITH (' || string_agg(each, ', ' ORDER BY each COLLATE "C") || ')' FROM unnest(reloptions) AS each
    WHERE relkind = 'v')) AS head
"""
_DOMAINS: Final = f"""
SELECT 'other', 'domain ' || t.oid::regtype, '', array_to_string(parts, ' ') || ';', parts, NULL
FROM pg_type t, array_prepend(concat_ws(' ', 'CREATE DOMAIN', t.oid::regtype, 'AS', format_type(typbasetype, typtypmod),
        'DEFAULT ' || pg_get_expr(typdefaultbin, 0), CASE WHEN typnotnull THEN 'NOT NULL' END), ARRAY(
    SELECT rule FROM pg_constraint c, regexp_replace(pg_get_constraintdef(c.oid), ' NOT VALID$', '') AS rule
    WHERE contypid = t.oid AND contype = 'c' AND rule IS NOT NULL ORDER BY rule COLLATE "C")) AS parts
WHERE typtype = 'd' AND typnamespace IN ({_SCHEMAS}) AND (tableoid, oid) NOT IN (TABLE made_by_others)
"""
_EXTENSIONS: Final = """
SELECT 'other', 'extension ' || extname, '', format('%s VERSION %L;', head, extversion), NULL, head
FROM pg_extension, format('CREATE EXTENSION %I SCHEMA %s', extname, extnamespace::regnamespace) AS head
"""
_SWITCH: Final = """CASE {} WHEN 'D' THEN 'DISABLE' WHEN 'R' THEN 'ENABLE REPLICA' WHEN 'A' THEN 'ENABLE ALWAYS' END"""
_IS_HOSTS: Final = "NOT tgisinternal AND tgname !~ '^(zz_)?hsmx_cluster_'"
_SET_TRIGGER: Final = f"""format('ALTER TABLE %s %s TRIGGER %I;', name,
    coalesce({_SWITCH.format("tgenabled")}, 'ENABLE'), tgname)"""
#: An inherited trigger is listed only if it is switched otherwise than its parent's.
_TRIGGERS: Final = f"""
SELECT 'other', format('trigger %I on %s', tgname, name), place, concat(
    regexp_replace(pg_get_triggerdef(t.oid), '^CREATE TRIGGER', 'CREATE OR REPLACE TRIGGER'), ';',
    E'\\nALTER TABLE ' || name || ' ' || {_SWITCH.format("tgenabled")} || format(' TRIGGER %I;', tgname)), NULL, NULL
FROM pg_trigger t JOIN relations r ON r.oid = tgrelid
WHERE {_IS_HOSTS} AND tgparentid = 0
UNION ALL
SELECT 'other', format('trigger %I on %s', tgname, name), name, {_SET_TRIGGER}, NULL, NULL
FROM pg_trigger t JOIN tables r ON r.oid = tgrelid
WHERE {_IS_HOSTS} AND tgenabled <> (SELECT tgenabled FROM pg_trigger WHERE oid = t.tgparentid)
"""
#: A foreign key's triggers have other names on each gateway. So the SQL disables all, and enables the host's again.
_DISABLED_KEYS: Final = f"""
SELECT 'other', 'disabled foreign keys of ' || name, name, concat(format('ALTER TABLE %s DISABLE TRIGGER ALL;', name), (
    SELECT string_agg(E'\\n' || {_SET_TRIGGER}, '' ORDER BY tgname)
    FROM pg_trigger WHERE tgrelid = t.oid AND tgenabled <> 'D' AND {_IS_HOSTS})), '', NULL
FROM tables t
WHERE oid IN (SELECT tgrelid FROM pg_trigger WHERE tgisinternal AND tgconstrrelid <> 0 AND tgenabled = 'D')
"""
_RULES: Final = f"""
SELECT 'other', format('rule %I on %s', rulename, name), place, concat(
    regexp_replace(pg_get_ruledef(w.oid), '^CREATE', 'CREATE OR REPLACE'),
    E'\\nALTER TABLE ' || name || ' ' || {_SWITCH.format("ev_enabled")} || format(' RULE %I;', rulename)), NULL,
    concat(ev_type, ev_enabled, is_instead)
FROM pg_rewrite w JOIN relations r ON r.oid = ev_class WHERE rulename <> '_RETURN'
"""
#: A partition's defaults depend on how it was made, and the passive gateway's always get their table's.
_DEFAULTS: Final = f"""
SELECT 'other', format('%s %s.%I', CASE attgenerated WHEN '' THEN 'default of' ELSE 'generated column' END,
    name, attname), place, format('ALTER TABLE %s %s;', name, CASE
        WHEN attgenerated <> '' THEN format('ADD %I %s %s', attname, format_type(atttypid, atttypmod), {_GENERATED})
        WHEN attidentity <> '' THEN format('ALTER %I ADD %s', attname, {_GENERATED})
        ELSE format('ALTER %I SET DEFAULT %s', attname, pg_get_expr(adbin, adrelid)) END), NULL, NULL
FROM relations r JOIN pg_attribute ON attrelid = r.oid LEFT JOIN pg_attrdef ON (adrelid, adnum) = (attrelid, attnum)
WHERE NOT is_partition AND NOT attisdropped AND (atthasdef OR attidentity <> '')
"""
#: A copy of old rows may leave a constraint NOT VALID. A unique constraint counts as its index.
_CONSTRAINTS: Final = """
SELECT 'other', format('%s of %s', rule, name), name,
    format('ALTER TABLE %s ADD CONSTRAINT %I %s;', name, conname, rule), rule, NULL
FROM pg_constraint c JOIN tables t ON t.oid = conrelid,
    regexp_replace(pg_get_constraintdef(c.oid), ' NOT VALID$', '') AS rule
WHERE (contype IN ('c', 'f', 'p', 'x') OR contype = 'u' AND condeferrable) AND conparentid = 0 AND coninhcount = 0
"""
_INDEXES: Final = """
SELECT CASE WHEN indisunique THEN 'other' ELSE 'index' END, what, place, creation || ';', what, NULL
FROM pg_index JOIN relations r ON r.oid = indrelid JOIN pg_class i ON i.oid = indexrelid,
    replace(pg_get_indexdef(indexrelid), ' ON ONLY ', ' ON ') AS creation,
    concat(CASE WHEN indisunique THEN 'unique ' END, 'index on ', name, replace(
        substr(creation, strpos(creation, name || ' USING ') + length(name)), ' USING btree', '')) AS what
WHERE indisvalid AND indimmediate AND NOT (indisprimary OR indisexclusion OR i.relispartition)
"""
_POLICIES: Final = """
SELECT 'other', format('policy %I on %s', polname, name), name, head || conditions || ';', NULL,
    CASE WHEN conditions ~ '\\mSELECT\\M' THEN head END
FROM pg_policy JOIN tables t ON t.oid = polrelid,
    format('CREATE POLICY %I ON %s AS %s FOR %s TO %s', polname, name,
        CASE WHEN polpermissive THEN 'PERMISSIVE' ELSE 'RESTRICTIVE' END,
        CASE polcmd WHEN 'r' THEN 'SELECT' WHEN 'a' THEN 'INSERT' WHEN 'w' THEN 'UPDATE' WHEN 'd' THEN 'DELETE'
            ELSE 'ALL' END, (
        SELECT string_agg(whom, ', ' ORDER BY whom COLLATE "C")
        FROM unnest(polroles) AS each, coalesce(nullif(each, 0)::regrole::text, 'PUBLIC') AS whom)) AS head,
    concat(' USING (' || pg_get_expr(polqual, polrelid) || ')',
        ' WITH CHECK (' || pg_get_expr(polwithcheck, polrelid) || ')') AS conditions
UNION ALL
SELECT 'other', 'row security of ' || name, name, format('ALTER TABLE %s ENABLE ROW LEVEL SECURITY%s;', name,
    CASE WHEN relforcerowsecurity THEN ', FORCE ROW LEVEL SECURITY' END), NULL, NULL
FROM tables WHERE relrowsecurity
"""
#: A sequence belongs to the first table that owns or uses it. Only PostgreSQL 17 and later have the right MAINTAIN.
_RIGHTS: Final = """
SELECT 'other', 'rights on ' || name, place, concat(format('ALTER %s %s OWNER TO %s;', kind, name, owner::regrole), (
    SELECT string_agg(line, '' ORDER BY line COLLATE "C") FROM (
        SELECT format(E'\\nGRANT %s ON %s %s TO %s%s;', string_agg(DISTINCT what, ', ' ORDER BY what), kind, name, whom,
            CASE WHEN is_grantable THEN ' WITH GRANT OPTION' END)
        FROM (SELECT acl, '' UNION ALL SELECT attacl, format(' (%I)', attname) FROM pg_attribute
              WHERE attrelid = relation AND attacl IS NOT NULL AND NOT attisdropped) AS lists (list, columns),
            aclexplode(list), LATERAL (SELECT concat(privilege_type, columns) COLLATE "C") AS named (what),
            coalesce(nullif(grantee, 0)::regrole::text, 'PUBLIC') AS whom
        WHERE whom !~ '^hsmx_cluster_' AND privilege_type <> 'MAINTAIN' GROUP BY whom, is_grantable) AS lines (line))
    ), NULL, NULL
FROM (
    SELECT 'TABLE', name, place, oid, relowner, coalesce(relacl, acldefault('r', relowner))
    FROM relations JOIN pg_class USING (oid)
    UNION ALL SELECT 'ROUTINE', name, '', 0, proowner, coalesce(proacl, acldefault('f', proowner)) FROM routines
    UNION ALL SELECT 'SEQUENCE', oid::regclass::text, place, 0, relowner, coalesce(relacl, acldefault('s', relowner))
    FROM (
        SELECT oid, min(name COLLATE "C") FROM (
            SELECT objid, name FROM tables t JOIN pg_depend ON (classid, refclassid, refobjid, deptype)
                = ('pg_class'::regclass, 'pg_class'::regclass, t.oid, 'a')
            UNION ALL SELECT refobjid, name FROM tables t JOIN pg_attrdef d ON adrelid = t.oid AND NOT relispartition
            JOIN pg_depend ON (classid, objid, refclassid) = ('pg_attrdef'::regclass, d.oid, 'pg_class'::regclass)
        ) AS uses (oid, name) GROUP BY oid) AS used (oid, place)
    JOIN pg_class USING (oid) WHERE relkind = 'S'
) AS objects (kind, name, place, relation, owner, acl)
"""
_QUERIES: Final = (
    *(_TABLES, _FUNCTIONS, _VIEWS, _DOMAINS, _EXTENSIONS, _TRIGGERS, _DISABLED_KEYS),
    *(_RULES, _DEFAULTS, _CONSTRAINTS, _INDEXES, _POLICIES, _RIGHTS),
)
#: Matches the search path that the cluster has pinned on a function.
_PINNED: Final = re.compile(r"^ SET search_path TO .*, 'hsmx_cluster'\n", re.MULTILINE)


def read_version(connection: Connection) -> object:
    """Return a value that stays the same as long as the definitions do."""
    return read_catalog_version(connection, *_SOURCES)


def read_definitions(connection: Connection, is_member: bool = True) -> Iterator[Definition]:
    """Yield the host's definitions.

    :param is_member: whether the database is set up for a cluster. Otherwise all its tables count as shared.
    """
    head = _HEAD.replace("{}", _SHARED if is_member else _RELATIONS)
    for query in _QUERIES:  # each releases its locks before the next
        for kind, name, table, text, compared, portable in connection.execute((head + query).encode()).fetchall():
            if name is None or text is None:  # it has just been dropped
                continue
            sql = _PINNED.sub("", text)
            parts = compared if isinstance(compared, list) else [sql if compared is None else compared]
            digest = make_digest(*sorted(map(normalize_expressions, parts)))
            yield Definition(
                kind=kind,
                name=_shorten(normalize_expressions(name)),
                table=_shorten(table),
                sql=sql if len(sql) <= MAX_SQL else f"{sql[: MAX_SQL - 1]}…",
                digest=digest,
                portable=digest if portable is None else make_digest(portable),
            )


def _shorten(name: str) -> str:
    """Return a name as people write it, on one line."""
    text = re.sub(r"(?<![\w.\"'])public\.", "", name)
    if len(text) <= MAX_NAME and text.isprintable():
        return text
    return f"{replace_unprintable(text[: MAX_NAME - DIGEST_LENGTH - 2], ' ')}… {make_digest(name)}"
