"""Reads the host's definitions from PostgreSQL's catalog, as SQL.

Each query selects a kind, a name, a table, the SQL, and two texts to compare: one between equal major versions, and one
between different ones. NULL stands for the column before it, and an array for parts in any order. The last column is
the object's :class:`.Node`. Indexes and constraints are known by what they do, because their names depend on how a
database was made.

An accepted difference is stored as a digest of its name and of the first text. So those must stay as they are.
"""

import re
from collections.abc import Iterator
from itertools import batched
from typing import Any, Final, cast

from ...core.i18n.sentence import replace_unprintable
from ..postgres.catalog import REMEMBERED_ABOVE, read_published_tables
from ..postgres.catalog_version import read_catalog_version
from ..postgres.connections import Connection
from ..postgres.names import PUBLICATIONS
from ..postgres.search_path import HOST_ONLY
from ..prepare.table_checks import read_layouts
from ..scope.expressions import normalize_expressions, unquote_keywords
from ..scope.table_schema import Layout
from .dependencies import Node, cut_sql
from .listing import Entry, make_digest
from .worker_api import DIGEST_LENGTH, MAX_NAME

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
    *("pg_enum", "pg_policy", "pg_extension", "pg_authid", "hsmx_cluster.publication_row"),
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
#: Joins each column with its ``clause`` in CREATE TABLE.
_CLAUSES: Final = f"""pg_attribute LEFT JOIN pg_attrdef ON (adrelid, adnum) = (attrelid, attnum), LATERAL (
        SELECT CASE WHEN pg_get_expr(adbin, adrelid) ~ '^nextval' THEN CASE format_type(atttypid, -1)
            WHEN 'smallint' THEN 'smallserial' WHEN 'integer' THEN 'serial' WHEN 'bigint' THEN 'bigserial' END END
    ) AS numbered (serial), concat_ws(' ', quote_ident(attname), coalesce(serial, format_type(atttypid, atttypmod)),
        CASE WHEN serial IS NULL THEN coalesce({_GENERATED}, 'DEFAULT ' || pg_get_expr(adbin, adrelid)) END,
        CASE WHEN attnotnull THEN 'NOT NULL' END) AS clause"""
#: The columns are compared by their layouts. They are listed for a gateway that lacks the table.
_TABLES: Final = f"""
SELECT CASE WHEN relispartition THEN 'partition' ELSE 'table' END, 'table ' || name, name,
    CASE WHEN relispartition THEN format('CREATE TABLE %s PARTITION OF %s%s;', name, parent, division)
    ELSE format('CREATE TABLE %s (%s)%s; ALTER TABLE %1$s OWNER TO %4$s;', name, concat_ws(', ', (
        SELECT string_agg(clause, ', ' ORDER BY attnum) FROM {_CLAUSES}
        WHERE attrelid = t.oid AND attnum > 0 AND NOT attisdropped), (
        SELECT string_agg(pg_get_constraintdef(oid), ', ') FROM pg_constraint
        WHERE conrelid = t.oid AND contype IN ('p', 'u'))), division, relowner::regrole) END, division, NULL,
    json_build_object('role', 'table', 'addresses', ARRAY['pg_class ' || t.oid, 'pg_type ' || reltype],
        'drop', format('DROP TABLE %s;', name), 'rules', ARRAY[division],
        'shape', parent || coalesce(pg_get_partkeydef(t.oid), ''),
        'clear', 'ALTER TABLE ' || parent || ' DETACH PARTITION ' || name || ';',
        'fill', 'ALTER TABLE ' || parent || ' ATTACH PARTITION ' || name || ' ' || pg_get_expr(relpartbound, 0) || ';',
        'label', (SELECT nspname FROM pg_namespace WHERE oid = relnamespace) || '.' || relname)
FROM tables t LEFT JOIN (SELECT inhrelid, inhparent::regclass::text FROM pg_inherits) AS parents (child, parent)
        ON relispartition AND child = t.oid,
    concat(' ' || pg_get_expr(relpartbound, 0), ' PARTITION BY ' || pg_get_partkeydef(t.oid)) AS division
"""
#: While its type is made anew, a column holds text. An inherited column changes with its parent's.
_COLUMNS: Final = f"""
SELECT 'unlisted', format('column %s.%I', name, attname), name, '', NULL, NULL, json_build_object('role', 'column',
    'addresses', ARRAY[CASE attgenerated WHEN '' THEN format('pg_class %s %s', attrelid, attnum) END],
    'create', format('ALTER TABLE %s ADD COLUMN %s;', name, clause),
    'drop', format('ALTER TABLE %s DROP COLUMN IF EXISTS %I;', name, attname),
    'label', quote_ident(attname), 'column', attname, 'table', name, 'type', format_type(atttypid, atttypmod),
    'default', CASE attgenerated WHEN '' THEN pg_get_expr(adbin, adrelid) END,
    'is_required', attnotnull, 'is_generated', attgenerated <> '')
FROM tables t, {_CLAUSES}
WHERE attrelid = t.oid AND attnum > 0 AND NOT attisdropped AND attinhcount = 0
"""
_ENUMS: Final = f"""
SELECT 'unlisted', 'enum ' || name, '', format('CREATE TYPE %s AS ENUM (%s); ALTER TYPE %1$s OWNER TO %3$s;',
        name, array_to_string(labels, ', '), typowner::regrole),
    NULL, NULL, json_build_object('role', 'enum', 'addresses', ARRAY['pg_type ' || t.oid, 'pg_type ' || typarray],
        'drop', format('DROP TYPE %s;', name), 'label', name, 'values', labels)
FROM pg_type t, format_type(t.oid, NULL) AS name, LATERAL (SELECT ARRAY(
    SELECT quote_literal(enumlabel) FROM pg_enum WHERE enumtypid = t.oid ORDER BY enumsortorder)) AS listed (labels)
WHERE typtype = 'e' AND typnamespace IN ({_SCHEMAS})
"""
#: These aren't compared. Others depend on them, and a table that isn't shared is not missing.
_SURROUNDINGS: Final = f"""
SELECT 'unlisted', 'schema ' || oid::regnamespace, '',
    format('CREATE SCHEMA IF NOT EXISTS %I AUTHORIZATION %s;', nspname, nspowner::regrole), NULL, NULL,
    json_build_object('role', 'prerequisite', 'addresses', ARRAY['pg_namespace ' || oid])
FROM pg_namespace n WHERE {HOST_ONLY} AND nspname <> 'public'
UNION ALL
SELECT 'unlisted', 'sequence ' || oid::regclass, '', format(
        'CREATE SEQUENCE IF NOT EXISTS %s; ALTER SEQUENCE %1$s OWNER TO %s;', oid::regclass, relowner::regrole),
    NULL, NULL, json_build_object('role', 'prerequisite', 'addresses', ARRAY['pg_class ' || oid])
FROM pg_class WHERE relkind = 'S' AND relnamespace IN ({_SCHEMAS})
UNION ALL
SELECT 'unlisted', 'type ' || reltype::regtype, '', '', NULL, NULL,
    json_build_object('addresses', ARRAY['pg_class ' || c.oid, 'pg_type ' || reltype, 'pg_type ' || typarray])
FROM pg_class c JOIN pg_type t ON t.oid = reltype WHERE relkind = 'c' AND relnamespace IN ({_SCHEMAS})
UNION ALL
SELECT 'unlisted', 'table ' || oid::regclass, '', '', NULL, NULL, json_build_object()
FROM pg_class WHERE relkind IN ('r', 'p') AND relnamespace IN ({_SCHEMAS}) AND oid NOT IN (SELECT oid FROM tables)
"""
_FUNCTIONS: Final = """
SELECT 'other', 'function ' || name, '', CASE prokind WHEN 'a' THEN (
        SELECT format('CREATE AGGREGATE %s (%s);', name, concat_ws(', ', 'SFUNC = ' || aggtransfn,
            'STYPE = ' || aggtranstype::regtype, 'FINALFUNC = ' || nullif(aggfinalfn::oid, 0)::regproc,
            'INITCOND = ' || quote_literal(agginitval))) FROM pg_aggregate WHERE aggfnoid = routines.oid)
    ELSE rtrim(pg_get_functiondef(oid), E'\\n') || ';' END, NULL, CASE WHEN prosqlbody IS NOT NULL THEN '' END,
    json_build_object('role', 'computation', 'addresses', ARRAY['pg_proc ' || oid],
        'drop', format('DROP ROUTINE IF EXISTS %s;', name), 'shape', CASE WHEN prokind <> 'a' THEN
            concat(prokind, pg_get_function_arguments(oid), ' RETURNS ', pg_get_function_result(oid)) END)
FROM routines
"""
_VIEWS: Final = """
SELECT 'other', 'view ' || name, '', head || E' AS\\n' || pg_get_viewdef(oid), NULL, head, json_build_object(
    'addresses', ARRAY['pg_class ' || oid, 'pg_type ' || reltype,
        (SELECT 'pg_rewrite ' || oid FROM pg_rewrite WHERE (ev_class, rulename) = (views.oid, '_RETURN'))],
    'drop', format('DROP %sVIEW IF EXISTS %s;', CASE relkind WHEN 'm' THEN 'MATERIALIZED ' END, name),
    'shape', (SELECT string_agg(format('%I %s', attname, format_type(atttypid, atttypmod)), ', ' ORDER BY attnum)
        FROM pg_attribute WHERE attrelid = views.oid AND relkind = 'v'))
FROM views, concat(CASE relkind WHEN 'v' THEN 'CREATE OR REPLACE VIEW ' ELSE 'CREATE MATERIALIZED VIEW ' END, name, (
    SELECT ' WITH (' || string_agg(each, ', ' ORDER BY each COLLATE "C") || ')' FROM unnest(reloptions) AS each
    WHERE relkind = 'v')) AS head
"""
_DOMAINS: Final = f"""
SELECT 'other', 'domain ' || t.oid::regtype, '', array_to_string(parts, ' ') || ';', parts, NULL, json_build_object(
    'role', 'domain', 'addresses', ARRAY['pg_type ' || t.oid, 'pg_type ' || typarray] || checks.addresses,
    'create', concat_ws(E'\\n', parts[1] || ';', checks.addition, head || 'OWNER TO ' || typowner::regrole || ';'),
    'drop', format('DROP DOMAIN IF EXISTS %s;', t.oid::regtype), 'shape', format_type(typbasetype, typtypmod),
    'rules', concat(format_type(typbasetype, typtypmod), typnotnull) || parts[2:],
    'clear', concat_ws(E'\\n', checks.removal, CASE WHEN typnotnull THEN head || 'DROP NOT NULL;' END,
        CASE WHEN typdefaultbin IS NOT NULL THEN head || 'DROP DEFAULT;' END),
    'fill', concat_ws(E'\\n', head || 'SET DEFAULT ' || pg_get_expr(typdefaultbin, 0) || ';',
        CASE WHEN typnotnull THEN head || 'SET NOT NULL;' END, checks.addition))
FROM pg_type t, format('ALTER DOMAIN %s ', t.oid::regtype) AS head, LATERAL (
    SELECT array_agg('pg_constraint ' || oid), string_agg(format('%sDROP CONSTRAINT %I;', head, conname), E'\\n'),
        string_agg(format('%sADD CONSTRAINT %I %s;', head, conname, pg_get_constraintdef(oid)), E'\\n')
    FROM pg_constraint WHERE contypid = t.oid AND contype = 'c') AS checks (addresses, removal, addition),
    array_prepend(concat_ws(' ', 'CREATE DOMAIN', t.oid::regtype, 'AS', format_type(typbasetype, typtypmod),
        'DEFAULT ' || pg_get_expr(typdefaultbin, 0), CASE WHEN typnotnull THEN 'NOT NULL' END), ARRAY(
    SELECT rule FROM pg_constraint c, regexp_replace(pg_get_constraintdef(c.oid), ' NOT VALID$', '') AS rule
    WHERE contypid = t.oid AND contype = 'c' AND rule IS NOT NULL ORDER BY rule COLLATE "C")) AS parts
WHERE typtype = 'd' AND typnamespace IN ({_SCHEMAS}) AND (tableoid, oid) NOT IN (TABLE made_by_others)
"""
_EXTENSIONS: Final = """
SELECT 'other', 'extension ' || extname, '', format('%s VERSION %L;', head, extversion), NULL, head,
    json_build_object('drop', format('DROP EXTENSION %I;', extname), 'shape', '',
        'fill', format(E'ALTER EXTENSION %I UPDATE TO %L;\\nALTER EXTENSION %1$I SET SCHEMA %3$s;',
            extname, extversion, extnamespace::regnamespace),
        'addresses', ('pg_extension ' || oid) || ARRAY(SELECT concat(classid::regclass, ' ', objid) FROM pg_depend
            WHERE (refclassid, refobjid, deptype) = (e.tableoid, e.oid, 'e')))
FROM pg_extension e, format('CREATE EXTENSION %I SCHEMA %s', extname, extnamespace::regnamespace) AS head
"""
_SWITCH: Final = """CASE {} WHEN 'D' THEN 'DISABLE' WHEN 'R' THEN 'ENABLE REPLICA' WHEN 'A' THEN 'ENABLE ALWAYS' END"""
_IS_HOSTS: Final = "NOT tgisinternal AND tgname !~ '^(zz_)?hsmx_cluster_'"
_SET_TRIGGER: Final = f"""format('ALTER TABLE %s %s TRIGGER %I;', name,
    coalesce({_SWITCH.format("tgenabled")}, 'ENABLE'), tgname)"""
#: An inherited trigger is listed only if it is switched otherwise than its parent's.
_TRIGGERS: Final = f"""
SELECT 'other', format('trigger %I on %s', tgname, name), place, concat(
    regexp_replace(pg_get_triggerdef(t.oid), '^CREATE TRIGGER', 'CREATE OR REPLACE TRIGGER'), ';',
    E'\\nALTER TABLE ' || name || ' ' || {_SWITCH.format("tgenabled")} || format(' TRIGGER %I;', tgname)), NULL, NULL,
    json_build_object('addresses', ARRAY['pg_trigger ' || t.oid],
        'drop', format('DROP TRIGGER IF EXISTS %I ON %s;', tgname, name))
FROM pg_trigger t JOIN relations r ON r.oid = tgrelid
WHERE {_IS_HOSTS} AND tgparentid = 0
UNION ALL
SELECT 'other', format('trigger %I on %s', tgname, name), name, {_SET_TRIGGER}, NULL, NULL,
    json_build_object('shape', '', 'drop', (SELECT {_SET_TRIGGER} FROM pg_trigger WHERE oid = t.tgparentid))
FROM pg_trigger t JOIN tables r ON r.oid = tgrelid
WHERE {_IS_HOSTS} AND tgenabled <> (SELECT tgenabled FROM pg_trigger WHERE oid = t.tgparentid)
"""
#: A foreign key's triggers have other names on each gateway. So the SQL disables all, and enables the host's again.
_DISABLED_KEYS: Final = f"""
SELECT 'other', 'disabled foreign keys of ' || name, name, concat(format('ALTER TABLE %s DISABLE TRIGGER ALL;', name), (
    SELECT string_agg(E'\\n' || {_SET_TRIGGER}, '' ORDER BY tgname)
    FROM pg_trigger WHERE tgrelid = t.oid AND tgenabled <> 'D' AND {_IS_HOSTS})), '', NULL,
    json_build_object('drop', (SELECT string_agg(format('ALTER TABLE %s ENABLE TRIGGER %I;', name, tgname), E'\\n')
        FROM pg_trigger WHERE tgrelid = t.oid AND tgisinternal AND tgenabled = 'D'))
FROM tables t
WHERE oid IN (SELECT tgrelid FROM pg_trigger WHERE tgisinternal AND tgconstrrelid <> 0 AND tgenabled = 'D')
"""
_RULES: Final = f"""
SELECT 'other', format('rule %I on %s', rulename, name), place, concat(
    regexp_replace(pg_get_ruledef(w.oid), '^CREATE', 'CREATE OR REPLACE'),
    E'\\nALTER TABLE ' || name || ' ' || {_SWITCH.format("ev_enabled")} || format(' RULE %I;', rulename)), NULL,
    concat(ev_type, ev_enabled, is_instead), json_build_object('addresses', ARRAY['pg_rewrite ' || w.oid],
        'drop', format('DROP RULE IF EXISTS %I ON %s;', rulename, name))
FROM pg_rewrite w JOIN relations r ON r.oid = ev_class WHERE rulename <> '_RETURN'
"""
#: A partition's defaults depend on how it was made, and the passive gateway's always get their table's. A sequence
#: that has only another name is renamed, and an identity is altered, so that their numbers go on.
#: ``OFFSET 0`` makes each join a lookup in an index, also while the statistics don't know many new tables yet.
_DEFAULTS: Final = f"""
SELECT 'other', format('%s %s.%I', CASE attgenerated WHEN '' THEN 'default of' ELSE 'generated column' END,
    name, attname), place, format('ALTER TABLE %s %s;', name, CASE
        WHEN attgenerated <> '' THEN format('ADD %I %s %s', attname, format_type(atttypid, atttypmod), {_GENERATED})
        WHEN attidentity <> '' THEN format('ALTER %I ADD %s', attname, {_GENERATED})
        ELSE format('ALTER %I SET DEFAULT %s', attname, pg_get_expr(adbin, adrelid)) END), NULL, NULL, CASE
    WHEN attgenerated <> '' THEN json_build_object('role', 'computation', 'is_inline', true,
        'addresses', ARRAY['pg_attrdef ' || d.oid, format('pg_class %s %s', attrelid, attnum)],
        'create', format('ALTER TABLE %s ADD %I %s %s%s;', name, attname, format_type(atttypid, atttypmod),
            {_GENERATED}, CASE WHEN attnotnull THEN ' NOT NULL' END),
        'drop', format('ALTER TABLE %s DROP COLUMN IF EXISTS %I;', name, attname))
    WHEN attidentity <> '' THEN json_build_object('is_inline', true, 'drop', head || 'DROP IDENTITY;',
        'shape', 'identity',
        'fill', head || CASE attidentity WHEN 'a' THEN 'SET GENERATED ALWAYS;' ELSE 'SET GENERATED BY DEFAULT;' END)
    ELSE json_build_object('role', 'adapting', 'is_inline', true, 'addresses', ARRAY['pg_attrdef ' || d.oid],
        'drop', head || 'DROP DEFAULT;', 'shape', CASE WHEN owned IS NOT NULL THEN 'serial' END,
        'clear', 'ALTER SEQUENCE ' || owned,
        'fill', 'RENAME TO ' || (SELECT quote_ident(relname) FROM pg_class WHERE oid = owned::regclass) || ';') END
FROM relations r CROSS JOIN LATERAL (SELECT * FROM pg_attribute WHERE attrelid = r.oid OFFSET 0) AS a
    LEFT JOIN LATERAL (SELECT * FROM pg_attrdef WHERE (adrelid, adnum) = (attrelid, attnum) OFFSET 0) AS d ON true,
    format('ALTER TABLE %s ALTER %I ', name, attname) AS head, LATERAL (SELECT (
        SELECT objid::regclass::text FROM pg_depend
        WHERE (refclassid, refobjid, refobjsubid, classid) = ('pg_class'::regclass, attrelid, attnum, refclassid)
            AND pg_get_expr(adbin, adrelid) = format('nextval(%L::regclass)', objid::regclass))) AS serial (owned)
WHERE NOT is_partition AND NOT attisdropped AND (atthasdef OR attidentity <> '')
"""
#: A copy of old rows may leave a constraint NOT VALID. A unique constraint counts as its index. Foreign keys aren't
#: checked when a replicated row is stored.
_CONSTRAINTS: Final = """
SELECT 'other', format('%s of %s', rule, name), name,
    format('ALTER TABLE %s ADD CONSTRAINT %I %s;', name, conname, rule), rule, NULL, json_build_object(
        'role', 'adapting', 'is_inline', contype IN ('p', 'u'), 'label', quote_ident(conname),
        'addresses', ARRAY['pg_constraint ' || c.oid,
            CASE WHEN contype IN ('p', 'u', 'x') THEN 'pg_class ' || conindid END],
        'create', format('ALTER TABLE %s ADD CONSTRAINT %I %s;', name, conname, pg_get_constraintdef(c.oid)),
        'drop', format('ALTER TABLE %s DROP CONSTRAINT IF EXISTS %I;', name, conname),
        'rules', CASE WHEN contype <> 'f' THEN ARRAY[rule] END)
FROM pg_constraint c JOIN tables t ON t.oid = conrelid,
    regexp_replace(pg_get_constraintdef(c.oid), ' NOT VALID$', '') AS rule
WHERE (contype IN ('c', 'f', 'p', 'x') OR contype = 'u' AND condeferrable) AND conparentid = 0 AND coninhcount = 0
"""
_INDEXES: Final = """
SELECT CASE WHEN indisunique THEN 'other' ELSE 'index' END, what, place, creation || ';', what, NULL, json_build_object(
    'role', 'adapting', 'is_inline', c.oid IS NOT NULL, 'label', quote_ident(i.relname),
    'addresses', ARRAY['pg_class ' || indexrelid, 'pg_constraint ' || c.oid],
    'create', 'ALTER TABLE ' || name || ' ADD CONSTRAINT ' || quote_ident(conname) || ' '
        || pg_get_constraintdef(c.oid) || ';',
    'drop', coalesce('ALTER TABLE ' || name || ' DROP CONSTRAINT IF EXISTS ' || quote_ident(conname) || ';',
        format('DROP INDEX IF EXISTS %s;', indexrelid::regclass)),
    'rules', CASE WHEN indisunique AND place <> '' THEN ARRAY[what] END)
FROM pg_index JOIN relations r ON r.oid = indrelid JOIN pg_class i ON i.oid = indexrelid
    LEFT JOIN pg_constraint c ON (conindid, contype) = (indexrelid, 'u'),
    replace(pg_get_indexdef(indexrelid), ' ON ONLY ', ' ON ') AS creation,
    concat(CASE WHEN indisunique THEN 'unique ' END, 'index on ', name, replace(
        substr(creation, strpos(creation, name || ' USING ') + length(name)), ' USING btree', '')) AS what
WHERE indisvalid AND indimmediate AND NOT (indisprimary OR indisexclusion OR i.relispartition)
"""
_POLICIES: Final = """
SELECT 'other', format('policy %I on %s', polname, name), name, head || conditions || ';', NULL,
    CASE WHEN conditions ~ '\\mSELECT\\M' THEN head END, json_build_object(
        'addresses', ARRAY['pg_policy ' || p.oid], 'drop', format('DROP POLICY IF EXISTS %I ON %s;', polname, name))
FROM pg_policy p JOIN tables t ON t.oid = polrelid,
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
    CASE WHEN relforcerowsecurity THEN ', FORCE ROW LEVEL SECURITY' END), NULL, NULL,
    json_build_object('drop', format('ALTER TABLE %s DISABLE ROW LEVEL SECURITY, NO FORCE ROW LEVEL SECURITY;', name))
FROM tables WHERE relrowsecurity
"""
#: A sequence belongs to the first table that owns or uses it. Only PostgreSQL 17 and later have the right MAINTAIN.
_RIGHTS: Final = """
SELECT 'other', 'rights on ' || name, place, concat(ownership, grants), NULL,
    ownership || string_to_array(singly, E'\\n'),
    json_build_object('role', 'rights', 'needs', ARRAY[address], 'shape', '', 'clear', revocations,
        'fill', concat(ownership, grants), 'create', concat(ownership,
            CASE kind WHEN 'ROUTINE' THEN format(E'\\nREVOKE ALL ON ROUTINE %s FROM PUBLIC;', name) END, grants))
FROM (
    SELECT 'TABLE', name, place, oid, 'pg_class ' || oid, relowner, coalesce(relacl, acldefault('r', relowner))
    FROM relations JOIN pg_class USING (oid)
    UNION ALL SELECT 'ROUTINE', name, '', 0, 'pg_proc ' || oid, proowner, coalesce(proacl, acldefault('f', proowner))
    FROM routines
    UNION ALL SELECT 'SEQUENCE', oid::regclass::text, place, 0, 'pg_class ' || oid, relowner,
        coalesce(relacl, acldefault('s', relowner))
    FROM (
        SELECT oid, min(name COLLATE "C") FROM (
            SELECT objid, name FROM tables t JOIN pg_depend ON (classid, refclassid, refobjid, deptype)
                = ('pg_class'::regclass, 'pg_class'::regclass, t.oid, 'a')
            UNION ALL SELECT refobjid, name FROM tables t JOIN pg_attrdef d ON adrelid = t.oid AND NOT relispartition
            JOIN pg_depend ON (classid, objid, refclassid) = ('pg_attrdef'::regclass, d.oid, 'pg_class'::regclass)
        ) AS uses (oid, name) GROUP BY oid) AS used (oid, place)
    JOIN pg_class USING (oid) WHERE relkind = 'S'
) AS objects (kind, name, place, relation, address, owner, acl),
    format('ALTER %s %s OWNER TO %s;', kind, name, owner::regrole) AS ownership, LATERAL (
    SELECT string_agg(line, '' ORDER BY line COLLATE "C"), string_agg(each, E'\\n'),
        string_agg(format('REVOKE %s ON %s %s FROM %s%s;', rights, kind, name, whom,
            CASE WHEN is_grantable THEN ' CASCADE' END), E'\\n' ORDER BY line COLLATE "C")
    FROM (
        SELECT whom, is_grantable, string_agg(DISTINCT what, ', ' ORDER BY what),
            string_agg(DISTINCT concat_ws(' ', what, whom, is_grantable), E'\\n')
        FROM (SELECT acl, '' UNION ALL SELECT attacl, format(' (%I)', attname) FROM pg_attribute
              WHERE attrelid = relation AND attacl IS NOT NULL AND NOT attisdropped) AS lists (list, columns),
            aclexplode(list), LATERAL (SELECT concat(privilege_type, columns) COLLATE "C") AS named (what),
            coalesce(nullif(grantee, 0)::regrole::text, 'PUBLIC') AS whom
        WHERE whom !~ '^hsmx_cluster_' AND privilege_type <> 'MAINTAIN' GROUP BY whom, is_grantable
    ) AS holders (whom, is_grantable, rights, each), format(E'\\nGRANT %s ON %s %s TO %s%s;', rights, kind, name, whom,
        CASE WHEN is_grantable THEN ' WITH GRANT OPTION' END) AS line) AS granted (grants, singly, revocations)
"""
#: What each of the host's objects depends on. Lower oids are PostgreSQL's own.
_NEEDS: Final = b"""
SELECT concat_ws(' ', classid::regclass, objid, nullif(objsubid, 0)),
    string_agg(DISTINCT concat_ws(' ', refclassid::regclass, refobjid, nullif(refobjsubid, 0)), ',')
FROM pg_depend WHERE objid >= 16384 AND refobjid >= 16384 AND deptype IN ('n', 'a') GROUP BY classid, objid, objsubid
"""
_QUERIES: Final = (
    *(_TABLES, _FUNCTIONS, _VIEWS, _DOMAINS, _EXTENSIONS, _TRIGGERS, _DISABLED_KEYS),
    *(_RULES, _DEFAULTS, _CONSTRAINTS, _INDEXES, _POLICIES, _RIGHTS, _COLUMNS, _ENUMS, _SURROUNDINGS),
)
#: Matches the search path that the cluster has pinned on a function.
_PINNED: Final = re.compile(r"^ SET search_path TO .*, 'hsmx_cluster'\n", re.MULTILINE)
_BODY: Final = re.compile(r"^AS (\$(?:function|procedure)x*\$)(.*)\1;\Z", re.MULTILINE | re.DOTALL)


def read_version(connection: Connection) -> object:
    """Return a value that stays the same as long as the definitions do."""
    return read_catalog_version(connection, *_SOURCES)


def read_definitions(connection: Connection, is_member: bool = True) -> Iterator[Entry]:
    """Yield the host's definitions.

    :param is_member: whether the database is set up for a cluster. Otherwise all its tables count as shared.
    """
    head = _HEAD.replace("{}", _SHARED if is_member else _RELATIONS)
    layouts: dict[str, Layout] = {}
    published = read_published_tables(connection, PUBLICATIONS) if is_member else []
    for batch in batched(published, REMEMBERED_ABOVE, strict=False):  # all at once would enlarge the process for good
        layouts |= read_layouts(connection, batch)
    needs: dict[str, str] = dict(connection.execute(_NEEDS).fetchall())
    for query in _QUERIES:  # each releases its locks before the next
        for kind, name, table, text, compared, portable, more in connection.cursor().stream((head + query).encode()):
            if name is None or text is None:  # it has just been dropped
                continue
            sql = _PINNED.sub("", text)
            parts = _list_parts(sql if compared is None else compared)
            printed_name = normalize_expressions(name)
            entry = Entry(
                kind=kind,
                name=_shorten(unquote_keywords(printed_name)),
                table=_shorten(unquote_keywords(table)),
                sql=cut_sql(sql),
                digest=make_digest(*sorted(parts)),
                portable=_make_portable_digest(parts if portable is None else _list_parts(portable)),
                node=_build_node(more, sql, needs),
            )
            if '"' in printed_name:
                entry["printed_name"] = _shorten(printed_name)
            if kind == "table" and (layout := layouts.pop(more["label"], None)):
                entry["node"]["layout"] = layout.to_dict()
                entry["layout"] = make_digest(layout.digest(), *sorted(map(repr, layout.columns)))
            yield entry


def _list_parts(compared: str | list[str]) -> list[str]:
    return [normalize_expressions(each) for each in (compared if isinstance(compared, list) else [compared])]


def _make_portable_digest(parts: list[str]) -> str:
    return make_digest(*sorted(map(unquote_keywords, parts)))


def _build_node(selected: dict[str, Any], sql: str, needs: dict[str, str]) -> Node:
    """:param selected: has ``rules`` if the object can refuse a row."""
    node = {key: value for key, value in selected.items() if value is not None}
    node.setdefault("create", _BODY.sub(_escape_body, sql))
    node["addresses"] = [each for each in node.get("addresses", ()) if each]
    node.setdefault("needs", [other for each in node["addresses"] if each in needs for other in needs[each].split(",")])
    if rules := node.pop("rules", None):
        node["limits"] = _make_portable_digest(_list_parts(rules))
    return cast("Node", node)


def _escape_body(match: re.Match[str]) -> str:
    """Spell out the characters of a function's body that a page or a terminal would change, such as tabs."""
    body = match[2]
    if body.replace("\n", "").isprintable():
        return match[0]
    escapes = {"\n": "\n", "\t": r"\t", "\r": r"\r", "\\": r"\\", "'": "''"}
    text = "".join(escapes.get(char) or (char if char.isprintable() else rf"\U{ord(char):08x}") for char in body)
    return f"AS E'{text}';"


def _shorten(name: str) -> str:
    """Return a name as people write it, on one line."""
    text = re.sub(r"(?<![\w.\"'])public\.", "", name)
    if len(text) <= MAX_NAME and text.isprintable():
        return text
    return f"{replace_unprintable(text[: MAX_NAME - DIGEST_LENGTH - 2], ' ')}… {make_digest(name)}"
