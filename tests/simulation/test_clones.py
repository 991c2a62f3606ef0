"""A clone with a gateway's identity blocks claims, but not the active gateway (hard case ``clones``)."""

from flask_hsmx_cluster.core.decision import events
from flask_hsmx_cluster.core.decision.core import CLONE_TIMEOUT_S
from flask_hsmx_cluster.core.decision.model import HandoverReason

from .scenarios import hear_clone
from .world import World, active


def test_gateway_does_not_take_over_until_its_clone_is_gone(world: World) -> None:
    hear_clone(world, "b", 1)
    world.power_off("a")
    hear_clone(world, "b", 20)
    assert not world.holders(), "a clone may claim as well: two machines with one identity on one address"
    world.run(CLONE_TIMEOUT_S + 1.5)
    assert world.holders() == ["b"], world.log


def test_clone_first_heard_during_a_probe_round_blocks_the_claim(world: World) -> None:
    world.power_off("a")
    world.run(0.02)
    assert not world.holders()
    hear_clone(world, "b", 3)
    assert not world.holders(), world.log


def test_live_clone_blocks_a_takeover_even_after_the_peers_lease_has_expired(world: World) -> None:
    world.kill("a")
    hear_clone(world, "b", 8)
    assert not world.holders(), "the kernel of a has dropped the address, and nobody may take it"
    world.run(CLONE_TIMEOUT_S + 1.5)
    assert world.holders() == ["b"], world.log


def test_live_clone_keeps_a_gateway_passive_after_its_startup_delay() -> None:
    world = World(seed=3)
    world.start("a")
    hear_clone(world, "a", world.timing.boot_hold_s + 8)
    assert not world.holders()
    world.run(CLONE_TIMEOUT_S + 1.5)
    assert world.holders() == ["a"], world.log


def test_cloned_gateway_loses_the_tie_break() -> None:
    """Of two passive gateways, the one without a clone claims first, whatever its node id."""
    for name in "ab":
        world = World(seed=4)
        world.start("a")
        world.start("b")
        hear_clone(world, name, world.timing.boot_hold_s + 5)
        assert active(world) == [world.other(name).name], world.log


def test_active_gateway_stays_active_despite_a_clone(world: World) -> None:
    hear_clone(world, "a", 10)
    assert active(world) == ["a"]
    assert world.none_longest == 0
    assert [note.kind for note in world.machines["a"].notes].count("clone_alive") == 1


def test_the_role_is_not_handed_to_a_gateway_that_has_a_clone(world: World) -> None:
    hear_clone(world, "b", 0.4)
    world._send_event(world.machines["a"], events.FailoverRequested(HandoverReason.REQUEST))
    world.run(1)
    assert active(world) == ["a"], world.log
    assert not world.machines["a"].handovers[-1].ok, world.log
