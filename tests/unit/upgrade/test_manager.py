"""What the agents tell ``hsmx-cluster upgrade``, and how its failover is notified."""

from contextlib import nullcontext
from unittest.mock import Mock

import pytest

from flask_hsmx_cluster.errors import RequestRefused
from flask_hsmx_cluster.upgrade import manager
from flask_hsmx_cluster.upgrade.api import AnnounceUpgrade, AskFrontPage, GetRunning, ReportTurn
from flask_hsmx_cluster.upgrade.fingerprint import Fingerprints
from flask_hsmx_cluster.upgrade.manager import UpgradeHandlers
from tests.unit.gateways import World
from tests.unit.notify.pair import Pair, pair

__all__ = ["pair"]


def test_each_agent_tells_its_own_release_and_the_peers(world: World) -> None:
    object.__setattr__(world.b.config, "firmware_version", "5.4")
    handlers = world.a.agent.get(UpgradeHandlers)
    told = [handlers.get_running(GetRunning(on_peer=on_peer)).release.firmware for on_peer in (False, True)]
    assert told == [world.a.config.firmware_version, "5.4"]


def test_an_app_that_answers_on_no_link_has_no_front_page(world: World) -> None:
    handlers = world.a.agent.get(UpgradeHandlers)
    handlers.probe = lambda *_: False
    assert handlers.ask_front_page(AskFrontPage()) == {"status": None, "is_app_up": False, "is_pending": False}
    with pytest.raises(RequestRefused):
        handlers.require_page_request()


@pytest.mark.parametrize("only_probes", [False, True])
def test_the_app_may_fetch_its_page_unless_it_is_only_probed(world: World, only_probes: bool) -> None:
    handlers = world.a.agent.get(UpgradeHandlers)
    handlers._build_page_request = lambda: Mock(await_answer=lambda: {"is_pending": True})
    handlers.ask_front_page(AskFrontPage(only_probes=only_probes))
    with pytest.raises(RequestRefused) if only_probes else nullcontext():
        handlers.require_page_request()


def test_outdated_units_outlast_the_agent_but_not_a_reboot(world: World, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(manager, "select_running", dict)
    turn = ReportTurn(outdated={"billing.service": [7]}, fingerprints=Fingerprints("b", "a"))
    world.a.agent.get(UpgradeHandlers).note_turn(turn)
    restarted = UpgradeHandlers(world.a.agent)
    assert restarted.describe_running().outdated == turn.outdated
    monkeypatch.setattr(manager, "machine_boot_id", lambda: "another")
    running = restarted.describe_running()
    assert (running.outdated, running.fingerprints) == ({}, turn.fingerprints)


@pytest.mark.slow
@pytest.mark.parametrize(("reasons", "warnings"), [(["request"], 0), (["request", "request"], 1), (["fault"], 1)])
def test_only_the_announced_failover_is_no_warning(pair: Pair, reasons: list[str], warnings: int) -> None:
    agent = pair.world.a.agent
    agent.get(UpgradeHandlers).expect_failover(AnnounceUpgrade())
    for reason in reasons:
        agent.store.record("active", "info", "Became active", facts={"reason": reason})
    assert pair.run(60) == ["A: event active"] * warnings


@pytest.mark.parametrize(("is_migrating", "since_s", "is_sent"), [(True, 6, False), (True, 30, True), (False, 6, True)])
def test_degraded_mode_after_a_migration_waits_briefly_for_its_cause(
    world: World, monkeypatch: pytest.MonkeyPatch, is_migrating: bool, since_s: float, is_sent: bool
) -> None:
    status = world.a.agent.status
    alarm = {"key": "degraded", "severity": "critical", "text": "", "remedy": "", "since_s": since_s}
    monkeypatch.setattr(status, "list_own_alarms", lambda _snapshot: [alarm])
    monkeypatch.setattr(status, "is_migrating", lambda: is_migrating)
    assert bool(status.get_summary()["alarms"]) == is_sent
