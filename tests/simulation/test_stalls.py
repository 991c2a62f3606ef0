"""Stalled machines and agents, and when the peer's silence counts as a failure."""

import pytest

from flask_hsmx_cluster.core.decision import events
from flask_hsmx_cluster.core.decision.model import HandoverReason

from .world import World, active


def test_peer_stall_lengthens_the_silence_required_before_a_takeover(world: World) -> None:
    """Hard case ``stalls``: a hypervisor's pause stops every clock and the kernel. The dead time grows to cover it."""
    world.pause("a", 0.1)
    world.run(2)
    assert active(world) == ["a"], "shorter than the usual dead time"
    world.pause("a", 0.3)
    world.run(3)
    assert world.both < 0.02, world.log
    assert len(active(world)) == 1, world.log
    core = world.machines["b"].core
    assert core is not None, world.log
    assert 0.25 < core.stalls.longest_s < 0.5, world.log
    if active(world) == ["b"]:
        world._send_event(world.machines["b"], events.FailoverRequested(HandoverReason.REQUEST))
        world.run(2)
    world.pause("a", 0.3)
    world.run(2)
    assert active(world) == ["a"], world.log


def test_second_stall_causes_no_failover(world: World) -> None:
    core = world.machines["b"].core
    assert core is not None
    core.stalls.longest_s = 0.4
    core.stalls.at = world.now
    world.pause("a", 0.4)
    world.run(2)
    assert active(world) == ["a"], world.log
    assert world.both == 0, world.log
    world.reset_measurements()
    world.power_off("a", switched=True)
    world.run(1)
    assert active(world) == ["b"], world.log
    assert world.none_longest < 0.75, world.log


def test_gateway_does_not_mistake_its_longer_takeover_wait_for_its_own_stall(world: World) -> None:
    """Regular probes that fell due during the longer dead time must not count as a late wake-up."""
    core = world.machines["b"].core
    assert core is not None
    core.stalls.longest_s = 1.6
    core.stalls.at = world.now
    world.set_carrier("b", "lan0", False)
    world.run(0.1)
    world.power_off("a", switched=True)
    world.run(3)
    assert "wait" in [note.kind for note in world.machines["b"].notes], world.log
    assert "late" not in [note.kind for note in world.machines["b"].notes], world.log


def test_probe_round_evaluated_late_is_repeated(world: World) -> None:
    """The port received nothing during the probes, and the agent stalled until it recovered."""
    core = world.machines["b"].core
    assert core is not None
    world.kill("a")
    world.lan.deaf.add("b")
    while core.passive.probing is None or core.passive.probing.sent < world.timing.round_probes:
        world.run(0.001)
    world.freeze("b")
    world.lan.deaf.discard("b")
    world.run(world.timing.late_s * 0.9)
    world.thaw("b")
    world.run(0.4)
    assert world.both == 0, world.log
    world.run(world.timing.lease_s + 1.3)  # the kernel may end the lease 1.1 s late
    assert world.holders() == ["b"], world.log


def test_takeover_needs_a_whole_lease_of_silence_while_the_peer_may_have_other_addresses(world: World) -> None:
    """The peer's settings changed, and its agent stalled before it could report that."""
    a = world.machines["a"]
    b = world.machines["b"]
    b.send_event(events.SettingsExpected())
    a.frozen = True
    world.settings["a"] = (1, "10.0.0.101")
    a.held = "10.0.0.101"
    world.run(world.timing.suspect_s + 0.5)
    assert active(world) == ["a"], world.log
    world.run(world.timing.lease_s)
    assert b.holds_address(), world.log
    assert not a.holds_address(b.held), world.log
    a.frozen = False


def test_takeover_delay_returns_to_normal_once_the_announced_settings_arrive(world: World) -> None:
    world.machines["b"].send_event(events.SettingsExpected())
    world.change("a", 1, "10.0.0.101")
    world.change("b", 1, "10.0.0.101")
    world.run(1)
    world.power_off("a", switched=True)
    world.run(0.3)
    assert active(world) == ["b"], world.log


def test_stalled_machine_reads_messages_before_running_timers(world: World) -> None:
    """Hard case ``stalls``: a due renewal must not overlook the messages that arrived during the stall."""
    effects: list[tuple[str, str]] = []
    world.observers.append(lambda machine, effect: effects.append((machine.name, type(effect).__name__)))
    world.machines["a"].pause()
    world.run(world.timing.late_s * 0.9)
    assert active(world) == ["a", "b"], world.log
    effects.clear()
    world.machines["a"].resume(0.0)
    world.run(0.3)
    mine = [name for who, name in effects if who == "a"]
    assert "Release" in mine, mine
    assert "Renew" not in mine[: mine.index("Release")], mine


@pytest.mark.parametrize("seed", range(4))
def test_only_one_gateway_steps_down_after_a_pause_of_just_over_a_second(seed: int) -> None:
    """The paused gateway reads in old heartbeats that its peer has served guests. The peer must still say so."""
    world = World(seed)
    world.form()
    world.run(world.dice.random() * 0.2)
    world.pause("a", 1.15)
    world.run(1)
    assert sum("Became passive" in line for line in world.log) == 1, world.log
