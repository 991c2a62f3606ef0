"""The services manager runs the worker only while a participant has work."""

from dataclasses import replace
from ipaddress import ip_address
from pathlib import Path

import pytest

from flask_hsmx_cluster.core.rpc.worker_process import WorkerDown
from flask_hsmx_cluster.errors import NetworkError
from flask_hsmx_cluster.services import manager
from flask_hsmx_cluster.services.peer_api import OwnAddress
from tests.unit.gateways import World

from .fakes import create_manager


def test_missing_conntrackd_is_reported_without_starting_the_worker(world: World) -> None:
    services, worker = create_manager(world, conntrack="no-such-conntrackd")
    services.set_up(notify_heartbeat=False)
    services.poll()
    status = services.status()
    assert status is not None
    assert status["conntrack"] == {"state": "absent"}
    assert not list(services.alarms())
    assert not worker.runs
    assert worker.requests == []


def test_uninstalled_conntrackd_raises_an_alarm(world: World) -> None:
    services, _worker = create_manager(world, conntrack="no-such-conntrackd")
    Path(world.a.config.state_dir, "conntrackd").mkdir()  # conntrackd has run on this gateway before
    services.set_up(notify_heartbeat=False)
    (alarm,) = services.alarms()
    assert alarm.key == "conntrack"
    assert "apt-get install conntrackd" in alarm.remedy


@pytest.mark.parametrize(("program", "periods_s"), [("", [60, 60]), ("no-such-conntrackd", [5, 5]), ("true", [2, 1])])
def test_periodic_jobs_run_rarely_when_no_service_or_hook_is_configured(
    world: World, program: str, periods_s: list[int]
) -> None:
    services, _worker = create_manager(world, conntrack=program)
    services.set_up(notify_heartbeat=False)
    assert [period_s() for period_s, _work in services.periodic_jobs().values()] == periods_s


def test_only_a_change_of_the_peers_addresses_is_applied_at_once(world: World) -> None:
    services, worker = create_manager(world, conntrack="true")
    services.on_plan_change = lambda: services.set_up(notify_heartbeat=False)
    services.set_peer_addresses(())
    assert worker.requests == []
    services.set_peer_addresses((OwnAddress(ip_address("10.0.0.3"), "lan0"),))
    assert worker.requests == ["configure"]


def test_services_status_is_none_when_no_service_or_hook_is_configured(world: World) -> None:
    services, worker = create_manager(world, conntrack="")
    services.set_up(notify_heartbeat=False)
    services.poll()
    assert services.status() is None
    assert not worker.runs


def test_services_worker_runs_only_while_it_has_something_to_manage(world: World) -> None:
    services, worker = create_manager(world, conntrack="true")  # any existing program will do
    services.set_up(notify_heartbeat=False)
    services.poll()
    status = services.status()
    assert status is not None
    assert status["conntrack"] == {"state": "running"}
    services.set_up(notify_heartbeat=False)
    assert worker.runs
    assert worker.requests == ["configure", "look"], "set up once"
    services._planner._config = replace(world.a.config, conntrack="")
    services.set_up(notify_heartbeat=False)
    assert not worker.runs
    assert services.status() is None
    assert worker.requests[2:] == ["configure"], "nothing is left behind"


def test_hung_worker_delays_the_agents_start_by_one_second_at_most(world: World) -> None:
    """With a longer delay, the leases of the addresses would expire before the agent adopts them."""
    services, worker = create_manager(world, conntrack="true")
    worker.hangs = True
    services.start()
    status = services.status()
    assert status is not None
    assert "within 1.0 s" in status["problem"]
    worker.hangs = False
    services.set_up(notify_heartbeat=False)
    status = services.status()
    assert status is not None
    assert not status["problem"]
    assert worker.requests == ["configure", "configure"]


def test_hung_worker_is_restarted_after_the_timeout(world: World, monkeypatch: pytest.MonkeyPatch) -> None:
    services, worker = create_manager(world, conntrack="true")
    services.set_up(notify_heartbeat=False)
    worker.hangs = True
    with pytest.raises(WorkerDown):
        services.poll()
    assert worker.runs, "it may be busy"
    monkeypatch.setattr(manager, "HANG_TIMEOUT_S", 0.0)
    with pytest.raises(WorkerDown):
        services.poll()
    assert not worker.runs
    worker.hangs = False
    services.set_up(notify_heartbeat=False)
    services.poll()
    assert worker.runs
    assert worker.requests[-2:] == ["configure", "look"]


def test_missing_network_port_raises_no_services_alarm(world, monkeypatch):
    def refuse():
        raise NetworkError("There is no port lan0 on this gateway.")

    manager, _worker = create_manager(world, conntrack="true")
    monkeypatch.setattr(manager._cluster, "reapply", refuse)
    with pytest.raises(NetworkError):
        manager.set_up()
    manager.poll()
    assert not list(manager.alarms())
