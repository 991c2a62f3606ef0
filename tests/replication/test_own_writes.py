"""Which of two databases has writes that the other lacks, against real servers."""

from collections.abc import Iterator

import pytest

from flask_hsmx_cluster.replication.failover import own_writes, promotion
from flask_hsmx_cluster.replication.postgres.connections import connect
from flask_hsmx_cluster.replication.storage import migration_state
from flask_hsmx_cluster.replication.streams import slots, subscriptions
from tests.support.waiting import wait_until

from .conftest import Pair
from .gateway_database import GatewayDatabase
from .tables import connect_as_host, read_rows, two_gateways

Gateways = tuple[GatewayDatabase, GatewayDatabase]


@pytest.fixture
def gateways(pair: Pair) -> Iterator[Gateways]:
    """An active database, and one that follows it and has its rows."""
    with two_gateways(pair) as (a, b):
        a.promote(1)
        b.follow(a)
        write(a, "INSERT INTO t (v) SELECT 'replicated' FROM generate_series(1, 500)")
        b.wait_for(a)
        yield a, b


def write(gateway: GatewayDatabase, statement: str) -> None:
    with connect_as_host(gateway) as connection:
        connection.execute(statement.encode())


def has_own_writes(gateway: GatewayDatabase, other: GatewayDatabase) -> bool:
    received = own_writes.read_received_positions(other.connection)
    streams = subscriptions.list_subscription_names(gateway.scope)
    with connect(gateway.server.dsn) as connection:
        return own_writes.has_own_writes(connection, streams, gateway.peer_id, received)


def take_over(gateway: GatewayDatabase) -> None:
    gateway.promote(2)
    gateway.maintain_active()


def test_replicated_local_and_empty_writes_do_not_count(gateways: Gateways) -> None:
    a, b = gateways
    assert (has_own_writes(a, b), has_own_writes(b, a)) == (False, False)
    promotion.demote(a.connection, 0)
    take_over(b)
    write(b, "INSERT INTO local (v) VALUES ('x'); DELETE FROM t WHERE false")
    for _ in range(own_writes.BATCH_SIZE):
        promotion.wait_until_peer_confirms_writes(b.connection, b.slot, 0)
    assert (has_own_writes(a, b), has_own_writes(b, a)) == (False, False)
    write(b, "DELETE FROM t")
    assert (has_own_writes(a, b), has_own_writes(b, a)) == (False, True)


@pytest.mark.parametrize(
    "statement",
    [
        "INSERT INTO bulk VALUES (1, 'x')",
        pytest.param("UPDATE t SET v = 'changed'", marks=pytest.mark.thorough),
        pytest.param("TRUNCATE t", marks=pytest.mark.thorough),
        pytest.param("INSERT INTO part VALUES (1, 'x')", marks=pytest.mark.thorough),
    ],
)
def test_write_that_the_other_database_missed_is_found_each_time(gateways: Gateways, statement: str) -> None:
    a, b = gateways
    take_over(b)
    wait_until(lambda: not read_rows(a, "SELECT 1 FROM pg_replication_slots WHERE active"))
    write(a, statement)
    for _ in range(2):
        assert (has_own_writes(a, b), has_own_writes(b, a)) == (True, False)


def test_lost_slot_counts_as_holding_writes(gateways: Gateways) -> None:
    a, b = gateways
    take_over(b)
    slots.drop_all_slots(a.connection)
    assert has_own_writes(a, b)


@pytest.mark.parametrize(("term", "has_served"), [(None, True), (1, False)])
def test_migrated_database_may_be_the_newest_once_it_has_served(gateways: Gateways, term, has_served) -> None:
    a, _ = gateways
    a.connection.execute("UPDATE hsmx_cluster.node SET joined_system = '7'")
    migration_state.mark_migrated(a.connection, term)
    assert own_writes.is_whole(a.connection, "7")
    assert own_writes.has_served(a.connection) is has_served
