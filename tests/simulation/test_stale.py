"""A gateway that starts alone with possibly stale data waits, then serves with a warning."""

from __future__ import annotations

from dataclasses import replace

import pytest

from flask_hsmx_cluster.core.decision.model import NEVER, Role, Timing

from .test_data import list_event_kinds, run_with_follower
from .world import World, active

WAIT_S = 20.0
HOLD_S = 3.0


def form_cluster(wait_s: float = WAIT_S) -> World:
    """Return a settled pair in which A is active and B replicates."""
    world = World(seed=5, timing=replace(Timing(), stale_wait_s=wait_s), data=True)
    world.form()
    run_with_follower(world, 2)
    for machine in world.machines.values():
        machine.notes.clear()
    return world


def boot_b_with_stale_data(world: World) -> None:
    """Switch B off, let A write alone, switch A off, and boot B."""
    world.power_off("b")
    run_with_follower(world, 2)
    assert "degraded" in list_event_kinds(world, "a")
    world.power_off("a")
    world.run(1)
    world.start("b")


def test_former_passive_gateway_booting_alone_waits_then_serves_with_a_stale_data_warning() -> None:
    world = form_cluster()
    boot_b_with_stale_data(world)
    world.run(HOLD_S + WAIT_S - 0.5)
    core = world.machines["b"].core
    assert active(world) == []
    assert core is not None
    assert core.passive.waits_for_data()
    world.run(1.5)
    assert active(world) == ["b"]
    assert world.holders() == ["b"]
    assert list_event_kinds(world, "b").count("data_stale") == 1


def test_stale_data_wait_ends_when_the_peer_is_heard() -> None:
    world = form_cluster()
    boot_b_with_stale_data(world)
    world.run(5)
    world.start("a")
    world.run(HOLD_S + 2)
    assert active(world) == ["a"], "A wrote last"
    run_with_follower(world, 1)
    assert world.machines["a"].database.synchronous
    assert "data_stale" not in list_event_kinds(world, "a") + list_event_kinds(world, "b")


def test_unlimited_stale_data_wait_ends_with_a_settings_change() -> None:
    world = form_cluster(NEVER)
    boot_b_with_stale_data(world)
    world.run(300)
    core = world.machines["b"].core
    assert active(world) == []
    assert core is not None
    plan = core.plan
    core.replan(replace(plan, timing=replace(plan.timing, stale_wait_s=0.0)), world.now)
    world.run(1)
    assert active(world) == ["b"]


def test_gateway_with_the_newest_data_does_not_wait_at_boot() -> None:
    world = form_cluster()
    world.power_off("b")
    run_with_follower(world, 2)
    world.power_off("a")
    world.run(1)
    world.start("a")
    world.run(HOLD_S + 1)
    assert active(world) == ["a"]
    assert "data_stale" not in list_event_kinds(world, "a")


def test_gateway_that_wrote_last_becomes_active_after_both_lost_power() -> None:
    world = form_cluster()
    world.power_off("b")
    run_with_follower(world, 2)
    world.power_off("a")
    # B has the greater node id, so it would win if both had the same data.
    for name in ("a", "b"):
        world.machines[name].terms.clear()
        world.start(name)
    for port in ("sync0", "backup0"):
        for name in ("a", "b"):
            world.set_carrier(name, port, True)
    world.run(HOLD_S + 2)
    assert active(world) == ["a"], world.log


def test_takeover_in_a_running_cluster_has_no_stale_data_wait() -> None:
    world = form_cluster()
    world.power_off("a")
    world.run(0.5)
    assert active(world) == ["b"]


def test_gateway_that_took_over_counts_as_the_last_writer() -> None:
    world = form_cluster()
    world.power_off("a")
    world.run(2)
    world.power_off("b")
    world.run(1)
    world.start("b")
    world.run(HOLD_S + 1)
    assert active(world) == ["b"]


@pytest.mark.parametrize("first", ["a", "b"])
def test_no_stale_data_wait_without_a_shared_database(first: str) -> None:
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
