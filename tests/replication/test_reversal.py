"""A handover that has delivered every write reverses the streams. Any other attempt leaves nothing behind."""

from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor

import pytest

from flask_hsmx_cluster.replication.failover import promotion, write_fence
from flask_hsmx_cluster.replication.in_replicator import reversal
from flask_hsmx_cluster.replication.postgres.names import FOLLOWS, REVERSAL
from tests.support.marks import first_and_thorough
from tests.support.waiting import wait_until

from .gateway_database import boot_time_s
from .migrating import Form, form, quarantine
from .migrating_pair import Gateway, MigratingPair

__all__ = ["form"]
_LEFT = """SELECT subname::text FROM pg_subscription UNION ALL SELECT roname FROM pg_replication_origin
UNION ALL SELECT external_id FROM pg_replication_origin_status"""


@pytest.fixture
def gateways(form: Form, monkeypatch: pytest.MonkeyPatch) -> MigratingPair:
    monkeypatch.setattr(reversal, "HANDOVER_TIMEOUT_S", 600)
    monkeypatch.setattr(reversal, "PROMOTION_TIMEOUT_S", 30)
    return form()[0]


def list_sessions(gateway: Gateway, name: str) -> list[tuple[bool]]:
    """Return for each session of that name whether it has written."""
    query = f"SELECT backend_xid IS NOT NULL FROM pg_stat_activity WHERE application_name = '{name}'"
    return gateway.sql(query, user="postgres")


def prepare(gateway: Gateway) -> bool:
    wait_until(lambda: list_sessions(gateway, FOLLOWS))
    gateway.ask("prepare_turnaround", addresses=[], patience_s=30)
    return list_sessions(gateway, REVERSAL) == [(True,)]


def test_streams_are_reversed_there_and_back_without_a_rejoin(gateways: MigratingPair) -> None:
    for number in (10, 20):
        former, new = gateways.active, gateways.passive
        assert prepare(former)
        former.sql(f"INSERT INTO guest VALUES ({number}); INSERT INTO log VALUES ({number})")
        gateways.fail_over()
        new.sql(f"INSERT INTO guest VALUES ({number + 1}); INSERT INTO log VALUES ({number + 1})")
        assert former.ask("received")["is_delivered"]
        following = former.ask("follow", fork=new.fork())
        assert not following["under_way"]
        assert set(following["rejoined"]["ways"].values()) == {"resume"}
        assert new.ask("confirm", patience_s=30)["confirmed"]
    for gateway in (gateways.a, gateways.b):
        assert gateway.sql("SELECT id FROM guest JOIN log USING (id) ORDER BY id") == [(10,), (11,), (20,), (21,)]
    assert gateways.passive.check()["done"] == quarantine(gateways) == []


def test_write_waits_for_a_slow_promotion(gateways: MigratingPair) -> None:
    connection = gateways.b.replicator.databases.connection()
    [(fence,)] = connection.execute("SELECT pg_get_functiondef('hsmx_cluster.await_promotion'::regproc)")
    connection.execute(fence.replace("1..200", "1..20000"))
    with ThreadPoolExecutor() as pool, promotion.hold_writes(connection):
        sale = pool.submit(gateways.b.sql, "INSERT INTO guest VALUES (2) ON CONFLICT DO NOTHING RETURNING id")
        wait_until(lambda: connection.execute("SELECT FROM pg_stat_activity WHERE wait_event = 'PgSleep'").rowcount)
        write_fence.grant_lease(connection, 2, boot_time_s() + 3600)
    assert sale.result() == [(2,)]


def truncate(gateway: Gateway) -> None:
    gateway.sql("SET lock_timeout = '30s'; TRUNCATE log")


def call_off(gateway: Gateway) -> None:
    stopped = gateway.ask("yield", patience_s=5, within_s=30, bulk=True)
    assert stopped == {"orderly": True, "confirmed": True, "reverses_streams": True}
    gateway.ask("promote", term=1, until_s=boot_time_s() + 3600)


def hand_over_without_bulk_rows(gateway: Gateway) -> None:
    gateway.ask("yield", patience_s=5, within_s=30)
    gateway.ask("demote")
    gateway.other.ask("promote", term=2, until_s=boot_time_s() + 3600)


def hand_over_to_peer_without_slots(gateway: Gateway) -> None:
    gateway.other.sql("SELECT pg_drop_replication_slot(slot_name) FROM pg_replication_slots", user="postgres")
    gateway.pair.fail_over()


def hand_over_with_unpublished_rows(gateway: Gateway) -> None:
    gateway.sql("ALTER PUBLICATION hsmx_cluster_bulk SET (publish = '')", user="postgres")
    gateway.pair.fail_over()


def crash(gateway: Gateway) -> None:
    gateway.pair.power_cycle(gateway)


def leave(gateway: Gateway) -> None:
    gateway.ask("forget", dsn=gateway.server.dsn, node_id=gateway.setup.node_id)


@pytest.mark.parametrize(
    "interrupt",
    first_and_thorough(
        call_off,
        truncate,
        hand_over_without_bulk_rows,
        hand_over_to_peer_without_slots,
        hand_over_with_unpublished_rows,
        crash,
        leave,
    ),
)
def test_interrupted_attempt_leaves_nothing(gateways: MigratingPair, interrupt: Callable[[Gateway], None]) -> None:
    assert prepare(gateways.a)
    interrupt(gateways.a)
    wait_until(lambda: not list_sessions(gateways.a, REVERSAL))
    assert gateways.a.sql(_LEFT, user="postgres") == []


@pytest.mark.parametrize(
    "statement",
    first_and_thorough(
        "DELETE FROM hsmx_cluster.followed WHERE table_name = 'log'",
        "ALTER TABLE log ADD note text",
        "ALTER PUBLICATION hsmx_cluster_bulk DROP TABLE log",
    ),
)
def test_peer_with_other_tables_gets_the_usual_rejoin(gateways: MigratingPair, statement: str) -> None:
    gateways.b.sql(statement, user="postgres")
    assert not prepare(gateways.a)
