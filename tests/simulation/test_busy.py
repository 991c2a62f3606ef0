"""A busy gateway keeps the fast takeover. Its agent waits for a processor, but its kernel answers probes."""

from dataclasses import replace

import pytest

from flask_hsmx_cluster.core.decision.bounds import Fault, Site, bound
from flask_hsmx_cluster.core.decision.model import MessageType, Phase
from flask_hsmx_cluster.core.decision.passive import MAX_LAST_PROBE_TIMEOUT_S

from .world import ADDRESS, CARRIER_TOLD_S, DIRECT_PORTS, TIMING, World, active

DIRECT_S = bound(Fault.POWER_OFF_DIRECT, Site(TIMING)).none_s
SWITCHED_S = bound(Fault.POWER_OFF, Site(TIMING)).none_s


def remember_long_pause(world: World) -> None:
    stalls = world.machines["b"].core.stalls
    stalls.longest_s = 1.5
    stalls.at = world.now


def assert_takeover_within(world: World, seconds: float) -> None:
    world.run(3)
    assert world.holders() == ["b"], world.log
    assert world.none_longest <= seconds, world.log
    assert world.both == 0, world.log


@pytest.mark.parametrize("busy_s", [0.15, 0.3, 0.9, 1.3])
def test_gateway_that_was_busy_keeps_its_role_and_the_fast_takeover(world: World, busy_s: float) -> None:
    for _ in range(5):
        world.keep_busy("a", busy_s)
        world.run(0.53)
    assert active(world) == ["a"], world.log
    world.power_off("a", switched=True)
    assert_takeover_within(world, SWITCHED_S + MAX_LAST_PROBE_TIMEOUT_S)  # its late answers count as round trips


def test_busy_gateway_is_not_taken_for_paused_if_it_answers_on_one_of_two_ports(world: World) -> None:
    core = world.machines["b"].core
    core.replan(replace(core.plan, ports=("lan0", "lan1"), addresses=(ADDRESS, "10.0.1.100")), core.now)
    core.ports["lan1"].carrier = True  # no answer ever arrives there
    world.keep_busy("a", 0.9)
    world.run(0.5)
    assert core.stalls.required_silence_before_takeover_s() == 0, world.log


@pytest.mark.parametrize("busy_s", [0.05, 0.14, 0.2, 0.7, 1.2])
def test_power_loss_of_a_busy_gateway_is_seen_at_once_on_a_direct_cable(world: World, busy_s: float) -> None:
    world.freeze("a")
    world.run(busy_s)
    world.power_off("a")
    assert_takeover_within(world, DIRECT_S)


def test_power_loss_during_the_probes_of_a_busy_gateway_causes_no_wait_for_its_lease(world: World) -> None:
    passive = world.machines["b"].core.passive
    world.freeze("a")
    while passive.probing is None or passive.probing.sent < 2:
        world.run(0.001)
    world.power_off("a", switched=True)
    assert_takeover_within(world, SWITCHED_S)


def test_busy_gateway_keeps_its_role_when_the_direct_cables_are_pulled(world: World) -> None:
    world.freeze("a")
    world.run(0.3)
    for port in DIRECT_PORTS:
        world.set_carrier("b", port, False)
    world.run(0.5)
    assert world.machines["b"].core.phase is Phase.HOLDING, world.log
    world.thaw("a")
    world.run(3)
    assert active(world) == ["a"], world.log
    assert world.both == 0, world.log


def test_pulled_cables_do_not_end_the_wait_for_a_lease_if_the_address_was_silent_before(world: World) -> None:
    world.freeze("a")
    world.run(0.2)
    world.isolated = True
    world.run(1.05)
    for port in DIRECT_PORTS:
        world.set_carrier("b", port, False)
    world.run(0.1)
    assert world.holders() == ["a"], world.log


def test_lost_carrier_ends_the_wait_for_a_machine_that_may_be_paused(world: World) -> None:
    remember_long_pause(world)
    world.freeze("a")
    world.isolated = True
    world.run(0.3)
    assert world.machines["b"].core.phase is Phase.SUSPECTING, world.log
    world.power_off("a")
    assert_takeover_within(world, DIRECT_S)


def test_heartbeat_read_after_the_lost_carrier_does_not_bring_back_the_wait_for_a_paused_machine(world: World) -> None:
    remember_long_pause(world)
    for wire in world.wires.values():
        wire.late_s = 2 * CARRIER_TOLD_S
    a = world.machines["a"]
    a.runtime.core.send(MessageType.BEAT)
    a.turn()
    world.power_off("a")
    assert_takeover_within(world, SWITCHED_S)
    assert world.none_longest > DIRECT_S, "the heartbeat must have ended the first probe round"


def test_paused_machine_keeps_its_protection_although_its_kernel_answers_before_its_agent(world: World) -> None:
    stalls = world.machines["b"].core.stalls
    stalls.longest_s = 0.6
    stalls.at = world.now
    for seconds in (0.62, 0.75, 0.9):  # each pause lengthens the allowance enough for the next one
        world.pause("a", seconds)
        world.run(1)
    assert world.machines["b"].terms == [], world.log


def test_paused_machine_keeps_its_protection_long_after_the_direct_cables_were_pulled(world: World) -> None:
    remember_long_pause(world)
    for port in DIRECT_PORTS:
        world.set_carrier("b", port, False)
    world.run(1)
    world.pause("a", 1.0)
    world.run(1)
    assert active(world) == ["a"], world.log
    assert world.both == 0, world.log
