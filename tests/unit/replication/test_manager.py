"""The agent's care for the data, with a replicator that says what a test wants: what people are then shown."""

import json
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from flask_hsmx_cluster.control import VERBS
from flask_hsmx_cluster.core.rpc.http_client import PeerRoute
from flask_hsmx_cluster.errors import ClusterError, RequestRefused
from flask_hsmx_cluster.replication.config import CREDENTIALS
from flask_hsmx_cluster.replication.in_agent import follower, handover, manager, peer_database
from flask_hsmx_cluster.replication.in_agent.handover import WARM_UP_TIMEOUT_S
from flask_hsmx_cluster.replication.in_agent.manager import ReplicationManager
from tests.unit.gateways import FakeHeartbeat, World, make_memory_directory, port, stub_link_checks

from .managers import REPORT, Clock, FakeReplicator, build_manager


def get_status(replication: ReplicationManager) -> Any:
    snapshot: Any = {"data": {}}
    return replication.section(snapshot)


@pytest.fixture
def replicator() -> FakeReplicator:
    return FakeReplicator()


@pytest.fixture
def replication(tmp_path: Path, replicator: FakeReplicator) -> ReplicationManager:
    (tmp_path / CREDENTIALS).write_text(json.dumps({"dsn": "dbname=hsmx", "certificate": ""}))
    replication = build_manager(tmp_path, replicator)
    replication.set_up()
    return replication


def test_status_shows_a_problem_while_the_replicators_last_report_is_outdated(
    replication: ReplicationManager, replicator: FakeReplicator
) -> None:
    replication.poll()
    assert get_status(replication) == {**REPORT, "set_up": True, "problem": "", "remedy": "", "quarantine": []}
    replicator.refusal = RequestRefused("PostgreSQL does not answer.", "Start it.")
    with pytest.raises(RequestRefused):
        replication.poll()
    replication.set_up()  # an unchanged configuration says nothing about the database's state
    assert (get_status(replication)["problem"], get_status(replication)["remedy"]) == (
        "PostgreSQL does not answer.",
        "Start it.",
    )
    replicator.refusal = None
    replication.poll()
    assert get_status(replication)["problem"] == ""


def test_periodic_setup_job_does_not_clean_up_the_database_during_cluster_creation(
    replication: ReplicationManager, replicator: FakeReplicator, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(replication._cluster, "revision_state", lambda: None)
    replication.set_up()
    assert replicator.asked[-1] == "forget"
    with replication.supervisor.set_up_database_for_new_cluster():
        replication.set_up()
        assert replicator.asked[-1] == "configure"
    replication.set_up()  # no cluster was created
    assert replicator.asked[-1] == "forget"


def test_interrupted_cleanup_after_leaving_the_cluster_is_completed_once_after_a_restart(
    tmp_path: Path, replicator: FakeReplicator, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Otherwise the subscription with its outdated password, and the write fence, would remain."""
    (tmp_path / CREDENTIALS).write_text(json.dumps({"dsn": "dbname=hsmx", "certificate": ""}))
    replication = build_manager(tmp_path, replicator)
    monkeypatch.setattr(replication._cluster, "revision_state", lambda: None)
    replication.set_up()
    replication.set_up()
    assert replicator.asked == ["forget"]


@pytest.mark.slow
def test_database_keeps_its_cluster_state_if_network_cards_appear_late_at_boot(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """A gateway that waits for its network cards has not left, and must not need a new initial copy."""
    stub_link_checks(monkeypatch)
    with make_memory_directory() as root:
        world = World(root)
        replicator = FakeReplicator()
        world.form()
        world.b.store.close()
        (root / "B" / CREDENTIALS).write_text(json.dumps({"dsn": "dbname=hsmx", "certificate": ""}))
        world.links = {"B": replicator}
        heartbeat = FakeHeartbeat(2)
        cards = heartbeat.own_ports
        heartbeat.own_ports = [port("new0", "02:99:00:00:00:01")]
        jobs = world.start("B", heartbeat).jobs()
        jobs["replication: set-up"][1]()
        assert replicator.asked == ["stand_by"]
        heartbeat.own_ports = cards
        assert jobs["put settings in force"][1]() == "in force"
        assert replicator.asked[1] == "configure"
        assert "forget" not in replicator.asked
        world.close()


@pytest.mark.slow
def test_leave_cleans_up_the_database_before_returning(monkeypatch: pytest.MonkeyPatch) -> None:
    stub_link_checks(monkeypatch)
    with make_memory_directory() as root:
        world = World(root)
        replicator = FakeReplicator()
        world.form()
        world.b.store.close()
        (root / "B" / CREDENTIALS).write_text(json.dumps({"dsn": "dbname=hsmx", "certificate": ""}))
        world.links = {"B": replicator}
        assert world.start("B").service.leave()["left"]
        assert replicator.asked[-1] == "forget"
        world.close()


def test_unprepared_database_is_reported_with_its_remedy(tmp_path: Path, replicator: FakeReplicator) -> None:
    replication = build_manager(tmp_path, replicator)
    with pytest.raises(RequestRefused):
        replication.set_up()
    status = get_status(replication)
    assert not status["set_up"]
    assert "has not been prepared" in status["problem"]
    assert "flask cluster database prepare" in status["remedy"]
    assert replication.poll() == status["problem"]


@pytest.fixture
def clock(replicator: FakeReplicator, monkeypatch: pytest.MonkeyPatch) -> Clock:
    for module in (follower, handover):
        monkeypatch.setattr(module, "poll", replicator.clock.poll)
    return replicator.clock


def test_handover_waits_until_the_peers_replication_has_caught_up(
    replication: ReplicationManager, replicator: FakeReplicator, clock: Clock
) -> None:
    replicator.confirmations = [(False, 1.0), (True, 0.64), (True, 0.34)]
    replication.prepare_handover()
    assert len(replicator.confirmations) == 1
    assert 1.3 < clock.now - 100 < WARM_UP_TIMEOUT_S


@pytest.mark.parametrize(
    ("confirmed", "took_s", "message"), [(True, 0.64, "took 0.64 s"), (False, 1.0, "unconfirmed after 1.00 s")]
)
def test_handover_to_a_slow_peer_is_refused_before_writes_are_blocked(
    replication: ReplicationManager,
    replicator: FakeReplicator,
    clock: Clock,
    confirmed: bool,
    took_s: float,
    message: str,
) -> None:
    replicator.confirmations = [(confirmed, took_s)]
    with pytest.raises(RequestRefused, match=message) as refused:
        replication.prepare_handover()
    assert refused.value.remedy.startswith("No write was refused.")
    assert WARM_UP_TIMEOUT_S < clock.now - 100 < WARM_UP_TIMEOUT_S + 2


@pytest.mark.parametrize("broken", ["not writable", "does not answer"])
def test_broken_database_does_not_block_a_handover(
    replication: ReplicationManager, replicator: FakeReplicator, clock: Clock, broken: str
) -> None:
    replicator.confirmations = [(False, 1.0)]
    replicator.writable = False
    replicator.refusal = RequestRefused("PostgreSQL does not answer.") if broken == "does not answer" else None
    replication.prepare_handover()
    assert clock.now < 102


def test_handover_preparation_has_a_shorter_timeout_than_the_request_that_started_it(
    replication: ReplicationManager, replicator: FakeReplicator, clock: Clock
) -> None:
    replicator.frozen = True
    replication.prepare_handover()
    assert clock.now - 100 < VERBS["failover"].timeout_s / 2


def test_changing_the_replication_link_requires_both_databases_to_be_reachable(
    replication: ReplicationManager, monkeypatch: pytest.MonkeyPatch
) -> None:
    routes = {"sync": PeerRoute("10.97.0.1", "10.97.0.2"), "service": PeerRoute("10.0.0.1", "10.0.0.2")}
    silent: list[tuple[str, int]] = []
    monkeypatch.setattr(
        manager.preflight, "_silent", lambda route, port: "refused" if (route.remote, port) in silent else ""
    )
    monkeypatch.setattr(replication.exchange, "get_database_info", lambda: {"port": 5433})
    assert list(replication.check_links(routes, "B")) == [], "not set up yet: there is nothing to compare with"
    replication.supervisor.applied = {"peer": {}}
    replication._peer_database.info = {"port": 5432}
    assert list(replication.check_links(routes, "B")) == []
    silent.append(("10.97.0.2", 5432))
    assert ["The database of B" in entry.text for entry in replication.check_links(routes, "B")] == [True]
    silent[:] = [("10.97.0.1", 5433), ("10.0.0.2", 5432)]
    (finding,) = replication.check_links(routes, "B")
    assert "The database of gw-a" in finding.text
    assert "--listen 10.97.0.1" in finding.remedy


def test_join_reports_why_replication_has_not_started_before_the_request_times_out(
    replication: ReplicationManager, replicator: FakeReplicator, clock: Clock, monkeypatch: pytest.MonkeyPatch
) -> None:
    replication.on_join()
    replicator.frozen = True
    assert [entry.key for entry in replication.follower.await_replication_start()] == ["not_following"]
    assert clock.now - 100 == follower.REPLICATION_START_TIMEOUT_S, "a database that does not answer is not waited for"
    replicator.frozen = False

    def sleep(seconds: float) -> None:
        clock.now += seconds
        replication.poll()  # as the periodic job does

    monkeypatch.setattr(clock, "sleep", sleep)
    replicator.following = {"under_way": False, "error": "no such certificate", "remedy": "Prepare it."}
    (finding,) = replication.follower.await_replication_start()
    assert "no such certificate" in finding.text
    assert finding.remedy == "Prepare it."
    assert not finding.blocking
    replicator.following = {"under_way": True, "step": "Copying the other gateway's data", "tables": 3}
    assert replication.follower.await_replication_start() == []


def test_peer_info_request_is_retried_with_a_longer_timeout(replication: ReplicationManager) -> None:
    waited: list[float] = []

    def send(_request: object, timeout_s: float) -> dict[str, Any]:
        waited.append(timeout_s)
        raise ClusterError("It did not answer in time.")

    replication._peer_database._rpc = SimpleNamespace(send=send)
    assert replication._peer_database._fetch_peer_info("b" * 32) is None
    assert replication._peer_database._fetch_peer_info("b" * 32) is None
    assert waited == [peer_database.PEER_INFO_TIMEOUT_S, peer_database.PEER_INFO_RETRY_TIMEOUT_S]
