"""A database that went back in time is detected and compared, on real servers (hard case ``back_in_time``)."""

import subprocess
from collections.abc import Callable, Iterator

import psycopg
import pytest

from flask_hsmx_cluster.replication.config import PeerDatabase, ReplicatorConfig
from flask_hsmx_cluster.replication.failover import timelines
from flask_hsmx_cluster.replication.failover.apply_flush import ApplyFlushController
from flask_hsmx_cluster.replication.failover.promotion import ForkPoint
from flask_hsmx_cluster.replication.failover.timelines import detect_reverted_publisher
from flask_hsmx_cluster.replication.in_replicator.replicator import Replicator
from flask_hsmx_cluster.replication.postgres.connections import connect, fetch_first_value
from flask_hsmx_cluster.replication.postgres.failures import DatabaseFailure
from flask_hsmx_cluster.replication.postgres.names import PEER_ROLE, SUBSCRIPTION
from flask_hsmx_cluster.replication.prepare import access
from flask_hsmx_cluster.replication.resync.row_resync import RowReplacement
from flask_hsmx_cluster.replication.streams import subscriptions
from tests.support.waiting import wait_until

from .conftest import Pair
from .gateways import Gateway, TwoGateways


@pytest.fixture
def gateways(pair: Pair) -> Iterator[TwoGateways]:
    gateways = TwoGateways(pair)
    yield gateways
    gateways.close()


def restore_disk_after(gateway: Gateway, meanwhile: Callable[[], None]) -> None:
    """Restore a gateway's disk to its state before some action."""
    data = gateway.server.data
    saved = data.with_name("saved")
    gateway.connection.close()
    gateway.server.stop()
    subprocess.run(["cp", "-a", data, saved], check=True)
    gateway.server.start()
    gateway.connection = connect(gateway.server.dsn)
    meanwhile()
    gateway.connection.close()
    gateway.server.kill()
    subprocess.run(["rm", "-r", data], check=True)
    saved.rename(data)
    gateway.server.start()
    gateway.connection = connect(gateway.server.dsn)


def revert(gateways: TwoGateways) -> None:
    """Revert the disk of ``a``, so that it loses writes that ``b`` already has, and then write other rows."""

    def lost() -> None:
        gateways.a.execute(
            "INSERT INTO voucher SELECT n, 'lost ' || n, n, false, repeat('p', 5000) FROM generate_series(1, 500) AS n"
        )
        gateways.a.execute("INSERT INTO log VALUES (1, 'lost')")
        gateways.settle(gateways.a, gateways.b)

    restore_disk_after(gateways.a, lost)
    gateways.a.execute("INSERT INTO voucher VALUES (1000, 'new')")


def revert_passive(gateways: TwoGateways) -> None:
    """Revert the disk of ``b``, so that it loses a confirmed row, while replication resumes after that row."""

    def confirmed() -> None:
        flush_control_of_b(gateways).ensure_running()
        gateways.a.execute("INSERT INTO voucher VALUES (1, 'confirmed by both')")
        gateways.settle(gateways.a, gateways.b)
        reached = fetch_first_value(gateways.b.connection, "SELECT pg_current_wal_flush_lsn()::text")
        wait_until(
            lambda: bool(
                fetch_first_value(
                    gateways.a.connection, "SELECT follower_lsn >= %s::pg_lsn FROM hsmx_cluster.life", reached
                )
            )
        )

    timelines.assign_server_run_number(gateways.a.connection, gateways.a.id)
    gateways.settle(gateways.a, gateways.b)
    restore_disk_after(gateways.b, confirmed)
    gateways.a.execute("INSERT INTO voucher VALUES (2, 'later')")
    gateways.settle(gateways.a, gateways.b)
    assert gateways.b.execute("SELECT id FROM voucher") == [(2,)]


def flush_control_of_b(gateways: TwoGateways) -> ApplyFlushController:
    return ApplyFlushController(
        lambda: connect(gateways.b.server.dsn),
        lambda: connect(gateways.a.server.dsn),
        lambda: [],
        lambda: gateways.a.id,
    )


def may_follow(gateways: TwoGateways) -> bool:
    with connect(gateways.b.server.dsn) as own, connect(gateways.a.server.dsn) as peer:
        return flush_control_of_b(gateways)._check_no_database_reverted(own, peer)


def grow_wal_past(gateway: Gateway, position: str) -> None:
    """Grow a gateway's WAL past a position with writes that are not replicated."""
    while not fetch_first_value(gateway.connection, "SELECT pg_current_wal_flush_lsn() > %s::pg_lsn", position):
        gateway.execute("SELECT pg_switch_wal()")
        gateway.execute("CREATE TABLE of_its_own AS SELECT 1 AS n")
        gateway.execute("DROP TABLE of_its_own")


def power_fails(*_: object) -> None:
    raise DatabaseFailure("the power fails")


def test_database_reverted_to_an_older_state_forces_a_full_data_comparison(
    gateways: TwoGateways, monkeypatch: pytest.MonkeyPatch
) -> None:
    revert(gateways)
    fork = gateways.promote(gateways.a, gateways.b)
    wait_until(
        lambda: bool(
            fetch_first_value(
                gateways.a.connection,
                "SELECT count(*) FROM pg_stat_replication WHERE replay_lsn IS NOT NULL "
                "AND application_name = 'hsmx_cluster' AND state = 'streaming'",
            )
        )
    )
    replicator = Replicator()
    replicator.databases._setup = ReplicatorConfig(
        gateways.a.server.dsn, gateways.a.id, PeerDatabase(gateways.b.id, (), 0, "", "", "1234", "", ""), gateways.scope
    )
    assert not any(replicator.follower_monitor.poll()["caught_up"] for _ in range(3)), (
        "its commits would wait for nothing"
    )
    replicator.close()

    flush_control_of_b(gateways)._run()
    assert not any(stream.enabled for stream in subscriptions.read_subscription_states(gateways.b.connection))

    with monkeypatch.context() as patch, pytest.raises(DatabaseFailure, match="the power fails"):
        patch.setattr(RowReplacement, "apply", power_fails)
        gateways.rejoin(gateways.b, gateways.a, fork)
    gateways.a.execute("SELECT pg_switch_wal()")  # from now on the WAL position alone does not reveal the rollback
    gateways.a.execute("INSERT INTO log VALUES (2, 'new')")
    assert set(gateways.rejoin(gateways.b, gateways.a, fork)["ways"].values()) == {"compare"}
    assert len(gateways.b.quarantine()) == 500
    assert gateways.b.execute("SELECT FROM hsmx_cluster.dirty_key") == []
    gateways.settle(gateways.a, gateways.b)
    assert gateways.verify(gateways.a, gateways.b).equal
    gateways.a.execute("INSERT INTO voucher VALUES (1001, 'later'); INSERT INTO log VALUES (3, 'later')")
    gateways.settle(gateways.a, gateways.b)
    assert gateways.verify(gateways.a, gateways.b).equal


def test_reverted_database_is_detected_even_after_its_wal_grew_past_the_peers_position(gateways: TwoGateways) -> None:
    """The active gateway's disk is reverted while it is active, and clients resume writing immediately."""
    timelines.assign_server_run_number(gateways.a.connection, gateways.a.id)
    revert(gateways)
    timelines.assign_server_run_number(
        gateways.a.connection, gateways.a.id
    )  # as the replicator does before it allows writes
    (position,) = (
        each.origin_lsn
        for each in subscriptions.read_subscription_states(gateways.b.connection)
        if each.name == SUBSCRIPTION
    )
    grow_wal_past(gateways.a, position)
    assert "it restarted at" in detect_reverted_publisher(
        gateways.a.connection, gateways.a.id, position, gateways.b.connection
    )
    flush_control_of_b(gateways)._run()
    assert not any(stream.enabled for stream in subscriptions.read_subscription_states(gateways.b.connection))
    fork = gateways.promote(gateways.a, gateways.b)
    assert set(gateways.rejoin(gateways.b, gateways.a, fork)["ways"].values()) == {"compare"}
    assert len(gateways.b.quarantine()) == 500, "what both had confirmed is kept"
    gateways.settle(gateways.a, gateways.b)
    assert gateways.verify(gateways.a, gateways.b).equal
    assert detect_reverted_publisher(gateways.a.connection, gateways.a.id, position, gateways.b.connection) == ""


def test_reverted_disk_forces_a_data_comparison_however_much_wal_was_written_since(gateways: TwoGateways) -> None:
    """The peer has taken over with all data, so the reverted gateway must fetch what its disk has lost."""
    timelines.assign_server_run_number(gateways.a.connection, gateways.a.id)
    revert(gateways)
    timelines.record_start_lsn(gateways.a.connection)
    gateways.a.execute("DELETE FROM voucher WHERE id = 1000")
    fork = gateways.promote(gateways.b, gateways.a)
    grow_wal_past(gateways.a, fork.lsn)
    rejoined = gateways.rejoin(gateways.a, gateways.b, fork)
    assert set(rejoined["ways"].values()) == {"compare"}
    assert "This gateway's database went back" in rejoined["reasons"][0]
    gateways.settle(gateways.b, gateways.a)
    assert fetch_first_value(gateways.a.connection, "SELECT count(*) FROM public.voucher WHERE id <= 500") == 500
    assert gateways.verify(gateways.b, gateways.a).equal
    [stored] = gateways.b.execute("SELECT term, fork_lsn, fork_bulk_lsn, own_lsn FROM hsmx_cluster.node")
    assert gateways.rejoin(gateways.a, gateways.b, ForkPoint(*stored))["reasons"] == [], "once is enough"


def test_server_crash_is_not_mistaken_for_a_database_reverted_to_older_data(gateways: TwoGateways) -> None:
    timelines.assign_server_run_number(gateways.a.connection, gateways.a.id)
    gateways.a.execute("INSERT INTO voucher VALUES (1, 'one')")
    gateways.settle(gateways.a, gateways.b)
    gateways.a.connection.close()
    gateways.a.server.kill()
    gateways.a.server.start()
    gateways.a.connection = connect(gateways.a.server.dsn)
    (position,) = (
        each.origin_lsn
        for each in subscriptions.read_subscription_states(gateways.b.connection)
        if each.name == SUBSCRIPTION
    )
    assert timelines.detect_reverted_former_active_gateway(gateways.a.connection, position) == ""
    assert detect_reverted_publisher(gateways.a.connection, gateways.a.id, position, gateways.b.connection) == ""
    timelines.assign_server_run_number(gateways.a.connection, gateways.a.id)
    gateways.a.execute("INSERT INTO voucher VALUES (2, 'two')")
    gateways.settle(gateways.a, gateways.b)
    (position,) = (
        each.origin_lsn
        for each in subscriptions.read_subscription_states(gateways.b.connection)
        if each.name == SUBSCRIPTION
    )
    assert detect_reverted_publisher(gateways.a.connection, gateways.a.id, position, gateways.b.connection) == ""
    assert timelines.detect_reverted_former_active_gateway(gateways.a.connection, position) == ""


@pytest.mark.parametrize("late", [False, True])
def test_passive_gateway_restored_from_a_backup_has_its_data_compared_with_the_peers(
    gateways: TwoGateways, late: bool
) -> None:
    """Otherwise it would count as up to date, and a failover would lose a confirmed write."""
    revert_passive(gateways)
    grow_wal_past(
        gateways.b, fetch_first_value(gateways.a.connection, "SELECT follower_lsn::text FROM hsmx_cluster.life")
    )
    if late:  # the agent starts long after the server
        gateways.b.execute("CHECKPOINT")
    flush_control_of_b(gateways).ensure_running()
    wait_until(
        lambda: not any(stream.enabled for stream in subscriptions.read_subscription_states(gateways.b.connection))
    )
    rejoined = gateways.rejoin(gateways.b, gateways.a, gateways.promote(gateways.a, gateways.b))
    assert set(rejoined["ways"].values()) == {"compare"}
    assert "This gateway's database went back" in rejoined["reasons"][0]
    gateways.settle(gateways.a, gateways.b)
    assert gateways.verify(gateways.a, gateways.b).equal
    assert may_follow(gateways), "once is enough"


def test_agent_that_misses_the_start_of_a_passive_server_quarantines_nothing(gateways: TwoGateways) -> None:
    a, b = gateways.a, gateways.b
    timelines.assign_server_run_number(a.connection, a.id)
    a.execute("INSERT INTO voucher VALUES (1, 'used later')")
    gateways.settle(a, b)
    timelines.record_wal_position_on_peer(b.connection, a.connection)
    b.restart()
    b.execute("CHECKPOINT")
    assert not may_follow(gateways)
    wait_until(lambda: not a.execute("SELECT 1 FROM pg_replication_slots WHERE active"))
    a.execute("DELETE FROM voucher")
    assert set(gateways.rejoin(b, a, gateways.promote(a, b))["ways"].values()) == {"compare"}
    assert b.execute("SELECT id FROM voucher") == []
    assert b.quarantine() == ()


def test_restored_gateway_that_became_active_forces_a_comparison(gateways: TwoGateways) -> None:
    """The gateway that recorded the peer's position returns to an active peer that lacks confirmed writes."""
    revert_passive(gateways)
    timelines.record_start_lsn(gateways.b.connection)
    fork = gateways.promote(gateways.b, gateways.a)
    grow_wal_past(
        gateways.b, fetch_first_value(gateways.a.connection, "SELECT follower_lsn::text FROM hsmx_cluster.life")
    )
    gateways.b.restart()
    timelines.assign_server_run_number(gateways.b.connection, gateways.b.id)
    rejoined = gateways.rejoin(gateways.a, gateways.b, fork)
    assert set(rejoined["ways"].values()) == {"compare"}
    assert "active gateway's database went back" in rejoined["reasons"][0]
    assert [row.key for row in gateways.a.quarantine()] == [{"id": "1"}]
    gateways.settle(gateways.b, gateways.a)
    assert gateways.verify(gateways.b, gateways.a).equal
    assert gateways.rejoin(gateways.a, gateways.b, fork)["reasons"] == [], "once is enough"


@pytest.mark.parametrize("put_back", ["active", "passive"])
def test_comparison_interrupted_by_a_failover_is_repeated(
    gateways: TwoGateways, put_back: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Otherwise the evidence of the rollback would be lost, and the gateways would differ permanently."""
    if put_back == "active":
        timelines.assign_server_run_number(gateways.a.connection, gateways.a.id)
        revert(gateways)
    else:
        revert_passive(gateways)
        timelines.record_start_lsn(gateways.b.connection)
    with monkeypatch.context() as patch, pytest.raises(DatabaseFailure, match="the power fails"):
        patch.setattr(RowReplacement, "apply", power_fails)
        gateways.rejoin(gateways.b, gateways.a, gateways.promote(gateways.a, gateways.b))
    fork = gateways.promote(gateways.b, gateways.a)
    assert set(gateways.rejoin(gateways.a, gateways.b, fork)["ways"].values()) == {"compare"}
    assert {"id": "1000" if put_back == "active" else "1"} in [row.key for row in gateways.a.quarantine()]
    gateways.settle(gateways.b, gateways.a)
    assert gateways.verify(gateways.b, gateways.a).equal
    assert gateways.rejoin(gateways.a, gateways.b, fork)["reasons"] == [], "once is enough"


def test_passive_gateway_restart_is_not_mistaken_for_a_database_reverted_to_older_data(gateways: TwoGateways) -> None:
    timelines.assign_server_run_number(gateways.a.connection, gateways.a.id)
    for number, end in enumerate((gateways.b.server.stop, gateways.b.server.kill, gateways.a.server.kill)):
        assert may_follow(gateways)
        gateways.a.execute("INSERT INTO voucher VALUES (%s)", number)
        gateways.settle(gateways.a, gateways.b)
        timelines.record_wal_position_on_peer(gateways.b.connection, gateways.a.connection)
        assert may_follow(gateways), "it reached the other one anew"
        gateway = gateways.a if end == gateways.a.server.kill else gateways.b
        gateway.connection.close()
        end()
        gateway.server.start()
        gateway.connection = connect(gateway.server.dsn)
        timelines.record_start_lsn(gateway.connection)
    timelines.assign_server_run_number(gateways.a.connection, gateways.a.id)
    assert may_follow(gateways)
    fork = gateways.promote(gateways.b, gateways.a)
    timelines.assign_server_run_number(gateways.b.connection, gateways.b.id)
    gateways.b.restart()
    assert gateways.rejoin(gateways.a, gateways.b, fork)["reasons"] == []


def test_peer_role_may_record_its_wal_position_but_write_nothing_else(gateways: TwoGateways) -> None:
    timelines.assign_server_run_number(gateways.a.connection, gateways.a.id)
    access.grant_peer_privileges(gateways.a.connection)
    with gateways.a.server.connect() as peer:
        peer.execute(f"SET ROLE {PEER_ROLE}")
        timelines.record_wal_position_on_peer(gateways.b.connection, peer)
        with pytest.raises(psycopg.errors.InsufficientPrivilege):
            peer.execute("UPDATE hsmx_cluster.life SET numbered_lsn = '0/0'")
    assert fetch_first_value(gateways.a.connection, "SELECT follower_lsn > '0/0' FROM hsmx_cluster.life")
