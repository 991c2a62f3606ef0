"""What the agents tell ``hsmx-cluster upgrade``, and how its failover is notified."""

from __future__ import annotations

import pytest

from flask_hsmx_cluster.upgrade.api import AnnounceUpgrade, GetRunning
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
    assert handlers.ask_front_page() == {"status": None, "is_app_up": False}


@pytest.mark.parametrize(("reasons", "warnings"), [(["request"], 0), (["request", "request"], 1), (["fault"], 1)])
def test_only_the_announced_failover_is_no_warning(pair: Pair, reasons: list[str], warnings: int) -> None:
    agent = pair.world.a.agent
    agent.get(UpgradeHandlers).expect_failover(AnnounceUpgrade())
    for reason in reasons:
        agent.store.record("active", "info", "Became active", facts={"reason": reason})
    assert pair.run(60) == ["A: event active"] * warnings
