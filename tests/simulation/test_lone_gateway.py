"""A gateway without a spare keeps its addresses while its agent is away, and its lease is short again beside one."""

import pytest

from flask_hsmx_cluster.core.decision.lease_length import LONE_AFTER_LEASES
from flask_hsmx_cluster.core.decision.model import MAX_RESTART_S, ArbiterUse, grace_s

from . import operators
from .arbiter import ArbiterWorld
from .faults import Fault
from .restarts import RestartableWorld, form_cluster
from .world import World, active

ENDS = {
    "reload": lambda world: world.request_restart("a"),
    "stop": lambda world: operators.stop_agent(world, Fault(0, "agent_stop", "a")),
    "crash": lambda world: world.kill("a"),
}


def leave_alone(world: World) -> None:
    world.power_off("b")
    world.run(LONE_AFTER_LEASES * world.timing.lease_s + 1)
    world.reset_measurements()


@pytest.fixture
def lone() -> RestartableWorld:
    world = form_cluster(data=True, services=True)
    leave_alone(world)
    return world


@pytest.mark.parametrize("how", ENDS)
def test_guests_stay_online_through_restarts_in_a_row(lone: RestartableWorld, how: str) -> None:
    for _ in range(3):
        ENDS[how](lone)
        lone.run(12)
        assert lone.machines["a"].runtime is None
        lone.start("a", machine_boot=False)
        lone.run(1)
    assert (lone.none_longest, len(lone.terms), active(lone)) == (0, 1, ["a"]), lone.log


def test_guests_stay_online_while_the_agent_hangs(lone: RestartableWorld) -> None:
    lone.freeze("a")
    lone.run(20)
    lone.thaw("a")
    lone.run(5)
    assert (lone.none_longest, len(lone.terms), active(lone)) == (0, 1, ["a"]), lone.log


@pytest.mark.parametrize("how", ENDS)
def test_writes_end_with_an_ordinary_lease(lone: RestartableWorld, how: str) -> None:
    database = lone.machines["a"].database
    assert database.takes_writes()
    ENDS[how](lone)
    lone.run(lone.timing.lease_s + 0.1)
    assert not database.takes_writes()


def test_agent_that_keeps_crashing_does_not_prolong_the_lease(lone: RestartableWorld) -> None:
    for _ in range(25):
        lone.kill("a")
        lone.run(1)
        lone.start("a", machine_boot=False)
        lone.run(2)
    assert lone.machines["a"].leased_for_s == lone.timing.lease_s


@pytest.mark.parametrize("how", ENDS)
def test_spare_that_returns_waits_for_the_lease_of_an_agent_that_never_starts(lone: RestartableWorld, how: str) -> None:
    ENDS[how](lone)
    lone.run(5)
    lone.power_on("b")
    lone.run(MAX_RESTART_S + grace_s(MAX_RESTART_S))
    assert (lone.holders(), lone.both) == (["b"], 0), lone.log


def test_first_heartbeat_of_the_spare_shortens_the_lease(lone: RestartableWorld) -> None:
    lone.power_on("b")
    core, since = lone.core("a"), lone.now
    while core.peer_lost and lone.now < since + 1:  # a new agent is believed once it has answered a challenge
        lone.run(0.001)
    assert lone.machines["a"].leased_for_s == lone.timing.lease_s


def test_silence_that_the_agent_has_slept_through_does_not_count() -> None:
    world = form_cluster()
    world.power_off("b")
    world.freeze("a")
    world.run(20)
    world.thaw("a")
    world.run(4)
    assert (world.holders(), world.machines["a"].leased_for_s) == (["a"], world.timing.lease_s)


@pytest.mark.parametrize("use", [ArbiterUse.ASKED, ArbiterUse.REQUIRED])
def test_lease_stays_short_with_an_arbiter(use: ArbiterUse) -> None:
    world = ArbiterWorld(use)
    world.form()
    leave_alone(world)
    assert (world.holders(), world.machines["a"].leased_for_s) == (["a"], world.timing.lease_s)
