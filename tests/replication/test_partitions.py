"""The passive gateway repeats the active one's changes of partitions, and removes one only on evidence."""

import shutil
import subprocess
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

import psycopg
import pytest

from flask_hsmx_cluster.replication.failover import timelines, write_fence
from flask_hsmx_cluster.replication.failover.promotion import ForkPoint
from flask_hsmx_cluster.replication.partitions.catching_up import follow_in_resync
from flask_hsmx_cluster.replication.partitions.follower import PartitionFollower
from flask_hsmx_cluster.replication.partitions.repeating import follow_partitions
from flask_hsmx_cluster.replication.postgres.catalog import read_shared_tables
from flask_hsmx_cluster.replication.postgres.connections import Connection, connect, fetch_first_value
from flask_hsmx_cluster.replication.postgres.failures import DatabaseFailure
from flask_hsmx_cluster.replication.postgres.names import PEER_ROLE, PUBLICATIONS, SUBSCRIPTION
from flask_hsmx_cluster.replication.prepare import access
from flask_hsmx_cluster.replication.resync.follow import NOT_BEGUN, first_copy
from flask_hsmx_cluster.replication.resync.preservation import keep_partition
from flask_hsmx_cluster.replication.resync.row_resync import RowReplacement
from flask_hsmx_cluster.replication.scope.scope import Scope, TableScope
from flask_hsmx_cluster.replication.storage.archived_copies import list_archives
from flask_hsmx_cluster.replication.streams import subscriptions
from flask_hsmx_cluster.replication.streams.publications import publish
from tests.support.waiting import wait_until

from .conftest import OWNER, Pair
from .gateways import Gateway, TwoGateways

TABLES = f"""
SET ROLE {OWNER};
CREATE TABLE sale (day int, id int, note text, PRIMARY KEY (day, id)) PARTITION BY RANGE (day);
CREATE TABLE sale_1 PARTITION OF sale FOR VALUES FROM (10) TO (20);
CREATE TABLE log (day int, line text) PARTITION BY LIST (day);
CREATE TABLE log_rest PARTITION OF log DEFAULT;
CREATE TABLE alembic_version (version_num varchar(32) PRIMARY KEY);
RESET ROLE;
CREATE ROLE reader;
"""
SCOPE = Scope((TableScope("public", "sale", "shared"), TableScope("public", "log", "bulk")))
SALE_2 = "CREATE TABLE sale_2 PARTITION OF sale FOR VALUES FROM (20) TO (30)"
LIST_BELOW_HASH = (
    SALE_2 + " PARTITION BY HASH (id)",
    "CREATE TABLE sale_2a PARTITION OF sale_2 FOR VALUES WITH (MODULUS 1, REMAINDER 0) PARTITION BY LIST (day)",
)
SALE_1_ANEW = SALE_2.replace("sale_2", "sale_1")
DETACH = "ALTER TABLE sale DETACH PARTITION sale_1"
ATTACH = "ALTER TABLE sale ATTACH PARTITION sale_1 FOR VALUES FROM (10) TO (20)"
ROWS = "SELECT tableoid::regclass::text, t::text FROM {} AS t ORDER BY 1, 2"
NAMES = "SELECT relname, relispartition FROM pg_class WHERE relname ~ '^(sale|log|old)_' AND relkind IN ('r', 'p')"


class Partitioned(TwoGateways):
    """``a`` is active and has a sale in ``sale_1``."""

    def __init__(self, pair: Pair) -> None:
        super().__init__(pair, TABLES, SCOPE)
        self.active, self.passive = self.a, self.b
        self.fork = ForkPoint(1, "0/0", "0/0")
        self.follower = PartitionFollower(lambda: connect(self.passive.server.dsn), self.open_peer, keep_partition)
        for each in (self.a, self.b):
            write_fence.arm(each.connection, self.scope)
            access.grant_peer_privileges(each.connection)
        # As at a promotion. A server that has sent rows without a number looks restored, depending on how it started.
        timelines.assign_server_run_number(self.a.connection, self.a.id)
        write_fence.grant_lease(self.a.connection, 1, 1e9)
        self.write("INSERT INTO sale VALUES (10, 1)")
        self.follow()

    def open_peer(self) -> Connection:
        peer = connect(self.active.server.dsn)
        peer.execute(f"SET ROLE {PEER_ROLE}")
        return peer

    def write(self, *statements: str, on: Gateway | None = None) -> None:
        with (on or self.active).server.connect(user=OWNER, autocommit=True) as connection:
            for statement in statements:
                connection.execute(statement)

    def follow_once(self) -> bool:
        with connect(self.passive.server.dsn) as own, self.open_peer() as peer:
            return self.follower.follow(own, peer)

    def follow(self) -> None:
        """Do what the agent does, until the passive gateway has everything."""
        wait_until(self.follow_once, lambda: str(self.follower.findings))
        if self.needs_resync():
            self.resync()
        self.settle(self.active, self.passive)

    def needs_resync(self) -> bool:
        return bool(self.passive.execute("SELECT 1 FROM hsmx_cluster.dirty_key"))

    def resync(self, **parameters: Any) -> None:
        self.rejoin(self.passive, self.active, self.fork, **parameters)

    def fail_over(self) -> None:
        write_fence.revoke_lease(self.active.connection)
        self.active, self.passive = self.passive, self.active
        self.fork = self.promote(self.active, self.passive)

    def fail_over_to_lone_gateway(self) -> None:
        """The former active gateway gets nothing until it rejoins."""
        subscriptions.disable(self.passive.connection)
        is_sending = "SELECT bool_or(active) FROM pg_replication_slots"
        wait_until(lambda: not fetch_first_value(self.active.connection, is_sending))
        self.fail_over()

    def replace_passive(self, *statements: str) -> None:
        """Make ``b`` a gateway that has never followed, and whose migration has run these statements too."""
        subscriptions.drop_local_subscriptions(self.b.connection)
        self.write(*statements, on=self.b)
        self.b.execute("UPDATE hsmx_cluster.partition SET id = gen_random_uuid(); DELETE FROM hsmx_cluster.followed")

    def copy(self) -> None:
        with self.open_peer() as peer:
            first_copy(self.between(self.b, peer, self.a), self.scope, "1", NOT_BEGUN.copy())

    @contextmanager
    def go_back_in_time(self) -> Iterator[None]:
        """Restore a snapshot of the active gateway from before the block."""
        data, snapshot = self.active.server.data, self.active.server.directory / "snapshot"
        with self.stop_active():
            subprocess.run(["cp", "-a", data, snapshot], check=True)
        yield
        subscriptions.pause(self.passive.connection)
        with self.stop_active():
            shutil.rmtree(data)
            snapshot.rename(data)

    @contextmanager
    def stop_active(self) -> Iterator[None]:
        self.active.connection.close()
        self.active.server.stop()
        yield
        self.active.server.start()
        self.active.connection = connect(self.active.server.dsn)
        timelines.assign_server_run_number(self.active.connection, self.active.id)
        write_fence.grant_lease(self.active.connection, self.term, 1e9)

    def assert_alike(self) -> None:
        for query in (NAMES + " ORDER BY 1", ROWS.format("sale"), ROWS.format("log")):
            assert self.passive.execute(query) == self.active.execute(query)

    def read_archive(self) -> list[tuple[str, int]]:
        archives = list_archives(self.passive.connection)
        return [(table["table"], table["rows"]) for archive in archives for table in archive["listed"]]

    def has(self, name: str) -> bool:
        return name in dict(self.passive.execute(NAMES))


@pytest.fixture
def both(pair: Pair) -> Iterator[Partitioned]:
    gateways = Partitioned(pair)
    yield gateways
    gateways.close()


def test_new_partitions_follow_with_their_rows_and_need_no_resync(both: Partitioned) -> None:
    both.write("CREATE TABLE log_1 PARTITION OF log FOR VALUES IN (1)", "INSERT INTO log VALUES (1, 'a'), (2, 'b')")
    both.settle(both.a, both.b)  # the default partition takes the row meanwhile
    both.write(
        SALE_2 + " PARTITION BY HASH (id)",
        "CREATE TABLE sale_2a PARTITION OF sale_2 FOR VALUES WITH (MODULUS 2, REMAINDER 0)",
        "CREATE TABLE sale_2b PARTITION OF sale_2 FOR VALUES WITH (MODULUS 2, REMAINDER 1)",
        "INSERT INTO sale SELECT 20, generate_series(1, 9)",
        "CREATE TABLE sale_3 (LIKE sale); INSERT INTO sale_3 VALUES (30, 1)",
        "ALTER TABLE sale ATTACH PARTITION sale_3 FOR VALUES FROM (30) TO (40)",
    )
    both.follow_once()
    assert not both.needs_resync()
    both.write("UPDATE log SET line = 'c'")
    both.follow()
    both.assert_alike()
    with pytest.raises(psycopg.errors.ReadOnlySqlTransaction):
        both.write("INSERT INTO sale_3 VALUES (30, 2)", on=both.b)


def test_new_partition_gets_its_owner_rights_indexes_and_constraints_also_from_later_statements(
    both: Partitioned,
) -> None:
    parts = """SELECT pg_get_indexdef(indexrelid) FROM pg_index WHERE indrelid = 'sale_2'::regclass
        UNION ALL SELECT pg_get_constraintdef(oid) FROM pg_constraint WHERE conrelid = 'sale_2'::regclass
        UNION ALL SELECT concat(relowner::regrole, unnest(relacl)) FROM pg_class WHERE relname = 'sale_2' ORDER BY 1"""
    both.write("ALTER DEFAULT PRIVILEGES GRANT DELETE ON TABLES TO PUBLIC", on=both.b)
    both.b.execute("REVOKE CREATE ON SCHEMA public FROM pg_database_owner")
    both.write(SALE_2, "CREATE INDEX ON sale_2 (lower(note))", "ALTER TABLE sale_2 ADD CONSTRAINT c CHECK (id > 0)")
    both.follow()
    assert both.b.execute(parts) == both.a.execute(parts)
    both.write("ALTER TABLE sale_2 DROP CONSTRAINT c, ADD UNIQUE (note)", "GRANT SELECT ON sale_2 TO PUBLIC")
    both.a.execute("ALTER TABLE sale_2 OWNER TO reader")
    both.follow()
    assert both.b.execute(parts) == both.a.execute(parts)
    assert both.b.execute("SELECT has_schema_privilege(%s, 'public', 'CREATE')", OWNER) == [(False,)]


def test_detach_waits_for_the_last_row_and_the_later_rename_and_drop_follow(both: Partitioned) -> None:
    with connect(both.b.server.dsn) as blocker, blocker.transaction():
        blocker.execute("LOCK hsmx_cluster.incarnation")
        both.a.execute("INSERT INTO hsmx_cluster.incarnation VALUES ('x', 1, gen_random_uuid())")
        both.write("INSERT INTO sale VALUES (10, 2)", "ALTER TABLE sale DETACH PARTITION sale_1 CONCURRENTLY")
        assert not both.follow_once()
        assert ("sale_1", True) in both.b.execute(NAMES)
    both.follow()
    both.write("ALTER TABLE sale_1 RENAME TO old_1")
    both.follow()
    both.assert_alike()
    assert both.b.execute("SELECT count(*) FROM old_1") == [(2,)]
    both.write("UPDATE old_1 SET note = 'local'", on=both.b)
    both.fail_over()
    both.resync()
    both.write("DROP TABLE old_1")
    both.follow()
    assert not both.has("old_1")


@pytest.mark.parametrize(
    "statements",
    [
        pytest.param(["DROP TABLE sale_1"], id="dropped"),
        pytest.param(
            [
                "DROP TABLE sale_1",
                "CREATE TABLE sale_1 PARTITION OF sale FOR VALUES FROM (10) TO (20)",
                "INSERT INTO sale VALUES (11, 2)",
            ],
            id="made again",
        ),
        pytest.param(
            ["DROP TABLE sale_1", "CREATE TABLE sale_x PARTITION OF sale DEFAULT", "INSERT INTO sale VALUES (11, 2)"],
            id="late row",
        ),
        pytest.param(
            [
                "INSERT INTO log VALUES (1, 'a'), (2, 'b')",
                "ALTER TABLE log DETACH PARTITION log_rest",
                "CREATE TABLE log_1 PARTITION OF log FOR VALUES IN (1)",
                "WITH moved AS (DELETE FROM log_rest WHERE day = 1 RETURNING *) INSERT INTO log TABLE moved",
                "ALTER TABLE log ATTACH PARTITION log_rest DEFAULT",
            ],
            id="default split",
        ),
        pytest.param(
            ["CREATE TABLE log_1 PARTITION OF log FOR VALUES IN (1)", "INSERT INTO log VALUES (1)", "DROP TABLE log_1"],
            id="never seen",
        ),
        pytest.param(
            [
                "INSERT INTO sale VALUES (19, 2)",
                DETACH,
                "DELETE FROM sale_1 WHERE day = 19; ALTER TABLE sale_1 RENAME TO old_1",
                "ALTER TABLE sale ATTACH PARTITION old_1 FOR VALUES FROM (0) TO (15)",
            ],
            id="other bounds",
        ),
        pytest.param(["ALTER TABLE sale_1 RENAME TO old_1", SALE_2.replace("sale_2", "sale_1")], id="name used again"),
    ],
)
def test_passive_gateway_ends_with_the_same_partitions_and_rows(both: Partitioned, statements: list[str]) -> None:
    both.write(*statements)
    both.settle(both.a, both.b)
    both.follow()
    both.assert_alike()


def test_partition_with_partitions_is_detached_whole_and_dropped_without_the_one_that_was_kept(
    both: Partitioned,
) -> None:
    children = (f"CREATE TABLE sale_2{n} PARTITION OF sale_2 FOR VALUES IN ({n})" for n in (1, 2))
    both.write(SALE_2 + " PARTITION BY LIST (id)", *children)
    both.follow()
    both.write("ALTER TABLE sale DETACH PARTITION sale_2")
    both.follow()
    both.assert_alike()
    both.write("ALTER TABLE sale_2 DETACH PARTITION sale_21", "DROP TABLE sale_2")
    both.follow()
    both.assert_alike()
    assert both.has("sale_21")


def test_filled_table_that_is_attached_to_one_without_a_key_keeps_its_equal_rows(both: Partitioned) -> None:
    both.write(
        "CREATE TABLE log_1 (LIKE log)",
        "INSERT INTO log_1 SELECT 1, n % 2 FROM generate_series(1, 6) AS n",
        "ALTER TABLE log ATTACH PARTITION log_1 FOR VALUES IN (1)",
    )
    both.follow()
    assert both.b.execute("SELECT line, count(*) FROM log GROUP BY 1 ORDER BY 1") == [("0", 3), ("1", 3)]


ATTACH_2 = "ALTER TABLE sale ATTACH PARTITION sale_2 FOR VALUES FROM (20) TO (30)"


@pytest.mark.parametrize("on_spare", ["SELECT", "DROP TABLE sale_2", ATTACH_2], ids=["left", "dropped", "attached"])
def test_table_that_was_shared_by_itself_gets_its_rows_as_a_partition(both: Partitioned, on_spare: str) -> None:
    """The passive gateway has made it too, and has yet to copy it."""
    alone = Scope((*SCOPE.tables, TableScope("public", "sale_2", "shared")))
    for each in (both.b, both.a):
        both.write("CREATE TABLE sale_2 (LIKE sale INCLUDING ALL)", on=each)
    both.write("INSERT INTO sale_2 VALUES (20, 2)")
    for each in (both.b, both.a):
        publish(each.connection, alone)
        write_fence.arm(each.connection, alone)
    both.write(ATTACH_2)
    publish(both.a.connection, SCOPE)
    both.write(on_spare, on=both.b)
    both.follow()
    assert both.b.execute("SELECT id FROM sale ORDER BY 1") == [(1,), (2,)]
    assert both.read_archive() == []


@pytest.mark.parametrize(("own_rows", "is_published"), [(0, False), (3, False), (3, True)])
def test_table_that_both_have_made_is_attached_on_both_and_the_spares_rows_are_archived(
    both: Partitioned, own_rows: int, is_published: bool
) -> None:
    for each, rows in ((both.b, own_rows), (both.a, 2)):
        fill = f"INSERT INTO sale_2 SELECT 20, n, '{each is both.a}' FROM generate_series(2, {1 + rows}) AS n"
        both.write("CREATE TABLE sale_2 (LIKE sale INCLUDING ALL)", fill, on=each)
    if is_published:
        publish(both.b.connection, Scope((*SCOPE.tables, TableScope("public", "sale_2", "shared"))))
    both.write(ATTACH_2, "INSERT INTO sale VALUES (20, 9)")
    both.follow()
    both.assert_alike()
    assert len(both.read_archive()) == bool(own_rows)


@pytest.mark.parametrize(
    "renames",
    [[("sale_1", "sale_one")], [("sale_1", "old_1"), ("sale_2", "sale_1"), ("old_1", "sale_2")]],
    ids=["one", "swapped"],
)
def test_rename_of_an_attached_partition_follows(both: Partitioned, renames: list[tuple[str, str]]) -> None:
    both.write(SALE_2, "INSERT INTO sale VALUES (20, 2)")
    both.follow()
    both.write("; ".join(f"ALTER TABLE {old} RENAME TO {new}" for old, new in renames))
    both.follow()
    both.assert_alike()


def test_reattached_partition_is_served_with_its_rows_after_a_failover_before_the_refill(both: Partitioned) -> None:
    both.write(DETACH, "INSERT INTO sale_1 VALUES (11, 2)", ATTACH)
    wait_until(both.follow_once)
    assert both.needs_resync()
    both.fail_over()
    assert both.b.execute("SELECT id FROM sale ORDER BY 1") == [(1,), (2,)]


@pytest.mark.parametrize("is_detach_followed", [False, True])
def test_reattached_partition_keeps_its_local_rows(both: Partitioned, is_detach_followed: bool) -> None:
    sale = TableScope("public", "sale", "shared", rows="id > 0", key=("day", "id"))
    both.scope = Scope((sale, SCOPE.tables[1]))
    for each in (both.a, both.b):
        publish(each.connection, both.scope)
    both.b.execute(
        "SET session_replication_role = replica; INSERT INTO sale VALUES (10, -1, 'mine'); "
        "RESET session_replication_role"
    )
    both.write(DETACH)
    if is_detach_followed:
        both.follow()
    both.write(ATTACH)
    both.follow()
    assert both.b.execute("SELECT id, note FROM sale ORDER BY 1") == [(-1, "mine"), (1, None)]


def test_rows_that_a_refill_has_not_brought_before_a_failover_go_to_quarantine(both: Partitioned) -> None:
    both.write("DROP TABLE sale_1", SALE_2.replace("(20)", "(10)"), "INSERT INTO sale VALUES (11, 2)")
    wait_until(both.follow_once)
    both.fail_over()
    assert both.b.execute("TABLE sale") == []
    both.resync()
    assert [row.table_name for row in both.a.quarantine()] == ["sale"]


@pytest.mark.parametrize("removal", ["DROP TABLE sale_1", DETACH])
def test_partition_that_a_restored_database_removes_is_archived_first(both: Partitioned, removal: str) -> None:
    with both.go_back_in_time():
        both.write("INSERT INTO sale SELECT 11, generate_series(1, 30)")
        both.follow()
    both.write(removal)
    both.resync()
    both.assert_alike()
    assert both.read_archive() == [("public.sale_1", 31)]


@pytest.mark.parametrize("is_detach_restored", [False, True])
def test_partition_that_a_restored_database_detaches_again_is_archived_once(
    both: Partitioned, is_detach_restored: bool
) -> None:
    if is_detach_restored:
        both.write(DETACH)
        both.follow()
    with both.go_back_in_time():
        both.write(*[ATTACH] * is_detach_restored, "INSERT INTO sale SELECT 11, generate_series(1, 30)")
        both.follow()
        both.write(DETACH)
        both.follow()
    both.write(*[DETACH] * (not is_detach_restored))
    both.resync()
    with both.open_peer() as peer:
        follow_in_resync(both.between(both.b, peer, both.a), keep_partition, PUBLICATIONS, has_own_rows=True)
    both.write("DROP TABLE sale_1")
    both.follow()
    both.assert_alike()
    assert both.read_archive().count(("public.sale_1", 31)) == 1


def test_partition_that_was_detached_before_a_snapshot_is_not_archived(both: Partitioned) -> None:
    both.write(DETACH)
    both.follow()
    with both.go_back_in_time():
        both.write("INSERT INTO log VALUES (1)")
        both.follow()
    both.resync()
    assert both.read_archive() == []


def test_partitions_below_a_hash_take_rows_from_their_default_and_are_attached_again(both: Partitioned) -> None:
    both.write("CREATE TABLE shifts_the_oids ()", on=both.b)
    both.write(
        *LIST_BELOW_HASH,
        "CREATE TABLE sale_2a_rest PARTITION OF sale_2a DEFAULT",
    )
    both.follow()
    both.write("CREATE TABLE sale_2a_21 PARTITION OF sale_2a FOR VALUES IN (21)", "INSERT INTO sale VALUES (21, 1)")
    both.settle(both.a, both.b)
    both.follow()
    both.assert_alike()
    both.write(
        "ALTER TABLE sale DETACH PARTITION sale_2", ATTACH.replace("_1", "_2").replace("20", "40").replace("10", "20")
    )
    both.follow()
    both.assert_alike()
    assert both.read_archive() == []


def test_drop_below_a_hash_needs_no_resync(both: Partitioned) -> None:
    both.write("CREATE TABLE shifts_the_oids ()", on=both.b)
    both.write(
        *LIST_BELOW_HASH,
        *(f"CREATE TABLE sale_2a_{day} PARTITION OF sale_2a FOR VALUES IN ({day})" for day in (21, 22)),
        "INSERT INTO sale VALUES (21, 1), (22, 1)",
    )
    both.follow()
    both.write("DROP TABLE sale_2a_21")
    wait_until(both.follow_once)
    assert not both.needs_resync()
    both.assert_alike()


def test_partition_returns_beside_a_default_one_although_an_administrator_owns_both(both: Partitioned) -> None:
    owners = (
        "SELECT relname, relowner::regrole::text FROM pg_class WHERE relname ~ '^sale_' AND relkind = 'r' ORDER BY 1"
    )
    both.a.execute("CREATE TABLE sale_rest PARTITION OF sale DEFAULT; ALTER TABLE sale_1 OWNER TO postgres")
    both.b.execute("ALTER TABLE sale_1 OWNER TO postgres")
    both.follow()
    both.write(SALE_2, "INSERT INTO sale VALUES (20, 1)")
    both.a.execute(DETACH)
    both.follow()
    both.a.execute(f"{ATTACH}; INSERT INTO sale VALUES (10, 2)")
    both.settle(both.a, both.b)  # the default partition takes its rows meanwhile
    both.follow()
    both.assert_alike()
    assert both.b.execute(owners) == both.a.execute(owners)
    assert both.b.execute(f"SELECT has_table_privilege('{OWNER}', 'sale_rest', 'DELETE')") == [(False,)]


def test_partition_with_a_deferrable_constraint_returns_beside_a_default_one(both: Partitioned) -> None:
    both.write("CREATE TABLE sale_rest PARTITION OF sale DEFAULT")
    for database in (both.a, both.b):
        database.execute("ALTER TABLE sale_1 ADD UNIQUE (day, id) DEFERRABLE")
    both.follow()
    both.write(DETACH)
    both.follow()
    both.write(ATTACH, "INSERT INTO sale VALUES (10, 2)")
    both.settle(both.a, both.b)  # the default partition takes its rows meanwhile
    both.follow()
    both.assert_alike()


@pytest.mark.parametrize("is_on_both", [False, True])
def test_partitions_follow_into_other_schemas(both: Partitioned, is_on_both: bool) -> None:
    schemas = """SELECT nspname, nspowner::regrole::text, ARRAY(SELECT unnest(nspacl)::text ORDER BY 1)
        FROM pg_namespace WHERE nspname IN ('Year 2', 'attic') ORDER BY 1"""
    creation = f"""CREATE SCHEMA "Year 2"; GRANT USAGE, CREATE ON SCHEMA "Year 2" TO {OWNER};
        CREATE SCHEMA attic AUTHORIZATION {OWNER}; GRANT USAGE ON SCHEMA attic TO PUBLIC, reader"""
    for gateway in (both.a, both.b) if is_on_both else (both.a,):
        gateway.execute(creation)
    both.write(
        SALE_2.replace("sale_2", '"Year 2".sale_2') + " PARTITION BY HASH (id)",
        'CREATE TABLE "Year 2".sale_2a PARTITION OF "Year 2".sale_2 FOR VALUES WITH (MODULUS 1, REMAINDER 0)',
        'CREATE INDEX ON "Year 2".sale_2a (note)',
        "INSERT INTO sale VALUES (20, 1)",
    )
    both.follow()
    both.write(DETACH, "ALTER TABLE sale_1 SET SCHEMA attic")
    both.follow()
    both.assert_alike()
    assert both.b.execute(schemas) == both.a.execute(schemas)
    assert both.b.execute("SELECT count(*) FROM attic.sale_1") == [(1,)]
    assert both.b.execute("SELECT count(*) FROM pg_indexes WHERE tablename = 'sale_2a'") == [(2,)]
    both.write('DROP TABLE attic.sale_1, "Year 2".sale_2')
    both.follow()
    both.assert_alike()


@pytest.mark.parametrize(
    "part",
    [
        "ALTER TABLE sale_2 ADD CHECK (day BETWEEN 20 AND 29 AND id > 0)",
        "CREATE INDEX ON sale_2 (id) WHERE note::varchar IN ('a', 'b')",
    ],
)
def test_own_part_that_postgresql_prints_differently_here_is_made_once(both: Partitioned, part: str) -> None:
    oids = """SELECT oid FROM pg_constraint WHERE conrelid = 'sale_2'::regclass
        UNION SELECT indexrelid FROM pg_index WHERE indrelid = 'sale_2'::regclass ORDER BY 1"""
    both.write(SALE_2, part)
    both.follow()
    before = both.b.execute(oids)
    both.follow()
    assert both.b.execute(oids) == before
    assert len(before) == len(both.a.execute(oids))


def test_partition_that_comes_from_a_dump_follows(both: Partitioned) -> None:
    both.write("SET application_name = pg_restore", SALE_2, "INSERT INTO sale_2 VALUES (20, 1)")
    both.follow()
    both.assert_alike()


def test_partition_that_was_made_on_both_by_hand_works_and_takes_the_active_gateways_name(both: Partitioned) -> None:
    both.write(SALE_2.replace("sale_2", "old_2"), on=both.b)
    both.follow()
    both.write(SALE_2, "INSERT INTO sale VALUES (20, 1)")
    both.follow()
    assert both.b.execute("SELECT count(*) FROM sale_2") == [(1,)]
    both.write("DROP TABLE sale_2")
    both.follow()
    both.assert_alike()


@pytest.mark.parametrize("removal", ["DROP TABLE sale_1", "ALTER TABLE sale DETACH PARTITION sale_1"])
def test_partition_that_only_the_passive_gateway_has_removed_returns_with_its_rows(
    both: Partitioned, removal: str
) -> None:
    both.write(removal, on=both.b)
    both.follow()
    both.assert_alike()


def test_removal_on_the_passive_gateway_is_no_evidence_after_it_has_taken_over(both: Partitioned) -> None:
    both.write("DROP TABLE sale_1", on=both.b)
    both.fail_over()
    both.resync()
    both.follow()
    assert both.a.execute("SELECT count(*) FROM sale_1") == [(1,)]


def test_drop_that_a_failover_has_cut_off_is_undone(both: Partitioned) -> None:
    both.write("DROP TABLE sale_1")
    both.fail_over()
    both.write("INSERT INTO sale VALUES (10, 2)")
    both.resync()
    both.follow()
    both.assert_alike()
    assert both.a.execute("SELECT count(*) FROM sale_1") == [(2,)]


def test_rows_of_a_partition_that_a_restored_database_lacks_go_to_quarantine(both: Partitioned) -> None:
    with both.go_back_in_time():
        both.write(SALE_2, "INSERT INTO sale SELECT 20, generate_series(1, 30)")
        both.follow()
    with both.open_peer() as peer:
        follow_partitions(both.b.connection, peer, lambda _entry: True, keep_partition)
    assert both.b.execute("SELECT count(*) FROM sale_2") == [(30,)]
    # The job of the restored database makes a partition of that name, and drops it.
    both.write(SALE_2, "DROP TABLE sale_2")
    both.resync()
    both.follow()
    assert both.has("sale_2")
    assert sum(row.table_name == "sale" for row in both.b.quarantine()) == 30


@pytest.mark.parametrize(
    "statement",
    [
        "DROP TABLE sale",
        "SET application_name = pg_restore; DROP TABLE sale_1",
        pytest.param(
            "SELECT pg_catalog.set_config('search_path', '', false); SET check_function_bodies = false; "
            "SET client_min_messages = warning; DROP TABLE public.sale_1",
            id="plain dump",
        ),
        "SET session_replication_role = replica; DROP TABLE sale_1; RESET session_replication_role",
    ],
)
def test_nothing_is_removed_because_the_active_gateway_merely_lacks_it(both: Partitioned, statement: str) -> None:
    both.a.execute(statement)
    both.write("CREATE TABLE log_1 PARTITION OF log FOR VALUES IN (1)")
    both.follow()
    assert both.b.execute("SELECT count(*) FROM sale_1") == [(1,)]


def test_drop_while_the_table_was_local_is_not_repeated(both: Partitioned) -> None:
    publish(both.a.connection, Scope(SCOPE.tables[1:]))
    both.write("DROP TABLE sale_1")
    publish(both.a.connection, both.scope)
    both.follow()
    assert both.has("sale_1")


def test_nothing_changes_while_the_migrations_differ(both: Partitioned) -> None:
    both.write("INSERT INTO alembic_version VALUES ('2')", "DROP TABLE sale_1", SALE_2)

    def follow() -> tuple[bool, bool]:
        with both.open_peer() as peer:
            follow_partitions(both.b.connection, peer, lambda _entry: True, keep_partition)
        return both.has("sale_1"), both.has("sale_2")

    assert follow() == (True, False)
    both.write("INSERT INTO alembic_version VALUES ('2')", on=both.b)
    assert follow() == (False, True)


def test_change_that_fails_is_named_and_holds_up_no_other(both: Partitioned) -> None:
    both.write("CREATE TABLE sale_2 (mine int)", on=both.b)
    both.write(SALE_2, "CREATE TABLE log_1 PARTITION OF log FOR VALUES IN (1)")
    assert not both.follow_once()
    [finding] = both.follower.findings
    assert "public.sale_2" in finding.text and "already exists" in finding.text
    assert both.has("log_1")


def test_name_that_is_taken_is_a_finding_only_once_no_removal_can_free_it(both: Partitioned) -> None:
    with connect(both.b.server.dsn) as blocker, blocker.transaction():
        blocker.execute("LOCK hsmx_cluster.incarnation")
        both.a.execute("INSERT INTO hsmx_cluster.incarnation VALUES ('x', 1, gen_random_uuid())")
        both.write("DROP TABLE sale_1", SALE_1_ANEW)
        assert not both.follow_once()
        assert both.follower.findings == []
    both.follow()
    both.write("CREATE TABLE sale_2 PARTITION OF sale FOR VALUES FROM (0) TO (5)", on=both.b)
    both.write(SALE_2.replace("30", "40").replace("(20)", "(30)"))
    assert not both.follow_once()
    assert "already exists" in both.follower.findings[0].text


def test_rejoin_quarantines_own_writes_and_replaces_a_partition_that_is_in_the_way(both: Partitioned) -> None:
    subscriptions.disable(both.b.connection)
    wait_until(lambda: not fetch_first_value(both.a.connection, "SELECT bool_or(active) FROM pg_replication_slots"))
    both.write("INSERT INTO sale VALUES (10, 2)")
    both.fail_over()
    both.write("DROP TABLE sale_1", SALE_2.replace("(20)", "(0)"), "INSERT INTO sale VALUES (5, 1), (15, 1)")
    both.resync()
    both.follow()
    both.assert_alike()
    assert [row.table_name for row in both.a.quarantine()] == ["sale"]


@pytest.mark.parametrize("most_applied", [0, 1 << 30], ids=["large backlog", "small backlog"])
@pytest.mark.parametrize(
    "job",
    [
        pytest.param(["DROP TABLE sale_1", SALE_1_ANEW], id="name used again"),
        pytest.param([DETACH, "ALTER TABLE sale_1 RENAME TO old_1", SALE_1_ANEW], id="rotated"),
        pytest.param([DETACH, ATTACH.replace("20", "30")], id="wider bounds"),
    ],
)
def test_rejoin_follows_a_job_that_has_run_meanwhile(both: Partitioned, job: list[str], most_applied: int) -> None:
    both.fail_over_to_lone_gateway()
    both.write("INSERT INTO sale VALUES (10, 2)", *job, "INSERT INTO sale VALUES (20, 1)")
    both.resync(most_applied=most_applied)
    if most_applied:  # the stream may stall at a row for which it has no partition yet
        both.resync(stalled=[SUBSCRIPTION])
    both.follow()
    both.assert_alike()
    assert not both.passive.quarantine()


@pytest.mark.parametrize("most_applied", [0, 1 << 30], ids=["large backlog", "small backlog"])
def test_rejoin_deletes_no_row_of_a_partition_that_was_detached_meanwhile(both: Partitioned, most_applied: int) -> None:
    both.fail_over_to_lone_gateway()
    both.write("UPDATE sale SET note = 'closed'", DETACH)
    both.resync(most_applied=most_applied)
    both.follow()
    assert both.passive.execute("SELECT day, id FROM sale_1") == [(10, 1)]


def test_resync_that_fails_has_removed_and_archived_nothing(both: Partitioned, monkeypatch: pytest.MonkeyPatch) -> None:
    """Otherwise the backlog's rows could go to the default partition, and each attempt would archive again."""
    both.write("CREATE TABLE sale_rest PARTITION OF sale DEFAULT")
    both.follow()
    both.fail_over_to_lone_gateway()
    both.write("INSERT INTO sale VALUES (10, 2)", "DROP TABLE sale_1")

    def fail(_replacement: RowReplacement) -> None:
        raise DatabaseFailure("the link fails")

    with monkeypatch.context() as patch, pytest.raises(DatabaseFailure, match="the link fails"):
        patch.setattr(RowReplacement, "apply", fail)
        both.resync(most_applied=0)
    assert both.has("sale_1")
    both.resync()
    both.follow()
    both.assert_alike()
    assert not both.passive.quarantine() and not both.read_archive()


def test_open_transaction_lets_a_rejoin_apply_the_backlog_before_it_removes_a_partition(both: Partitioned) -> None:
    both.write("CREATE TABLE sale_rest PARTITION OF sale DEFAULT")
    both.follow()
    both.fail_over_to_lone_gateway()
    both.write("INSERT INTO sale VALUES (10, 2)", "DROP TABLE sale_1")
    with connect(both.active.server.dsn) as job, job.transaction():
        job.execute("SELECT pg_current_xact_id()")
        both.resync(most_applied=0, timeout_s=0.1)
    both.follow()
    both.assert_alike()


def test_rejoin_drops_a_partition_to_which_outdated_rows_refer(both: Partitioned) -> None:
    both.scope = Scope((*both.scope.tables, TableScope("public", "line", "shared")))
    for each in (both.a, both.b):
        both.write("CREATE TABLE line (day int, id int PRIMARY KEY, FOREIGN KEY (day, id) REFERENCES sale)", on=each)
        publish(each.connection, both.scope)
        access.grant_apply_privileges(each.connection)
    both.b.execute("ALTER SUBSCRIPTION hsmx_cluster REFRESH PUBLICATION WITH (copy_data = false)")
    both.resync()
    both.write("INSERT INTO line VALUES (10, 1)")
    both.follow()
    both.fail_over_to_lone_gateway()
    both.write("DELETE FROM line", DETACH, "DROP TABLE sale_1", SALE_1_ANEW, "INSERT INTO sale VALUES (20, 1)")
    both.resync(most_applied=0)
    both.follow()
    both.assert_alike()
    assert both.passive.execute("TABLE line") == []


@pytest.mark.parametrize(
    "migration",
    [
        pytest.param(["CREATE TABLE old_1 PARTITION OF sale FOR VALUES FROM (0) TO (15)"], id="overlap"),
        pytest.param(["CREATE TABLE sale_1 PARTITION OF sale FOR VALUES FROM (0) TO (5)"], id="same name"),
        pytest.param(
            [
                "CREATE TABLE old_1 PARTITION OF sale FOR VALUES FROM (0) TO (15) PARTITION BY LIST (id)",
                "CREATE TABLE old_1a PARTITION OF old_1 DEFAULT",
            ],
            id="with partitions",
        ),
    ],
)
def test_initial_copy_archives_and_drops_partitions_that_are_in_the_way(
    both: Partitioned, migration: list[str]
) -> None:
    both.replace_passive("DROP TABLE sale_1", *migration)
    both.b.execute(
        "SET session_replication_role = replica; INSERT INTO sale VALUES (1, 1); RESET session_replication_role"
    )
    both.write("INSERT INTO sale VALUES (19, 1)")
    both.copy()
    both.assert_alike()
    assert ("public.sale", 1) in both.read_archive()


def test_initial_copy_keeps_its_own_partitions_unless_dropping_them_helps(both: Partitioned) -> None:
    both.replace_passive(
        "DROP TABLE sale_1",
        "CREATE TABLE old_1 PARTITION OF sale FOR VALUES FROM (0) TO (99)",
        "CREATE TABLE sale_1 (mine int)",
        "CREATE TABLE log_1 PARTITION OF log FOR VALUES IN (1)",
    )
    both.copy()
    assert both.b.execute("SELECT day, id FROM old_1") == [(10, 1)]
    assert both.has("log_1")


def test_partition_that_is_dropped_right_after_the_initial_copy_goes_on_both(both: Partitioned) -> None:
    both.replace_passive()
    both.copy()
    both.write("DROP TABLE sale_1", SALE_1_ANEW)
    both.follow()
    both.write("INSERT INTO sale VALUES (20, 1)")
    both.follow()
    both.assert_alike()


def test_initial_copy_creates_the_partitions(both: Partitioned) -> None:
    subscriptions.drop_local_subscriptions(both.b.connection)
    both.write(SALE_2, "INSERT INTO sale VALUES (20, 1)")
    both.copy()
    assert not both.needs_resync()
    both.assert_alike()


def test_reading_the_catalog_keeps_no_lock_that_the_drop_of_a_partition_needs(both: Partitioned) -> None:
    with both.open_peer() as peer, peer.transaction():
        read_shared_tables(peer, PUBLICATIONS)
        both.write("SET lock_timeout = '5s'", "DROP TABLE sale_1")
    both.follow()
    both.assert_alike()


def test_thread_follows_while_it_is_maintained(both: Partitioned) -> None:
    def has_followed() -> bool:
        both.follower.maintain(both.b.connection)
        return both.has("sale_2") and not both.has("sale_1")

    threads = threading.active_count()
    both.write(SALE_2, "DROP TABLE sale_1")
    wait_until(has_followed)
    wait_until(lambda: threading.active_count() <= threads)
