"""Writers are slowed while the other gateway does not catch up, on real servers: as little as is needed."""

from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

import psycopg
import pytest
from psycopg import errors

from flask_hsmx_cluster.replication.config import PeerDatabase, ReplicatorConfig
from flask_hsmx_cluster.replication.failover import promotion, write_fence
from flask_hsmx_cluster.replication.failover.apply_flush import ApplyFlushController
from flask_hsmx_cluster.replication.in_replicator.replicator import Replicator
from flask_hsmx_cluster.replication.postgres.connections import connect, fetch_first_value
from flask_hsmx_cluster.replication.postgres.names import SUBSCRIPTION
from flask_hsmx_cluster.replication.scope.scope import Scope, TableScope
from tests.bench.writers import Writers
from tests.support.waiting import wait_until

from .conftest import OWNER, Pair
from .gateway_database import NODE_IDS, GatewayDatabase, boot_time_s
from .tables import connect_as_host, read_rows

SCOPE = Scope(
    (
        TableScope("public", "t", "shared"),
        TableScope("public", "part", "shared"),
        TableScope("public", "bulk", "bulk"),
        TableScope("public", "some_rows", "shared", rows="scope = 'shared'", key=("scope", "id")),
        TableScope("public", "some_columns", "shared", columns=("id", "name")),
        TableScope("public", "local", "local"),
    )
)
TABLES = f"""
SET ROLE {OWNER};
CREATE TABLE t (id bigserial PRIMARY KEY, v text);
CREATE TABLE part (id int PRIMARY KEY, v text) PARTITION BY RANGE (id);
CREATE TABLE part_low PARTITION OF part FOR VALUES FROM (0) TO (100);
CREATE TABLE bulk (id int PRIMARY KEY, v text);
CREATE TABLE some_rows (scope text, id int, v text, PRIMARY KEY (scope, id));
CREATE TABLE some_columns (id int PRIMARY KEY, name text, load int);
CREATE TABLE local (id serial PRIMARY KEY, v text);
"""
FOR_EVER_MS = 3_600_000
#: Slows the peer to some hundred rows a second, fewer than four busy clients write.
SLOW = """
CREATE FUNCTION slow() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN PERFORM pg_sleep(0.001); RETURN NEW; END $$;
CREATE TRIGGER slow BEFORE INSERT ON t FOR EACH ROW EXECUTE FUNCTION slow();
ALTER TABLE t ENABLE ALWAYS TRIGGER slow
"""
SLEEPERS = "SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'PgSleep' AND usename = %s"


@pytest.fixture
def gateways(pair: Pair) -> Iterator[tuple[GatewayDatabase, GatewayDatabase]]:
    a, b = (
        GatewayDatabase(server, own, other, SCOPE, TABLES)
        for server, own, other in ((pair.a, *NODE_IDS), (pair.b, *reversed(NODE_IDS)))
    )
    yield a, b
    a.close()
    b.close()


@pytest.fixture
def active(gateways: tuple[GatewayDatabase, GatewayDatabase]) -> GatewayDatabase:
    gateways[0].promote(1)
    gateways[0].connection.execute("INSERT INTO t (id, v) VALUES (0, 'before')")
    return gateways[0]


def build_replicator(gateway: GatewayDatabase, synchronous: bool = True) -> Replicator:
    replicator = Replicator()
    peer = PeerDatabase(gateway.peer_id, (), 0, "", "", "1234", "", "")
    replicator.databases._setup = ReplicatorConfig(
        gateway.server.dsn, gateway.node_id, peer, SCOPE, synchronous=synchronous
    )
    return replicator


def is_throttled(connection: psycopg.Connection[tuple[object, ...]], statement: str) -> bool:
    """Return whether a statement is delayed for longer than the session's timeout."""
    connection.execute("SET statement_timeout = '300ms'")
    try:
        connection.execute(statement.encode())
    except errors.QueryCanceled:
        return True
    finally:
        connection.execute("SET statement_timeout = 0")
    return False


def slow_down_follower(gateway: GatewayDatabase, ms: int = FOR_EVER_MS, for_s: float = 1000) -> None:
    write_fence.throttle_writes(gateway.connection, ms, boot_time_s() + for_s)


# What is slowed ------------------------------------------------------------------------------------------------------


def test_shared_writes_are_delayed_while_the_throttle_is_set(active: GatewayDatabase) -> None:
    statements = (
        "INSERT INTO t (v) VALUES ('x')",
        "UPDATE t SET v = 'y'",
        "INSERT INTO part VALUES (1)",
        "INSERT INTO bulk VALUES (1)",
        "INSERT INTO some_rows VALUES ('shared', 1)",
        "DELETE FROM t",
        "TRUNCATE t",
    )
    with connect_as_host(active) as connection:
        slow_down_follower(active)
        assert [each for each in statements if not is_throttled(connection, each)] == []
        assert write_fence.renew_lease(active.connection, 1, boot_time_s() + 1000)
        assert is_throttled(connection, statements[0]), "a lease that goes on changes nothing"
        slow_down_follower(active, 0)
        for each in statements:
            connection.execute(each.encode())


def test_write_throttle_does_not_delay_reads_or_writes_to_local_tables(active: GatewayDatabase) -> None:
    slow_down_follower(active)
    with connect_as_host(active) as connection:
        for statement in (
            "SELECT * FROM t",
            "INSERT INTO local (v) VALUES ('x')",
            "INSERT INTO some_rows VALUES ('own', 1)",
            "UPDATE some_columns SET load = 1",
        ):
            connection.execute(statement.encode())


def test_write_throttle_delays_a_transaction_only_once_before_its_first_write(active: GatewayDatabase) -> None:
    with connect_as_host(active, autocommit=False) as late:
        late.execute("UPDATE t SET v = 'one'")
        slow_down_follower(active)
        late.execute("UPDATE t SET v = 'two'")
        late.commit()
    assert read_rows(active, "SELECT v FROM t") == [("two",)]


def test_throttled_writer_holds_no_row_lock_during_its_delay(active: GatewayDatabase) -> None:
    """Otherwise the delays of all writers of one row would add up."""
    slow_down_follower(active)
    with (
        connect_as_host(active) as slow,
        ThreadPoolExecutor(1) as clients,
        connect_as_host(active, autocommit=False) as other,
    ):
        writing = clients.submit(slow.execute, "UPDATE t SET v = 'slow'")
        wait_until(lambda: fetch_first_value(active.connection, SLEEPERS, OWNER))
        other.execute("SELECT FROM t FOR UPDATE NOWAIT")
        other.rollback()
        slow.cancel()
        assert isinstance(writing.exception(), errors.QueryCanceled)


# How it ends ---------------------------------------------------------------------------------------------------------


def test_throttle_expires_unless_renewed(active: GatewayDatabase) -> None:
    """The replicator may be killed, or its connection may hang."""
    slow_down_follower(active, for_s=0.5)
    with connect_as_host(active) as connection:
        wait_until(lambda: not is_throttled(connection, "INSERT INTO t (v) VALUES ('x')"))
        connection.execute("INSERT INTO t (v) VALUES ('y')")


def test_write_throttle_ends_when_the_gateways_term_as_active_ends(active: GatewayDatabase) -> None:
    slow_down_follower(active, for_s=1e9)
    write_fence.revoke_lease(active.connection)
    with connect_as_host(active) as connection:
        with pytest.raises(errors.ReadOnlySqlTransaction):
            connection.execute("INSERT INTO t (v) VALUES ('x')")
        slow_down_follower(active)  # the monitor has not noticed yet
        with pytest.raises(errors.ReadOnlySqlTransaction):
            connection.execute("INSERT INTO t (v) VALUES ('x')")
        active.promote(2)
        connection.execute("INSERT INTO t (v) VALUES ('x')")


def test_throttled_write_is_refused_if_the_gateway_is_demoted_during_the_delay(active: GatewayDatabase) -> None:
    slow_down_follower(active, 2000)
    with connect_as_host(active) as slow, ThreadPoolExecutor(1) as clients:
        writing = clients.submit(slow.execute, "UPDATE t SET v = 'late'")
        wait_until(lambda: fetch_first_value(active.connection, SLEEPERS, OWNER))
        write_fence.revoke_lease(active.connection)
        assert isinstance(writing.exception(), errors.ReadOnlySqlTransaction)
    assert read_rows(active, "SELECT v FROM t") == [("before",)]


def test_throttled_transaction_cannot_commit_after_the_write_lease_expires(active: GatewayDatabase) -> None:
    slow_down_follower(active, 1)
    with connect_as_host(active, autocommit=False) as late:
        late.execute("INSERT INTO t (v) VALUES ('late')")
        assert write_fence.renew_lease(active.connection, 1, boot_time_s() - 0.02)
        with pytest.raises(errors.ReadOnlySqlTransaction):
            late.commit()


def test_write_lease_granted_by_an_older_version_without_throttling_stays_valid(active: GatewayDatabase) -> None:
    """This happens when the firmware is upgraded on the active gateway."""
    for name in ("unhindered", "brake_ms", "brake_until_cs"):
        active.connection.execute(f"DROP SEQUENCE hsmx_cluster.{name}".encode())
    active.connection.execute("UPDATE hsmx_cluster.node SET version = 1")
    active.close()
    active.connect()
    with connect_as_host(active) as connection:
        connection.execute("INSERT INTO t (v) VALUES ('x')")
    replicator = build_replicator(active)
    replicator.follower_monitor.poll()
    assert fetch_first_value(active.connection, "SELECT last_value FROM hsmx_cluster.unhindered") == 1
    replicator.close()


# When it comes -------------------------------------------------------------------------------------------------------


def test_write_throttle_lets_a_slow_passive_gateway_catch_up_under_continuous_writes(
    gateways: tuple[GatewayDatabase, GatewayDatabase], active: GatewayDatabase
) -> None:
    """Without the throttle the follower would lag for as long as clients write, and commits would stay asynchronous."""
    passive = gateways[1]
    passive.follow(active)
    passive.connection.execute(SLOW)
    passive.connection.execute(f"ALTER SUBSCRIPTION {SUBSCRIPTION} DISABLE")
    replicator = build_replicator(active)
    statement = "INSERT INTO t (id, v) VALUES (%s, 'x')"
    slots = [active.slot]
    delays: list[int] = []

    def caught_up() -> bool:
        follower = replicator.follower_monitor.poll()
        delays.append(follower["brake_ms"])
        return bool(follower["caught_up"])

    with Writers(lambda: connect_as_host(active), statement, first=1) as writers:
        wait_until(lambda: len(writers.acknowledged) > 1000)
        passive.connection.execute(f"ALTER SUBSCRIPTION {SUBSCRIPTION} ENABLE")
        ApplyFlushController(
            lambda: connect(passive.server.dsn), lambda: connect(active.server.dsn), lambda: slots, lambda: NODE_IDS[0]
        ).ensure_running()
        wait_until(caught_up)
        assert max(delays) > 0 == delays[-1]
        assert fetch_first_value(active.connection, "SELECT last_value FROM hsmx_cluster.unhindered") == 1
        active.enable_synchronous_commits()
        before = len(writers.acknowledged)
        wait_until(lambda: len(writers.acknowledged) > before + 100)
        assert replicator.follower_monitor.poll()["brake_ms"] == 0, "they go at its pace now"
    assert promotion.wait_until_peer_confirms_writes(active.connection, active.slot, 30)
    assert len(read_rows(passive, "SELECT id FROM t")) == len(writers.acknowledged) + 1
    replicator.close()


def test_writes_are_never_throttled_if_asynchronous_commits_are_configured(
    gateways: tuple[GatewayDatabase, GatewayDatabase], active: GatewayDatabase
) -> None:
    passive = gateways[1]
    passive.follow(active)
    replicators = {synchronous: build_replicator(active, synchronous) for synchronous in (True, False)}
    delays: dict[bool, set[int]] = {True: set(), False: set()}
    with passive.server.connect(autocommit=False) as holds_up, connect_as_host(active) as writer:
        holds_up.execute("LOCK TABLE t IN EXCLUSIVE MODE")

        def slows() -> bool:
            writer.execute("INSERT INTO t (v) VALUES ('x')")
            for synchronous, replicator in replicators.items():
                delays[synchronous].add(replicator.follower_monitor.poll()["brake_ms"])
            return bool(max(delays[True]))

        wait_until(slows)
    assert delays[False] == {0}
    for replicator in replicators.values():
        replicator.close()
