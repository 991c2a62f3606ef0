"""The schema ``hsmx_cluster`` in the host's database: the cluster's tables and the write fence's functions.

The README of ``replication/`` says what the main tables are for. The write fence (:mod:`..failover.write_fence`) checks
twice. Before each statement, ``guard()`` requires that the write lease is granted, and queues a row in
``commit_check``. At the commit, that row's deferred trigger ``guard_commit()`` requires that the lease has not expired.

The lease is kept in sequences, because they are read without regard to a transaction's snapshot. Names that end in
``_cs`` are hundredths of a second on the boot clock.
"""

from psycopg import InternalError, sql

from ...core.i18n.sentence import Sentence
from ..postgres import identity, replica_identity, search_path
from ..postgres.connections import Connection, fetch_first_value
from ..postgres.failures import DatabaseFailure, translate_errors
from ..postgres.names import PUBLICATIONS, SCHEMA
from ..postgres.row_sql import join_identifiers
from . import (
    archive_notices,
    event_triggers,
    local_data,
    long_values,
    migration_triggers,
    publication_checks,
    quarantine_store,
    resync_report,
    seeding,
)

# The SQL of a released schema migration must never change, not even its comments.
# In that SQL, "brake" means throttling, and "life" means one run of the PostgreSQL server.
_TABLES = """
CREATE SCHEMA hsmx_cluster;
GRANT USAGE ON SCHEMA hsmx_cluster TO PUBLIC;

-- The right to write shared data. Unlogged: after a crash it is empty, so the gateway comes up refusing.
CREATE UNLOGGED TABLE hsmx_cluster.lease (
    single boolean PRIMARY KEY DEFAULT true CHECK (single),
    term bigint NOT NULL,
    until_cs bigint NOT NULL,
    server_started timestamptz NOT NULL
) WITH (fillfactor = 10);

-- The same for the guard, which reads it at each statement: a sequence shows its present value in whatever isolation a
-- transaction runs, a row the one at the transaction's begin. (It costs less, too.)
CREATE UNLOGGED SEQUENCE hsmx_cluster.lease_until_cs MINVALUE 0;
CREATE UNLOGGED SEQUENCE hsmx_cluster.lease_server MINVALUE 0;
-- When somebody's commit read the boot time last, and for which end of the lease: see guard_commit().
CREATE UNLOGGED SEQUENCE hsmx_cluster.lease_seen MINVALUE 0;
-- One row for each transaction that wrote shared data, for the check at its end. More turns: see guard_commit().
CREATE UNLOGGED TABLE hsmx_cluster.commit_check (turn integer NOT NULL);

CREATE TABLE hsmx_cluster.node (
    single boolean PRIMARY KEY DEFAULT true CHECK (single),
    version integer NOT NULL,
    node_id text NOT NULL,
    peer_id text NOT NULL,
    term bigint NOT NULL DEFAULT 0,
    fork_lsn pg_lsn,
    fork_bulk_lsn pg_lsn,
    -- Our own position at that moment: what comes after it is new to the other gateway.
    own_lsn pg_lsn,
    -- System identifier of the database of which this one was made a copy, or which became a copy of this one.
    joined_system text,
    -- A first copy has begun and not ended: what is here is nobody's data.
    copying boolean NOT NULL DEFAULT false
);

-- The present life of this server: where its log stood when it was first seen, and when it had its number. The other
-- gateway reads it, and notes in it how far its own log has come while it follows this one.
CREATE TABLE hsmx_cluster.life (
    single boolean PRIMARY KEY DEFAULT true CHECK (single),
    started timestamptz NOT NULL,
    began_lsn pg_lsn NOT NULL,
    numbered_lsn pg_lsn NOT NULL DEFAULT '0/0',
    -- Where the log had ended before the first life of which the other gateway has no note; null if it has one of this.
    unnoted_lsn pg_lsn,
    -- How far the other gateway's log had come.
    follower_lsn pg_lsn NOT NULL DEFAULT '0/0'
);

CREATE TABLE hsmx_cluster.incarnation (
    node_id text NOT NULL,
    seq bigint NOT NULL,
    incarnation uuid NOT NULL,
    PRIMARY KEY (node_id, seq)
);

CREATE TABLE hsmx_cluster.sequence_position (
    name text PRIMARY KEY,
    last_value bigint NOT NULL
);
-- What a hand-over writes last. It is there on both: a change of it never meets one that the other gateway made.
INSERT INTO hsmx_cluster.sequence_position VALUES ('confirmed', 0);

CREATE TABLE hsmx_cluster.quarantine (
    id bigint GENERATED ALWAYS AS IDENTITY PRIMARY KEY,
    batch uuid NOT NULL,
    source_node text NOT NULL,
    term bigint NOT NULL,
    xid bigint NOT NULL,
    end_lsn pg_lsn NOT NULL,
    committed_at timestamptz NOT NULL,
    kept_at timestamptz NOT NULL DEFAULT now(),
    schema_name text NOT NULL,
    table_name text NOT NULL,
    operation text NOT NULL CHECK (operation IN ('insert', 'update', 'delete', 'truncate')),
    key jsonb,
    new_row jsonb,
    old_row jsonb,
    state text NOT NULL DEFAULT 'kept' CHECK (state IN ('kept', 'reapplied', 'discarded')),
    note text NOT NULL DEFAULT ''
);
CREATE INDEX quarantine_state ON hsmx_cluster.quarantine (state, id);
-- How many wait is asked each second: of 500,000 rows it took 300 ms of three processes without this index, 60 with it.
CREATE INDEX quarantine_waiting ON hsmx_cluster.quarantine (id) WHERE state = 'kept' AND schema_name <> 'hsmx_cluster';
-- What happened to one row before: by its key, and by the key that an update gave it.
CREATE INDEX quarantine_key ON hsmx_cluster.quarantine USING hash (key);
CREATE INDEX quarantine_moved ON hsmx_cluster.quarantine (batch, id) WHERE operation = 'update' AND NOT new_row @> key;

-- What this gateway follows, or followed when it became active last, with each table's oid here and on the other one.
-- Of any other table one of them may lack rows.
CREATE TABLE hsmx_cluster.followed (
    schema_name text NOT NULL,
    table_name text NOT NULL,
    here oid NOT NULL,
    there oid NOT NULL,
    PRIMARY KEY (schema_name, table_name)
);

CREATE TABLE hsmx_cluster.dirty_key (
    batch uuid NOT NULL,
    schema_name text NOT NULL,
    table_name text NOT NULL,
    key jsonb
);
"""

_THROTTLE = """
-- 1 while a lease is granted and writers are not slowed: who finds that looks no further.
CREATE UNLOGGED SEQUENCE hsmx_cluster.unhindered MINVALUE 0;
-- By how much each transaction is slowed, and until which boot time at most: see hinder().
CREATE UNLOGGED SEQUENCE hsmx_cluster.brake_ms MINVALUE 0;
CREATE UNLOGGED SEQUENCE hsmx_cluster.brake_until_cs MINVALUE 0;
"""

#: The PostgreSQL server's start time, which ties a write lease to one run of the server.
#: Without it a lease could outlast a reboot, because unlogged data survives while the boot clock restarts at 0.
SERVER_RUN_SQL = """(pg_catalog.date_part('epoch', pg_catalog.pg_postmaster_start_time())
        OPERATOR(pg_catalog.*) 1000000::pg_catalog.float8)::pg_catalog.int8"""
_UNTIL_CS = "pg_catalog.pg_sequence_last_value('hsmx_cluster.lease_until_cs'::pg_catalog.regclass)"
# The following SQL expressions are inlined, because they run on every write.
# All names are schema-qualified, because SET search_path costs 5 microseconds per call and slows the next statement.
_GRANTED = f"""{_UNTIL_CS} OPERATOR(pg_catalog.>) 0::pg_catalog.int8"""
_UNHINDERED = """pg_catalog.pg_sequence_last_value('hsmx_cluster.unhindered'::pg_catalog.regclass)
        OPERATOR(pg_catalog.>) 0::pg_catalog.int8"""
_SAME_SERVER = f"""pg_catalog.pg_sequence_last_value('hsmx_cluster.lease_server'::pg_catalog.regclass)
        OPERATOR(pg_catalog.=) {SERVER_RUN_SQL}"""
# Reads the boot clock in hundredths of a second, which costs a commit about 20 microseconds.
# The wall clock is not used, because setting it back would extend a write lease (hard case ``database_lease``).
_BOOT_CS = """pg_catalog.replace(pg_catalog.split_part(pg_catalog.pg_read_file('/proc/uptime', 0, 32), ' ', 1), '.', '')
        ::pg_catalog.int8"""
# False if an ordinary role has loaded a dump, and so owns the functions. Reading the clock would fail without a hint.
_MAY_READ_CLOCK = """pg_catalog.has_function_privilege(
        'pg_catalog.pg_read_file(pg_catalog.text, bigint, bigint)'::pg_catalog.regprocedure, 'EXECUTE')"""


_WALL_US = """pg_catalog.date_part('epoch', pg_catalog.clock_timestamp())
        OPERATOR(pg_catalog.*) 1000000::pg_catalog.float8"""
# To save time, a commit reuses an earlier commit's boot clock reading if that is at most 10 ms old by the wall clock.
# A reading is reused only if more than 250 ms of the write lease were left when it was taken.
# Reuse is wrong only if the wall clock is set back by exactly the length of an idle period of 240 ms or more.
# Any change of the write lease clears the stored reading (see :mod:`..failover.write_fence`).
# A reading stored concurrently with such a change lasts at most 10 ms, and never outlives the lease's revocation.
# Each function call in this expression adds 0.1 % to the time of a small transaction.
_JUST_SEEN = f"""{_UNHINDERED} AND pg_catalog.abs({_WALL_US}
        OPERATOR(pg_catalog.-)
        pg_catalog.pg_sequence_last_value('hsmx_cluster.lease_seen'::pg_catalog.regclass)::pg_catalog.float8)
        OPERATOR(pg_catalog.<=) 5000::pg_catalog.float8"""
# This setting records that the transaction has already inserted its ``commit_check`` row.
# Rolling back to a savepoint undoes both the setting and the row.
# A client that sets it directly skips the lease check at commit, but is still checked on each statement.
_TO_BE_CHECKED = "pg_catalog.current_setting('hsmx_cluster.to_be_checked', true) OPERATOR(pg_catalog.=) 'yes'"
_WAITS = "pg_catalog.current_setting('synchronous_commit') OPERATOR(pg_catalog.=) 'on'"
#: The usual spellings of a COMMIT statement. While one of them runs, no function of the client is running.
_COMMITS = "ARRAY['COMMIT', 'COMMIT;', 'commit', 'commit;', 'END', 'END;', 'end', 'end;']"
# Matches PREPARE TRANSACTION, even with comments between the words.
_PREPARES = r"(^|;|\*/|\n)\s*prepare(\s|/\*.*\*/|--[^\n]*\n)+transaction\M"
#: The key of the advisory lock that a promotion holds after a planned handover.
PROMOTION_LOCK = int.from_bytes(b"hsmxprom")

_FUNCTIONS = rf"""
CREATE OR REPLACE FUNCTION hsmx_cluster.leased() RETURNS boolean
LANGUAGE plpgsql VOLATILE SECURITY DEFINER AS $$
BEGIN
    IF NOT {_MAY_READ_CLOCK} THEN
        RETURN false;
    END IF;
    RETURN ({_SAME_SERVER} AND {_UNTIL_CS} OPERATOR(pg_catalog.>) {_BOOT_CS}) IS TRUE;
END
$$;

-- Returns whether this session may write shared rows. The end of a migration step checks who has asked.
CREATE OR REPLACE FUNCTION hsmx_cluster.writable() RETURNS boolean
LANGUAGE plpgsql VOLATILE SECURITY DEFINER AS $$
BEGIN
    IF NOT pg_catalog.starts_with(pg_catalog.current_setting('application_name'), 'hsmx_cluster ') THEN
        PERFORM pg_catalog.set_config('hsmx_cluster.asked', 'yes', false);
        IF hsmx_cluster.migrating() THEN
            RETURN NOT hsmx_cluster.has_received(hsmx_cluster.revision());
        ELSIF hsmx_cluster.is_paused() THEN
            RETURN false;
        END IF;
    END IF;
    RETURN hsmx_cluster.leased();
END
$$;

-- Returns whether the lease is still valid and the server has not restarted. It also caches the reading for other
-- commits. Any caller may do that: the cached value is always true.
CREATE OR REPLACE FUNCTION hsmx_cluster.in_time() RETURNS boolean
LANGUAGE plpgsql VOLATILE SECURITY DEFINER AS $$
DECLARE
    until_cs pg_catalog.int8 := {_UNTIL_CS};
    -- The middle of the 10 ms in which other commits reuse this reading.
    seen pg_catalog.int8 := ({_WALL_US} OPERATOR(pg_catalog.+) 5000::pg_catalog.float8)::pg_catalog.int8;
    left_cs pg_catalog.int8;
BEGIN
    -- The lease ends with the server.
    IF ({_SAME_SERVER} AND {_MAY_READ_CLOCK}) IS NOT TRUE THEN
        RETURN false;
    END IF;
    left_cs := until_cs OPERATOR(pg_catalog.-) {_BOOT_CS};
    -- A transaction that became read-only after writing cannot cache the reading, but may still commit.
    IF left_cs OPERATOR(pg_catalog.>) 25::pg_catalog.int8
        AND pg_catalog.current_setting('transaction_read_only') OPERATOR(pg_catalog.=) 'off'
    THEN
        PERFORM pg_catalog.setval('hsmx_cluster.lease_seen', seen);
    END IF;
    RETURN (left_cs OPERATOR(pg_catalog.>) 0::pg_catalog.int8) IS TRUE;
END
$$;

CREATE OR REPLACE FUNCTION hsmx_cluster.refuse(what text) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog AS $$
BEGIN
    IF hsmx_cluster.being_restored() THEN
        RETURN;
    END IF;
    RAISE EXCEPTION 'This gateway is not the active one: % is shared data and cannot be changed here', what
        USING ERRCODE = 'read_only_sql_transaction',
            HINT = hsmx_cluster.choose_hint(
                'Write through the virtual IP of the cluster. Run migrations with `hsmx-cluster migrate`.');
END
$$;

-- The addresses do not wait for a slow promotion, so the first writes do, for about a second at most.
CREATE OR REPLACE FUNCTION hsmx_cluster.await_promotion() RETURNS void
LANGUAGE plpgsql VOLATILE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    FOR attempt IN 1..200 LOOP
        EXIT WHEN {_GRANTED} OR pg_try_advisory_xact_lock_shared({PROMOTION_LOCK});
        PERFORM pg_sleep(0.005);
    END LOOP;
END
$$;

-- The slow path: refuses a write without a lease, or throttles it. A transaction is throttled once, before its write
-- locks any row. Throttling expires unless it is renewed.
CREATE OR REPLACE FUNCTION hsmx_cluster.hinder(what text) RETURNS void
LANGUAGE plpgsql VOLATILE SECURITY DEFINER AS $$
BEGIN
    IF NOT {_MAY_READ_CLOCK} THEN
        PERFORM hsmx_cluster.refuse(what);
        RETURN;
    END IF;
    IF ({_TO_BE_CHECKED}) IS NOT TRUE AND {_GRANTED}
        AND pg_catalog.pg_sequence_last_value('hsmx_cluster.brake_until_cs'::pg_catalog.regclass)
            OPERATOR(pg_catalog.>) {_BOOT_CS}
    THEN
        PERFORM pg_catalog.pg_sleep(
            pg_catalog.pg_sequence_last_value('hsmx_cluster.brake_ms'::pg_catalog.regclass)
            OPERATOR(pg_catalog./) 1000::pg_catalog.float8);
    END IF;
    IF ({_GRANTED}) IS NOT TRUE AND NOT hsmx_cluster.admit_migration() THEN
        PERFORM hsmx_cluster.refuse(what);
    END IF;
END
$$;

-- Checks for each statement that a lease is granted. The first statement of a transaction inserts a row, whose trigger
-- checks the lease's end at commit. The function runs with the writer's rights, because switching roles is slower.
CREATE OR REPLACE FUNCTION hsmx_cluster.guard() RETURNS trigger
LANGUAGE plpgsql SECURITY INVOKER AS $$
DECLARE
    noted pg_catalog.text;
BEGIN
    IF ({_UNHINDERED}) IS NOT TRUE THEN
        PERFORM hsmx_cluster.await_promotion();
        IF ({_GRANTED}) IS NOT TRUE AND TG_OP OPERATOR(pg_catalog.<>) 'TRUNCATE' THEN
            IF hsmx_cluster.admit_seeding(TG_RELID, TG_TABLE_NAME) THEN
                RETURN NEW;
            END IF;
        END IF;
        PERFORM hsmx_cluster.hinder(TG_TABLE_NAME);
    END IF;
    IF ({_TO_BE_CHECKED}) IS NOT TRUE THEN
        INSERT INTO hsmx_cluster.commit_check VALUES (0);
        noted := pg_catalog.set_config('hsmx_cluster.to_be_checked', 'yes', true);  -- faster than PERFORM
    END IF;
    RETURN NEW;  -- null here; unlike the literal NULL, it needs no preparation in each transaction
END
$$;

-- Checks each row of a partly shared table. The trigger's argument is the row condition. The function runs with the
-- writer's rights, because the owner of any table, even a temporary one, can attach it with any condition.
CREATE OR REPLACE FUNCTION hsmx_cluster.guard_row() RETURNS trigger
LANGUAGE plpgsql SECURITY INVOKER SET search_path = pg_catalog AS $$
DECLARE
    shared boolean := false;
BEGIN
    IF TG_OP <> 'INSERT' THEN
        EXECUTE format('SELECT coalesce((%s), false) FROM (SELECT ($1).*) AS row', TG_ARGV[0]) INTO shared USING OLD;
    END IF;
    IF NOT shared AND TG_OP <> 'DELETE' THEN
        EXECUTE format('SELECT coalesce((%s), false) FROM (SELECT ($1).*) AS row', TG_ARGV[0]) INTO shared USING NEW;
    END IF;
    IF shared AND ({_UNHINDERED}) IS NOT TRUE THEN
        -- The row awaits no promotion: its number was drawn before the sequences moved.
        PERFORM hsmx_cluster.hinder(TG_TABLE_NAME);
    END IF;
    IF shared AND ({_TO_BE_CHECKED}) IS NOT TRUE THEN
        INSERT INTO hsmx_cluster.commit_check VALUES (0);
        PERFORM set_config('hsmx_cluster.to_be_checked', 'yes', true);
    END IF;
    RETURN NULL;
END
$$;

-- Refuses a TRUNCATE of a single partition, which would not be replicated. A TRUNCATE of the whole table lists its
-- partitions first, and each partition then removes itself from the list.
CREATE OR REPLACE FUNCTION hsmx_cluster.guard_whole() RETURNS trigger
LANGUAGE plpgsql SECURITY INVOKER SET search_path = pg_catalog AS $$
DECLARE
    noted oid[] := coalesce(nullif(current_setting('hsmx_cluster.truncated', true), ''), '{{}}');
BEGIN
    IF TG_WHEN = 'BEFORE' THEN
        noted := noted || ARRAY(SELECT relid::oid FROM pg_partition_tree(TG_RELID) WHERE level > 0);
    ELSIF TG_RELID = ANY (noted) THEN
        noted := array_remove(noted, TG_RELID);
    ELSIF EXISTS (SELECT FROM pg_trigger WHERE tgrelid = pg_partition_root(TG_RELID) AND tgname = TG_NAME
                  AND tgtype & 2 <> 0)  -- BEFORE: it is a whole shared table
    THEN
        RAISE EXCEPTION 'TRUNCATE of the partition % alone would not reach the other gateway', TG_TABLE_NAME
            USING ERRCODE = 'feature_not_supported',
                HINT = format('DELETE its rows, or TRUNCATE the whole table %s.', pg_partition_root(TG_RELID));
    END IF;
    PERFORM set_config('hsmx_cluster.truncated', noted::text, true);
    RETURN NULL;
END
$$;

-- Deletes the rows of a partly shared table before a TRUNCATE. The TRUNCATE is not published, because it would remove
-- the peer's local rows. The replica role disables the host's triggers and foreign keys meanwhile.
CREATE OR REPLACE FUNCTION hsmx_cluster.delete_rows() RETURNS trigger
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET session_replication_role = replica AS $$
BEGIN
    PERFORM hsmx_cluster.as_owner(TG_RELID, format('DELETE FROM ONLY %s', TG_RELID::regclass));
    RETURN NULL;
END
$$;

-- Publishes sequence positions. Each argument is a sequence's oid and the lag allowed for the peer's copy.
CREATE OR REPLACE FUNCTION hsmx_cluster.tell_sequences() RETURNS trigger
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    INSERT INTO hsmx_cluster.sequence_position
    SELECT concat(label, E'\n', lpad((pg_current_wal_insert_lsn() - '0/0')::text, 20, '0'), gen_random_uuid()), drawn
    FROM unnest(TG_ARGV) AS given JOIN pg_sequence ON seqrelid = split_part(given, ' ', 1)::oid,
        array_to_string((pg_identify_object_as_address('pg_class'::regclass, seqrelid, 0)).object_names, '.') AS label,
        pg_sequence_last_value(seqrelid) AS drawn
    WHERE {_GRANTED} AND drawn IS NOT NULL AND NOT EXISTS (
        SELECT FROM hsmx_cluster.sequence_position
        WHERE name = label AND abs(drawn::numeric - last_value) <= split_part(given, ' ', 2)::numeric);
    RETURN NULL;
END
$$;
REVOKE ALL ON FUNCTION hsmx_cluster.delete_rows, hsmx_cluster.tell_sequences FROM PUBLIC;

-- Refuses a commit after the lease has ended. If a client runs deferred checks early (SET CONSTRAINTS ALL IMMEDIATE, as
-- some frameworks do), this check runs then and is deferred again to the commit.
CREATE OR REPLACE FUNCTION hsmx_cluster.guard_commit() RETURNS trigger
LANGUAGE plpgsql SECURITY INVOKER AS $$
DECLARE
    stack pg_catalog.text;
    wordy boolean;
BEGIN
    -- The fast path of nearly all commits. It is one expression, because each is prepared again in every transaction.
    IF pg_catalog.current_query() OPERATOR(pg_catalog.=) ANY ({_COMMITS}) AND {_WAITS} AND {_JUST_SEEN}
    THEN
        RETURN OLD;  -- null, as in guard()
    END IF;
    -- Commits of shared data wait for both gateways, whatever the server, database, role or session has set.
    IF pg_catalog.current_setting('synchronous_commit') OPERATOR(pg_catalog.<>) ALL (ARRAY['on', 'remote_apply']) THEN
        IF pg_catalog.current_setting('synchronous_standby_names') OPERATOR(pg_catalog.<>) '' AND {_SAME_SERVER}
            AND NOT pg_catalog.starts_with(pg_catalog.current_setting('application_name'), 'hsmx_cluster')
        THEN
            PERFORM pg_catalog.set_config('synchronous_commit', 'on', true);
        END IF;
    END IF;
    IF NEW.turn OPERATOR(pg_catalog.<) 0 THEN
        PERFORM pg_catalog.set_config('hsmx_cluster.at_once', 'yes', true);
        RETURN NULL;
    END IF;
    IF ({_JUST_SEEN}) IS NOT TRUE THEN
        IF NOT hsmx_cluster.in_time() AND NOT hsmx_cluster.migrating() THEN
            PERFORM hsmx_cluster.refuse('what this transaction wrote');
        END IF;
    END IF;
    wordy := pg_catalog.octet_length(pg_catalog.current_query()) OPERATOR(pg_catalog.>) 10;  -- longer than 'COMMIT'
    IF wordy AND pg_catalog.current_setting('max_prepared_transactions') OPERATOR(pg_catalog.<>) '0'
        AND pg_catalog.current_query() OPERATOR(pg_catalog.~*) '{_PREPARES}'
    THEN
        RAISE EXCEPTION 'Shared data cannot be written in a prepared transaction'
            USING ERRCODE = 'feature_not_supported', HINT = 'It might be committed when this gateway may not write.';
    END IF;
    -- At a real commit only this function is on the stack. Otherwise a second row shows whether checks run immediately:
    -- its trigger fires in the same mode as this one.
    GET DIAGNOSTICS stack = PG_CONTEXT;
    IF pg_catalog.strpos(stack, pg_catalog.chr(10)) OPERATOR(pg_catalog.>) 0
        OR wordy AND pg_catalog.current_query() OPERATOR(pg_catalog.~~*) '%constraints%'
    THEN
        PERFORM pg_catalog.set_config('hsmx_cluster.at_once', 'no', true);
        INSERT INTO hsmx_cluster.commit_check
            VALUES (-1 OPERATOR(pg_catalog.-) NEW.turn);
        IF pg_catalog.current_setting('hsmx_cluster.at_once') OPERATOR(pg_catalog.=) 'yes' THEN
            SET CONSTRAINTS hsmx_cluster.at_commit DEFERRED;
            INSERT INTO hsmx_cluster.commit_check
                VALUES (NEW.turn OPERATOR(pg_catalog.+) 1);
        END IF;
    END IF;
    RETURN NULL;
END
$$;
-- The functions that run with the writer's rights need these.
GRANT INSERT ON hsmx_cluster.commit_check TO PUBLIC;
GRANT SELECT ON SEQUENCE hsmx_cluster.lease_until_cs, hsmx_cluster.lease_server, hsmx_cluster.lease_seen,
    hsmx_cluster.unhindered TO PUBLIC;
-- A backup and a restore need these, also if the app's role owns nothing.
GRANT SELECT (node_id, peer_id, copying) ON hsmx_cluster.node TO PUBLIC;
"""

#: The migrations of the cluster's schema. The first one creates it. Never change a released migration.
STEPS: tuple[str, ...] = (_TABLES, _THROTTLE)

_OWNERS = b"""
SELECT 'pg_database_owner' UNION SELECT rolname FROM pg_publication p JOIN pg_publication_rel ON prpubid = p.oid
JOIN pg_class c ON c.oid = prrelid JOIN pg_roles r ON r.oid = relowner WHERE pubname = ANY(%s) AND NOT rolsuper
"""
_UNLOGGED_SEQUENCES = """
SELECT relname FROM pg_class
WHERE relnamespace = 'hsmx_cluster'::regnamespace AND relkind = 'S' AND relpersistence = 'u'
"""
# This SQL runs outside the versioned schema migrations, so that a downgrade stays possible.
_PAUSED = """
-- Subscriptions that were disabled while this gateway followed, and the term of its last promotion before that.
CREATE TABLE IF NOT EXISTS hsmx_cluster.paused (name name PRIMARY KEY, subscription oid NOT NULL, term bigint NOT NULL)
"""
COMMIT_CHECK = """
CREATE CONSTRAINT TRIGGER at_commit AFTER INSERT ON hsmx_cluster.commit_check
    DEFERRABLE INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION hsmx_cluster.guard_commit()
"""


def install(connection: Connection, node_id: str, peer_id: str) -> None:
    """Create or upgrade the cluster's database schema, and record both node ids.

    If ``node_id`` has changed, the column ``joined_system`` is cleared.

    :param node_id: this gateway's node id, as 32 hex digits.
    :param peer_id: the peer's node id, or "" if there is no peer.
    :raises DatabaseFailure: the schema is from a newer version, or PostgreSQL refuses.
    """
    with translate_errors(Sentence("The cluster's tables cannot be created")), connection.transaction():
        present = read_version(connection)
        if present > len(STEPS):
            raise DatabaseFailure(
                Sentence(
                    "The cluster's tables in the database have version %(present)s, but this "
                    "firmware supports only version %(count)s.",
                    present=present,
                    count=len(STEPS),
                ),
                Sentence(
                    "Install the newer firmware again. To go back to this firmware, first leave "
                    "the cluster with the newer one."
                ),
            )
        for step in STEPS[present:]:
            connection.execute(step.encode())
        _replace_damaged_sequences(connection)
        connection.execute(_PAUSED)
        quarantine_store.upgrade_table(connection)
        publication_checks.install(connection)
        connection.execute(_FUNCTIONS)
        seeding.install(connection)
        connection.execute(long_values.FUNCTION)
        connection.execute(resync_report.FUNCTION)
        connection.execute(migration_triggers.FUNCTIONS.encode())
        event_triggers.install(connection)
        archive_notices.install(connection)
        connection.execute(local_data.TABLES)
        identity.install_identity_record(connection)
        replica_identity.set_replica_identity_of_cluster_tables(connection)
        grant_read_to_owners(connection)
        if not present:
            connection.execute(COMMIT_CHECK)
        connection.execute(
            """INSERT INTO hsmx_cluster.node (version, node_id, peer_id) VALUES (%s, %s, %s)
               ON CONFLICT (single) DO UPDATE
               SET version = excluded.version, node_id = excluded.node_id, peer_id = excluded.peer_id,
                   joined_system = CASE node.node_id WHEN excluded.node_id THEN node.joined_system END""",
            (len(STEPS), node_id, peer_id),
        )


def _replace_damaged_sequences(connection: Connection) -> None:
    """Recreate the unlogged sequences that a power cut before their first checkpoint has left unreadable."""
    for (name,) in connection.execute(_UNLOGGED_SEQUENCES).fetchall():
        sequence = sql.Identifier(SCHEMA, name)
        try:
            with connection.transaction():
                connection.execute("SELECT pg_sequence_last_value(%s::regclass)", (f"{SCHEMA}.{name}",))
        except InternalError:
            connection.execute(sql.SQL("DROP SEQUENCE {0}; CREATE UNLOGGED SEQUENCE {0} MINVALUE 0").format(sequence))


def grant_read_to_owners(connection: Connection) -> None:
    """Let the database's and the shared tables' owners read the cluster's schemas, so that their ``pg_dump`` works."""
    readers = join_identifiers(name for (name,) in connection.execute(_OWNERS, (list(PUBLICATIONS),)))
    ours = connection.execute("SELECT nspname FROM pg_namespace WHERE nspname ~ '^hsmx_cluster($|_aside)'").fetchall()
    for right in ("USAGE ON", "SELECT ON ALL TABLES IN", "SELECT ON ALL SEQUENCES IN"):
        connection.execute(
            sql.SQL("GRANT {} SCHEMA {} TO {}").format(
                sql.SQL(right), join_identifiers(name for (name,) in ours), readers
            )
        )


def read_version(connection: Connection) -> int:
    """Return the installed schema version, or 0."""
    if not installed(connection):
        return 0
    return int(fetch_first_value(connection, "SELECT version FROM hsmx_cluster.node") or 1)


def read_node_id(connection: Connection) -> str:
    """Return this gateway's recorded node id, or ""."""
    return (installed(connection) and fetch_first_value(connection, "SELECT node_id FROM hsmx_cluster.node")) or ""


def read_peer_id(connection: Connection) -> str:
    """Return the peer's recorded node id, or ""."""
    return (installed(connection) and fetch_first_value(connection, "SELECT peer_id FROM hsmx_cluster.node")) or ""


def is_writable(connection: Connection) -> bool:
    """Return whether the write fence admits this session."""
    return bool(fetch_first_value(connection, "SELECT hsmx_cluster.writable()"))


def installed(connection: Connection) -> bool:
    """Return whether the schema exists."""
    return bool(fetch_first_value(connection, "SELECT to_regnamespace(%s) IS NOT NULL", SCHEMA))


def remove(connection: Connection) -> None:
    """Drop the schema including the write fence, and restore the host's tables and functions."""
    with translate_errors(Sentence("The cluster's tables cannot be removed")):
        replica_identity.reset_replica_identities(connection)
        search_path.reset_function_search_paths(connection)
        connection.execute(sql.SQL("DROP SCHEMA IF EXISTS {} CASCADE").format(sql.Identifier(SCHEMA)))
