"""The agent's part in what follows the role: a process runs where there is anything to do, and only there."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from flask_hsmx_cluster.agent.workers import WorkerDown
from flask_hsmx_cluster.errors import NetworkError
from flask_hsmx_cluster.heartbeat.worker_clients import ServicesClient
from flask_hsmx_cluster.services import manager
from flask_hsmx_cluster.services.manager import ServicesManager
from tests.unit.gateways import World


class Link:
    """The process of services, as far as its side can tell."""

    def __init__(self) -> None:
        self.runs = False
        self.asked: list[str] = []
        self.hangs = False

    def alive(self) -> bool:
        return self.runs

    def start(self) -> None:
        self.runs = True

    def stop(self) -> None:
        self.runs = False

    def send(self, request: Any, timeout_s: float | None = None) -> dict[str, Any]:
        self.asked.append(request.wire_name)
        if self.hangs:
            raise WorkerDown(f"It did not answer within {timeout_s} s.")
        report = {"stage": "after_passive", "participants": {"conntrack": {"state": "running"}}}
        return report if request.wire_name == "look" else {}


def side_of(world: World, **config: Any) -> tuple[ServicesManager, Link]:
    gateway = world.a
    link = Link()
    client = ServicesClient(None, lambda *_: None)
    parts = (
        gateway.agent.cluster,
        replace(gateway.config, **config),
        gateway.store,
        gateway.heartbeat,
        gateway.agent.rpc,
    )
    return ServicesManager(*parts, link, client), link  # type: ignore[arg-type]


def test_no_process_runs_to_say_that_conntrackd_is_not_installed(world: World) -> None:
    side, link = side_of(world, conntrack="no-such-conntrackd")
    side.set_up(tell_loop=False)
    side.look()
    status = side.status()
    assert status is not None
    assert status["conntrack"] == {"state": "absent"}
    assert not side.alarm_status()
    assert not link.runs
    assert link.asked == []


def test_a_conntrackd_that_has_gone_is_an_alarm(world: World) -> None:
    side, _link = side_of(world, conntrack="no-such-conntrackd")
    Path(world.a.config.state_dir, "conntrackd").mkdir()  # it has run here
    side.set_up(tell_loop=False)
    (alarm,) = side.alarm_status()
    assert alarm["key"] == "conntrack"
    assert "apt-get install conntrackd" in alarm["remedy"]


@pytest.mark.parametrize(("program", "periods_s"), [("", [60, 60]), ("no-such-conntrackd", [5, 5]), ("true", [2, 1])])
def test_its_jobs_sleep_unless_they_have_or_await_work(world: World, program: str, periods_s: list[int]) -> None:
    side, _link = side_of(world, conntrack=program)
    side.set_up(tell_loop=False)
    assert [period_s() for period_s, _work in side.periodic_jobs().values()] == periods_s


def test_where_nothing_follows_the_role_nothing_is_said(world: World) -> None:
    side, link = side_of(world, conntrack="")
    side.set_up(tell_loop=False)
    side.look()
    assert side.status() is None
    assert not link.runs


def test_the_process_runs_as_long_as_there_is_something_to_do(world: World) -> None:
    side, link = side_of(world, conntrack="true")  # any program
    side.set_up(tell_loop=False)
    side.look()
    status = side.status()
    assert status is not None
    assert status["conntrack"] == {"state": "running"}
    side.set_up(tell_loop=False)
    assert link.runs and link.asked == ["configure", "look"], "set up once"
    side._planner._config = replace(world.a.config, conntrack="")
    side.set_up(tell_loop=False)
    assert not link.runs and side.status() is None and link.asked[2:] == ["configure"], "nothing is left behind"


def test_a_process_that_hangs_keeps_the_agent_from_starting_for_a_moment_only(world: World) -> None:
    """Addresses that are leased still end otherwise before the agent adopts them."""
    side, link = side_of(world, conntrack="true")
    link.hangs = True
    side.start()
    status = side.status()
    assert status is not None
    assert "within 1.0 s" in status["problem"]
    link.hangs = False
    side.set_up(tell_loop=False)
    status = side.status()
    assert status is not None
    assert not status["problem"]
    assert link.asked == ["configure", "configure"]


def test_a_process_that_hangs_for_long_is_started_again(world: World, monkeypatch: pytest.MonkeyPatch) -> None:
    side, link = side_of(world, conntrack="true")
    side.set_up(tell_loop=False)
    link.hangs = True
    with pytest.raises(WorkerDown):
        side.look()
    assert link.runs, "it may be busy"
    monkeypatch.setattr(manager, "MAX_SILENT_S", 0.0)
    with pytest.raises(WorkerDown):
        side.look()
    assert not link.runs
    link.hangs = False
    side.set_up(tell_loop=False)
    side.look()
    assert link.runs
    assert link.asked[-2:] == ["configure", "look"]


def test_a_missing_port_is_no_alarm_of_the_services(world, monkeypatch):
    def refuse():
        raise NetworkError("There is no port lan0 on this gateway.")

    manager, _link = side_of(world, conntrack="true")
    monkeypatch.setattr(manager._cluster, "reapply", refuse)
    with pytest.raises(NetworkError):
        manager.set_up()
    manager.look()
    assert not manager.alarm_status()
