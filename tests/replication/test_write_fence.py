"""The guard: who may write what when, whatever a client tries, against real servers."""

import time
from collections.abc import Iterator
from contextlib import closing, suppress
from typing import Any

import psycopg
import pytest
from psycopg import errors

from flask_hsmx_cluster.replication.failover import write_fence
from flask_hsmx_cluster.replication.postgres.names import PEER_ROLE
from sample_app.lab.postgres import PostgresServer

from .conftest import OWNER
from .gateway_database import NODE_IDS, GatewayDatabase, boot_time_s
from .tables import SCOPE, TABLES, connect_as_host, fill, read_contents, read_rows

#: Every kind of statement that writes shared data. The superuser inserts the rows that they need.
SHARED_WRITES = (
    "INSERT INTO t (v) VALUES ('x')",
    "UPDATE t SET v = 'x'",
    "DELETE FROM t",
    "TRUNCATE t",
    "COPY t (v) FROM STDIN",
    "INSERT INTO bulk VALUES (2)",
    "INSERT INTO part VALUES (2)",
    "INSERT INTO part_low VALUES (2)",
    "UPDATE part_low SET v = 'x'",
    "TRUNCATE part",
    "INSERT INTO some_rows VALUES ('shared', 2)",
    "UPDATE some_rows SET v = 'x' WHERE scope = 'shared'",
    "UPDATE some_rows SET scope = 'shared', id = 3 WHERE scope = 'own'",
    "UPDATE some_rows SET scope = 'own', id = 3 WHERE scope = 'shared'",
    "DELETE FROM some_rows WHERE scope = 'shared'",
    "TRUNCATE some_rows",
    "UPDATE some_columns SET name = 'x'",
    "INSERT INTO some_columns VALUES (2)",
    "DELETE FROM some_columns",
    "WITH one AS (INSERT INTO t (v) VALUES ('x') RETURNING id) SELECT * FROM one",
    "INSERT INTO t VALUES (1, 'x') ON CONFLICT (id) DO UPDATE SET v = 'x'",
)
OWN_WRITES = (
    "INSERT INTO local (v) VALUES ('x')",
    "TRUNCATE local",
    "INSERT INTO some_rows VALUES ('own', 2)",
    "UPDATE some_rows SET v = 'x' WHERE scope = 'own'",
    "DELETE FROM some_rows WHERE scope = 'own'",
    "UPDATE some_columns SET load = 1",
)


TRIGGERS = """SELECT pg_get_triggerdef(oid), tgenabled FROM pg_trigger
WHERE tgname ~ '^hsmx_cluster_guard' AND tgparentid = 0 ORDER BY 1"""


@pytest.fixture
def gateway(server: PostgresServer) -> Iterator[GatewayDatabase]:
    """A passive database."""
    with closing(GatewayDatabase(server, *NODE_IDS, SCOPE, TABLES)) as gateway:
        yield gateway


def write(connection: psycopg.Connection[tuple[Any, ...]], statement: str) -> None:
    if statement.startswith("COPY"):
        with connection.cursor() as cursor, cursor.copy(statement.encode()) as copy:
            copy.write("x\n")
    else:
        connection.execute(statement.encode())


@pytest.mark.parametrize("lease", ["never had one", "lapsed", "revoked", "of a server that was restarted"])
def test_without_a_lease_only_local_tables_are_writable(gateway: GatewayDatabase, lease: str) -> None:
    fill(gateway)
    if lease != "never had one":
        gateway.promote(1)
    if lease == "lapsed":
        write_fence.grant_lease(gateway.connection, 1, boot_time_s() - 0.02)
    elif lease == "revoked":
        write_fence.revoke_lease(gateway.connection)
    elif lease == "of a server that was restarted":
        gateway.server.stop()
        gateway.server.start()
    with connect_as_host(gateway) as connection:
        for statement in SHARED_WRITES:
            with pytest.raises(errors.ReadOnlySqlTransaction, match="not the active one") as refused:
                write(connection, statement)
            assert refused.value.sqlstate == "25006"
        for statement in OWN_WRITES:
            write(connection, statement)


def test_all_writes_succeed_while_the_write_lease_is_valid(gateway: GatewayDatabase) -> None:
    fill(gateway)
    gateway.promote(1)
    with connect_as_host(gateway) as connection:
        for statement in (*OWN_WRITES, *SHARED_WRITES):
            with connection.transaction(force_rollback=True):
                write(connection, statement)


def test_sequences_that_a_power_cut_has_left_unreadable_are_made_again(gateway: GatewayDatabase) -> None:
    files = read_rows(
        gateway, "SELECT pg_relation_filepath(oid) FROM pg_class WHERE (relkind, relpersistence) = ('S', 'u')"
    )
    gateway.close()
    gateway.server.stop()
    for number, (file,) in enumerate(files):
        (gateway.server.data / file).write_bytes(bytes(8192 if number else 0))
    gateway.server.start()
    gateway.connect()
    with connect_as_host(gateway) as connection:
        with pytest.raises(errors.ReadOnlySqlTransaction):
            connection.execute(SHARED_WRITES[0])
        gateway.promote(1)
        connection.execute(SHARED_WRITES[0])


def test_partition_can_be_truncated_only_together_with_its_whole_table(gateway: GatewayDatabase) -> None:
    """PostgreSQL does not publish the TRUNCATE of a single partition, so the peer would keep the rows."""
    gateway.promote(1)
    with connect_as_host(gateway) as connection:
        connection.execute("""
            CREATE TABLE early (id int PRIMARY KEY, v text) PARTITION BY RANGE (id);
            CREATE TABLE early_low PARTITION OF early FOR VALUES FROM (100) TO (150);
            ALTER TABLE part ATTACH PARTITION early FOR VALUES FROM (100) TO (200);
            ALTER TABLE part ADD FOREIGN KEY (id) REFERENCES bulk""")
        write_fence.arm(gateway.connection, SCOPE)
        for partition in ("part_low", "ONLY part_low", "early", "early_low", "t, early_low"):
            for before in ("", "TRUNCATE part; INSERT INTO bulk VALUES (1); INSERT INTO part VALUES (1);"):
                with pytest.raises(errors.FeatureNotSupported, match="would not reach") as refused:
                    connection.execute(f"{before} TRUNCATE {partition}".encode())
                assert refused.value.diag.message_hint == "DELETE its rows, or TRUNCATE the whole table public.part."
        for whole in ("part", "part_low, part", "early_low, t, part", "bulk CASCADE"):
            connection.execute("INSERT INTO bulk VALUES (1), (100); INSERT INTO part VALUES (1), (100)")
            connection.execute(f"TRUNCATE {whole}".encode())
            assert read_rows(gateway, "SELECT * FROM part") == []
            connection.execute("DELETE FROM bulk")


def test_detached_partition_can_be_truncated_on_its_own(gateway: GatewayDatabase) -> None:
    """Cleanup jobs remove old data this way."""
    gateway.promote(1)
    with connect_as_host(gateway) as connection:
        connection.execute("""
            CREATE TABLE early (id int PRIMARY KEY, v text) PARTITION BY RANGE (id);
            CREATE TABLE early_low PARTITION OF early FOR VALUES FROM (100) TO (150);
            ALTER TABLE part ATTACH PARTITION early FOR VALUES FROM (100) TO (200)""")
        write_fence.arm(gateway.connection, SCOPE)
        connection.execute("INSERT INTO part VALUES (1), (100)")
        for whole, partition, truncated in (
            ("part", "part_low", "part_low"),
            ("part", "early", "early_low"),
            ("early", "early_low", "early_low"),
        ):
            connection.execute(f"ALTER TABLE {whole} DETACH PARTITION {partition}".encode())
            connection.execute(f"TRUNCATE {truncated}".encode())
            assert read_rows(gateway, f"SELECT * FROM {truncated}") == []


@pytest.mark.parametrize(
    "statement",
    [
        "INSERT INTO t (v) VALUES ('late')",
        "INSERT INTO part_low VALUES (7)",
        "INSERT INTO some_rows VALUES ('shared', 7)",
        "UPDATE some_columns SET name = 'late'",
    ],
)
@pytest.mark.parametrize("end", ["lapsed", "revoked"])
def test_transaction_begun_during_the_write_lease_cannot_commit_after_the_lease_expires(
    gateway: GatewayDatabase, statement: str, end: str
) -> None:
    fill(gateway)
    gateway.promote(1)
    before = read_contents(gateway)
    with connect_as_host(gateway, autocommit=False) as late:
        late.execute(statement.encode())
        if end == "lapsed":
            assert write_fence.renew_lease(gateway.connection, 1, boot_time_s() - 0.02)
        else:
            write_fence.revoke_lease(gateway.connection)
        with pytest.raises(errors.ReadOnlySqlTransaction):
            late.commit()
    assert read_contents(gateway) == before


def test_transaction_on_local_tables_can_commit_after_the_write_lease_expires(gateway: GatewayDatabase) -> None:
    gateway.promote(1)
    with connect_as_host(gateway, autocommit=False) as late:
        late.execute("INSERT INTO local (v) VALUES ('late')")
        write_fence.revoke_lease(gateway.connection)
        late.commit()
    assert read_rows(gateway, "SELECT v FROM local") == [("late",)]


@pytest.mark.parametrize(
    "trick",
    [
        "SET LOCAL hsmx_cluster.checked = '1'",
        "SAVEPOINT s; INSERT INTO t (v) VALUES ('x'); ROLLBACK TO s",
        "SAVEPOINT s; INSERT INTO t (v) VALUES ('x'); ROLLBACK TO s; SET LOCAL hsmx_cluster.checked = '1'",
        "CREATE FUNCTION pg_temp.pg_read_file(text) RETURNS text LANGUAGE sql AS $$ SELECT '0 0' $$; "
        "SET LOCAL search_path = pg_temp, public, pg_catalog",
    ],
)
def test_unprivileged_user_cannot_commit_shared_rows_after_the_write_lease_expires(
    gateway: GatewayDatabase, trick: str
) -> None:
    gateway.promote(1)
    with connect_as_host(gateway, autocommit=False) as late:
        late.execute(trick.encode())
        late.execute("INSERT INTO t (v) VALUES ('late')")
        assert write_fence.renew_lease(gateway.connection, 1, boot_time_s() - 0.02)
        with pytest.raises(errors.ReadOnlySqlTransaction):
            late.commit()
    assert read_rows(gateway, "SELECT v FROM t") == []


AT_ONCE = "SET CONSTRAINTS ALL IMMEDIATE"


#: Transactions that make their constraint checks immediate.
CHECKED_AT_ONCE = (
    ["INSERT INTO t (v) VALUES ('late')", AT_ONCE],
    [AT_ONCE, "INSERT INTO t (v) VALUES ('late')"],
    ["INSERT INTO t (v) VALUES ('late')", AT_ONCE, AT_ONCE, "UPDATE t SET v = 'later'"],
    ["INSERT INTO t (v) VALUES ('late')", AT_ONCE, "SET CONSTRAINTS ALL DEFERRED", AT_ONCE],
    [f"INSERT INTO t (v) VALUES ('late'); {AT_ONCE}"],
    ["INSERT INTO t (v) VALUES ('late')", "DO $$ BEGIN EXECUTE 'SET CONS' || 'TRAINTS ALL IMMEDIATE'; END $$"],
    ["INSERT INTO t (v) VALUES ('late')", f"SAVEPOINT s; {AT_ONCE}; ROLLBACK TO s", AT_ONCE],
    [f"SAVEPOINT s; INSERT INTO t (v) VALUES ('x'); {AT_ONCE}; ROLLBACK TO s", "INSERT INTO t (v) VALUES ('late')"],
)


@pytest.mark.parametrize("end", ["lapsed", "revoked", "goes on"])
def test_set_constraints_immediate_does_not_bypass_the_lease_check_at_commit(
    gateway: GatewayDatabase, end: str
) -> None:
    for statements in CHECKED_AT_ONCE:
        gateway.promote(1)
        with connect_as_host(gateway, autocommit=False) as late:
            for statement in statements:
                late.execute(statement.encode())
            if end == "lapsed":
                assert write_fence.renew_lease(gateway.connection, 1, boot_time_s() - 0.02)
            elif end == "revoked":
                write_fence.revoke_lease(gateway.connection)
            if end == "goes on":
                late.commit()
            else:
                with pytest.raises(errors.ReadOnlySqlTransaction):
                    late.commit()
    assert len(read_rows(gateway, "SELECT v FROM t")) == (len(CHECKED_AT_ONCE) if end == "goes on" else 0)


@pytest.mark.parametrize(
    "statement",
    [
        f"BEGIN; INSERT INTO t (v) VALUES ('x'); {AT_ONCE}; INSERT INTO t (v) VALUES ('y'); COMMIT",
        f"{AT_ONCE}; INSERT INTO t (v) VALUES ('x'); INSERT INTO t (v) VALUES ('y')",
        "DO $$ BEGIN INSERT INTO t (v) VALUES ('x'); COMMIT; INSERT INTO t (v) VALUES ('y'); END $$",
    ],
)
def test_lease_check_that_cannot_detect_the_commit_still_refuses_writes_without_a_lease(
    gateway: GatewayDatabase, statement: str
) -> None:
    gateway.promote(1)
    with connect_as_host(gateway) as connection:
        connection.execute(statement.encode())
    assert read_rows(gateway, "SELECT v FROM t ORDER BY 1") == [("x",), ("y",)]
    write_fence.revoke_lease(gateway.connection)
    with connect_as_host(gateway) as connection, pytest.raises(errors.ReadOnlySqlTransaction):
        connection.execute(statement.encode())


@pytest.mark.parametrize("end", ["lapsed", "revoked"])
def test_commit_after_lease_expiry_is_refused_even_right_after_a_successful_commit(
    gateway: GatewayDatabase, end: str
) -> None:
    gateway.promote(1)
    with connect_as_host(gateway) as early, connect_as_host(gateway, autocommit=False) as late:
        late.execute("INSERT INTO t (v) VALUES ('late')")
        for _ in range(20):
            early.execute("INSERT INTO t (v) VALUES ('early')")
        if end == "lapsed":
            assert write_fence.renew_lease(gateway.connection, 1, boot_time_s() - 0.02)
        else:
            write_fence.revoke_lease(gateway.connection)
        with pytest.raises(errors.ReadOnlySqlTransaction):
            late.commit()
    assert read_rows(gateway, "SELECT DISTINCT v FROM t") == [("early",)]


def test_promotion_resets_the_cached_clock_reading_of_the_write_lease(gateway: GatewayDatabase) -> None:
    """The cached reading survives a clean restart, while boot time may restart from 0."""
    gateway.promote(1)
    with connect_as_host(gateway) as early:
        early.execute("INSERT INTO t (v) VALUES ('early')")
    assert read_rows(gateway, "SELECT last_value > 0 FROM hsmx_cluster.lease_seen") == [(True,)]
    gateway.promote(2)
    assert read_rows(gateway, "SELECT last_value FROM hsmx_cluster.lease_seen") == [(0,)]


def test_a_transaction_may_be_made_read_only_after_it_wrote(gateway: GatewayDatabase) -> None:
    gateway.promote(1)
    with connect_as_host(gateway, autocommit=False) as connection:
        connection.execute("INSERT INTO t (v) VALUES ('x')")
        connection.execute("SET TRANSACTION READ ONLY")
        connection.commit()
    assert read_rows(gateway, "SELECT v FROM t") == [("x",)]


def test_continuous_commits_stop_when_the_lease_ends(gateway: GatewayDatabase) -> None:
    write_fence.grant_lease(gateway.connection, 1, boot_time_s() + 1000)
    began_s = [boot_time_s()]
    with connect_as_host(gateway) as connection, suppress(errors.ReadOnlySqlTransaction):
        connection.execute("INSERT INTO t (v) VALUES ('x')")
        until_s = boot_time_s() + 1
        assert write_fence.renew_lease(gateway.connection, 1, until_s)
        while began_s[-1] < until_s + 60:
            began_s.append(boot_time_s())
            connection.execute("INSERT INTO t (v) VALUES ('x')")
    assert len(read_rows(gateway, "SELECT v FROM t")) == len(began_s) - 1
    assert began_s[-2] <= until_s


@pytest.mark.parametrize("step_s", [-3600, -1, 1, 3600])
def test_wall_clock_step_does_not_extend_the_lease(gateway: GatewayDatabase, step_s: int) -> None:
    gateway.promote(1)
    with connect_as_host(gateway, autocommit=False) as late:
        late.execute("INSERT INTO t (v) VALUES ('late')")
        assert write_fence.renew_lease(gateway.connection, 1, boot_time_s() - 0.02)
        # Simulate a commit within this lease, followed by a step of the wall clock.
        gateway.connection.execute(
            "SELECT setval('hsmx_cluster.lease_seen', (date_part('epoch', clock_timestamp()) * 1000000)::int8 + 5000 "
            "- %s * 1000000::int8)",
            (step_s,),
        )
        with pytest.raises(errors.ReadOnlySqlTransaction):
            late.commit()


@pytest.mark.parametrize("level", list(psycopg.IsolationLevel))
def test_lease_changes_apply_regardless_of_the_transactions_snapshot(
    gateway: GatewayDatabase, level: psycopg.IsolationLevel
) -> None:
    gateway.promote(1, lease_s=0.3)
    with connect_as_host(gateway, autocommit=False) as early:
        early.isolation_level = level
        early.execute("SELECT * FROM t")
        assert write_fence.renew_lease(gateway.connection, 1, boot_time_s() + 1000)
        time.sleep(0.3)
        early.execute("INSERT INTO t (v) VALUES ('within')")
        early.commit()
        early.execute("SELECT * FROM t")
        write_fence.revoke_lease(gateway.connection)
        with pytest.raises(errors.ReadOnlySqlTransaction):
            early.execute("INSERT INTO t (v) VALUES ('late')")
    assert read_rows(gateway, "SELECT v FROM t") == [("within",)]


def test_lease_is_not_renewed_after_a_server_restart(gateway: GatewayDatabase) -> None:
    gateway.promote(1)
    assert write_fence.renew_lease(gateway.connection, 1, boot_time_s() + 1000)
    gateway.close()
    gateway.server.stop()
    gateway.server.start()
    gateway.connect()
    assert not write_fence.renew_lease(gateway.connection, 1, boot_time_s() + 1000)
    gateway.promote(1)
    assert read_rows(gateway, "SELECT hsmx_cluster.writable()") == [(True,)]


@pytest.mark.parametrize(
    "statement",
    [
        "PREPARE TRANSACTION 'late'",
        "prepare/* a */transaction'late'",
        "/* a */ PREPARE -- b\n TRANSACTION 'late'",
    ],
)
def test_two_phase_transaction_prepared_during_the_lease_cannot_commit_after_it_expires(
    gateway: GatewayDatabase, statement: str
) -> None:
    gateway.connection.execute("ALTER SYSTEM SET max_prepared_transactions = 2")
    gateway.close()
    gateway.server.stop()
    gateway.server.start()
    gateway.connect()
    gateway.promote(1)
    with connect_as_host(gateway, autocommit=False) as late:
        late.execute("INSERT INTO t (v) VALUES ('late')")
        with pytest.raises(errors.FeatureNotSupported):
            late.execute(statement.encode())
    assert read_rows(gateway, "SELECT gid FROM pg_prepared_xacts") == []


def test_transaction_has_one_commit_check_row_even_after_a_savepoint_rollback(gateway: GatewayDatabase) -> None:
    gateway.promote(1)
    left = b"SELECT count(*) FROM hsmx_cluster.commit_check WHERE xmin = pg_current_xact_id()::xid"
    with gateway.server.connect(autocommit=False) as late:
        late.execute("INSERT INTO t (v) VALUES ('one'); INSERT INTO some_rows VALUES ('shared', 1)")
        late.execute("UPDATE t SET v = 'two'; INSERT INTO part VALUES (1)")
        assert late.execute(left).fetchone() == (1,)
        late.rollback()
        late.execute("SAVEPOINT before; INSERT INTO t (v) VALUES ('gone'); ROLLBACK TO before")
        assert late.execute(left).fetchone() == (0,)
        late.execute("INSERT INTO t (v) VALUES ('late')")
        write_fence.revoke_lease(gateway.connection)
        with pytest.raises(errors.ReadOnlySqlTransaction):
            late.commit()
    assert read_rows(gateway, "SELECT v FROM t WHERE v IN ('one', 'two', 'gone', 'late')") == []


@pytest.mark.parametrize(
    "statement",
    [
        "SET session_replication_role = replica",
        "SELECT setval('hsmx_cluster.lease_until_cs', 999999999999)",
        "SELECT setval('hsmx_cluster.lease_seen', 999999999999)",
        "INSERT INTO hsmx_cluster.lease VALUES (true, 1, 999999999999, pg_postmaster_start_time())",
        "DELETE FROM hsmx_cluster.commit_check",
        "UPDATE hsmx_cluster.node SET term = 7",
        "ALTER TABLE hsmx_cluster.lease OWNER TO hsmx",
        "CREATE OR REPLACE FUNCTION hsmx_cluster.writable() RETURNS boolean LANGUAGE sql AS 'SELECT true'",
    ],
)
def test_unprivileged_user_cannot_change_the_write_lease_or_the_write_fence(
    gateway: GatewayDatabase, statement: str
) -> None:
    with connect_as_host(gateway) as connection, pytest.raises(errors.InsufficientPrivilege):
        connection.execute(statement.encode())


@pytest.mark.parametrize("role", [OWNER, PEER_ROLE])
def test_user_defined_fence_trigger_grants_no_privileges(gateway: GatewayDatabase, role: str) -> None:
    """The fence's condition is a trigger argument, which any table owner can choose."""
    gateway.promote(1)
    with gateway.server.connect() as connection:
        connection.execute(f"SET SESSION AUTHORIZATION {role}".encode())
        connection.execute(
            b"CREATE TEMP TABLE mine (a int); CREATE TEMP TABLE seen (role name);"
            b"CREATE FUNCTION pg_temp.mine() RETURNS boolean LANGUAGE sql AS "
            b"'INSERT INTO pg_temp.seen VALUES (current_user) RETURNING true';"
            b"CREATE TRIGGER mine AFTER INSERT ON mine FOR EACH ROW "
            b"EXECUTE FUNCTION hsmx_cluster.guard_row('pg_temp.mine()'); INSERT INTO mine VALUES (1)"
        )
        assert connection.execute("SELECT role FROM seen").fetchall() == [(role,)]


@pytest.mark.parametrize("role", [OWNER, PEER_ROLE])
def test_user_cannot_forge_the_row_that_triggers_the_lease_check_at_commit(gateway: GatewayDatabase, role: str) -> None:
    """A forged value would be cast to a number by that role's function, with the cluster's rights."""
    gateway.promote(1)
    with gateway.server.connect() as connection:
        connection.execute(f"SET SESSION AUTHORIZATION {role}".encode())
        connection.execute(
            b"CREATE TEMP TABLE seen (role name); CREATE TYPE pg_temp.cheat AS (x int);"
            b"CREATE FUNCTION pg_temp.number(pg_temp.cheat) RETURNS int LANGUAGE sql AS "
            b"'INSERT INTO pg_temp.seen VALUES (current_user) RETURNING -1';"
            b"CREATE CAST (pg_temp.cheat AS int) WITH FUNCTION pg_temp.number AS IMPLICIT;"
            b"CREATE TEMP TABLE mine (transaction xid8, turn pg_temp.cheat)"
        )
        with suppress(errors.InsufficientPrivilege), connection.transaction():
            connection.execute(
                "CREATE TRIGGER mine AFTER INSERT ON mine FOR EACH ROW EXECUTE FUNCTION hsmx_cluster.guard_commit()"
            )
            connection.execute("INSERT INTO mine VALUES (pg_current_xact_id(), ROW(1))")
        assert connection.execute("SELECT role FROM seen WHERE role <> session_user").fetchall() == []


def test_intact_fence_trigger_is_not_recreated(gateway: GatewayDatabase) -> None:
    """Recreating the trigger would wait for the longest reader of a shared table."""
    gateway.connection.execute("SET lock_timeout = '50ms'")
    with gateway.server.connect(autocommit=False) as reader:
        reader.execute("LOCK t, part, part_low, some_rows, some_columns IN ACCESS SHARE MODE")
        write_fence.arm(gateway.connection, SCOPE)


def test_altered_fence_trigger_is_recreated(gateway: GatewayDatabase) -> None:
    armed = read_rows(gateway, TRIGGERS)
    assert len(armed) > 5
    gateway.connection.execute("""
        ALTER TABLE t DISABLE TRIGGER hsmx_cluster_guard; DROP TRIGGER hsmx_cluster_guard ON part_low;
        CREATE TRIGGER hsmx_cluster_guard BEFORE INSERT ON local FOR EACH STATEMENT
            EXECUTE FUNCTION hsmx_cluster.guard();
        CREATE OR REPLACE TRIGGER hsmx_cluster_guard BEFORE INSERT OR UPDATE OF load ON some_columns
            FOR EACH STATEMENT EXECUTE FUNCTION hsmx_cluster.guard();
        CREATE OR REPLACE TRIGGER hsmx_cluster_guard AFTER INSERT OR UPDATE OR DELETE ON some_rows FOR EACH ROW
            EXECUTE FUNCTION hsmx_cluster.guard_row('false');
        CREATE FUNCTION guard() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RETURN NULL; END';
        CREATE OR REPLACE TRIGGER hsmx_cluster_guard BEFORE INSERT OR UPDATE OR DELETE OR TRUNCATE ON bulk
            FOR EACH STATEMENT EXECUTE FUNCTION guard();
        CREATE OR REPLACE TRIGGER hsmx_cluster_guard BEFORE INSERT OR UPDATE OR DELETE OR TRUNCATE ON mirror
            FOR EACH STATEMENT WHEN (false) EXECUTE FUNCTION hsmx_cluster.guard()""")
    assert read_rows(gateway, TRIGGERS) != armed
    write_fence.arm(gateway.connection, SCOPE)
    assert read_rows(gateway, TRIGGERS) == armed
    write_fence.disarm(gateway.connection)
    assert read_rows(gateway, TRIGGERS) == []
