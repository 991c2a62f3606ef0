"""Heartbeats every 10 ms reveal a dead machine sooner. A busy agent has as much time as at the default 100 ms."""

from collections.abc import Callable

import pytest

from flask_hsmx_cluster.core.decision import events
from flask_hsmx_cluster.core.decision.model import ArbiterUse, MessageType, Timing

from .arbiter import ArbiterWorld
from .world import DIRECT_PORTS, World, active

QUICK = Timing(interval_s=0.01)
#: A stall of this length ends before the agent counts as absent.
HARMLESS_S = Timing().absent_s - 0.02


def settle(world: World) -> World:
    world.form()
    world.run(world.dice.random() / 2)
    world.reset_measurements()
    world.log.clear()
    return world


def run_until(world: World, condition: Callable[[], object]) -> None:
    for _ in range(5000):
        if condition():
            return
        world.run(0.0002)
    raise AssertionError(world.log)


def check_replaced_within_three_heartbeats_and_a_half(world: World) -> None:
    """That counts from the dead machine's last frame, if one was still on its way."""
    died_at = world.now
    run_until(world, lambda: world.holders() == ["b"])
    core = world.machines["b"].core
    assert core.since - max(died_at, core.stalls.alive_at) <= 0.035, world.log


@pytest.mark.parametrize("switched", [True, False])
@pytest.mark.parametrize("seed", range(3))
def test_dead_machine_is_replaced_within_three_heartbeats_and_a_half(seed: int, switched: bool) -> None:
    world = settle(World(seed, QUICK))
    world.power_off("a", switched)
    check_replaced_within_three_heartbeats_and_a_half(world)


@pytest.mark.parametrize("busy_s", [0.0, 0.02, 0.06])
def test_machine_that_dies_while_its_agent_is_busy_is_replaced_as_soon(busy_s: float) -> None:
    world = settle(World(1, QUICK))
    world.freeze("a")
    world.run(busy_s)
    world.power_off("a", switched=True)
    check_replaced_within_three_heartbeats_and_a_half(world)


@pytest.mark.parametrize("use", ArbiterUse)
@pytest.mark.parametrize("name", "ab")
def test_short_stalls_of_an_agent_leave_no_event_and_no_loss(name: str, use: ArbiterUse) -> None:
    world = settle(ArbiterWorld(use, 1, QUICK) if use else World(1, QUICK))
    for step in range(1, 21):
        world.keep_busy(name, HARMLESS_S * step / 20)
        world.run(0.05)
        for machine in world.machines.values():
            assert all(path.loss_percent(QUICK.interval_s) < 5 for path in machine.core.paths.values())
    assert active(world) == ["a"]
    assert world.log == []


def test_lossy_link_is_still_noticed() -> None:
    world = settle(World(1, QUICK))
    world.wires["sync", "a"].loss = 0.3
    world.run(3)
    assert 10 < world.machines["b"].core.paths["sync"].loss_percent(QUICK.interval_s) < 50


@pytest.mark.parametrize("use", ArbiterUse)
@pytest.mark.parametrize("name, busy_s", [("a", 0.3), ("a", 0.9), ("b", 1.2)])
def test_stall_within_the_lease_moves_nothing(name: str, busy_s: float, use: ArbiterUse) -> None:
    world = settle(ArbiterWorld(use, 2, QUICK) if use else World(2, QUICK))
    world.keep_busy(name, busy_s)
    world.run(1)
    assert (world.holders(), world.none_longest, world.both) == (["a"], 0, 0), world.log


def test_frozen_agent_keeps_its_role_until_its_lease_has_ended() -> None:
    world = settle(World(3, QUICK))
    lease_until = world.machines["a"].lease_until
    world.freeze("a")
    world.run(lease_until - world.now)
    assert active(world) == ["a"], world.log
    world.run(2)
    assert (world.holders(), world.both) == (["b"], 0), world.log


def test_busy_gateway_is_not_even_suspected_when_the_direct_cables_are_pulled() -> None:
    world = settle(World(1, QUICK))
    world.freeze("a")
    for port in DIRECT_PORTS:
        world.set_carrier("b", port, False)
    world.run(HARMLESS_S)
    assert world.log == []


def test_new_active_gateway_may_stall_before_it_has_the_addresses() -> None:
    world = settle(World(1, QUICK, services=True))
    world.fail_over("a")
    run_until(world, world.machines["b"].core.is_active)
    world.keep_busy("b", HARMLESS_S)
    world.run(1)
    assert (active(world), len(world.terms), world.both) == (["b"], 2, 0), world.log


def test_gateway_that_stalls_after_its_release_is_not_taken_for_dead() -> None:
    world = settle(World(1, QUICK))
    a = world.machines["a"]
    world.fail_over("a")
    run_until(world, lambda: world.machines["b"].core.passive.ready_until > world.now)
    a.drop_address()
    world.freeze("a")
    world.run(HARMLESS_S)
    assert not world.machines["b"].core.is_active(), world.log


def test_busy_agent_costs_fewer_probes_than_heartbeats() -> None:
    world = settle(World(1, QUICK))
    probes: list[events.Effect] = []
    world.observers.append(
        lambda _, effect: probes.append(effect) if effect == events.Send(MessageType.PROBE) else None
    )
    world.keep_busy("a", HARMLESS_S)
    assert 0 < len(probes) < HARMLESS_S / QUICK.interval_s


@pytest.mark.parametrize("carriers", [True, False])
def test_isolated_active_gateway_still_asks_the_arbiter_first(carriers: bool) -> None:
    world = settle(ArbiterWorld(ArbiterUse.ASKED, 1, QUICK))
    world.isolate(carriers)
    world.run(2)
    assert (active(world), world.both) == (["a"], 0), world.log
