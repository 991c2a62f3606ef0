"""Event triggers that keep guard and publications right through the host's migrations, in the same transaction.

PostgreSQL refuses to alter or drop a column that a publication or a trigger names. So both let go of their columns
before an ALTER TABLE, and take them again after it. The functions run in the replica role, which fires none of them.
"""

from __future__ import annotations

from typing import Final

from .database import Connection

_HEAD: Final = """RETURNS event_trigger LANGUAGE plpgsql SECURITY DEFINER
SET search_path = pg_catalog, pg_temp SET session_replication_role = replica"""
_PUBLISHED: Final = """pg_publication_rel r JOIN pg_publication p ON p.oid = r.prpubid
    AND p.pubname IN ('hsmx_cluster', 'hsmx_cluster_rows', 'hsmx_cluster_bulk')"""

# The table holds rows only within a statement. It is no step of the schema, so that a former version can come back.
_FUNCTIONS: Final = rf"""
CREATE UNLOGGED TABLE IF NOT EXISTS hsmx_cluster.altering (
    publication name NOT NULL, relation regclass NOT NULL, local_columns int2[], row_filter text);

CREATE OR REPLACE FUNCTION hsmx_cluster.mentions(source text, wanted text) RETURNS boolean IMMUTABLE
RETURN strpos(lower(source COLLATE "C"), replace(lower(wanted COLLATE "C"), '"', '""')) > 0
    AND source COLLATE "C" ~* ('(^|\W)' || regexp_replace(replace(wanted, '"', '""'), '[ -/:-@[-`{{-~]', '\\\&', 'g')
                               || '(\W|$)');

-- Puts the guard of a table on a relation of its partition tree. It fires for an UPDATE of these columns; NULL: of any.
CREATE OR REPLACE FUNCTION hsmx_cluster.put_guard(root regclass, relation regclass, columns text) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    guard pg_trigger;
BEGIN
    SELECT * INTO guard FROM pg_trigger WHERE tgrelid = root AND tgname = 'hsmx_cluster_guard';
    IF guard.tgnargs = 0 THEN
        EXECUTE format('CREATE OR REPLACE TRIGGER hsmx_cluster_guard BEFORE INSERT OR UPDATE %s OR DELETE OR TRUNCATE '
            'ON %s EXECUTE FUNCTION hsmx_cluster.guard()', 'OF ' || columns, relation);
    ELSIF FOUND AND relation = root THEN  -- partitions inherit a trigger for rows
        EXECUTE format('CREATE OR REPLACE TRIGGER hsmx_cluster_guard AFTER INSERT OR UPDATE %s OR DELETE ON %s '
            'FOR EACH ROW EXECUTE FUNCTION hsmx_cluster.guard_row(%L)', 'OF ' || columns, relation,
            convert_from(rtrim(guard.tgargs, decode('00', 'hex')), getdatabaseencoding()));
    END IF;
END
$$;

CREATE OR REPLACE FUNCTION hsmx_cluster.before_ddl() {_HEAD} AS $$
DECLARE
    statement text;
    shared record;
BEGIN
    -- PostgreSQL does not tell yet which table is meant. The context has the text of a dynamic statement.
    GET DIAGNOSTICS statement = PG_CONTEXT;
    IF current_query() ~* '\mdetach\M.*\mconcurrently\M' THEN
        RETURN;  -- it commits halfway
    END IF;
    statement := concat(statement, ' ', current_query());
    FOR shared IN
        WITH RECURSIVE lineage (oid, ancestor) AS (
            SELECT r.prrelid, r.prrelid FROM {_PUBLISHED} WHERE r.prattrs IS NOT NULL OR r.prqual IS NOT NULL
            UNION SELECT oid, inhparent FROM lineage JOIN pg_inherits ON inhrelid = ancestor)
        SELECT DISTINCT lineage.oid::regclass AS relation FROM lineage JOIN pg_class c ON c.oid = ancestor
        WHERE hsmx_cluster.mentions(statement, c.relname) AND pg_has_role(session_user, c.relowner, 'MEMBER')
        ORDER BY 1
    LOOP
        EXECUTE format('LOCK %s IN SHARE ROW EXCLUSIVE MODE', shared.relation);
        INSERT INTO hsmx_cluster.altering
        SELECT p.pubname, r.prrelid, CASE WHEN r.prattrs IS NOT NULL THEN ARRAY(
            SELECT attnum FROM pg_attribute WHERE attrelid = r.prrelid AND attnum <> ALL (r.prattrs::int2[])) END,
            pg_get_expr(r.prqual, r.prrelid)
        FROM {_PUBLISHED} WHERE r.prrelid = shared.relation RETURNING * INTO shared;
        CONTINUE WHEN NOT FOUND;
        EXECUTE format('ALTER PUBLICATION %I DROP TABLE ONLY %s', shared.publication, shared.relation);
        PERFORM hsmx_cluster.put_guard(shared.relation, part, NULL)
        FROM (SELECT shared.relation UNION SELECT relid FROM pg_partition_tree(shared.relation)) AS tree (part);
    END LOOP;
END
$$;

CREATE OR REPLACE FUNCTION hsmx_cluster.after_ddl() {_HEAD} AS $$
DECLARE
    each record;
    columns text;
    touched oid[] := ARRAY(SELECT objid FROM pg_event_trigger_ddl_commands()
                           WHERE classid = 'pg_class'::regclass AND schema_name <> 'pg_temp');
BEGIN
    -- A new or renamed column is replicated from its first value on.
    FOR each IN SELECT * FROM hsmx_cluster.altering LOOP
        DELETE FROM hsmx_cluster.altering WHERE relation = each.relation;
        SELECT string_agg(quote_ident(attname), ', ') INTO columns FROM pg_attribute
        WHERE attrelid = each.relation AND attnum <> ALL (each.local_columns) AND NOT attisdropped
            AND attgenerated = '';
        EXECUTE format('ALTER PUBLICATION %I ADD TABLE ONLY %s %s %s', each.publication, each.relation,
            '(' || columns || ')', 'WHERE (' || each.row_filter || ')');
        PERFORM hsmx_cluster.put_guard(each.relation, part, columns)
        FROM (SELECT each.relation UNION SELECT relid FROM pg_partition_tree(each.relation)) AS tree (part);
        IF has_any_column_privilege(to_regrole('hsmx_cluster_peer'), each.relation, 'SELECT') THEN
            EXECUTE format('GRANT SELECT %s ON %s TO hsmx_cluster_peer', '(' || columns || ')', each.relation);
        END IF;
    END LOOP;
    IF touched = '{{}}' THEN
        RETURN;
    END IF;

    -- DISABLE TRIGGER ALL and ENABLE TRIGGER ALL are meant for the host's own triggers.
    FOR each IN
        SELECT tgrelid::regclass AS relation, tgname, tgname = 'hsmx_cluster_mirror' AS mirrors FROM pg_trigger
        WHERE tgname ~ '^hsmx_cluster_(guard|mirror$)'
            AND tgenabled::text <> CASE tgname WHEN 'hsmx_cluster_mirror' THEN 'R' ELSE 'O' END
    LOOP
        EXECUTE format('ALTER TABLE ONLY %s ENABLE %s TRIGGER %I', each.relation,
            CASE WHEN each.mirrors THEN 'REPLICA' END, each.tgname);
    END LOOP;

    -- A new partition is published with its table, but inherits neither guard nor rights nor replica identity.
    FOR each IN
        SELECT r.prrelid::regclass AS root, part.relid AS relation, r.prattrs::int2[] AS published, c.relreplident
        FROM {_PUBLISHED} JOIN pg_class c ON c.oid = r.prrelid, pg_partition_tree(r.prrelid) AS part
        WHERE r.prrelid IN (SELECT pg_partition_root(oid) FROM unnest(touched) AS oid) AND part.level > 0
            AND NOT has_table_privilege(to_regrole('hsmx_cluster_apply'), part.relid, 'TRUNCATE')
    LOOP
        EXECUTE format('GRANT SELECT, INSERT, UPDATE, DELETE, TRUNCATE ON %s TO hsmx_cluster_apply', each.relation);
        SELECT string_agg(quote_ident(attname), ', ') INTO columns FROM pg_attribute
        WHERE attrelid = each.root AND attnum = ANY (each.published);
        PERFORM hsmx_cluster.put_guard(each.root, each.relation, columns);
        IF each.relreplident IN ('f', 'i') THEN
            EXECUTE format('ALTER TABLE ONLY %s REPLICA IDENTITY %s', each.relation, coalesce((
                SELECT 'USING INDEX ' || quote_ident(c.relname)
                FROM pg_index whole, pg_partition_tree(whole.indexrelid) AS part
                JOIN pg_index i ON i.indexrelid = part.relid JOIN pg_class c ON c.oid = part.relid
                WHERE whole.indrelid = each.root AND whole.indisreplident AND i.indrelid = each.relation), 'FULL'));
        END IF;
    END LOOP;

    -- While two gateways differ in the columns of a table without a key, its rows may not be found. It is copied again.
    IF TG_TAG = 'ALTER TABLE' AND current_query() ~* '\m(add|drop|type)\M' THEN
        DELETE FROM hsmx_cluster.followed USING pg_class c WHERE c.oid = here AND here = ANY (touched)
            AND c.relreplident = 'f'
            AND NOT EXISTS (SELECT FROM pg_index WHERE indrelid = here AND indisprimary AND indimmediate);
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
_TRIGGERS: Final = {
    "before_ddl": "ddl_command_start WHEN TAG IN ('ALTER TABLE')",
    "after_ddl": "ddl_command_end WHEN TAG IN ('ALTER TABLE', 'CREATE TABLE')",
    "on_drop": "sql_drop WHEN TAG IN ('DROP TRIGGER')",
}


def install(connection: Connection) -> None:
    """Make the event triggers, or bring them up to date. They are dropped with the cluster's schema."""
    connection.execute(_FUNCTIONS.encode())
    present = {name for (name,) in connection.execute("SELECT evtname FROM pg_event_trigger")}
    for function, event in _TRIGGERS.items():
        if (name := f"hsmx_cluster_{function}") not in present:
            connection.execute(
                f"CREATE EVENT TRIGGER {name} ON {event} EXECUTE FUNCTION hsmx_cluster.{function}()".encode())
