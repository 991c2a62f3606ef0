"""Probe rates: ARP inspection disables a port at 15 packets a second (hard case ``announcements``)."""

import pytest

from flask_hsmx_cluster.core.decision.model import Phase, Timing
from tests.support.repeats import make_seed_params

from .scenarios import hear_clone, max_per_second
from .world import World, active


@pytest.mark.parametrize("probes", [2, 5, 10])
def test_waiting_gateway_probes_below_the_arp_rate_limit(probes: int) -> None:
    """ARP inspection disables a switch port at 15 packets a second. Two addresses need two per probe."""
    world = World(seed=2, timing=Timing(round_probes=probes))
    world.form()
    machine = world.machines["b"]
    assert machine.core is not None
    hear_clone(world, "b", 1)
    world.power_off("a")
    hear_clone(world, "b", 1)
    machine.asked.clear()
    hear_clone(world, "b", 20)  # otherwise the gateway would stop waiting after three leases
    assert machine.core.phase is Phase.WAITING, world.log
    assert 60 <= len(machine.asked) <= 105
    assert max_per_second(machine.asked) <= max(5, probes)


@pytest.mark.parametrize("seed", make_seed_params(5, range(20)))
def test_waiting_gateway_probes_rarely_except_around_the_lease_end(seed: int) -> None:
    world = World(seed, timing=Timing(lease_s=5))
    world.form()
    world.run(0.023 * seed)
    machine = world.machines["b"]
    machine.asked.clear()
    world.kill("a")
    killed = world.now
    world.run(world.timing.lease_s + 1.3)
    assert active(world) == ["b"]
    assert max_per_second([at for at in machine.asked if killed + 1 < at < killed + 3]) <= 3
    assert max_per_second(machine.asked) <= 22, "what the guide to the network code says"


def test_probes_stay_rare_during_the_longer_takeover_delay_after_a_peer_stall(world: World) -> None:
    core = world.machines["b"].core
    assert core is not None
    core.stalls.longest_s = 1.5
    core.stalls.at = world.now
    world.machines["b"].asked.clear()
    began = world.now
    world.power_off("a", switched=True)
    world.run(1.6)
    assert not active(world)
    assert max_per_second([at for at in world.machines["b"].asked if at > began + 0.3]) <= 6
    world.run(0.5)
    assert active(world) == ["b"], world.log
