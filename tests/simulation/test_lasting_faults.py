"""Permanent faults: guests are served without an operator as long as one gateway is healthy."""

import random
from dataclasses import replace

import pytest

from flask_hsmx_cluster.core.decision.health import MIN_FAILOVER_INTERVAL_S
from flask_hsmx_cluster.core.decision.model import NEVER, Timing
from tests.support.repeats import SEED_SHIFT, make_seed_params

from .faults import KINDS, NEEDS_ARBITER, NEEDS_DATA, NEEDS_SERVICES, Fault, inject, settle_s
from .restarts import form_cluster
from .scenarios import DEAD_LAN_S
from .world import World, active

#: The faults that can be permanent on one gateway while its peer is healthy.
LASTING = [
    "lan_dead",
    "native_vlan_dead",
    "wrong_vlan",
    "lan_deaf",
    "lan_cable",
    "power_off",
    "kill",
    "freeze",
    "pause",
    "kernel_refuses",
    "own_address_lost",
]
#: The faults that also affect the peer permanently, or that an operator chooses.
LEFT_OUT = {"leave_and_join", "boot_both", "take_over"}


@pytest.mark.parametrize("seed", make_seed_params(10, range(80)))
def test_peer_serves_after_short_faults_and_a_permanent_one(seed: int) -> None:
    dice = random.Random(f"lasting {seed + SEED_SHIFT}")
    data = dice.random() < 0.5
    services = dice.random() < 0.3
    world = World(seed, replace(Timing(), stale_wait_s=10.0), data=data, services=services, replicates=data)
    lasts = dice.choice(LASTING)
    world.references = dice.random() < 0.5
    world.lan.enable_trunk()
    world.form()
    world.run(dice.uniform(1, 30))
    missing = {*LEFT_OUT, *NEEDS_ARBITER, *(() if data else NEEDS_DATA), *(() if services else NEEDS_SERVICES)}
    names = [name for name in KINDS if name not in missing]
    weights = [KINDS[name].weight for name in names]
    end = 0.0
    for name in dice.choices(names, weights, k=dice.randrange(4)):
        fault = Fault(dice.uniform(0, 12), name, dice.choice("ab"), **KINDS[name].draw(dice))
        world.at(fault.at, inject, world, fault)
        end = max(end, fault.at + fault.lasts)
    stays = Fault(dice.uniform(0, 14), lasts, dice.choice("ab"), NEVER)
    world.at(stays.at, KINDS[stays.kind].begin, world, stays)
    # After two health failovers, the damping delay is doubled.
    world.run(max(end, stays.at) + settle_s(world.timing, data) + 2 * MIN_FAILOVER_INTERVAL_S)
    assert world.serving(), f"{stays}: {world.log[-20:]}"


@pytest.mark.parametrize("restarted", [False, True])
def test_passive_gateway_in_another_vlan_causes_no_failover(restarted: bool) -> None:
    """It hears others, and never the virtual IP; the active one has never heard it on that port, or has forgotten."""
    world = World(1)
    world.start("a", claim=True)
    world.run(20)
    world.lan.move_to_other_vlan(world.machines["b"])
    world.start("b")
    for port in ("sync0", "backup0"):
        world.set_carrier("a", port, True)
    world.run(30)
    if restarted:
        world.kill("a")
        world.run(0.5)
        world.start("a", machine_boot=False)
    world.run(300)
    assert active(world) == ["a"], world.log
    assert len(world.terms) == 1, world.log


@pytest.mark.parametrize("met_s", [0.4, 5])
def test_passive_gateway_in_another_vlan_causes_no_failover_soon_after_pairing(met_s: float) -> None:
    """The gateways have had little time to learn their neighbours."""
    world = World(1)
    world.start("a", claim=True)
    world.run(60)
    world.start("b")
    for port in ("sync0", "backup0"):
        world.set_carrier("a", port, True)
    world.run(met_s)
    world.lan.move_to_other_vlan(world.machines["b"])
    world.run(300)
    assert active(world) == ["a"], world.log
    assert len(world.terms) == 1, world.log


def test_active_gateway_in_another_vlan_fails_over() -> None:
    """The active gateway hears other hosts, but neither its peer nor any known neighbour."""
    world = World(1)
    world.form()
    world.lan.move_to_other_vlan(world.machines["a"])
    world.run(DEAD_LAN_S)
    assert active(world) == ["b"], world.log
    assert world.serving() == ["b"], world.log
    for guest in world.lan.guests:  # guests leave, and others come
        world.run(300)
        guest.mac = b"\xde" + guest.mac[1:]
    for name in "ab":
        world.replan(name)
    world.run(300)
    assert active(world) == ["b"], world.log
    assert len(world.terms) == 2, world.log
    world.lan_up["a"] = True
    world.run(1)
    world.fail_over("b")
    world.run(1)
    assert active(world) == ["a"], world.log
    assert world.serving() == ["a"], world.log
    world.run(100)
    # This gateway has heard those hosts before, but never together with its peer.
    world.lan.move_to_other_vlan(world.machines["a"])
    world.run(DEAD_LAN_S)
    assert active(world) == ["b"], world.log
    assert world.serving() == ["b"], world.log


@pytest.mark.parametrize("off", [False, True])
def test_passive_gateway_in_another_vlan_causes_no_failover_when_all_guests_are_new(off: bool) -> None:
    """The passive gateway hears only hosts of another network.

    :param off: the passive gateway is off meanwhile, and boots in the other VLAN.
    """
    world = World(1)
    world.form()
    if off:
        world.power_off("b")
    else:
        world.lan.move_to_other_vlan(world.machines["b"])
    world.run(20)
    for guest in world.lan.guests:
        guest.mac = b"\xde" + guest.mac[1:]
    if off:
        world.lan.move_to_other_vlan(world.machines["b"])
        world.power_on("b")
    world.run(300)
    assert active(world) == ["a"], world.log
    assert len(world.terms) == 1, world.log


def test_active_gateway_that_starts_in_another_vlan_fails_its_reference_check() -> None:
    """The gateways have never heard each other on the guests' network, and each hears other hosts."""
    world = World(1)
    world.references = True
    world.lan.move_to_other_vlan(world.machines["a"])
    world.form()
    world.run(30)
    assert active(world) == ["b"], world.log
    assert world.serving() == ["b"], world.log
    world.run(300)
    assert active(world) == ["b"], world.log


@pytest.mark.parametrize("both_s", [5, 20, 40])
def test_failover_is_retried_after_the_network_was_dead_for_both(both_s: float) -> None:
    """The first failover does not help. Then only the formerly active gateway's port recovers."""
    world = World(1)
    world.form()
    world.lan_up.update(a=False, b=False)
    world.run(both_s)
    world.lan_up["a"] = True
    world.run(MIN_FAILOVER_INTERVAL_S + 5)
    assert active(world) == ["a"], world.log
    assert world.serving() == ["a"], world.log


def test_stalled_gateway_does_not_repeat_the_stale_data_wait() -> None:
    world = World(5, replace(Timing(), stale_wait_s=NEVER), data=True)
    world.form()
    world.power_off("b")
    world.run(2)
    world.power_on("b")
    world.run(60)
    world.freeze("b")
    world.run(1.1)
    world.power_off("a")
    world.run(0.1)
    world.thaw("b")
    world.run(5)
    assert active(world) == ["b"], world.log


def test_a_preferred_gateway_does_not_get_the_role_back_on_a_dead_port() -> None:
    world = World(3)
    world.preferred = "a"
    world.form()
    world.run(20)
    world.lan_up["a"] = False
    world.run(3)
    assert active(world) == ["b"]
    world.reset_measurements()
    world.run(200)
    assert active(world) == ["b"], world.log
    assert world.none_longest == 0, world.log


@pytest.mark.parametrize("lives_s", [0.7, 1.5])
def test_peer_does_not_wait_the_restart_time_for_an_agent_that_dies_after_restarting(lives_s: float) -> None:
    world = form_cluster()
    assert world.request_restart("a", 60)
    world.run(0.5)
    world.start("a", machine_boot=False)
    world.run(lives_s)
    world.reset_measurements()
    world.kill("a")
    world.run(world.timing.lease_s + 3)
    assert active(world) == ["b"], world.log
    assert world.none_longest < 0.2, world.log
