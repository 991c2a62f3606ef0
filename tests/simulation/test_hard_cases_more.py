"""Hard cases that no other module has: see :mod:`tests.simulation.hard_cases`."""

import pytest

from flask_hsmx_cluster.core.decision import events
from flask_hsmx_cluster.core.decision.core import Core
from flask_hsmx_cluster.core.decision.model import Cause, CauseKind, Phase
from flask_hsmx_cluster.core.heartbeat.runtime import REFERENCE_TIMEOUT_S

from .scenarios import drop_inbound_lan_frames
from .world import ADDRESS, ALL_PATHS, World, active


def get_core(world: World, name: str) -> Core:
    core = world.machines[name].core
    assert core is not None
    return core


def get_phase(world: World, name: str) -> Phase:
    return get_core(world, name).phase


def make_peer_arp_reply(world: World, name: str) -> events.AddressSeen:
    """Return the frame that a gateway receives when the peer answers for the virtual IP."""
    return events.AddressSeen("lan0", get_core(world, name).peer_mac("lan0"), ADDRESS)


def lose_one_answer(world: World, name: str) -> None:
    """Run until a gateway sends its next probe, and drop that probe."""
    probe_times = world.machines[name].asked
    before = len(probe_times)
    world.loss = 1.0
    for _ in range(1000):
        if len(probe_times) > before:
            break
        world.run(0.001)
    world.loss = 0.0


def test_port_that_sends_but_does_not_receive_is_detected(world: World) -> None:
    """The active gateway's heartbeats still arrive on that port, so more probes must go unanswered.

    That holds if no host answers a question. Otherwise the passive gateway gets its trial sooner.
    """
    world.lan.ignores_questions = True
    drop_inbound_lan_frames(world)
    world.run(5)
    assert active(world) == ["a"], "a few lost answers are no dead network"
    world.run(7)
    assert active(world) == ["b"], world.log
    assert world.both == 0, world.log


def test_silence_on_a_port_that_briefly_lost_carrier_does_not_prove_the_lease_ended() -> None:
    """Its carrier is back, and the switch passes nothing yet (spanning tree): silence since then is no proof."""
    for seed in range(12):  # kernels end leases more or less late
        world = World(seed)
        world.form()
        world.reset_measurements()
        world.kill("a")
        world.run(0.3)
        assert get_phase(world, "b") is Phase.HOLDING
        world.lan_up["b"] = False
        world.set_carrier("b", "lan0", False)
        world.run(0.4)
        world.set_carrier("b", "lan0", True)
        world.run(world.machines["a"].leased_at + world.timing.lease_s - world.now + 0.03)
        world.lan_up["b"] = True
        world.run(2)
        assert active(world) == ["b"], world.log
        assert world.both == 0, world.log


@pytest.mark.parametrize("lasts", [11.3, 20])
def test_reference_address_unreachable_from_both_gateways_causes_no_failover(lasts: float) -> None:
    """The gateways notice the failure, and later the recovery, up to a second apart."""
    for part in range(10):
        world = World(seed=part)
        world.references = True
        world.form()
        world.run(part / 10)
        world.lan.answered = set()
        world.run(lasts)
        world.lan.answered = {"a", "b"}
        world.run(10)
        assert len(world.terms) == 1, world.log


@pytest.mark.parametrize("gate", ["maintenance", "reference"])
def test_takeover_blocker_expires_after_three_leases(gate: str) -> None:
    world = World(seed=1)
    world.references = gate == "reference"
    world.form()
    if gate == "maintenance":
        world._send_event(world.machines["b"], events.MaintenanceSet(True))
    else:
        world.lan.answered = {"a"}
        world.run(REFERENCE_TIMEOUT_S + 2)
        assert Cause(CauseKind.NO_REFERENCE) in get_core(world, "b").health.present()
    world.power_off("a")
    world.run(3 * world.timing.lease_s - 0.1)
    assert get_phase(world, "b") is Phase.WAITING, world.log
    assert not active(world), world.log
    world.run(1.5)
    assert active(world) == ["b"], world.log


def test_each_pulled_cable_moves_the_role_at_once(world: World) -> None:
    """The cable of the active gateway is pulled every 8 s, for 5 s."""
    moves = len(world.terms)
    for _ in range(10):
        name = active(world)[0]
        world.set_carrier(name, "lan0", False)
        world.run(5)
        world.set_carrier(name, "lan0", True)
        world.run(3)
    assert len(world.terms) - moves == 10, world.log
    assert world.none_longest < 0.06, world.log
    assert world.both == 0


def test_repeatedly_rebooting_gateway_causes_no_further_failover(world: World) -> None:
    world.power_off("a")
    world.run(1)
    for _ in range(5):
        world.power_on("a")
        world.run(7)
        world.power_off("a")
        world.run(1)
    assert active(world) == ["b"], world.log
    assert world.terms[-1].counter == 2, world.log
    assert world.both == 0


def test_expired_lease_is_never_renewed_even_without_peer_contact(world: World) -> None:
    """Hard case ``stalls``: only the clock tells this agent that it was stalled."""
    world.cut = ALL_PATHS
    world.isolated = True
    world.freeze("a")
    world.run(world.timing.lease_s + 1.1)  # the kernel may end the lease 1.1 s late
    holders: list[str] = []
    world.watchers.append(lambda: holders.extend(world.holders()))
    world.thaw("a")
    world.run(0.05)
    assert "a" not in holders, world.log
    assert world.holders() == active(world) == ["b"], world.log


def test_stray_shared_address_on_the_passive_gateway_is_removed(world: World) -> None:
    world.isolated = True  # the active gateway cannot see the stray address
    world.machines["b"].lease_address(ADDRESS, 1000)
    world.run(1.5)
    assert world.holders() == ["a"], world.log
