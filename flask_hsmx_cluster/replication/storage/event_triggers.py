"""Event triggers that keep the write fence and the publications correct during the host's migrations.

PostgreSQL refuses to alter a column that a publication, trigger or replica identity uses. These references are removed
before an ALTER TABLE and restored after it, in the same transaction. The functions run in the replica role, so they
fire no further triggers.

Read the SQL from its end. ``before_ddl()`` calls ``let_go()``, which removes the references. ``after_ddl()`` calls
``take_again()``, which restores them, and ``adopt()`` for each new partition. ``distrust()`` marks a table as out of
sync, so that it is copied again. A *guard* is a trigger of the write fence (:mod:`..failover.write_fence`), and
``leased()`` is true on the active gateway.
"""

from collections.abc import Iterator
from typing import Final

from ..postgres import owner_rights
from ..postgres.connections import Connection, fetch_first_value, table
from ..scope.scope import Scope
from . import partition_register

_HEAD: Final = """RETURNS event_trigger LANGUAGE plpgsql SECURITY DEFINER
SET search_path = pg_catalog, pg_temp SET session_replication_role = replica"""
_PUBLISHED: Final = """pg_publication_rel r JOIN pg_publication p ON p.oid = r.prpubid
    AND p.pubname IN ('hsmx_cluster', 'hsmx_cluster_rows', 'hsmx_cluster_bulk')"""
_HELPER: Final = "RETURNS void LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp"
_GUARDED: Final = "SELECT tgrelid FROM pg_trigger WHERE tgname ~ '^hsmx_cluster_guard' AND tgtype & 1 = 0"
#: Matches an ALTER TABLE up to the table's name.
_ALTER: Final = r"""\malter\s+table(\s|/\*.*\*/|--[^\n]*\n|if\s+exists|only)*(("[^"]+"|[^\s."]+)\s*\.\s*)*"?"""

# These tables are created outside the versioned schema migrations, so that a downgrade stays possible.
_FUNCTIONS: Final = rf"""
-- A table's state before an ALTER TABLE. Rows exist only during that statement.
CREATE UNLOGGED TABLE IF NOT EXISTS hsmx_cluster.altering (
    publication name NOT NULL, relation regclass NOT NULL, local_columns int2[], row_filter text, key int2[],
    shape text[]);
-- Columns that are declared local. A migration may make them later.
CREATE TABLE IF NOT EXISTS hsmx_cluster.local_column (relation oid NOT NULL, name name NOT NULL);
-- Tables whose replica identity the cluster has set.
CREATE TABLE IF NOT EXISTS hsmx_cluster.identified (relation oid PRIMARY KEY);
-- Tables that may have rows which were written here and are in no stream. They are archived before a new copy.
CREATE TABLE IF NOT EXISTS hsmx_cluster.unreplicated (relation regclass PRIMARY KEY);

CREATE OR REPLACE FUNCTION hsmx_cluster.mentions(source text, wanted text, after text DEFAULT '(^|\W)') RETURNS boolean
IMMUTABLE RETURN strpos(lower(source COLLATE "C"), replace(lower(wanted COLLATE "C"), '"', '""')) > 0
    AND source COLLATE "C" ~* (after || regexp_replace(replace(wanted, '"', '""'), '[ -/:-@[-`{{-~]', '\\\&', 'g')
                               || '(\W|$)');

CREATE OR REPLACE FUNCTION hsmx_cluster.tree(root regclass) RETURNS SETOF regclass
BEGIN ATOMIC SELECT root UNION SELECT relid FROM pg_partition_tree(root); END;

-- The columns by which an apply worker finds a row; NULL: by all.
CREATE OR REPLACE FUNCTION hsmx_cluster.key_of(root regclass) RETURNS int2[]
RETURN (SELECT indkey::int2[] FROM pg_index WHERE indrelid = root AND indimmediate AND (indisreplident OR indisprimary)
        ORDER BY indisreplident DESC LIMIT 1);

CREATE OR REPLACE FUNCTION hsmx_cluster.shape_of(root regclass) RETURNS text[]
RETURN ARRAY(SELECT concat_ws(' ', attnum, atttypid, atttypmod) FROM pg_attribute
             WHERE attrelid = root ORDER BY attnum);

-- While the gateways differ in the columns of a table without a key, an apply worker would skip the rows that it does
-- not find, and confirm. Without the right to look for them it stops instead, until the table is copied again.
CREATE OR REPLACE FUNCTION hsmx_cluster.distrust(root regclass) {_HELPER} AS $$
BEGIN
    DELETE FROM hsmx_cluster.followed WHERE here = root;
    INSERT INTO hsmx_cluster.unreplicated SELECT root FROM hsmx_cluster.tree(root) AS part JOIN pg_class ON oid = part
    WHERE relpersistence = 'u' ON CONFLICT DO NOTHING;
    IF root IN (SELECT srrelid FROM pg_subscription_rel) AND NOT hsmx_cluster.leased() THEN
        EXECUTE format('REVOKE SELECT ON %s FROM hsmx_cluster_apply',
            (SELECT string_agg(part::text, ', ') FROM hsmx_cluster.tree(root) AS part));
    END IF;
END
$$;

-- The active gateway announces such a change in the replication stream, by inserting and deleting a marker row.
CREATE OR REPLACE FUNCTION hsmx_cluster.announce_distrust(root regclass) {_HELPER} AS $$
BEGIN
    INSERT INTO hsmx_cluster.sequence_position VALUES (E'\n' || root::text, 0);
    DELETE FROM hsmx_cluster.sequence_position WHERE name = E'\n' || root::text;
END
$$;

CREATE OR REPLACE FUNCTION hsmx_cluster.on_altered() RETURNS trigger
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    PERFORM hsmx_cluster.distrust(to_regclass(substr(NEW.name, 2)));
    RETURN NULL;
END
$$;
REVOKE ALL ON FUNCTION hsmx_cluster.on_altered FROM PUBLIC;

-- Gives a table and its partitions a replica identity: an index of the table; NULL: DEFAULT or FULL.
CREATE OR REPLACE FUNCTION hsmx_cluster.identify(root regclass, key regclass, otherwise text) {_HELPER} AS $$
DECLARE
    each record;
BEGIN
    FOR each IN
        SELECT part, 'USING INDEX ' || quote_ident(k.relname) AS by_index
        FROM hsmx_cluster.tree(root) AS part JOIN pg_class c ON c.oid = part
        LEFT JOIN pg_index i ON i.indrelid = part AND i.indexrelid IN (SELECT hsmx_cluster.tree(key))
        LEFT JOIN pg_class k ON k.oid = i.indexrelid
        WHERE NOT coalesce(i.indisreplident, c.relreplident::text = lower(left(otherwise, 1)))
    LOOP
        EXECUTE format('ALTER TABLE ONLY %s REPLICA IDENTITY %s', each.part, coalesce(each.by_index, otherwise));
    END LOOP;
END
$$;

-- Installs a table's write fence trigger on one relation of its partition tree. The trigger fires for an UPDATE of
-- these columns, or of any column if they are NULL.
CREATE OR REPLACE FUNCTION hsmx_cluster.put_guard(root regclass, relation regclass, columns text) {_HELPER} AS $$
DECLARE
    guard pg_trigger;
BEGIN
    SELECT * INTO guard FROM pg_trigger WHERE tgrelid = root AND tgname = 'hsmx_cluster_guard';
    IF guard.tgnargs = 0 THEN
        EXECUTE format('CREATE OR REPLACE TRIGGER hsmx_cluster_guard BEFORE INSERT OR UPDATE %s OR DELETE OR TRUNCATE '
            'ON %s EXECUTE FUNCTION hsmx_cluster.guard()', 'OF ' || columns, relation);
    ELSIF FOUND AND relation = root THEN  -- partitions inherit a trigger for rows
        PERFORM hsmx_cluster.create_row_trigger(root, format(
            'CREATE OR REPLACE TRIGGER hsmx_cluster_guard AFTER INSERT OR UPDATE %s OR DELETE ON %s '
            'FOR EACH ROW EXECUTE FUNCTION hsmx_cluster.guard_row(%L)', 'OF ' || columns, relation,
            convert_from(rtrim(guard.tgargs, decode('00', 'hex')), getdatabaseencoding())), false);
    END IF;
END
$$;

CREATE OR REPLACE FUNCTION hsmx_cluster.let_go(root regclass) {_HELPER} AS $$
DECLARE
    was hsmx_cluster.altering;
BEGIN
    INSERT INTO hsmx_cluster.altering
    SELECT p.pubname, root, CASE WHEN r.prattrs IS NOT NULL THEN ARRAY(
        SELECT attnum FROM pg_attribute WHERE attrelid = root AND attnum <> ALL (r.prattrs::int2[])) END,
        pg_get_expr(r.prqual, root), hsmx_cluster.key_of(root), hsmx_cluster.shape_of(root)
    FROM {_PUBLISHED} WHERE r.prrelid = root RETURNING * INTO was;
    IF num_nonnulls(was.local_columns, was.row_filter) > 0 THEN
        EXECUTE format('LOCK %s IN ACCESS EXCLUSIVE MODE', root);  -- a weaker lock first would invite a deadlock
        -- take_again() records the new catalog row, unless somebody had changed this one.
        UPDATE hsmx_cluster.publication_row SET version = '0' FROM {_PUBLISHED}
        WHERE publication = p.pubname AND member = root AND r.prrelid = root AND version = r.xmin;
        EXECUTE format('ALTER PUBLICATION %I DROP TABLE ONLY %s', was.publication, root);
        PERFORM hsmx_cluster.put_guard(root, part, NULL) FROM hsmx_cluster.tree(root) AS part;
    END IF;
    PERFORM hsmx_cluster.identify(root, NULL, 'DEFAULT') FROM hsmx_cluster.identified WHERE relation = root;
END
$$;

CREATE OR REPLACE FUNCTION hsmx_cluster.take_again(was hsmx_cluster.altering) {_HELPER} AS $$
DECLARE
    root regclass := was.relation;
    restricted boolean := num_nonnulls(was.local_columns, was.row_filter) > 0;
    columns text;
    chosen pg_index;
BEGIN
    IF restricted THEN  -- A new or renamed column is replicated from its first value on.
        SELECT string_agg(quote_ident(attname), ', ') INTO columns FROM pg_attribute
        WHERE attrelid = root AND attnum <> ALL (was.local_columns) AND NOT attisdropped AND attgenerated = ''
            AND (attrelid, attname) NOT IN (TABLE hsmx_cluster.local_column);
        EXECUTE format('ALTER PUBLICATION %I ADD TABLE ONLY %s %s %s', was.publication, root,
            '(' || columns || ')', 'WHERE (' || was.row_filter || ')');
        UPDATE hsmx_cluster.publication_row SET version = r.xmin FROM {_PUBLISHED}
        WHERE publication = p.pubname AND member = root AND r.prrelid = root AND version = '0';
        PERFORM hsmx_cluster.put_guard(root, part, columns) FROM hsmx_cluster.tree(root) AS part;
        IF has_any_column_privilege(to_regrole('hsmx_cluster_peer'), root, 'SELECT') THEN
            EXECUTE format('GRANT SELECT %s ON %s TO hsmx_cluster_peer', '(' || columns || ')', root);
        END IF;
    END IF;
    -- The migration may write next. The agent's checks look for a better key later.
    IF (SELECT relreplident <> 'f' FROM pg_class WHERE oid = root) THEN
        SELECT * INTO chosen FROM pg_index WHERE indrelid = root AND indisunique AND indimmediate AND indpred IS NULL
            AND (indisreplident OR indisprimary OR indisvalid AND 0 <> ALL (indkey::int2[])
                 AND (restricted OR indkey::int2[] = was.key))
            AND (indkey::int2[] && was.local_columns) IS NOT TRUE AND indkey::int2[] @> ARRAY(
                SELECT (regexp_matches(r.prqual::text, ':varattno (\d+)', 'g'))[1]::int2
                FROM {_PUBLISHED} WHERE r.prrelid = root)
            AND NOT EXISTS (SELECT FROM pg_attribute WHERE attrelid = root AND (NOT attnotnull OR attgenerated <> '')
                            AND attnum = ANY ((indkey::int2[])[:indnkeyatts - 1]))
        ORDER BY indisreplident DESC, indisprimary DESC, indkey::int2[] = was.key DESC;
        PERFORM hsmx_cluster.identify(root, CASE WHEN NOT chosen.indisprimary THEN chosen.indexrelid END,
            CASE WHEN chosen.indisprimary THEN 'DEFAULT' ELSE 'FULL' END);
        DELETE FROM hsmx_cluster.identified WHERE relation = root;
        INSERT INTO hsmx_cluster.identified
        SELECT root WHERE (chosen.indisprimary OR chosen.indisreplident) IS NOT TRUE;
    END IF;
    IF was.key IS NOT NULL OR was.shape = hsmx_cluster.shape_of(root) THEN
        -- A new key may have other values on the other gateway, whose apply worker then skips changes.
        DELETE FROM hsmx_cluster.followed WHERE here = root AND was.key IS DISTINCT FROM hsmx_cluster.key_of(root);
    ELSIF hsmx_cluster.leased() THEN
        PERFORM hsmx_cluster.announce_distrust(root);
    ELSE
        PERFORM hsmx_cluster.distrust(root);
    END IF;
END
$$;

-- The table's owner can create a trigger of any name. So its text is never run, and its WHEN is left out.
CREATE OR REPLACE FUNCTION hsmx_cluster.copy_trigger(model pg_trigger, part regclass) {_HELPER} AS $$
DECLARE
    columns text := (SELECT string_agg(quote_ident(attname), ', ') FROM pg_attribute
                     WHERE attrelid = model.tgrelid AND attnum = ANY (model.tgattr::int2[]));
    arguments text[] := string_to_array(encode(model.tgargs, 'escape'), E'\\000');
BEGIN
    EXECUTE format('CREATE OR REPLACE TRIGGER %I %s %s ON %s EXECUTE FUNCTION %s(%s)', model.tgname,
        CASE WHEN model.tgtype & 2 = 0 OR model.tgname = 'hsmx_cluster_guard_whole' THEN 'AFTER' ELSE 'BEFORE' END,
        (SELECT string_agg(event, ' OR ')
         FROM (VALUES (4, 'INSERT'), (8, 'DELETE'), (16, concat('UPDATE', ' OF ' || columns)), (32, 'TRUNCATE'))
         AS events (mask, event) WHERE model.tgtype & mask <> 0),
        part, model.tgfoid::regproc,
        (SELECT string_agg(quote_literal(argument), ', ') FROM unnest(arguments[:model.tgnargs]) AS argument));
END
$$;

-- A new partition is published with its table, but inherits neither guard nor rights nor replica identity.
CREATE OR REPLACE FUNCTION hsmx_cluster.adopt(root regclass, part regclass) {_HELPER} AS $$
DECLARE
    definition text;
BEGIN
    EXECUTE format('GRANT SELECT, INSERT, UPDATE, DELETE, TRUNCATE ON %s TO hsmx_cluster_apply', part);
    PERFORM hsmx_cluster.copy_trigger(t, part) FROM pg_trigger t
    WHERE tgrelid = root AND tgname ~ '^hsmx_cluster_guard' AND tgtype & 1 = 0;
    PERFORM hsmx_cluster.identify(
        root, (SELECT indexrelid FROM pg_index WHERE indrelid = root AND indisreplident), 'FULL')
    FROM pg_class WHERE oid = root AND relreplident IN ('f', 'i');
    IF pg_relation_size(part) > 0 AND hsmx_cluster.leased() THEN  -- Rows that it brings along are in no stream yet.
        FOR definition IN SELECT tgname FROM pg_trigger WHERE tgrelid = part AND tgname = 'hsmx_cluster_mirror' LOOP
            EXECUTE format('ALTER TABLE %s DISABLE TRIGGER %I', part, definition);  -- after_ddl() enables it again
        END LOOP;
        -- Counting sends all deletions first. Without a key, a later one would remove an equal row on the peer.
        PERFORM hsmx_cluster.as_owner(part, format('WITH gone AS (DELETE FROM ONLY %1$s RETURNING *) '
            'INSERT INTO %1$s (%2$s) OVERRIDING SYSTEM VALUE SELECT %2$s FROM gone '
            'WHERE (SELECT count(*) FROM gone) > 0', part, (
                SELECT string_agg(quote_ident(attname), ', ') FROM pg_attribute
                WHERE attrelid = part AND attnum > 0 AND NOT attisdropped AND attgenerated = '')));
    END IF;
END
$$;

CREATE OR REPLACE FUNCTION hsmx_cluster.before_ddl() {_HEAD} AS $$
DECLARE
    statement text;
BEGIN
    -- PostgreSQL does not tell yet which table is meant. The context has the text of a dynamic statement.
    GET DIAGNOSTICS statement = PG_CONTEXT;
    statement := concat(statement, ' ', current_query());
    -- DETACH CONCURRENTLY commits halfway.
    IF statement ~* '\m(add|drop|type|rename)\M' AND statement !~* '\mdetach\s+partition\M.*\mconcurrently\M' THEN
        PERFORM hsmx_cluster.let_go(oid) FROM (
            WITH RECURSIVE lineage (oid, ancestor) AS (
                SELECT r.prrelid, r.prrelid FROM {_PUBLISHED}
                UNION SELECT oid, inhparent FROM lineage JOIN pg_inherits ON inhrelid = ancestor)
            SELECT DISTINCT lineage.oid FROM lineage JOIN pg_class c ON c.oid = ancestor
            WHERE hsmx_cluster.mentions(statement, c.relname, '{_ALTER}')
                AND pg_has_role(session_user, c.relowner, 'MEMBER')
            ORDER BY 1) AS meant;
        PERFORM hsmx_cluster.check_columns(statement);
    END IF;
END
$$;

CREATE OR REPLACE FUNCTION hsmx_cluster.after_ddl() {_HEAD} AS $$
DECLARE
    each record;
    roots oid[] := ARRAY(SELECT r.prrelid FROM {_PUBLISHED} WHERE r.prrelid IN (
        SELECT pg_partition_root(objid) FROM pg_event_trigger_ddl_commands() WHERE classid = 'pg_class'::regclass));
    new_parts regclass[];
    context text;
BEGIN
    roots := roots || ARRAY(
        SELECT relation::oid FROM hsmx_cluster.altering WHERE pg_partition_root(relation) = relation);
    new_parts := ARRAY(
        SELECT DISTINCT part FROM unnest(roots) AS root, hsmx_cluster.tree(root) AS part
        WHERE root IN ({_GUARDED}) AND part NOT IN ({_GUARDED}));
    IF TG_TAG = 'ALTER TABLE' THEN
        PERFORM hsmx_cluster.check_columns('');
        PERFORM hsmx_cluster.take_again(was) FROM hsmx_cluster.altering AS was;
        DELETE FROM hsmx_cluster.altering;
    ELSIF EXISTS (SELECT FROM pg_event_trigger_ddl_commands() WHERE schema_name <> 'pg_temp') THEN
        PERFORM hsmx_cluster.admit_migration(), hsmx_cluster.watch_revisions();
    END IF;
    PERFORM hsmx_cluster.adopt(pg_partition_root(part), part) FROM unnest(new_parts) AS part;
    IF TG_TAG = 'ALTER TABLE' THEN
        -- What was written to a partition while it was unlogged is in no stream.
        GET DIAGNOSTICS context = PG_CONTEXT;
        IF concat(context, ' ', current_query()) ~* '\mset\s+logged\M' THEN
            FOR each IN
                SELECT root FROM pg_event_trigger_ddl_commands(), pg_partition_root(objid) AS root
                WHERE root = ANY (roots) AND root <> objid
            LOOP
                INSERT INTO hsmx_cluster.unreplicated VALUES (each.root) ON CONFLICT DO NOTHING;
                PERFORM hsmx_cluster.announce_distrust(each.root) WHERE hsmx_cluster.leased();
            END LOOP;
        END IF;
        -- DISABLE TRIGGER ALL and ENABLE TRIGGER ALL are meant for the host's own triggers.
        FOR each IN
            SELECT tgrelid::regclass AS relation, tgname, tgname = 'hsmx_cluster_mirror' AS mirrors FROM pg_trigger
            WHERE tgname ~ '^(zz_hsmx_cluster_|hsmx_cluster_(guard|mirror$))'
                AND tgenabled::text <> CASE tgname WHEN 'hsmx_cluster_mirror' THEN 'R' ELSE 'O' END
        LOOP
            EXECUTE format('ALTER TABLE ONLY %s ENABLE %s TRIGGER %I', each.relation,
                CASE WHEN each.mirrors THEN 'REPLICA' END, each.tgname);
        END LOOP;
        -- A partition that was detached is this gateway's own.
        FOR each IN
            SELECT tgrelid::regclass AS relation, tgname FROM pg_trigger
            WHERE roots <> '{{}}' AND tgname ~ '^hsmx_cluster_guard' AND tgtype & 1 = 0
                AND coalesce(pg_partition_root(tgrelid), tgrelid) NOT IN (SELECT r.prrelid FROM {_PUBLISHED})
        LOOP
            EXECUTE format('DROP TRIGGER %I ON %s', each.tgname, each.relation);
        END LOOP;
    END IF;
END
$$;

CREATE OR REPLACE FUNCTION hsmx_cluster.on_drop() {_HEAD} AS $$
BEGIN
    IF EXISTS (SELECT FROM pg_event_trigger_dropped_objects() WHERE address_names[3] ~ '^hsmx_cluster_(guard|mirror$)')
        AND NOT (SELECT rolsuper FROM pg_roles WHERE rolname = session_user)
    THEN
        RAISE EXCEPTION 'This trigger keeps both gateways alike and cannot be dropped'
            USING ERRCODE = 'insufficient_privilege', HINT = 'It goes when the gateway leaves its cluster.';
    END IF;
END
$$;
"""
_EVENT_TRIGGERS: Final = "SELECT evtname, evtenabled IN ('O', 'A') FROM pg_event_trigger"
_ALTERED_ENABLED: Final = "SELECT tgenabled = 'R' FROM pg_trigger WHERE tgfoid = 'hsmx_cluster.on_altered'::regproc"
_ALTERED: Final = r"""
CREATE OR REPLACE TRIGGER altered AFTER INSERT ON hsmx_cluster.sequence_position
    FOR EACH ROW WHEN (starts_with(NEW.name, E'\n')) EXECUTE FUNCTION hsmx_cluster.on_altered();
ALTER TABLE hsmx_cluster.sequence_position ENABLE REPLICA TRIGGER altered
"""
_TRIGGERS: Final = {
    "before_ddl": "ddl_command_start WHEN TAG IN ('ALTER TABLE')",
    "after_ddl": "ddl_command_end WHEN TAG IN ('ALTER TABLE', 'CREATE TABLE')",
    "on_type_change": "ddl_command_end WHEN TAG IN ('ALTER TYPE')",
    "on_refresh": "ddl_command_end WHEN TAG IN ('CREATE MATERIALIZED VIEW', 'REFRESH MATERIALIZED VIEW')",
    "on_drop": "sql_drop WHEN TAG IN ('DROP TRIGGER')",
    "on_partitioning": "ddl_command_end WHEN TAG IN ('ALTER TABLE', 'CREATE TABLE')",
    "on_partition_drop": "sql_drop WHEN TAG IN ('DROP TABLE', 'DROP SCHEMA')",
    "on_data_drop": "sql_drop WHEN TAG IN ('ALTER TABLE', 'DROP TABLE')",
}


def record_local_columns(connection: Connection, scope: Scope) -> None:
    """Record the declared local columns for the event triggers."""
    connection.execute("DELETE FROM hsmx_cluster.local_column")
    for shared in (entry for entry in scope.shared() if entry.local):
        connection.execute(
            "INSERT INTO hsmx_cluster.local_column SELECT %s::regclass, unnest(%s::name[])",
            (table(shared.schema, shared.table).as_string(connection), list(shared.local)),
        )


def install(connection: Connection) -> None:
    """Create or update the event triggers. They are dropped with the cluster's schema."""
    owner_rights.install(connection)
    connection.execute(_FUNCTIONS.encode())
    connection.execute(partition_register.FUNCTIONS.encode())
    for statement in list_repairs(connection):
        connection.execute(statement.encode())


def list_repairs(connection: Connection) -> Iterator[str]:
    """Yield the statements that create the missing triggers, and enable the disabled ones."""
    enabled: dict[str, bool] = dict(connection.execute(_EVENT_TRIGGERS).fetchall())
    if not fetch_first_value(connection, _ALTERED_ENABLED):
        yield _ALTERED
    for function, event in _TRIGGERS.items():
        name = f"hsmx_cluster_{function}"
        if name not in enabled:
            yield f"CREATE EVENT TRIGGER {name} ON {event} EXECUTE FUNCTION hsmx_cluster.{function}()"
        elif not enabled[name]:
            yield f"ALTER EVENT TRIGGER {name} ENABLE"
