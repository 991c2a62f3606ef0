"""The SQL functions that keep the host app's Alembic migrations safe on a replicated pair.

A migration runs either through ``hsmx-cluster migrate`` (*the command*), whose sessions may pass the write fence, or
*by hand*, as with ``flask db upgrade`` on each gateway in turn. One by hand is refused if it would lose data.

A *step* leads from one Alembic revision to the next, and is named after the first. A trigger on Alembic's version table
sees its end, before it commits: start reading at ``on_revision()`` and ``end_step()``. A step's *data* is what it
writes to shared rows, or would write if ``may_write()`` let it. That must happen exactly once in a pair. The active
gateway therefore leaves a replicated *receipt* for each step. ``leased()`` is true on that gateway.
"""

from typing import Final

from ..postgres.names import PEER_ROLE
from .migration_config import MIGRATED, PAUSED_MESSAGE, SESSION_NAME, TICKET_SETTING

#: All database sessions of a migration hold this advisory lock, so that they can be found and terminated.
SESSION_LOCK: Final = 0x48534D58
#: A migration step is refused if the peer's migration state does not arrive within this many seconds.
PEER_STEPS_TIMEOUT_S: Final = 10

_HELPER: Final = "LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp"
_DEFINER: Final = f"{_HELPER} SECURITY DEFINER"
_CONVERSION: Final = r"""\malter\s+(?:column\s+)?("[^"]+"|\w+)\s+(?:set\s+data\s+)?type\s.*\musing\M(.*)$"""
#: Matches a comment, or captures a string or a quoted name, in which no comment begins.
_COMMENT: Final = r"""(''[^'']*''|"[^"]*")|--[^\n]*|/\*([^*]|\*+[^*/])*\*+/"""
#: Matches the parts to strip from a USING expression, to see whether it only casts its column.
_CASTS: Final = (
    r"""(::|\mas\s)\s*("[^"]+"|[\w.]+)+(\s+varying|\s+precision)?\s*(\([\d,\s]*\))?(\s*with(out)?\s+time\s+zone)?"""
    r"""(\[\])*|\mcast\M|("[^"]+"|\w+)\s*\.|[()\s"]"""
)
#: Matches two casts in a row, which may lose data. A first cast to text is ignored, because it loses nothing.
_CAST_CHAIN: Final = r"(::|\mas\s)(?!\s*(text|varchar|character\s+varying)\s*(\)|::)).*(::|\mas\s)"
_AT_TIME_ZONE: Final = r"\mat\s+time\s+zone\s+''([^'']+)''"

# These tables are created outside the versioned schema migrations, so that a downgrade stays possible.
FUNCTIONS: Final = rf"""
-- The migration that the command is running. The term is this gateway's, if it has no unreplicated writes.
CREATE TABLE IF NOT EXISTS hsmx_cluster.migration (
    single boolean PRIMARY KEY DEFAULT true CHECK (single),
    ticket text NOT NULL, mode text NOT NULL, revision text NOT NULL, term bigint, closed boolean DEFAULT false);
-- The steps that this gateway has taken, and whether each needs a receipt.
CREATE TABLE IF NOT EXISTS hsmx_cluster.migration_step (revision text PRIMARY KEY, has_data boolean NOT NULL);
-- The steps whose data the active gateway lacked after this one's last term. NULL: its version does not tell.
CREATE TABLE IF NOT EXISTS hsmx_cluster.peer_steps (
    single boolean PRIMARY KEY DEFAULT true CHECK (single), term bigint NOT NULL, skipped text[]);
-- The steps that the passive gateway has taken, as it has reported them.
CREATE TABLE IF NOT EXISTS hsmx_cluster.passive_steps (
    single boolean PRIMARY KEY DEFAULT true CHECK (single), taken text[] NOT NULL);
-- Tables that a step has filled under may_write(), or from what it dropped. They are shared until declared.
CREATE TABLE IF NOT EXISTS hsmx_cluster.new_table (relation regclass PRIMARY KEY);
-- Shared tables whose definition was changed by hand, and by which transaction, until their rows are compared.
CREATE TABLE IF NOT EXISTS hsmx_cluster.redefined (
    relation regclass, version xid8 DEFAULT pg_current_xact_id(), PRIMARY KEY (relation, version));
-- The time stamp of the archived copies, while a migration has set the shared rows aside. For the oid of each table,
-- names has its name and then those of its columns by number, as they were before the migration.
CREATE TABLE IF NOT EXISTS hsmx_cluster.set_aside (stamp text PRIMARY KEY, names jsonb);
-- For each materialized view, which of the active gateway's refreshes it has had.
CREATE TABLE IF NOT EXISTS hsmx_cluster.refreshed (relation oid PRIMARY KEY, version bigint NOT NULL);

-- They are read with a superuser's rights. The planner would evaluate the expressions of an index or of statistics.
CREATE OR REPLACE FUNCTION hsmx_cluster.version_tables() RETURNS SETOF regclass
BEGIN ATOMIC
    SELECT c.oid::regclass FROM pg_class c JOIN pg_attribute a ON a.attrelid = c.oid AND a.attnum = 1
    WHERE c.relkind = 'r' AND c.relpersistence <> 't' AND c.relnatts = 1 AND a.attname = 'version_num'
        AND a.atttypid IN ('varchar'::regtype, 'text'::regtype)
        AND c.relnamespace::regnamespace::text !~ '^hsmx_cluster'
        AND NOT EXISTS (SELECT FROM pg_index WHERE indrelid = c.oid AND (indexprs IS NOT NULL OR indpred IS NOT NULL))
        AND NOT EXISTS (SELECT FROM pg_statistic_ext WHERE stxrelid = c.oid);
END;

CREATE OR REPLACE FUNCTION hsmx_cluster.revision() RETURNS text {_DEFINER} AS $$
DECLARE
    relation regclass;
    heads text[] := '{{}}';
BEGIN
    FOR relation IN SELECT hsmx_cluster.version_tables() LOOP
        heads := heads || hsmx_cluster.read_as(hsmx_cluster.acting_role(relation),
            format('SELECT array_agg(version_num::text)::text FROM ONLY %s', relation))::text[];
    END LOOP;
    RETURN coalesce((SELECT string_agg(head, ', ' ORDER BY head COLLATE "C") FROM unnest(heads) AS head), '');
END
$$;

-- The receipts for a step. They are kept with the sequence positions, which every version replicates.
CREATE OR REPLACE FUNCTION hsmx_cluster.receipts(step text) RETURNS TABLE (name text, own boolean, has_data boolean)
BEGIN ATOMIC
    SELECT p.name, substr(p.name, 6, 32) = n.node_id, p.last_value > 0
    FROM hsmx_cluster.node n, hsmx_cluster.sequence_position p
    WHERE starts_with(p.name, 'step ') AND substr(p.name, 38) = ' ' || step;
END;

-- The steps whose data is missing from this gateway's rows.
CREATE OR REPLACE FUNCTION hsmx_cluster.skipped_steps() RETURNS text[]
RETURN ARRAY(SELECT s.revision FROM hsmx_cluster.migration_step s
             WHERE s.has_data AND NOT EXISTS (SELECT FROM hsmx_cluster.receipts(s.revision)) ORDER BY 1);

-- Whether this gateway's rows have the data of a step from the other gateway.
CREATE OR REPLACE FUNCTION hsmx_cluster.has_received(step text) RETURNS boolean
RETURN EXISTS (SELECT FROM hsmx_cluster.receipts(step) r WHERE r.has_data AND NOT r.own);

-- For both gateways' agents.
CREATE OR REPLACE FUNCTION hsmx_cluster.migration_state() RETURNS json {_DEFINER} AS $$
BEGIN
    RETURN json_build_object(
        'revision', hsmx_cluster.revision(),
        'running', EXISTS (SELECT FROM hsmx_cluster.migration),
        'migrated', EXISTS (SELECT FROM hsmx_cluster.dirty_key
                            WHERE (schema_name, table_name) = ('hsmx_cluster', '{MIGRATED}')),
        'taken', ARRAY(SELECT revision FROM hsmx_cluster.migration_step ORDER BY 1),
        'skipped', hsmx_cluster.skipped_steps(),
        'new_tables', ARRAY(SELECT json_build_array(nspname, relname) FROM hsmx_cluster.new_table
                            JOIN pg_class c ON c.oid = relation JOIN pg_namespace n ON n.oid = relnamespace
                            ORDER BY nspname, relname));
END
$$;

CREATE OR REPLACE FUNCTION hsmx_cluster.report_steps(steps text[]) RETURNS void {_DEFINER} AS $$
BEGIN
    INSERT INTO hsmx_cluster.passive_steps (taken)
    SELECT steps WHERE pg_has_role(session_user, '{PEER_ROLE}', 'MEMBER')
    EXCEPT SELECT taken FROM hsmx_cluster.passive_steps
    ON CONFLICT (single) DO UPDATE SET taken = steps;
END
$$;

-- Returns whether this session belongs to the command's migration.
CREATE OR REPLACE FUNCTION hsmx_cluster.migrating() RETURNS boolean {_DEFINER} AS $$
DECLARE
    given text := coalesce(nullif(current_setting('{TICKET_SETTING}', true), ''),
                           substring(current_setting('application_name') FROM '^{SESSION_NAME}(.*)'));
BEGIN
    IF given IS NULL THEN
        RETURN false;
    END IF;
    PERFORM pg_advisory_lock_shared({SESSION_LOCK}, 1);
    IF NOT EXISTS (SELECT FROM hsmx_cluster.migration WHERE ticket = given AND NOT closed) THEN
        RAISE EXCEPTION 'The cluster has given up this migration' USING HINT = 'Run `hsmx-cluster migrate` again.';
    END IF;
    RETURN true;
END
$$;

-- The same for a session that is about to change the database. The mark is rolled back with the change.
CREATE OR REPLACE FUNCTION hsmx_cluster.admit_migration() RETURNS boolean {_DEFINER} AS $$
BEGIN
    IF NOT hsmx_cluster.migrating() THEN
        RETURN false;
    END IF;
    INSERT INTO hsmx_cluster.dirty_key (batch, schema_name, table_name)
    SELECT gen_random_uuid(), 'hsmx_cluster', '{MIGRATED}' WHERE NOT EXISTS (
        SELECT FROM hsmx_cluster.dirty_key WHERE (schema_name, table_name) = ('hsmx_cluster', '{MIGRATED}'));
    RETURN true;
END
$$;

CREATE OR REPLACE FUNCTION hsmx_cluster.by_hand() RETURNS boolean {_HELPER} AS $$
BEGIN
    RETURN NOT hsmx_cluster.admit_migration() AND EXISTS (SELECT FROM hsmx_cluster.node WHERE peer_id <> '');
END
$$;

CREATE OR REPLACE FUNCTION hsmx_cluster.refuse_by_hand(why text, hint text DEFAULT NULL) RETURNS void {_HELPER} AS $$
BEGIN
    RAISE EXCEPTION 'This migration cannot be run by hand in a cluster: %', why USING ERRCODE = 'feature_not_supported',
        HINT = hsmx_cluster.choose_hint(
            coalesce(hint, 'Run it with `hsmx-cluster migrate`, on the passive gateway first.'));
END
$$;

-- While the trigger that calls this is on commit_check, nobody writes shared rows.
CREATE OR REPLACE FUNCTION hsmx_cluster.refuse_paused() RETURNS trigger {_HELPER} AS $$
BEGIN
    RAISE EXCEPTION '{PAUSED_MESSAGE}'
        USING ERRCODE = 'read_only_sql_transaction', HINT = hsmx_cluster.choose_hint('Try again in a moment.');
END
$$;

CREATE OR REPLACE FUNCTION hsmx_cluster.is_paused() RETURNS boolean
RETURN EXISTS (SELECT FROM pg_trigger WHERE tgrelid = to_regclass('hsmx_cluster.commit_check')
               AND tgname = 'paused' AND tgenabled <> 'D');

CREATE OR REPLACE FUNCTION hsmx_cluster.is_subscribed() RETURNS boolean
RETURN EXISTS (SELECT FROM pg_subscription JOIN pg_database d ON d.oid = subdbid
               WHERE datname = current_database() AND subname = 'hsmx_cluster' AND subenabled);

-- The replicated columns of the tables that are being altered.
CREATE OR REPLACE FUNCTION hsmx_cluster.altered_columns() RETURNS TABLE (relation regclass, number int2, name name)
{_HELPER} AS $$
BEGIN
    RETURN QUERY SELECT was.relation, attnum, attname
    FROM hsmx_cluster.altering was JOIN pg_attribute ON attrelid = was.relation
    WHERE attnum > 0 AND NOT attisdropped AND attgenerated = '' AND (attnum = ANY (was.local_columns)) IS NOT TRUE;
END
$$;

-- Version 0.3 had these.
DROP FUNCTION IF EXISTS hsmx_cluster.converted_columns, hsmx_cluster.copy_again, hsmx_cluster.copy_diverging_tables,
    hsmx_cluster.has_volatile_column;

-- Whether a USING expression converts a column as an apply worker converts a row that arrives unconverted.
CREATE OR REPLACE FUNCTION hsmx_cluster.only_casts(expression text, name name) RETURNS boolean {_HELPER} AS $$
DECLARE
    zone text := (regexp_match(expression, '{_AT_TIME_ZONE}', 'i'))[1];
BEGIN
    IF (SELECT bool_and(day AT TIME ZONE zone = day AT TIME ZONE reset_val)
        FROM pg_settings s, generate_series(localtimestamp - interval '1 year', localtimestamp, '1 day') AS day
        WHERE s.name = 'TimeZone')
    THEN
        expression := regexp_replace(expression, '{_AT_TIME_ZONE}', '', 'i');  -- it is the server's own zone
    END IF;
    RETURN lower(regexp_replace(expression, '{_CASTS}', '', 'gi')) = lower(replace(name, ' ', ''))
        AND expression !~* '{_CAST_CHAIN}';
END
$$;

-- A row that is written between the two gateways' migrations arrives by column name, and is not converted. So a name
-- must keep its meaning. The session remembers the columns that it has seen. The statement is empty once it has run.
-- Any other difference is found later, by comparing the redefined tables.
CREATE OR REPLACE FUNCTION hsmx_cluster.check_columns(statement text) RETURNS void {_HELPER} AS $$
DECLARE
    known jsonb := coalesce(nullif(current_setting('hsmx_cluster.columns', true), ''), '{{}}');
    culprit text;
BEGIN
    IF NOT hsmx_cluster.by_hand() THEN
        RETURN;
    END IF;
    -- A function's statement comes from the context, which quotes it.
    statement := coalesce(substring(statement FROM '^.*?SQL statement "(.*?)"\nPL/pgSQL'), statement);
    statement := regexp_replace(statement, '{_COMMENT}', ' \1', 'g');
    SELECT concat(relation, '.', name) INTO culprit
    FROM hsmx_cluster.altered_columns(),
        regexp_split_to_table(statement, ';|,\s*(?=(alter|add|drop)\M)', 'i') AS clause,
        regexp_match(clause, '{_CONVERSION}', 'i') AS parts
    WHERE lower(btrim(parts[1], '"')) = lower(name) AND NOT hsmx_cluster.only_casts(parts[2], name);
    IF FOUND THEN
        PERFORM hsmx_cluster.refuse_by_hand(
            format('USING would not convert the values of %s that are written meanwhile', culprit));
    END IF;
    -- A function converts these columns to text. An apply worker would store each value's own text instead.
    SELECT concat(relation, '.', name) INTO culprit
    FROM hsmx_cluster.altered_columns() JOIN hsmx_cluster.altering was USING (relation)
    JOIN pg_attribute ON (attrelid, attnum) = (relation, number) JOIN pg_type t ON t.oid = atttypid
    JOIN pg_cast ON casttarget = atttypid AND castsource <> casttarget AND castmethod = 'f', unnest(was.shape) AS entry
    WHERE typcategory = 'S' AND starts_with(entry, concat_ws(' ', attnum, castsource, ''));
    IF FOUND THEN
        PERFORM hsmx_cluster.refuse_by_hand(
            format('the values of %s that are written meanwhile would become other texts', culprit));
    END IF;
    SELECT concat(relation, '.', name) INTO culprit FROM hsmx_cluster.altered_columns()
    WHERE (known ->> concat(relation::oid, ' ', name))::int2 <> number;
    IF FOUND THEN
        PERFORM hsmx_cluster.refuse_by_hand(
            format('%s would get the values of the former column of that name', culprit));
    END IF;
    PERFORM set_config('hsmx_cluster.columns', (
        known || jsonb_object_agg(concat(relation::oid, ' ', name), number))::text, false)
    FROM hsmx_cluster.altered_columns() HAVING count(*) > 0;
    INSERT INTO hsmx_cluster.redefined SELECT relation FROM hsmx_cluster.altering ON CONFLICT DO NOTHING;
END
$$;

-- Refuses a step on the passive gateway unless the active one has written its data, or still can.
CREATE OR REPLACE FUNCTION hsmx_cluster.check_skip(step text) RETURNS void {_HELPER} AS $$
BEGIN
    FOR tenths IN 0..{PEER_STEPS_TIMEOUT_S * 10} LOOP
        IF EXISTS (SELECT FROM hsmx_cluster.receipts(step)) THEN
            RETURN;
        ELSIF EXISTS (SELECT FROM hsmx_cluster.peer_steps WHERE step = ANY (skipped)) THEN
            PERFORM hsmx_cluster.refuse_by_hand(
                'the other gateway was passive too when it ran this step, so nobody would write its shared rows');
        ELSIF EXISTS (SELECT FROM hsmx_cluster.peer_steps JOIN hsmx_cluster.node USING (term))
            OR hsmx_cluster.is_subscribed()
        THEN
            RETURN;
        END IF;
        PERFORM pg_sleep(0.1);
    END LOOP;
    PERFORM hsmx_cluster.refuse_by_hand('no active gateway is known that would write its shared rows',
        'Run it again when the agent runs and one gateway is active.');
END
$$;

-- Refuses a step that writes shared rows without may_write(), unless the passive gateway has got past it. Otherwise
-- that gateway would have to take the step on rows that already have its data.
CREATE OR REPLACE FUNCTION hsmx_cluster.check_unguarded(step text) RETURNS void {_HELPER} AS $$
BEGIN
    FOR tenths IN 0..{PEER_STEPS_TIMEOUT_S * 10} LOOP
        IF NOT EXISTS (SELECT FROM hsmx_cluster.passive_steps WHERE step <> ALL (taken)) THEN
            RETURN;
        END IF;
        PERFORM pg_sleep(0.1);
    END LOOP;
    PERFORM hsmx_cluster.refuse_by_hand('it writes shared rows without may_write(), which the passive gateway cannot');
END
$$;

-- Notes the tables that this transaction has written, and that are not replicated yet.
CREATE OR REPLACE FUNCTION hsmx_cluster.note_new_tables() RETURNS void {_HELPER} AS $$
BEGIN
    INSERT INTO hsmx_cluster.new_table SELECT c.oid FROM pg_locks JOIN pg_class c ON c.oid = relation
    WHERE pid = pg_backend_pid() AND mode = 'RowExclusiveLock' AND relkind IN ('r', 'p') AND relpersistence = 'p'
        AND NOT relispartition AND relnamespace::regnamespace::text !~ '^(hsmx_cluster|pg_)'
        AND c.oid NOT IN (SELECT member FROM hsmx_cluster.publication_row UNION SELECT hsmx_cluster.version_tables())
    ON CONFLICT DO NOTHING;
END
$$;

-- Renaming the labels of an enum changes the values of each table that uses it.
CREATE OR REPLACE FUNCTION hsmx_cluster.on_type_change() RETURNS event_trigger {_DEFINER} AS $$
BEGIN
    IF hsmx_cluster.by_hand() THEN
        INSERT INTO hsmx_cluster.redefined
        SELECT attrelid FROM pg_event_trigger_ddl_commands() JOIN pg_type t ON objid IN (t.oid, typelem, typbasetype)
        JOIN pg_attribute ON atttypid = t.oid JOIN hsmx_cluster.publication_row ON member = attrelid
        ON CONFLICT DO NOTHING;
    END IF;
END
$$;

-- The version travels with the sequence positions, which every version replicates.
CREATE OR REPLACE FUNCTION hsmx_cluster.on_refresh() RETURNS event_trigger {_DEFINER} AS $$
BEGIN
    WITH noted AS (
        INSERT INTO hsmx_cluster.refreshed SELECT c.oid, pg_current_wal_insert_lsn() - '0/0' FROM pg_class c
        WHERE c.oid IN (SELECT objid FROM pg_event_trigger_ddl_commands()) AND relkind = 'm' AND relispopulated
            AND hsmx_cluster.leased()
        ON CONFLICT (relation) DO UPDATE SET version = excluded.version RETURNING *)
    INSERT INTO hsmx_cluster.sequence_position SELECT 'view ' || relation::regclass, version FROM noted
    ON CONFLICT (name) DO UPDATE SET last_value = excluded.last_value;
END
$$;

CREATE OR REPLACE FUNCTION hsmx_cluster.on_data_drop() RETURNS event_trigger {_DEFINER} AS $$
BEGIN
    DELETE FROM hsmx_cluster.new_table WHERE relation IN (
        SELECT objid FROM pg_event_trigger_dropped_objects() WHERE object_type = 'table');
    DELETE FROM hsmx_cluster.redefined WHERE relation IN (
        SELECT objid FROM pg_event_trigger_dropped_objects() WHERE object_type = 'table');
    IF EXISTS (SELECT FROM pg_event_trigger_dropped_objects() JOIN hsmx_cluster.publication_row ON member = objid
               WHERE object_type IN ('table', 'table column')) AND hsmx_cluster.by_hand()
    THEN
        PERFORM set_config('hsmx_cluster.dropped', 'yes', false);
    END IF;
END
$$;

CREATE OR REPLACE FUNCTION hsmx_cluster.end_step(step text, asked boolean, wrote boolean, dropped boolean)
RETURNS void {_HELPER} AS $$
DECLARE
    by_hand boolean := hsmx_cluster.by_hand();
    active boolean := hsmx_cluster.leased();
BEGIN
    IF wrote AND hsmx_cluster.has_received(step)
        AND NOT EXISTS (SELECT FROM hsmx_cluster.migration WHERE mode = 'follow')
    THEN
        PERFORM hsmx_cluster.refuse_by_hand('the other gateway has already written the shared rows of this step',
            'Fail over, then run `hsmx-cluster migrate` on this gateway.');
    END IF;
    IF by_hand AND asked AND NOT active THEN
        PERFORM hsmx_cluster.check_skip(step);
    ELSIF by_hand AND wrote AND NOT asked THEN
        PERFORM hsmx_cluster.check_unguarded(step);
    END IF;
    INSERT INTO hsmx_cluster.migration_step VALUES (step, by_hand AND CASE WHEN active THEN wrote
        ELSE asked AND EXISTS (SELECT FROM hsmx_cluster.peer_steps WHERE skipped IS NOT NULL) END)
    ON CONFLICT (revision) DO UPDATE SET has_data = excluded.has_data;
    IF by_hand AND active THEN
        INSERT INTO hsmx_cluster.commit_check VALUES (0);  -- the receipt is shared data
        INSERT INTO hsmx_cluster.sequence_position SELECT concat('step ', node_id, ' ', step), wrote::int
        FROM hsmx_cluster.node ON CONFLICT (name) DO UPDATE SET last_value = excluded.last_value;
    END IF;
    IF by_hand AND active AND (asked OR dropped) THEN
        PERFORM hsmx_cluster.note_new_tables();
    END IF;
    IF dropped AND hsmx_cluster.skipped_steps() <> '{{}}' THEN
        PERFORM hsmx_cluster.refuse_by_hand(
            'it drops shared data, and this gateway has skipped a step under may_write() that may need it');
    END IF;
END
$$;

-- Runs before and after each change of a version table. The session's settings say what the step has done.
CREATE OR REPLACE FUNCTION hsmx_cluster.on_revision() RETURNS trigger {_DEFINER} AS $$
DECLARE
    present text := hsmx_cluster.revision();
    former text := current_setting('hsmx_cluster.revision', true);
BEGIN
    IF TG_WHEN = 'BEFORE' OR former = present THEN
        PERFORM set_config('hsmx_cluster.revision', present, true);
        RETURN NULL;
    END IF;
    DELETE FROM hsmx_cluster.migration_step WHERE revision = present;
    IF NOT FOUND THEN
        PERFORM hsmx_cluster.end_step(former,
            current_setting('hsmx_cluster.asked', true) IS NOT DISTINCT FROM 'yes',
            current_setting('hsmx_cluster.to_be_checked', true) IS NOT DISTINCT FROM 'yes',
            current_setting('hsmx_cluster.dropped', true) IS NOT DISTINCT FROM 'yes');
    ELSIF hsmx_cluster.by_hand() AND hsmx_cluster.leased() THEN  -- a downgrade: the step may be taken again
        DELETE FROM hsmx_cluster.sequence_position WHERE name IN (SELECT name FROM hsmx_cluster.receipts(present));
    END IF;
    -- The guard notes the next step's first write again.
    PERFORM set_config('hsmx_cluster.asked', '', false), set_config('hsmx_cluster.dropped', '', false),
        set_config('hsmx_cluster.to_be_checked', '', true);
    RETURN NULL;
END
$$;
REVOKE ALL ON FUNCTION hsmx_cluster.on_revision FROM PUBLIC;

CREATE OR REPLACE FUNCTION hsmx_cluster.watch_revisions() RETURNS void {_HELPER} AS $$
DECLARE
    relation regclass;
    moment text;
BEGIN
    FOR relation, moment IN
        SELECT versions, moments FROM hsmx_cluster.version_tables() AS versions,
            unnest(ARRAY['before', 'after']) moments
        WHERE NOT EXISTS (SELECT FROM pg_trigger WHERE tgrelid = versions AND tgname = 'hsmx_cluster_step_' || moments)
    LOOP
        EXECUTE format('CREATE TRIGGER hsmx_cluster_step_%1$s %1$s INSERT OR UPDATE OR DELETE ON %2$s '
            'EXECUTE FUNCTION hsmx_cluster.on_revision()', moment, relation);
    END LOOP;
END
$$;
SELECT hsmx_cluster.watch_revisions();
"""
