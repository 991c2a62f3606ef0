"""A gateway that starts alone although the other one wrote last waits, then serves and says how old its data may be."""

from __future__ import annotations

from dataclasses import replace

import pytest

from flask_hsmx_cluster.core.decision.model import NEVER, Role, Timing

from .test_data import follow, kinds
from .world import World, active

WAIT_S = 20.0
HOLD_S = 3.0


def formed(wait_s: float = WAIT_S) -> World:
    """Two gateways, A active, B follows, as after some time."""
    world = World(seed=5, timing=replace(Timing(), stale_wait_s=wait_s), data=True)
    world.form()
    follow(world, 2)
    for machine in world.machines.values():
        machine.notes.clear()
    return world


def b_alone(world: World) -> None:
    """B is switched off, A goes on alone and is switched off as well; B is switched on."""
    world.power_off("b")
    follow(world, 2)
    assert "degraded" in kinds(world, "a")
    world.power_off("a")
    world.run(1)
    world.start("b")


def test_former_follower_waits_then_serves_with_a_warning() -> None:
    world = formed()
    b_alone(world)
    world.run(HOLD_S + WAIT_S - 0.5)
    core = world.machines["b"].core
    assert active(world) == []
    assert core is not None
    assert core.passive.waits_for_data()
    world.run(1.5)
    assert active(world) == ["b"]
    assert world.holders() == ["b"]
    assert kinds(world, "b").count("data_stale") == 1


def test_stale_data_wait_ends_when_the_peer_is_heard() -> None:
    world = formed()
    b_alone(world)
    world.run(5)
    world.start("a")
    world.run(HOLD_S + 2)
    assert active(world) == ["a"], "A wrote last"
    follow(world, 1)
    assert world.machines["a"].database.synchronous
    assert "data_stale" not in kinds(world, "a") + kinds(world, "b")


def test_unlimited_stale_data_wait_ends_with_a_settings_change() -> None:
    world = formed(NEVER)
    b_alone(world)
    world.run(300)
    core = world.machines["b"].core
    assert active(world) == []
    assert core is not None
    plan = core.plan
    core.replan(replace(plan, timing=replace(plan.timing, stale_wait_s=0.0)), world.now)
    world.run(1)
    assert active(world) == ["b"]


def test_last_writer_does_not_wait() -> None:
    world = formed()
    world.power_off("b")
    follow(world, 2)
    world.power_off("a")
    world.run(1)
    world.start("a")
    world.run(HOLD_S + 1)
    assert active(world) == ["a"]
    assert "data_stale" not in kinds(world, "a")


def test_last_writer_wins_after_a_common_power_failure() -> None:
    world = formed()
    world.power_off("b")
    follow(world, 2)
    world.power_off("a")
    # B, whose name is the greater one, would go first if both were alike.
    for name in ("a", "b"):
        world.machines[name].terms.clear()
        world.start(name)
    for port in ("sync0", "backup0"):
        for name in ("a", "b"):
            world.set_carrier(name, port, True)
    world.run(HOLD_S + 2)
    assert active(world) == ["a"], world.log


def test_takeover_in_a_running_cluster_has_no_stale_data_wait() -> None:
    world = formed()
    world.power_off("a")
    world.run(0.5)
    assert active(world) == ["b"]


def test_gateway_that_took_over_counts_as_the_last_writer() -> None:
    world = formed()
    world.power_off("a")
    world.run(2)
    world.power_off("b")
    world.run(1)
    world.start("b")
    world.run(HOLD_S + 1)
    assert active(world) == ["b"]


@pytest.mark.parametrize("first", ["a", "b"])
def test_without_shared_data_nobody_waits(first: str) -> None:
    world = World(seed=5, timing=replace(Timing(), stale_wait_s=WAIT_S))
    world.form()
    for name in ("b", "a"):
        world.power_off(name)
    world.start(first)
    world.run(HOLD_S + 1)
    assert active(world) == [first]
    core = world.machines[first].core
    assert core is not None
    assert core.role is Role.ACTIVE
    assert not core.behind
