"""What firmwares have in their databases and do with them, beside what the generated schemas cover."""

import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, suppress

import pytest
import sqlalchemy as sa
from alembic.autogenerate import compare_metadata
from alembic.migration import MigrationContext
from flask import Flask
from psycopg import errors

from flask_hsmx_cluster import HSMXCluster, Shared
from flask_hsmx_cluster.replication.checks import checks, schema_comparison
from flask_hsmx_cluster.replication.config import ReplicatorConfig
from flask_hsmx_cluster.replication.failover import commit_mode, write_fence
from flask_hsmx_cluster.replication.failover.promotion import ForkPoint
from flask_hsmx_cluster.replication.postgres.apply_errors import find_apply_remedy
from flask_hsmx_cluster.replication.postgres.names import PUBLICATION, SUBSCRIPTION
from flask_hsmx_cluster.replication.prepare import table_checks
from flask_hsmx_cluster.replication.prepare.table_checks import (
    check_for_undeclared_data,
    check_tables,
    list_other_tables,
)
from flask_hsmx_cluster.replication.resync import new_tables
from flask_hsmx_cluster.replication.scope.declare import read_sharing_declarations
from flask_hsmx_cluster.replication.scope.scope import Scope, TableScope
from flask_hsmx_cluster.replication.scope.table_schema import Layout
from flask_hsmx_cluster.replication.sequences.sequences import SharedSequences
from flask_hsmx_cluster.replication.storage import schema
from flask_hsmx_cluster.replication.streams import publications, subscriptions
from tests.support.waiting import wait_until

from .conftest import Pair
from .hosted import HostSchemaPair

Host = Callable[..., HostSchemaPair]
T = "CREATE TABLE t (id serial PRIMARY KEY, v text);"
NO_FORK = ForkPoint(2, "0/0", "0/0")


def shared(*names: str, **declared: object) -> Scope:
    return Scope(tuple(TableScope("public", name, "shared", **declared) for name in names))


@pytest.fixture
def host(pair: Pair) -> Iterator[Host]:
    with ExitStack() as stack:
        yield lambda tables=T, scope=None, before="": stack.enter_context(
            closing(HostSchemaPair(pair, tables, scope or shared("t"), before))
        )


# -- migrations ------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("rows", ["", "kind <> 'wan'"])
def test_shared_table_with_an_unreplicated_column_can_be_migrated(host: Host, rows: str) -> None:
    scope = shared("t", columns=("kind", "a", "b", "c"), local=("mine", "later"), key=("kind",), rows=rows)
    gateways = host(
        "CREATE TABLE t (kind varchar(5) PRIMARY KEY, a int, b int, c int, mine int) PARTITION BY LIST (kind);"
        "CREATE TABLE rest PARTITION OF t DEFAULT",
        scope,
    )
    gateways.migrate("""ALTER TABLE t ALTER a TYPE bigint, DROP b, ADD d int, ADD later int;
                    DO $$ BEGIN EXECUTE 'ALTER TABLE ' || chr(116) || ' RENAME c TO e'; END $$""")
    gateways.app(gateways.a, "INSERT INTO t (kind, a, d, e, mine) VALUES ('lan', 1e10, 2, 3, 4)")
    gateways.arrives("SELECT a, d, e, mine FROM t", [(10**10, 2, 3, None)])
    gateways.app(gateways.b, "UPDATE t SET mine = 5, later = 5")
    with pytest.raises(errors.ReadOnlySqlTransaction):
        gateways.app(gateways.b, "UPDATE rest SET d = 5")
    gateways.renew(scope)  # the old firmware is still running
    gateways.app(gateways.a, "UPDATE t SET d = 6, e = 7")
    gateways.arrives("SELECT d, e, mine FROM t", [(6, 7, 5)])


def test_write_fence_survives_disable_trigger_all(host: Host) -> None:
    gateways = host("CREATE TABLE t (id int PRIMARY KEY, own int, peer int)", shared("t", mirrored=(("own", "peer"),)))
    with pytest.raises(errors.ReadOnlySqlTransaction):
        gateways.app(gateways.b, "ALTER TABLE t DISABLE TRIGGER ALL; INSERT INTO t VALUES (1)")
    with pytest.raises(errors.InsufficientPrivilege):
        gateways.app(gateways.b, "DROP TRIGGER hsmx_cluster_guard ON t")
    gateways.migrate("ALTER TABLE t ENABLE TRIGGER USER")
    gateways.app(gateways.a, "INSERT INTO t VALUES (1, 2, 3)")
    gateways.arrives("TABLE t", [(1, 3, 2)])
    assert gateways.a.execute("TABLE t") == [(1, 2, 3)]


@pytest.mark.parametrize("key", ["", "NOT NULL UNIQUE"])
def test_new_partition_is_fenced_and_replicated_immediately(host: Host, key: str) -> None:
    gateways = host(f"CREATE TABLE t (id int {key}, v text) PARTITION BY LIST (id)")
    attach = "ALTER TABLE t ATTACH PARTITION p2 FOR VALUES IN (2)"
    gateways.migrate("CREATE TABLE p1 PARTITION OF t FOR VALUES IN (1); CREATE TABLE p2 (LIKE t)")
    gateways.app(gateways.a, "INSERT INTO p2 VALUES (2)")
    gateways.migrate(attach)
    gateways.app(gateways.a, "INSERT INTO t VALUES (1); UPDATE t SET v = 'x'")
    gateways.arrives("TABLE t ORDER BY 1", [(1, "x"), (2, "x")])
    with pytest.raises(errors.FeatureNotSupported):
        gateways.app(gateways.a, "TRUNCATE p1")
    gateways.migrate(f"ALTER TABLE t DETACH PARTITION p2; TRUNCATE p2; {attach}")
    with pytest.raises(errors.ReadOnlySqlTransaction):
        gateways.app(gateways.b, "DELETE FROM p2")
    assert not write_fence.list_unfenced_tables(gateways.b.connection, gateways.scope)
    assert not publications.list_missing_setup_statements(gateways.b.connection, gateways.scope)


def test_migration_can_change_a_tables_key_and_write_rows_in_one_transaction(host: Host) -> None:
    gateways = host(
        "CREATE TABLE t (code text NOT NULL UNIQUE, v int) PARTITION BY LIST (code);"
        "CREATE TABLE rest PARTITION OF t DEFAULT; INSERT INTO t VALUES ('a', 0)"
    )
    steps = (
        "ALTER v TYPE bigint",
        "ALTER code DROP NOT NULL",
        "DROP CONSTRAINT t_code_key, ADD PRIMARY KEY (code)",
        "DROP CONSTRAINT t_pkey",
    )
    for number, step in enumerate(steps, 1):
        gateways.app(gateways.b, f"ALTER TABLE t {step}")
        gateways.app(gateways.a, f'ALTER TABLE IF EXISTS public."t" {step}; UPDATE t SET v = v + 1')
        gateways.arrives("SELECT v FROM t", [(number,)])
        assert not publications.list_missing_setup_statements(gateways.a.connection, gateways.scope)
    schema.remove(gateways.a.connection)
    assert gateways.a.execute("SELECT relreplident FROM pg_class WHERE relname IN ('t', 'rest')") == [("d",)] * 2


def test_migrating_one_table_does_not_block_writes_to_other_shared_tables(host: Host) -> None:
    gateways = host(T + "CREATE TABLE own ()", shared("t", columns=("id",)))
    with gateways.a.server.connect(user="hsmx", autocommit=False) as migration:
        migration.execute("ALTER TABLE own ADD t int")
        assert gateways.a.execute("INSERT INTO t DEFAULT VALUES RETURNING id") == [(1,)]


def test_an_open_session_keeps_its_expression_index_when_the_table_becomes_shared(host: Host) -> None:
    gateways = host(
        T + "CREATE FUNCTION norm(text) RETURNS text IMMUTABLE LANGUAGE sql AS 'SELECT lower($1)';"
        "CREATE TABLE mail (m text); CREATE UNIQUE INDEX ON mail (norm(m))"
    )
    upsert = "INSERT INTO mail VALUES ('A') ON CONFLICT (norm(m)) DO NOTHING"
    with gateways.a.server.connect(user="hsmx") as pooled:
        assert pooled.execute(upsert).rowcount == 1
        gateways.renew(shared("t", "mail"))
        assert pooled.execute(upsert).rowcount == 0
        schema.remove(gateways.a.connection)
        assert pooled.execute(upsert).rowcount == 0


def test_write_fence_blocks_writes_through_a_local_parent_table(host: Host) -> None:
    gateways = host("CREATE TABLE parent (id int); CREATE TABLE t () INHERITS (parent); INSERT INTO t VALUES (1)")
    with pytest.raises(errors.ReadOnlySqlTransaction):
        gateways.app(gateways.b, "DELETE FROM parent")


@pytest.mark.parametrize("column", ["int DEFAULT 7", "uuid PRIMARY KEY DEFAULT gen_random_uuid()"])
def test_keyless_table_is_recopied_after_a_column_mismatch(host: Host, column: str) -> None:
    gateways = host("CREATE TABLE t (id int); INSERT INTO t VALUES (1), (2)")
    gateways.app(gateways.b, f"ALTER TABLE t ADD v {column}")
    gateways.app(gateways.a, "DELETE FROM t WHERE id = 1")
    # The commit is not confirmed.
    wait_until(lambda: subscriptions.read_subscription_states(gateways.b.connection)[0].apply_errors > 0)
    assert schema_comparison.compare_schemas(gateways.b.connection, gateways.a.connection, gateways.scope, "b", "a")[
        0
    ].blocking
    gateways.app(gateways.a, f"ALTER TABLE t ADD v {column}")
    assert new_tables.resync_recreated_tables(gateways.b.connection, gateways.a.connection)
    gateways.rejoin(gateways.b, gateways.a, NO_FORK)
    assert gateways.b.execute("TABLE t") == gateways.a.execute("TABLE t")


def test_deletes_in_a_keyless_table_replicate_after_a_column_is_dropped(host: Host) -> None:
    gateways = host("CREATE TABLE t (id int, v int); INSERT INTO t VALUES (1, 1), (2, 2), (3, 3)")
    gateways.app(gateways.a, "ALTER TABLE t DROP v; DELETE FROM t WHERE id = 1")
    wait_until(lambda: subscriptions.read_subscription_states(gateways.b.connection)[0].apply_errors > 0)
    gateways.rejoin(gateways.b, gateways.a, NO_FORK, stalled={SUBSCRIPTION})
    gateways.app(gateways.a, "DELETE FROM t WHERE id = 2")
    gateways.arrives("SELECT id FROM t", [(3,)])


def test_a_table_without_a_key_is_added_to_a_running_pair(host: Host) -> None:
    gateways = host()
    gateways.migrate("CREATE TABLE tag (a int, b json)")
    gateways.renew(shared("t", "tag"))
    new_tables.subscribe_new_tables(gateways.b.connection, gateways.a.connection, gateways.scope)
    gateways.app(gateways.a, "INSERT INTO tag VALUES (1, '1'); UPDATE tag SET a = 2; INSERT INTO t DEFAULT VALUES")
    gateways.arrives("SELECT a, id FROM tag, t", [(2, 1)])


def test_a_migration_waits_for_a_request_that_reads_and_then_writes(host: Host) -> None:
    gateways = host(T, shared("t", columns=("id",)))
    with gateways.a.server.connect(user="hsmx", autocommit=False) as request:
        request.execute("TABLE t")
        migration = threading.Thread(target=gateways.migrate, args=("ALTER TABLE t ADD more int",))
        migration.start()
        wait_until(lambda: bool(gateways.a.execute("SELECT 1 FROM pg_locks WHERE NOT granted")))
        request.execute("INSERT INTO t DEFAULT VALUES")
    migration.join()
    gateways.arrives("SELECT id, more FROM t", [(1, None)])


def test_archived_copies_do_not_block_dropping_a_type(host: Host) -> None:
    gateways = host("CREATE TYPE mood AS ENUM ('ok'); CREATE TABLE t (v mood PRIMARY KEY); INSERT INTO t VALUES ('ok')")
    gateways.first_copy(gateways.b, gateways.a)
    gateways.migrate("ALTER TABLE t ALTER v TYPE text; DROP TYPE mood")
    assert gateways.app(gateways.b, 'TABLE hsmx_cluster_aside."public.t"') == [("ok",)]


def test_alembic_autogenerate_ignores_the_cluster_schemas(host: Host) -> None:
    gateways = host()
    gateways.first_copy(gateways.b, gateways.a)
    app = Flask(__name__)
    app.secret_key = "x"
    HSMXCluster(app, allow_unprotected=True, firmware_version="1")
    engine = sa.create_engine("postgresql+psycopg://", creator=gateways.b.server.connect, poolclass=sa.NullPool)
    with engine.connect() as connection:
        differences = compare_metadata(
            MigrationContext.configure(connection, opts={"include_schemas": True}), sa.MetaData()
        )
    assert [(what, table.name) for what, table in differences] == [("remove_table", "t")]


# -- keys, names and rights ------------------------------------------------------------------------------------------


def test_row_filter_works_with_a_non_primary_key(host: Host) -> None:
    gateways = host(
        "CREATE TABLE t (id int PRIMARY KEY, kind text NOT NULL, UNIQUE (kind, id))",
        shared("t", rows="kind <> 'wan'", key=("kind", "id")),
    )
    gateways.migrate(
        "ALTER TABLE t ALTER kind TYPE varchar(9); ALTER TABLE t DROP CONSTRAINT t_kind_id_key;"
        "CREATE UNIQUE INDEX ON t (kind, id)"
    )
    gateways.app(
        gateways.a,
        "INSERT INTO t VALUES (1, 'lan'), (2, 'wan'), (3, 'lan'); DELETE FROM t WHERE id = 3;UPDATE t SET id = id + 10",
    )
    gateways.arrives("TABLE t", [(11, "lan")])


@pytest.mark.parametrize("numbered", ["serial", "int GENERATED ALWAYS AS IDENTITY"])
def test_row_filtered_table_lets_each_gateway_assign_its_own_ids(host: Host, numbered: str) -> None:
    metadata = sa.MetaData()
    sa.Table(
        "t",
        metadata,
        sa.Column("id", sa.Integer, primary_key=True),
        sa.Column("k", sa.Text, unique=True, nullable=False),
    )
    scope = read_sharing_declarations(metadata, {"t": Shared(rows="k <> 'wan'", key=("k",), local=("id",))}).scope
    gateways = host(f"CREATE TABLE t (id {numbered} PRIMARY KEY, k text NOT NULL UNIQUE)", scope)
    gateways.migrate("ALTER TABLE t ADD v int")
    gateways.app(gateways.b, "INSERT INTO t (k) VALUES ('wan')")
    gateways.app(gateways.a, "INSERT INTO t (k) VALUES ('lan'); UPDATE t SET v = 1")
    gateways.arrives("TABLE t ORDER BY 1", [(1, "wan", None), (2, "lan", 1)])
    fork = gateways.promote(gateways.b, gateways.a)
    gateways.app(gateways.b, "INSERT INTO t (k) VALUES ('new'); UPDATE t SET v = 2")
    gateways.rejoin(gateways.a, gateways.b, fork, most_applied=-1)
    assert gateways.a.execute("TABLE t ORDER BY 1") == [(1, "lan", 2), (2, "new", 2)]


def test_renumbering_rows_replicates_in_a_table_with_a_deferrable_key(host: Host) -> None:
    gateways = host("CREATE TABLE t (id int PRIMARY KEY DEFERRABLE, v text)")
    gateways.app(gateways.a, "INSERT INTO t VALUES (1, 'a'), (2, 'b'), (3, 'c'); UPDATE t SET id = id + 1")
    gateways.arrives("TABLE t ORDER BY 1", [(2, "a"), (3, "b"), (4, "c")])


@pytest.mark.parametrize("path", ["ALTER ROLE hsmx SET search_path = 'My App'", ""])
def test_tables_are_found_along_the_search_path(host: Host, path: str) -> None:
    gateways = host(f'CREATE SCHEMA "My App"; SET search_path = "My App"; {T}', before=path)
    gateways.app(gateways.a, 'INSERT INTO "My App".t DEFAULT VALUES')
    gateways.arrives('SELECT id FROM "My App".t', [(1,)])
    assert list(table_checks.read_layouts_by_declared_name(gateways.a.connection, shared("t"))) == ["public.t"]


@pytest.mark.usefixtures("no_catalog_writes")
def test_rows_violating_not_valid_check_constraints_replicate_with_restricted_privileges(host: Host) -> None:
    gateways = host(
        """
        ALTER DEFAULT PRIVILEGES REVOKE EXECUTE ON FUNCTIONS FROM PUBLIC;
        CREATE TABLE own (v text); INSERT INTO own VALUES ('old'), ('new');
        CREATE FUNCTION known(text) RETURNS boolean LANGUAGE sql AS 'SELECT $1 IN (TABLE own)';
        CREATE TABLE t (id int PRIMARY KEY, v text CHECK (known(v))); INSERT INTO t VALUES (-1, 'old');
        DELETE FROM own WHERE v = 'old'; ALTER TABLE t ADD CHECK (id > 0) NOT VALID""",
        before="REVOKE ALL ON DATABASE hsmx FROM PUBLIC; REVOKE ALL ON SCHEMA public FROM PUBLIC",
    )
    gateways.first_copy(gateways.b, gateways.a)
    gateways.app(gateways.a, "INSERT INTO t VALUES (1, 'new')")
    gateways.arrives("TABLE t ORDER BY 1", [(-1, "old"), (1, "new")])
    schema.remove(gateways.b.connection)
    assert gateways.b.execute("SELECT proconfig FROM pg_proc WHERE proname = 'known'") == [(None,)]
    with pytest.raises(errors.CheckViolation):
        gateways.app(gateways.b, "INSERT INTO t VALUES (2, 'old')")


def test_resync_stores_old_rows_and_unvalidates_only_the_check_that_they_violate(host: Host) -> None:
    gateways = host("""
        CREATE TABLE own (v text); INSERT INTO own VALUES ('old');
        CREATE FUNCTION known(text) RETURNS boolean LANGUAGE sql AS 'SELECT $1 IN (TABLE own)';
        CREATE TABLE t (id int PRIMARY KEY, v text CONSTRAINT known CHECK (known(v)), CONSTRAINT few CHECK (id < 9))
            PARTITION BY LIST (id);
        CREATE TABLE rest PARTITION OF t DEFAULT;
        COMMENT ON CONSTRAINT known ON t IS 'listed'""")
    fork = gateways.promote(gateways.b, gateways.a)
    gateways.app(gateways.b, "INSERT INTO t VALUES (1, 'old'), (2, 'old')")
    gateways.app(gateways.a, "INSERT INTO t VALUES (1, 'old'); DELETE FROM own")
    gateways.rejoin(gateways.a, gateways.b, fork)
    assert gateways.a.execute("SELECT id FROM t ORDER BY 1") == [(1,), (2,)]
    assert gateways.a.execute(
        "SELECT conname, convalidated, obj_description(oid) FROM pg_constraint "
        "WHERE conrelid = 't'::regclass AND contype = 'c' ORDER BY 1"
    ) == [("few", True, None), ("known", False, "listed")]
    layouts = [
        table_checks.read_layouts_by_declared_name(each.connection, shared("t")) for each in (gateways.a, gateways.b)
    ]
    assert layouts[0] == layouts[1]


# -- the host's settings ---------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    "setting",
    [
        "DATABASE hsmx SET synchronous_commit = off",
        "ROLE hsmx SET synchronous_commit = local",
    ],
)
def test_commit_waits_for_the_peer_despite_host_settings(host: Host, setting: str) -> None:
    gateways = host(T + "CREATE TABLE own (id int)", before=f"ALTER {setting}")
    subscriptions.drop_local_subscriptions(gateways.b.connection)
    commit_mode.set_standby_name(gateways.a.connection, SUBSCRIPTION)
    wait_until(lambda: gateways.app(gateways.a, "SHOW synchronous_standby_names") == [(SUBSCRIPTION,)])
    gateways.a.execute("CHECKPOINT")  # the checkpointer tells sessions that there is a standby
    gateways.app(gateways.a, "INSERT INTO own VALUES (1)")
    writer = threading.Thread(target=gateways.app, args=(gateways.a, "INSERT INTO t DEFAULT VALUES"))
    writer.start()
    wait_until(lambda: gateways.a.execute("SELECT 1 FROM pg_stat_activity WHERE wait_event = 'SyncRep'") == [(1,)])
    commit_mode.set_standby_name(gateways.a.connection, "")
    writer.join()


def test_new_table_is_copied_despite_restrictive_postgresql_settings_of_the_host(host: Host) -> None:
    gateways = host(T + "CREATE TABLE new (id int PRIMARY KEY); ALTER TABLE new ENABLE ROW LEVEL SECURITY")
    gateways.app(gateways.a, "INSERT INTO new SELECT generate_series(1, 100000)")
    gateways.migrate("ALTER DATABASE hsmx SET statement_timeout = '5ms'")
    gateways.renew(shared("t", "new"))
    new_tables.subscribe_new_tables(gateways.b.connection, gateways.a.connection, gateways.scope)
    gateways.arrives("SELECT count(*) FROM new", [(100000,)])


def test_replication_connection_does_not_time_out_while_the_wal_sender_is_silent(host: Host) -> None:
    """A WAL sender is silent while it decodes a large transaction of a local table."""
    gateways = host()
    gateways.settle(gateways.a, gateways.b)
    (before,) = subscriptions.read_subscription_states(gateways.b.connection)
    gateways.a.server.freeze()
    gateways.b.execute("SELECT pg_sleep(4.5)")
    gateways.a.server.thaw()
    assert subscriptions.read_subscription_states(gateways.b.connection)[0].worker_pid == before.worker_pid


# -- what stops a worker ---------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("more", "how"),
    [
        ("CREATE TABLE own (id int REFERENCES t)", "CASCADE"),
        ("", "RESTART IDENTITY"),
    ],
)
def test_truncate_that_cannot_be_applied_is_resolved_by_a_resync(host: Host, more: str, how: str) -> None:
    gateways = host(T + more)
    gateways.app(gateways.a, "INSERT INTO t (v) VALUES ('old'), ('old')")
    gateways.app(gateways.a, f"TRUNCATE t {how}; INSERT INTO t (v) VALUES ('new')")
    wait_until(lambda: subscriptions.read_subscription_states(gateways.b.connection)[0].apply_errors > 0)
    gateways.rejoin(gateways.b, gateways.a, NO_FORK, stalled={SUBSCRIPTION})
    gateways.app(gateways.a, "INSERT INTO t (v) VALUES ('newer')")
    gateways.arrives("SELECT v FROM t ORDER BY 1", [("new",), ("newer",)])
    assert not gateways.b.quarantine()


@pytest.mark.parametrize("constraint", ["PRIMARY KEY", "UNIQUE"])
def test_rows_entered_by_hand_go_to_quarantine_when_they_stall_the_stream(host: Host, constraint: str) -> None:
    gateways = host(f"CREATE TABLE t (id int {constraint}, v text)")
    gateways.app(gateways.a, "INSERT INTO t SELECT generate_series(1, 4), 'old'")
    gateways.arrives("SELECT count(*) FROM t", [(4,)])
    gateways.b.execute("SET session_replication_role = replica; INSERT INTO t SELECT generate_series(5, 7), 'by hand'")
    gateways.app(
        gateways.a,
        """INSERT INTO t VALUES (5, 'sold'), (6, 'sold'); UPDATE t SET v = 'used' WHERE id IN (1, 5);
        DELETE FROM t WHERE id IN (2, 3, 6); INSERT INTO t VALUES (2, 'again'); UPDATE t SET id = 7 WHERE id = 4""",
    )
    wait_until(lambda: subscriptions.read_subscription_states(gateways.b.connection)[0].apply_errors > 0)
    assert gateways.rejoin(gateways.b, gateways.a, NO_FORK, stalled={SUBSCRIPTION})["kept"] == 3
    kept = {(row.operation, row.new_row["id"], row.new_row["v"]) for row in gateways.b.quarantine()}
    assert kept == {("insert", number, "by hand") for number in "567"}
    gateways.arrives("TABLE t ORDER BY 1", [(1, "used"), (2, "again"), (5, "used"), (7, "old")])


def test_resync_waits_for_an_exiting_worker_to_release_the_replication_origin(host: Host) -> None:
    gateways = host()
    b = gateways.b
    b.execute("SET session_replication_role = replica; INSERT INTO t VALUES (1, 'by hand')")
    gateways.app(gateways.a, "INSERT INTO t VALUES (1, 'sold')")
    wait_until(lambda: subscriptions.read_subscription_states(b.connection)[0].apply_errors > 0)
    with ThreadPoolExecutor() as executor, b.server.connect() as worker:

        def take_origin() -> bool:
            with suppress(errors.ObjectInUse):
                worker.execute("SELECT pg_replication_origin_session_setup('pg_' || oid) FROM pg_subscription")
                return True
            return False

        wait_until(take_origin)
        start = len(b.server.log())
        summary = executor.submit(gateways.rejoin, b, gateways.a, NO_FORK, stalled={SUBSCRIPTION})
        wait_until(lambda: "pg_replication_origin_session_setup" in b.server.log()[start:])  # a refused attempt
    assert summary.result()["kept"] == 1
    gateways.arrives("TABLE t", [(1, "sold")])


@pytest.mark.parametrize(
    ("cause", "advice", "remedy"),
    [
        (  # without the column, the rejoin would attach it again
            "ALTER TABLE t DETACH PARTITION rest; ALTER TABLE rest ADD more int",
            "partition",
            "ALTER TABLE rest DROP more; ALTER TABLE t ATTACH PARTITION rest DEFAULT",
        ),
        (
            "ALTER TABLE t ADD CONSTRAINT c CHECK (id > 1) NOT VALID",
            "same constraints",
            "ALTER TABLE t DROP CONSTRAINT c",
        ),
        (
            "CREATE UNIQUE INDEX ON rest (v); SET session_replication_role = replica; INSERT INTO t VALUES (2, 'a')",
            "conflicts with the change",
            "DELETE FROM t",
        ),
    ],
)
def test_apply_failure_names_table_cause_and_remedy(host: Host, cause: str, advice: str, remedy: str) -> None:
    gateways = host(
        "CREATE TABLE t (id int PRIMARY KEY, v text) PARTITION BY LIST (id);CREATE TABLE rest PARTITION OF t DEFAULT"
    )
    gateways.b.execute(cause)
    gateways.app(gateways.a, "INSERT INTO t VALUES (1, 'a')")
    wait_until(lambda: subscriptions.read_subscription_states(gateways.b.connection)[0].apply_errors > 1)
    failure = checks.read_last_worker_error(gateways.b.connection)
    assert "public.t" in failure
    assert advice in find_apply_remedy(failure)
    assert gateways.rejoin(gateways.b, gateways.a, NO_FORK, stalled={SUBSCRIPTION})["ways"] == {SUBSCRIPTION: "resume"}
    gateways.b.execute(remedy)
    gateways.arrives("TABLE t", [(1, "a")])


def test_uncopied_table_is_reported_only_once_it_has_rows(host: Host) -> None:
    gateways = host(T + "CREATE TABLE bill (id int PRIMARY KEY)")
    gateways.renew(shared("t", "bill"))
    own, peer = gateways.b.connection, gateways.a.connection
    with peer.transaction():  # the copy's slot waits for this transaction
        peer.execute("SELECT pg_current_xact_id()")
        new_tables.subscribe_new_tables(own, peer, gateways.scope)
        assert [finding.key for finding in checks._check_uncopied_tables(own, None)] == ["table_copying"]
        assert not list(checks._check_uncopied_tables(own, peer))
        gateways.app(gateways.a, "INSERT INTO bill VALUES (1)")
        assert [finding.key for finding in checks._check_uncopied_tables(own, peer)] == ["table_copying"]


def test_failed_copy_of_a_new_table_is_reported(host: Host) -> None:
    gateways = host(T + "CREATE TABLE bill (id int PRIMARY KEY)")
    gateways.app(gateways.a, "INSERT INTO bill VALUES (1)")
    gateways.app(gateways.b, "ALTER TABLE bill ADD CHECK (id > 1)")
    gateways.renew(shared("t", "bill"))
    new_tables.subscribe_new_tables(gateways.b.connection, gateways.a.connection, gateways.scope)
    wait_until(lambda: "bill_id_check" in checks.read_last_worker_error(gateways.b.connection))
    report = checks.check_database(
        gateways.b.connection, ReplicatorConfig("", "", None, gateways.scope), gateways.scope, None
    )
    assert "table_copying" in {finding.key for finding in report.findings}


# -- sequences -------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("sequence", "column", "drawn"),
    [
        ("", "text UNIQUE DEFAULT 'B-' || nextval('s')", 5000),
        ("", "text UNIQUE DEFAULT draw()", 5000),
        ("", "int UNIQUE DEFAULT 2026000000 + nextval('s')", 5000),
        ("", "int DEFAULT nextval('s')", 5000),
        ("", "numeric(3) UNIQUE DEFAULT nextval('s')", 900),
        ("MAXVALUE 500", "int UNIQUE DEFAULT nextval('s')", 490),
        ("INCREMENT -5 MINVALUE -500", "smallint UNIQUE DEFAULT nextval('s')", 90),
        ("START 900 MAXVALUE 999 CYCLE", "int UNIQUE DEFAULT nextval('s')", 700),
    ],
)
def test_sequences_neither_repeat_nor_run_out_after_failovers(
    host: Host, sequence: str, column: str, drawn: int
) -> None:
    gateways = host(
        f"CREATE SEQUENCE s {sequence}; CREATE FUNCTION draw() RETURNS text RETURN nextval('s');"
        f"CREATE TABLE t (v {column}); ALTER SEQUENCE s OWNED BY {'t.v' if 'B-' in column else 'NONE'}"
    )
    SharedSequences(gateways.a.connection, gateways.scope).publish_positions(gateways.a.connection)
    gateways.app(gateways.a, f"INSERT INTO t SELECT FROM generate_series(1, {drawn})")
    gateways.arrives("SELECT count(*) FROM t", [(drawn,)])
    gateways.promote(gateways.b, gateways.a)
    gateways.app(gateways.b, "INSERT INTO t SELECT FROM generate_series(1, 10)")
    assert gateways.b.execute("SELECT count(DISTINCT v) FROM t") == [(drawn + 10,)]


@pytest.mark.parametrize(("step", "drawn"), [(1, 20), (-2, 20), (1, 300_000)])
def test_failover_passes_the_drawn_numbers_but_not_the_imported_ones(host: Host, step: int, drawn: int) -> None:
    gateways = host(f"CREATE TABLE t (id int GENERATED BY DEFAULT AS IDENTITY (INCREMENT {step}) PRIMARY KEY)")
    gateways.app(gateways.a, f"INSERT INTO t VALUES ({step * 1_000_000})")
    gateways.arrives("SELECT count(*) FROM t", [(1,)])
    sequences = SharedSequences(gateways.b.connection, gateways.scope)
    assert sequences.advance_ahead_of_peer(gateways.b.connection), "without a report, it passes every number"
    SharedSequences(gateways.a.connection, gateways.scope).publish_positions(gateways.a.connection)
    gateways.app(gateways.a, f"INSERT INTO t SELECT n * {step} FROM generate_series({drawn}, 1, -{drawn // 20}) n")
    gateways.arrives("SELECT count(*) FROM t", [(21,)])
    gateways.promote(gateways.b, gateways.a)
    assert gateways.app(gateways.b, "INSERT INTO t DEFAULT VALUES RETURNING id") == [((drawn + 1001) * step,)]


@pytest.mark.parametrize("is_reported", [True, False])
@pytest.mark.parametrize("declared", [{"columns": ("id",), "local": ("v",)}, {"sequences": ("t_id_seq",)}])
def test_local_column_or_models_sequence_does_not_lead_into_imported_ids(
    host: Host, declared: dict[str, object], is_reported: bool
) -> None:
    gateways = host(T, shared("t", **declared))
    gateways.app(gateways.a, "INSERT INTO t VALUES (1000000)")
    gateways.arrives("SELECT count(*) FROM t", [(1,)])
    if is_reported:
        assert SharedSequences(gateways.b.connection, gateways.scope).advance_ahead_of_peer(gateways.b.connection)
        SharedSequences(gateways.a.connection, gateways.scope).publish_positions(gateways.a.connection)
    gateways.app(gateways.a, "INSERT INTO t DEFAULT VALUES")
    gateways.arrives("SELECT count(*) FROM t", [(2,)])
    gateways.promote(gateways.b, gateways.a)
    assert gateways.app(gateways.b, "INSERT INTO t DEFAULT VALUES RETURNING id") == [(1002,)]


@pytest.mark.parametrize(("own", "expected"), [(1_001_001, 1002), (500_000, 500_001)])
def test_sequence_of_the_passive_gateway_is_not_left_among_ids_that_were_imported_since(
    host: Host, own: int, expected: int
) -> None:
    """Version 0.11 keeps it just past the import, which may grow during the upgrade."""
    gateways = host("CREATE TABLE t (id serial PRIMARY KEY)")
    gateways.b.execute(f"SELECT setval('t_id_seq', {own})")
    gateways.app(gateways.a, "INSERT INTO t DEFAULT VALUES")
    SharedSequences(gateways.a.connection, gateways.scope).publish_positions(gateways.a.connection)
    gateways.app(gateways.a, "INSERT INTO t SELECT generate_series(1000001, 1002000)")
    gateways.arrives("SELECT count(*) FROM t", [(2001,)])
    gateways.promote(gateways.b, gateways.a)
    assert gateways.app(gateways.b, "INSERT INTO t DEFAULT VALUES RETURNING id") == [(expected,)]


@pytest.mark.parametrize("owner", ["t.id", "NONE"])
def test_sequence_used_only_by_a_trigger_is_advanced_at_failover(host: Host, owner: str) -> None:
    gateways = host(f"""CREATE TABLE t (id int PRIMARY KEY); CREATE SEQUENCE bill_no OWNED BY {owner};
        CREATE FUNCTION number() RETURNS trigger LANGUAGE plpgsql AS
            'BEGIN NEW.id := 2026000000 + nextval(TG_ARGV[0]); RETURN NEW; END';
        CREATE TRIGGER number BEFORE INSERT ON t FOR EACH ROW EXECUTE FUNCTION number('bill_no')""")
    gateways.app(gateways.a, "INSERT INTO t SELECT FROM generate_series(1, 2000)")
    gateways.arrives("SELECT count(*) FROM t", [(2000,)])
    gateways.promote(gateways.b, gateways.a)
    assert gateways.app(gateways.b, "INSERT INTO t DEFAULT VALUES RETURNING id") == [(2026003001,)]


# -- checks before forming -------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("tables", "declared", "key", "remedy"),
    [
        ("CREATE TABLE t (scan oid); INSERT INTO t VALUES (lo_from_bytea(0, 'x'))", {}, "table_large_objects", ""),
        (
            "CREATE TABLE t (id int, mine int)",
            {"columns": ("id",)},
            "table_identity",
            "ALTER TABLE t ADD PRIMARY KEY (id)",
        ),
        (
            "CREATE TYPE k AS ENUM ('a'); CREATE TABLE t (kind k PRIMARY KEY)",
            {"rows": "kind = 'a'", "key": ("kind",)},
            "table_rows",
            "ALTER TABLE t ALTER kind TYPE text",
        ),
        (
            "CREATE DOMAIN d AS int; CREATE TABLE t (id d); ALTER DOMAIN d ADD CHECK (VALUE > 0) NOT VALID",
            {},
            "table_constraint",
            "",
        ),
        ("CREATE UNLOGGED TABLE t (id int)", {}, "table_kind", "ALTER TABLE t SET LOGGED"),
        (
            "CREATE SCHEMA a CREATE TABLE t (id int); CREATE SCHEMA b CREATE TABLE t (id int)",
            {},
            "table_missing",
            "ALTER ROLE hsmx SET search_path = b",
        ),
    ],
)
def test_unreplicable_table_is_refused_with_a_working_remedy(
    pair: Pair, tables: str, declared: dict, key: str, remedy: str
) -> None:
    scope = shared("t", **declared)
    with pair.a.connect(user="hsmx") as app, pair.a.connect() as connection:
        app.execute(tables)
        (finding,) = check_tables(connection, scope.shared_table_names(), scope)
        assert (finding.key, finding.blocking) == (key, True)
        app.execute(remedy or finding.remedy.partition(": ")[2])
        assert not list(check_tables(connection, scope.shared_table_names(), scope))


def test_undeclared_tables_are_reported(pair: Pair) -> None:
    with pair.a.connect() as connection:
        connection.execute(T + "CREATE TABLE radacct (); CREATE TABLE alembic_version ()")
        (some,), (none,) = (check_for_undeclared_data(connection, scope) for scope in (shared("t"), Scope()))
    assert "replicated: public.radacct." in some.text
    assert not some.blocking
    assert none.blocking


def test_a_replicated_table_without_a_model_is_not_reported_and_the_others_can_be_found(pair: Pair) -> None:
    with pair.a.connect() as connection:
        connection.execute(T + "".join(f"CREATE TABLE own{number} ();" for number in range(7)))
        connection.execute(f"CREATE PUBLICATION {PUBLICATION} FOR TABLE own0")
        (finding,) = check_for_undeclared_data(connection, shared("t"))
        others = list_other_tables(connection, shared("t"))
    assert "own0" not in finding.text
    assert "and 1 more, which “What is shared” lists" in finding.text
    assert {("public", f"own{number}") for number in range(1, 7)} <= set(others)


def test_constraint_compares_equal_after_dump_and_restore(host: Host) -> None:
    gateways = host("CREATE TABLE t (v varchar(9) PRIMARY KEY CONSTRAINT c CHECK (v IN ('x', 'it''s')))")
    ((dumped,),) = gateways.b.execute("SELECT pg_get_constraintdef(oid) FROM pg_constraint WHERE conname = 'c'")
    gateways.app(gateways.b, f"ALTER TABLE t DROP CONSTRAINT c, ADD {dumped}")
    assert (
        schema_comparison.compare_schemas(gateways.b.connection, gateways.a.connection, gateways.scope, "b", "a") == []
    )


def test_schema_comparison_covers_enum_labels_and_long_constraints(host: Host) -> None:
    gateways = host(
        f"CREATE TYPE mood AS ENUM ('ok'); CREATE TABLE t (v mood[], w text CHECK (w <> E'\\n{'x' * 3000}'))"
    )
    gateways.app(gateways.a, "ALTER TYPE mood ADD VALUE 'sold'")
    (finding,) = schema_comparison.compare_schemas(
        gateways.b.connection, gateways.a.connection, gateways.scope, "b", "a"
    )
    assert finding.blocking
    assert "'sold'" in finding.text
    (layout,) = table_checks.read_layouts_by_declared_name(gateways.a.connection, gateways.scope).values()
    assert Layout.from_dict(layout.to_dict()) == layout
