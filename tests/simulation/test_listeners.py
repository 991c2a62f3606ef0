"""Takeovers while the peer is still in its start-up delay."""

import pytest

from .world import World, active


def test_takeover_does_not_wait_for_a_quickly_rebooted_peer(world: World) -> None:
    """A container reboots within one slow heartbeat. It holds no address, and is in its start-up delay."""
    world.power_off("a", switched=True)
    world.run(0.05)
    world.power_on("a")
    world.run(1)
    assert world.holders() == ["b"], world.log
    assert active(world) == ["b"], world.log
    assert world.none_longest < 0.05 + 3 * world.timing.interval_s + 0.1, world.log
    assert world.both == 0, world.log


def test_takeover_waits_for_a_starting_peer_whose_kernel_still_answers(
    world: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The peer's agent restarted without a term to resume, but its kernel still holds the address."""
    machine = world.machines["a"]
    machine.term_memory.forget()
    monkeypatch.setattr(machine, "drop_address", lambda: None)
    world.kill("a")
    world.run(0.02)
    machine.start_agent()
    world.run(0.8)
    assert active(world) == [], world.log
    assert world.holders() == ["a"], world.log
    world.run(5)
    assert len(active(world)) == 1, world.log
    assert world.both == 0, world.log


@pytest.mark.parametrize("later_s", [0.3, 1.0, 2.4])
def test_wait_for_a_starting_peer_ends_with_its_startup_delay(later_s: float) -> None:
    """On a quiet network silence proves nothing, so the gateway waits for the starting peer."""
    world = World(seed=3, strangers=False)
    world.form()
    for name in "ab":
        world.power_off(name)
    world.set_carrier("b", "lan0", False)
    world.power_on("a")
    world.run(later_s)
    world.power_on("b")
    world.run(world.timing.boot_hold_s - 0.1)
    assert active(world) == [], world.log
    world.run(0.1 + 4 * world.timing.interval_s)
    assert active(world) == ["a"], world.log


def test_takeover_waits_for_a_starting_peer_with_newer_data() -> None:
    world = World(seed=1, data=True)
    world.form()
    follower = world.machines["b"].core
    assert follower is not None
    assert active(world) == ["a"]
    world.power_off("a", switched=True)
    follower.newest.behind = True
    world.run(0.05)
    world.power_on("a")
    world.run(1)
    assert active(world) == [], world.log
    world.run(world.timing.boot_hold_s + 2)
    assert active(world) == ["a"], world.log
