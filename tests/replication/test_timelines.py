"""A database that went back in time is detected and compared, on real servers (hard case ``back_in_time``)."""

from __future__ import annotations

import subprocess
from collections.abc import Callable, Iterator

import psycopg
import pytest

from flask_hsmx_cluster.replication import access, rejoin, subscriptions, timelines
from flask_hsmx_cluster.replication.commit_mode import FlushControl
from flask_hsmx_cluster.replication.config import PeerDatabase, ReplicatorConfig
from flask_hsmx_cluster.replication.connections import DatabaseFailure, connect, fetch_one
from flask_hsmx_cluster.replication.names import PEER_ROLE, SUBSCRIPTION
from flask_hsmx_cluster.replication.replicator import Replicator
from flask_hsmx_cluster.replication.timelines import detect_older_publisher

from .conftest import Pair
from .gateways import Gateway, TwoGateways, wait_for


@pytest.fixture
def two(pair: Pair) -> Iterator[TwoGateways]:
    two = TwoGateways(pair)
    yield two
    two.close()


def put_back(gateway: Gateway, meanwhile: Callable[[], None]) -> None:
    """Let a gateway's disk be again what it was before something happened."""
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


def revert(two: TwoGateways) -> None:
    """Gateway ``a`` loses what ``b`` has had of it since its disk was copied, and writes something else."""

    def lost() -> None:
        two.a.execute(
            "INSERT INTO voucher SELECT n, 'lost ' || n, n, false, repeat('p', 5000) FROM generate_series(1, 500) AS n"
        )
        two.a.execute("INSERT INTO log VALUES (1, 'lost')")
        two.settle(two.a, two.b)

    put_back(two.a, lost)
    two.a.execute("INSERT INTO voucher VALUES (1000, 'new')")


def revert_passive(two: TwoGateways) -> None:
    """Gateway ``b`` loses a row that both have confirmed, and PostgreSQL goes on behind it."""

    def confirmed() -> None:
        flush_control_of_b(two).ensure_running()
        two.a.execute("INSERT INTO voucher VALUES (1, 'confirmed by both')")
        two.settle(two.a, two.b)
        reached = fetch_one(two.b.connection, "SELECT pg_current_wal_flush_lsn()::text")
        wait_for(
            lambda: bool(
                fetch_one(two.a.connection, "SELECT follower_lsn >= %s::pg_lsn FROM hsmx_cluster.life", reached)
            )
        )

    timelines.assign_incarnation(two.a.connection, two.a.id)
    two.settle(two.a, two.b)
    put_back(two.b, confirmed)
    two.a.execute("INSERT INTO voucher VALUES (2, 'later')")
    two.settle(two.a, two.b)
    assert two.b.execute("SELECT id FROM voucher") == [(2,)]


def flush_control_of_b(two: TwoGateways) -> FlushControl:
    return FlushControl(
        lambda: connect(two.b.server.dsn), lambda: connect(two.a.server.dsn), lambda: [], lambda: two.a.id
    )


def may_follow(two: TwoGateways) -> bool:
    with connect(two.b.server.dsn) as own, connect(two.a.server.dsn) as peer:
        return flush_control_of_b(two)._may_follow(own, peer)


def grow_past(gateway: Gateway, position: str) -> None:
    """Let a gateway's log be longer than that, by what concerns nobody else."""
    while not fetch_one(gateway.connection, "SELECT pg_current_wal_flush_lsn() > %s::pg_lsn", position):
        gateway.execute("SELECT pg_switch_wal()")
        gateway.execute("CREATE TABLE of_its_own AS SELECT 1 AS n")
        gateway.execute("DROP TABLE of_its_own")


def power_fails(*_: object) -> None:
    raise DatabaseFailure("the power fails")


def test_who_went_back_in_time_is_compared_with(two: TwoGateways, monkeypatch: pytest.MonkeyPatch) -> None:
    revert(two)
    fork = two.promote(two.a, two.b)
    wait_for(
        lambda: bool(
            fetch_one(
                two.a.connection,
                "SELECT count(*) FROM pg_stat_replication WHERE replay_lsn IS NOT NULL "
                "AND application_name = 'hsmx_cluster' AND state = 'streaming'",
            )
        )
    )
    replicator = Replicator()
    replicator._setup = ReplicatorConfig(
        two.a.server.dsn, two.a.id, PeerDatabase(two.b.id, (), 0, "", "", "1234", "", ""), two.scope
    )
    assert not any(replicator.follower_monitor.poll()["caught_up"] for _ in range(3)), (
        "its commits would wait for nothing"
    )
    replicator.close()

    flush_control_of_b(two)._run()
    assert not any(stream.enabled for stream in subscriptions.streams(two.b.connection))

    with monkeypatch.context() as patch, pytest.raises(DatabaseFailure, match="the power fails"):
        patch.setattr(rejoin.Replacement, "apply", power_fails)
        two.rejoin(two.b, two.a, fork)
    two.a.execute("SELECT pg_switch_wal()")  # from now on the position alone tells nothing
    two.a.execute("INSERT INTO log VALUES (2, 'new')")
    assert set(two.rejoin(two.b, two.a, fork).ways.values()) == {"compare"}
    assert len(two.b.quarantine()) == 500
    assert two.b.execute("SELECT FROM hsmx_cluster.dirty_key") == []
    two.settle(two.a, two.b)
    assert two.verify(two.a, two.b).equal
    two.a.execute("INSERT INTO voucher VALUES (1001, 'later'); INSERT INTO log VALUES (3, 'later')")
    two.settle(two.a, two.b)
    assert two.verify(two.a, two.b).equal


def test_a_log_that_has_grown_past_what_was_received_hides_nothing(two: TwoGateways) -> None:
    """The active gateway's disk was put back while it was active, and clients wrote on at once."""
    timelines.assign_incarnation(two.a.connection, two.a.id)
    revert(two)
    timelines.assign_incarnation(two.a.connection, two.a.id)  # as its replicator does before anybody may write
    (position,) = (each.origin_lsn for each in subscriptions.streams(two.b.connection) if each.name == SUBSCRIPTION)
    grow_past(two.a, position)
    assert "it restarted at" in detect_older_publisher(two.a.connection, two.a.id, position, two.b.connection)
    flush_control_of_b(two)._run()
    assert not any(stream.enabled for stream in subscriptions.streams(two.b.connection))
    fork = two.promote(two.a, two.b)
    assert set(two.rejoin(two.b, two.a, fork).ways.values()) == {"compare"}
    assert len(two.b.quarantine()) == 500, "what both had confirmed is kept"
    two.settle(two.a, two.b)
    assert two.verify(two.a, two.b).equal
    assert detect_older_publisher(two.a.connection, two.a.id, position, two.b.connection) == ""


def test_a_gateway_that_comes_back_with_an_older_disk_is_compared_however_much_it_logs(two: TwoGateways) -> None:
    """The other one has taken over meanwhile: it has all, and the older one must fetch what its disk has lost."""
    timelines.assign_incarnation(two.a.connection, two.a.id)
    revert(two)
    timelines.begin(two.a.connection)
    two.a.execute("DELETE FROM voucher WHERE id = 1000")
    fork = two.promote(two.b, two.a)
    grow_past(two.a, fork.lsn)
    rejoined = two.rejoin(two.a, two.b, fork)
    assert set(rejoined.ways.values()) == {"compare"}
    assert "This gateway's database went back" in rejoined.reasons[0]
    two.settle(two.b, two.a)
    assert fetch_one(two.a.connection, "SELECT count(*) FROM public.voucher WHERE id <= 500") == 500
    assert two.verify(two.b, two.a).equal


def test_a_server_that_only_crashed_has_not_gone_back(two: TwoGateways) -> None:
    timelines.assign_incarnation(two.a.connection, two.a.id)
    two.a.execute("INSERT INTO voucher VALUES (1, 'one')")
    two.settle(two.a, two.b)
    two.a.connection.close()
    two.a.server.kill()
    two.a.server.start()
    two.a.connection = connect(two.a.server.dsn)
    (position,) = (each.origin_lsn for each in subscriptions.streams(two.b.connection) if each.name == SUBSCRIPTION)
    assert timelines.detect_older_former_active(two.a.connection, position) == ""
    assert detect_older_publisher(two.a.connection, two.a.id, position, two.b.connection) == ""
    timelines.assign_incarnation(two.a.connection, two.a.id)
    two.a.execute("INSERT INTO voucher VALUES (2, 'two')")
    two.settle(two.a, two.b)
    (position,) = (each.origin_lsn for each in subscriptions.streams(two.b.connection) if each.name == SUBSCRIPTION)
    assert detect_older_publisher(two.a.connection, two.a.id, position, two.b.connection) == ""
    assert timelines.detect_older_former_active(two.a.connection, position) == ""


@pytest.mark.parametrize("late", [False, True])
def test_a_passive_gateway_that_was_put_back_is_compared(two: TwoGateways, late: bool) -> None:
    """It was taken for one that has all, and after a fail-over a write that both had confirmed was missing."""
    revert_passive(two)
    grow_past(two.b, fetch_one(two.a.connection, "SELECT follower_lsn::text FROM hsmx_cluster.life"))
    if late:  # its agent begins long after its server
        two.b.execute("CHECKPOINT")
    flush_control_of_b(two).ensure_running()
    wait_for(lambda: not any(stream.enabled for stream in subscriptions.streams(two.b.connection)))
    rejoined = two.rejoin(two.b, two.a, two.promote(two.a, two.b))
    assert set(rejoined.ways.values()) == {"compare"}
    assert "This gateway's database went back" in rejoined.reasons[0]
    two.settle(two.a, two.b)
    assert two.verify(two.a, two.b).equal
    assert may_follow(two), "once is enough"


def test_a_gateway_that_was_put_back_and_became_active_is_compared_with(two: TwoGateways) -> None:
    """The one that had noted it was lost meanwhile, and comes back to one that lacks what both had confirmed."""
    revert_passive(two)
    timelines.begin(two.b.connection)
    fork = two.promote(two.b, two.a)
    grow_past(two.b, fetch_one(two.a.connection, "SELECT follower_lsn::text FROM hsmx_cluster.life"))
    two.b.restart()
    timelines.assign_incarnation(two.b.connection, two.b.id)
    rejoined = two.rejoin(two.a, two.b, fork)
    assert set(rejoined.ways.values()) == {"compare"}
    assert "active gateway's database went back" in rejoined.reasons[0]
    assert [row.key for row in two.a.quarantine()] == [{"id": "1"}]
    two.settle(two.b, two.a)
    assert two.verify(two.b, two.a).equal
    assert two.rejoin(two.a, two.b, fork).reasons == (), "once is enough"


@pytest.mark.parametrize("put_back", ["active", "passive"])
def test_a_comparison_that_a_fail_over_interrupts_is_not_forgotten(
    two: TwoGateways, put_back: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """What proved that one of them had gone back was gone, and they differed for good."""
    if put_back == "active":
        timelines.assign_incarnation(two.a.connection, two.a.id)
        revert(two)
    else:
        revert_passive(two)
        timelines.begin(two.b.connection)
    with monkeypatch.context() as patch, pytest.raises(DatabaseFailure, match="the power fails"):
        patch.setattr(rejoin.Replacement, "apply", power_fails)
        two.rejoin(two.b, two.a, two.promote(two.a, two.b))
    fork = two.promote(two.b, two.a)
    assert set(two.rejoin(two.a, two.b, fork).ways.values()) == {"compare"}
    assert {"id": "1000" if put_back == "active" else "1"} in [row.key for row in two.a.quarantine()]
    two.settle(two.b, two.a)
    assert two.verify(two.b, two.a).equal
    assert two.rejoin(two.a, two.b, fork).reasons == (), "once is enough"


def test_a_passive_gateway_that_was_only_restarted_has_not_gone_back(two: TwoGateways) -> None:
    timelines.assign_incarnation(two.a.connection, two.a.id)
    for number, end in enumerate((two.b.server.stop, two.b.server.kill, two.a.server.kill)):
        assert may_follow(two)
        two.a.execute("INSERT INTO voucher VALUES (%s)", number)
        two.settle(two.a, two.b)
        timelines.record_position(two.b.connection, two.a.connection)
        assert may_follow(two), "it reached the other one anew"
        gateway = two.a if end == two.a.server.kill else two.b
        gateway.connection.close()
        end()
        gateway.server.start()
        gateway.connection = connect(gateway.server.dsn)
        timelines.begin(gateway.connection)
    timelines.assign_incarnation(two.a.connection, two.a.id)
    assert may_follow(two)
    fork = two.promote(two.b, two.a)
    timelines.assign_incarnation(two.b.connection, two.b.id)
    two.b.restart()
    assert two.rejoin(two.a, two.b, fork).reasons == ()


def test_the_other_gateway_may_note_how_far_it_has_come_and_nothing_else(two: TwoGateways) -> None:
    timelines.assign_incarnation(two.a.connection, two.a.id)
    access.grant_shared(two.a.connection)
    with two.a.server.connect() as peer:
        peer.execute(f"SET ROLE {PEER_ROLE}")
        timelines.record_position(two.b.connection, peer)
        with pytest.raises(psycopg.errors.InsufficientPrivilege):
            peer.execute("UPDATE hsmx_cluster.life SET numbered_lsn = '0/0'")
    assert fetch_one(two.a.connection, "SELECT follower_lsn > '0/0' FROM hsmx_cluster.life")
