"""The active gateway's machine is paused while guests buy, as for a snapshot."""

import pytest

from flask_hsmx_cluster.core.decision.model import Timing
from tests.support.repeats import make_seed_params

from .restarts import RestartableWorld
from .shop import plug_data_links
from .world import ALL_PATHS, World, active

TIMINGS = {"10ms": Timing(interval_s=0.01), "100ms": Timing(), "1s": Timing(interval_s=1.0, lease_s=4.0)}


def form(seed: int = 1, timing: Timing = TIMINGS["100ms"]) -> RestartableWorld:
    world = RestartableWorld(seed, timing, data=True, replicates=True)
    world.form()
    world.run(world.dice.uniform(2, 3) * timing.pace_s)
    assert world.core("a").commit_mode.is_peer_in_sync()
    return world


def sell(world: World) -> None:
    """Sell at each gateway that guests reach, a hundred times a second."""
    world.at(0.01, sell, world)
    for name in world.serving():
        world.replication.write(world.machines[name], 0)


def pause(world: World, seconds: float, drops_frames: bool) -> None:
    """Pause A while a commit is under way."""
    world.replication.write(world.machines["a"], 0)
    world.cut = ALL_PATHS if drops_frames else set()
    world.machines["a"].pause()
    world.run(seconds)
    world.cut = set()
    world.machines["a"].resume()


def list_missing_writes(world: World) -> set[int]:
    (name,) = active(world)
    return world.replication.acknowledged.keys() - world.machines[name].database.rows


@pytest.mark.parametrize("drops_frames", [True, False])
@pytest.mark.parametrize("broadcasts", [True, False])
@pytest.mark.parametrize("heartbeats", TIMINGS)
@pytest.mark.parametrize("seed", make_seed_params(1, range(20)))
def test_pause_of_any_length_loses_no_confirmed_write(
    seed: int, heartbeats: str, broadcasts: bool, drops_frames: bool
) -> None:
    timing = TIMINGS[heartbeats]
    shortest_s = timing.suspect_s + 0.04
    for least_s, most_s in (shortest_s / 2, 2 * shortest_s), (shortest_s, timing.late_s), (1.0, 1.5 * timing.lease_s):
        world = form(seed, timing)
        world.strangers = broadcasts
        sell(world)
        pause(world, world.dice.uniform(least_s, most_s), drops_frames)
        world.run(3)
        assert not list_missing_writes(world), world.log


def test_two_pauses_in_a_row_lose_no_confirmed_write() -> None:
    """The second begins before the peer's answer arrives."""
    world = form()
    sell(world)
    pause(world, 0.2, drops_frames=True)
    pause(world, 0.9, drops_frames=True)
    world.run(3)
    assert not list_missing_writes(world), world.log


def test_degraded_gateway_keeps_its_writes_through_a_pause() -> None:
    world = form()
    sell(world)
    plug_data_links(world, False)
    world.run(3)
    world.strangers = False
    pause(world, 0.6, drops_frames=True)
    world.run(3)
    assert active(world) == ["a"], world.log
    assert not list_missing_writes(world), world.log


@pytest.mark.parametrize(
    "dead, stall_s", [*(("machine", each) for each in (0.05, 0.15, 0.5, 0.9)), ("database", 0.15), ("database", 0.3)]
)
def test_stalls_beside_a_dead_spare_hold_no_commit_for_two_seconds(dead: str, stall_s: float) -> None:
    world = form()
    machine, began = world.machines["a"], world.now
    if dead == "machine":
        world.power_off("b", switched=True)
    else:
        world.machines["b"].database.silent = True
    world.replication.write(machine, 0)
    while machine.database.waiting and world.now < began + 2:
        world.keep_busy("a", stall_s)
        world.run(0.02)
    assert not machine.database.waiting, world.log
    assert world.now < began + 2


def test_stalled_gateway_does_not_give_way_to_a_peer_that_hears_nothing() -> None:
    world = form()
    world.strangers = False
    world.cut = {f"{path}:a" for path in ALL_PATHS}
    world.lan.deaf.add("b")
    world.keep_busy("a", 0.14)
    world.run(3)
    assert active(world) == ["a", "b"], world.log
