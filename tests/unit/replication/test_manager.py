"""The agent's care for the data, with a replicator that says what a test wants: what people are then shown."""

from __future__ import annotations

import json
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from flask_hsmx_cluster.control import VERBS
from flask_hsmx_cluster.errors import ClusterError, RequestRefused
from flask_hsmx_cluster.peer.http_client import PeerRoute
from flask_hsmx_cluster.replication import manager
from flask_hsmx_cluster.replication.manager import CREDENTIALS, WARM_UP_TIMEOUT_S, ReplicationManager
from tests.unit.gateways import FakeHeartbeat, World, in_memory, port, without_real_links

from .fakes import FakeWorker

LOOK: dict[str, Any] = {
    "writable": True,
    "synchronous_standby": "hsmx_cluster",
    "streams": [],
    "following": {"under_way": False},
}


class Clock:
    """Time that passes where it is waited for."""

    now = 100.0

    def monotonic(self) -> float:
        return self.now

    def sleep(self, seconds: float) -> None:
        self.now += seconds


class Replicator(FakeWorker):
    """Answers every verb, or with ``refusal`` none."""

    refusal: ClusterError | None = None
    shared = True
    writable = True
    frozen = False

    def __init__(self) -> None:
        self.clock = Clock()
        self.asked: list[str] = []
        self.following: dict[str, Any] = LOOK["following"]
        #: Whether the other gateway confirms a write, and what that takes, s; the last one goes on for ever.
        self.confirmations = [(True, 0.002)]

    def ask(self, verb: str, timeout_s: float, **arguments: Any) -> dict[str, Any]:
        self.asked.append(verb)
        if self.frozen:
            self.clock.now += timeout_s
            raise RequestRefused(f"The replicator did not answer within {timeout_s:.0f} s.")
        if self.refusal is not None:
            raise self.refusal
        if verb == "confirm":
            self.clock.now += self.confirmations[0][1]
            confirmed, took_s = self.confirmations.pop(0) if len(self.confirmations) > 1 else self.confirmations[0]
            return {"confirmed": confirmed, "took_s": took_s, "writable": self.writable}
        return {**LOOK, "following": self.following} if verb == "look" else {}


def side_of(directory: Path, link: Replicator) -> ReplicationManager:
    settings = SimpleNamespace(peer_of=lambda node_id: None, links=())
    revision_state = SimpleNamespace(applied=SimpleNamespace(settings=settings))
    cluster: Any = SimpleNamespace(
        node_id="a" * 32,
        role=lambda: "active",
        revision_state=lambda: revision_state,
        require_revision_state=lambda: revision_state,
        peer=lambda: None,
    )
    config: Any = SimpleNamespace(
        state_dir=str(directory), scope="", database_url="", node_name="gw-a", synchronous=True
    )
    store: Any = SimpleNamespace(record=lambda *event: None, revision_state=lambda: None)
    heartbeat: Any = SimpleNamespace(snapshot=lambda: {"peer": None})
    rpc: Any = SimpleNamespace()
    replicator: Any = link
    return ReplicationManager(cluster, config, store, heartbeat, rpc, replicator)


def status_of(replication: ReplicationManager) -> Any:
    snapshot: Any = {"data": {}}
    return replication.section(snapshot)


@pytest.fixture
def link() -> Replicator:
    return Replicator()


@pytest.fixture
def side(tmp_path: Path, link: Replicator) -> ReplicationManager:
    (tmp_path / CREDENTIALS).write_text(json.dumps({"dsn": "dbname=hsmx", "certificate": ""}))
    side = side_of(tmp_path, link)
    side.set_up()
    return side


def test_what_was_seen_last_is_not_shown_as_if_it_were_so_still(side: ReplicationManager, link: Replicator) -> None:
    side.poll()
    assert status_of(side) == {**LOOK, "set_up": True, "problem": "", "remedy": "", "quarantine": []}
    link.refusal = RequestRefused("PostgreSQL does not answer.", "Start it.")
    with pytest.raises(RequestRefused):
        side.poll()
    side.set_up()  # nothing to be changed: that is no news of the database
    assert (status_of(side)["problem"], status_of(side)["remedy"]) == ("PostgreSQL does not answer.", "Start it.")
    link.refusal = None
    side.poll()
    assert status_of(side)["problem"] == ""


def test_a_job_that_comes_amid_the_creation_of_a_cluster_takes_nothing_back(
    side: ReplicationManager, link: Replicator, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(side._cluster, "revision_state", lambda: None)
    side.set_up()
    assert link.asked[-1] == "forget"
    with side.ready_alone():
        side.set_up()
        assert link.asked[-1] == "configure"
    side.set_up()  # no cluster has come of it
    assert link.asked[-1] == "forget"


def test_what_an_agent_that_ended_had_not_forgotten_is_forgotten_once(
    tmp_path: Path, link: Replicator, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Its subscription kept a password that was no longer valid, and its guard stayed on the tables."""
    (tmp_path / CREDENTIALS).write_text(json.dumps({"dsn": "dbname=hsmx", "certificate": ""}))
    side = side_of(tmp_path, link)
    monkeypatch.setattr(side._cluster, "revision_state", lambda: None)
    side.set_up()
    side.set_up()
    assert link.asked == ["forget"]


def test_a_gateway_whose_network_cards_are_late_keeps_what_its_database_has_of_the_cluster(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """It was taken for one that had left: it needed a new first copy, and what it alone had was set aside."""
    without_real_links(monkeypatch)
    with in_memory() as root:
        world = World(root)
        link = Replicator()
        world.form()
        world.b.store.close()
        (root / "B" / CREDENTIALS).write_text(json.dumps({"dsn": "dbname=hsmx", "certificate": ""}))
        world.links = {"B": link}
        heartbeat = FakeHeartbeat(2)
        cards = heartbeat.own_ports
        heartbeat.own_ports = [port("new0", "02:99:00:00:00:01")]
        jobs = world.start("B", heartbeat).jobs()
        jobs["replication: set-up"][1]()
        assert link.asked == ["stand_by"]
        heartbeat.own_ports = cards
        assert jobs["put settings in force"][1]() == "in force"
        assert link.asked[1] == "configure"
        assert "forget" not in link.asked
        world.close()


def test_who_leaves_leaves_nothing_for_an_agent_that_is_stopped_next(monkeypatch: pytest.MonkeyPatch) -> None:
    without_real_links(monkeypatch)
    with in_memory() as root:
        world = World(root)
        link = Replicator()
        world.form()
        world.b.store.close()
        (root / "B" / CREDENTIALS).write_text(json.dumps({"dsn": "dbname=hsmx", "certificate": ""}))
        world.links = {"B": link}
        assert world.start("B").service.leave()["left"]
        assert link.asked[-1] == "forget"
        world.close()


def test_a_database_that_is_not_prepared_is_a_problem_with_its_remedy(tmp_path: Path, link: Replicator) -> None:
    side = side_of(tmp_path, link)
    with pytest.raises(RequestRefused):
        side.set_up()
    status = status_of(side)
    assert not status["set_up"]
    assert "has not been prepared" in status["problem"]
    assert "flask cluster database prepare" in status["remedy"]
    assert side.poll() == status["problem"]


@pytest.fixture
def clock(link: Replicator, monkeypatch: pytest.MonkeyPatch) -> Clock:
    monkeypatch.setattr(manager, "time", link.clock)
    return link.clock


def test_a_hand_over_waits_until_the_other_gateway_keeps_up(
    side: ReplicationManager, link: Replicator, clock: Clock
) -> None:
    link.confirmations = [(False, 1.0), (True, 0.34), (True, 0.02)]
    side.prepare_handover()
    assert len(link.confirmations) == 1
    assert 1.3 < clock.now - 100 < WARM_UP_TIMEOUT_S


@pytest.mark.parametrize(
    ("confirmed", "took_s", "words"), [(True, 0.34, "took 0.34 s"), (False, 1.0, "unconfirmed after 1.00 s")]
)
def test_a_hand_over_to_a_gateway_that_does_not_keep_up_is_refused_before_any_write_is(
    side: ReplicationManager, link: Replicator, clock: Clock, confirmed: bool, took_s: float, words: str
) -> None:
    link.confirmations = [(confirmed, took_s)]
    with pytest.raises(RequestRefused, match=words) as refused:
        side.prepare_handover()
    assert refused.value.remedy.startswith("No write was refused.")
    assert WARM_UP_TIMEOUT_S < clock.now - 100 < WARM_UP_TIMEOUT_S + 2


@pytest.mark.parametrize("broken", ["not writable", "does not answer"])
def test_a_database_in_no_order_keeps_no_hand_over_from_happening(
    side: ReplicationManager, link: Replicator, clock: Clock, broken: str
) -> None:
    link.confirmations = [(False, 1.0)]
    link.writable = False
    link.refusal = RequestRefused("PostgreSQL does not answer.") if broken == "does not answer" else None
    side.prepare_handover()
    assert clock.now < 102


def test_a_frozen_replicator_is_not_waited_for_longer_than_whoever_asked_waits(
    side: ReplicationManager, link: Replicator, clock: Clock
) -> None:
    link.frozen = True
    side.prepare_handover()
    assert clock.now - 100 < VERBS["failover"].timeout_s / 2


def test_links_that_are_to_change_need_both_databases_behind_them(
    side: ReplicationManager, monkeypatch: pytest.MonkeyPatch
) -> None:
    routes = {"sync": PeerRoute("10.97.0.1", "10.97.0.2"), "service": PeerRoute("10.0.0.1", "10.0.0.2")}
    silent: list[tuple[str, int]] = []
    monkeypatch.setattr(
        manager.preflight, "_silent", lambda route, port: "refused" if (route.remote, port) in silent else ""
    )
    monkeypatch.setattr(side, "get_database_info", lambda: {"port": 5433})
    assert list(side.check_links(routes, "B")) == [], "not set up yet: there is nothing to compare with"
    side._applied_setup = {"peer": {}}
    side._peer_info = {"port": 5432}
    assert list(side.check_links(routes, "B")) == []
    silent.append(("10.97.0.2", 5432))
    assert ["The database of B" in one.text for one in side.check_links(routes, "B")] == [True]
    silent[:] = [("10.97.0.1", 5433), ("10.0.0.2", 5432)]
    (found,) = side.check_links(routes, "B")
    assert "The database of gw-a" in found.text
    assert "--listen 10.97.0.1" in found.remedy


def test_who_has_joined_hears_in_time_what_keeps_its_data_from_following(
    side: ReplicationManager, link: Replicator, clock: Clock, monkeypatch: pytest.MonkeyPatch
) -> None:
    link.frozen = True
    assert [one.key for one in side.first_steps()] == ["not_following"]
    assert clock.now - 100 == manager.REPLICATION_START_TIMEOUT_S, "a database that does not answer is not waited for"
    link.frozen = False

    def sleep(seconds: float) -> None:
        clock.now += seconds
        side.poll()  # as the job does

    monkeypatch.setattr(clock, "sleep", sleep)
    link.following = {"under_way": False, "error": "no such certificate", "remedy": "Prepare it."}
    (found,) = side.first_steps()
    assert "no such certificate" in found.text
    assert found.remedy == "Prepare it."
    assert not found.blocking
    link.following = {"under_way": True, "step": "Copying the other gateway's data", "tables": 3}
    assert side.first_steps() == []


def test_a_gateway_that_is_busy_with_guests_is_given_more_time(side: ReplicationManager) -> None:
    waited: list[float] = []

    def send(_request: object, timeout_s: float) -> dict[str, Any]:
        waited.append(timeout_s)
        raise ClusterError("It did not answer in time.")

    side._rpc = SimpleNamespace(send=send)
    assert side._fetch_peer_info("b" * 32) is None
    assert side._fetch_peer_info("b" * 32) is None
    assert waited == [manager.PEER_INFO_TIMEOUT_S, manager.PEER_INFO_RETRY_TIMEOUT_S]
