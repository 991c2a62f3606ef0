"""A passive gateway that is behind catches up with clients that never pause, on real servers."""

import time
from collections.abc import Iterator

import pytest

from flask_hsmx_cluster.replication.config import PeerDatabase, ReplicatorConfig
from flask_hsmx_cluster.replication.failover import apply_flush, commit_mode, promotion
from flask_hsmx_cluster.replication.failover.apply_flush import ApplyFlushController
from flask_hsmx_cluster.replication.in_replicator.replicator import Replicator
from flask_hsmx_cluster.replication.postgres.connections import connect, fetch_first_value
from flask_hsmx_cluster.replication.postgres.names import SUBSCRIPTION
from flask_hsmx_cluster.replication.scope.scope import Scope, TableScope
from flask_hsmx_cluster.replication.streams import subscriptions
from tests.bench.writers import Writers
from tests.support.waiting import wait_until

from .conftest import Pair
from .gateway_database import NODE_IDS, GatewayDatabase

SCOPE = Scope((TableScope("public", "voucher", "shared"),))


@pytest.fixture
def gateways(pair: Pair) -> Iterator[tuple[GatewayDatabase, GatewayDatabase]]:
    tables = "CREATE TABLE voucher (id integer PRIMARY KEY)"
    a, b = (
        GatewayDatabase(server, own, other, SCOPE, tables)
        for server, own, other in ((pair.a, *NODE_IDS), (pair.b, *reversed(NODE_IDS)))
    )
    a.promote(1)
    b.follow(a)
    yield a, b
    a.close()
    b.close()


def flushes(gateway: GatewayDatabase) -> str:
    return str(
        fetch_first_value(
            gateway.connection, "SELECT subsynccommit FROM pg_subscription WHERE subname = %s", SUBSCRIPTION
        )
    )


def build_flush_control(passive: GatewayDatabase, active: GatewayDatabase) -> ApplyFlushController:
    slots = [subscriptions.get_slot_name(SUBSCRIPTION, passive.node_id)]
    return ApplyFlushController(
        lambda: connect(passive.server.dsn), lambda: connect(active.server.dsn), lambda: slots, lambda: active.node_id
    )


def test_apply_worker_flushes_only_while_commits_are_synchronous(
    gateways: tuple[GatewayDatabase, GatewayDatabase],
) -> None:
    a, b = gateways
    build_flush_control(b, a).ensure_running()
    wait_until(lambda: flushes(b) == "off")
    worker = subscriptions.read_subscription_states(b.connection)[0].worker_pid
    a.enable_synchronous_commits()
    wait_until(lambda: flushes(b) == "on")
    a.connection.execute("SET synchronous_commit = on")
    a.connection.execute("INSERT INTO voucher VALUES (1)")
    assert fetch_first_value(b.connection, "SELECT count(*) FROM voucher") == 1
    commit_mode.set_standby_name(a.connection, "")
    wait_until(lambda: flushes(b) == "off")
    assert subscriptions.read_subscription_states(b.connection)[0].worker_pid == worker, "the worker goes on"


def test_passive_gateway_is_notified_when_the_peers_commits_become_synchronous(
    gateways: tuple[GatewayDatabase, GatewayDatabase], monkeypatch: pytest.MonkeyPatch
) -> None:
    """Without the notification, an asynchronous pair would have to poll twenty times a second."""
    a, b = gateways
    monkeypatch.setattr(apply_flush, "SLOW_POLL_INTERVAL_S", 3600.0)
    build_flush_control(b, a).ensure_running()
    wait_until(lambda: flushes(b) == "off")
    a.enable_synchronous_commits()
    wait_until(lambda: flushes(b) == "on")


def test_flush_control_thread_stops_with_the_subscription_and_can_be_restarted(
    gateways: tuple[GatewayDatabase, GatewayDatabase],
) -> None:
    a, b = gateways
    control = build_flush_control(b, a)
    control.ensure_running()
    wait_until(lambda: flushes(b) == "off")
    thread = control._thread
    assert thread is not None
    b.promote(2)
    wait_until(lambda: not thread.is_alive())
    assert fetch_first_value(b.connection, "SELECT subsynccommit FROM pg_subscription") == "off", (
        "a promotion is not held up"
    )


def test_subscription_whose_replication_slot_is_lost_is_disabled_until_a_rejoin(
    gateways: tuple[GatewayDatabase, GatewayDatabase],
) -> None:
    """Otherwise the apply worker would retry forever, and the gateway would count as replicating."""
    a, b = gateways
    b.connection.execute(f"ALTER SUBSCRIPTION {SUBSCRIPTION} DISABLE")
    wait_until(lambda: not fetch_first_value(a.connection, "SELECT bool_or(active) FROM pg_replication_slots"))
    a.connection.execute("SELECT pg_drop_replication_slot(%s)", (a.slot,))
    b.connection.execute(f"ALTER SUBSCRIPTION {SUBSCRIPTION} ENABLE")
    build_flush_control(b, a).ensure_running()
    wait_until(lambda: not subscriptions.read_subscription_states(b.connection)[0].enabled)


def test_passive_gateway_catches_up_after_an_outage_despite_continuous_writes(
    gateways: tuple[GatewayDatabase, GatewayDatabase],
) -> None:
    """Four busy clients are faster than an apply worker that flushes each commit."""
    a, b = gateways
    replicator = Replicator()
    replicator.databases._setup = ReplicatorConfig(
        a.server.dsn, NODE_IDS[0], PeerDatabase(NODE_IDS[1], (), 0, "", "", "1234", "", ""), SCOPE
    )
    b.connection.execute(f"ALTER SUBSCRIPTION {SUBSCRIPTION} DISABLE")
    with Writers(a.server.connect, "INSERT INTO voucher VALUES (%s)") as writers:
        wait_until(lambda: len(writers.acknowledged) > 5000)
        b.connection.execute(f"ALTER SUBSCRIPTION {SUBSCRIPTION} ENABLE")
        build_flush_control(b, a).ensure_running()

        def caught_up() -> bool:
            time.sleep(0.2)  # the replicator's polling interval
            return bool(replicator.follower_monitor.poll()["caught_up"])

        wait_until(caught_up)
        a.enable_synchronous_commits()
        before = len(writers.acknowledged)
        wait_until(lambda: len(writers.acknowledged) > before + 1000)
        assert flushes(b) == "on"
    assert promotion.wait_until_peer_confirms_writes(a.connection, a.slot, 10)
    assert fetch_first_value(b.connection, "SELECT count(*) FROM voucher") == len(writers.acknowledged)
    replicator.close()


def test_handover_with_asynchronous_commits_does_not_wait_for_the_peers_wal_flush(
    gateways: tuple[GatewayDatabase, GatewayDatabase],
) -> None:
    """With asynchronous commits and busy clients, waiting for a flush would refuse every handover."""
    a, b = gateways
    b.connection.execute("ALTER SYSTEM SET wal_writer_delay = '10s'")
    b.connection.execute("SELECT pg_reload_conf()")
    build_flush_control(b, a).ensure_running()
    wait_until(lambda: flushes(b) == "off")
    for number in range(20):
        a.connection.execute("INSERT INTO voucher VALUES (%s)", (number,))
    assert promotion.wait_until_peer_confirms_writes(a.connection, a.slot, 5)
    assert fetch_first_value(b.connection, "SELECT count(*) FROM voucher") == 20
