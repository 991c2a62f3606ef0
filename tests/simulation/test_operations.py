"""Maintenance, reference addresses, starved agents, and the resolution of a split-brain."""

import pytest

from flask_hsmx_cluster.core.decision import events
from flask_hsmx_cluster.core.decision.health import REFERENCE_GRACE_S
from flask_hsmx_cluster.core.decision.model import Cause, CauseKind, HandoverReason
from flask_hsmx_cluster.core.decision.passive import MAX_DELAY_LEASES
from flask_hsmx_cluster.core.heartbeat.runtime import REFERENCE_TIMEOUT_S

from .world import ALL_PATHS, World, active

REFERENCE = Cause(CauseKind.NO_REFERENCE)


@pytest.fixture
def world() -> World:
    world = World(seed=4)
    world.form()
    world.reset_measurements()
    return world


def block_references(world: World, *names: str) -> None:
    """Make the reference addresses unreachable for these gateways."""
    for name in names:
        world._send_event(world.machines[name], events.HealthReport(REFERENCE, True))
    world.at(0.5, block_references, world, *names)


# Maintenance ----------------------------------------------------------------------------------------------------


def test_maintenance_of_the_active_gateway_begins_with_a_confirmed_handover(world: World) -> None:
    world._send_event(world.machines["a"], events.FailoverRequested(HandoverReason.MAINTENANCE))
    world.run(0.3)
    assert active(world) == ["b"]
    assert world.machines["a"].handovers[-1].ok
    world._send_event(world.machines["a"], events.MaintenanceSet(True))
    world.run(1)
    assert active(world) == ["b"], world.log
    assert world.both == 0, world.log
    assert world.none_longest < 0.01, world.log


@pytest.mark.parametrize("why", ["no cable", "maintenance", "away"])
def test_maintenance_does_not_begin_if_the_handover_fails(world: World, why: str) -> None:
    if why == "no cable":
        world.set_carrier("b", "lan0", False)
    elif why == "maintenance":
        world._send_event(world.machines["b"], events.MaintenanceSet(True))
    else:
        world.power_off("b")
    world.run(2)
    world._send_event(world.machines["a"], events.FailoverRequested(HandoverReason.MAINTENANCE))
    world.run(1)
    assert not world.machines["a"].handovers[-1].ok, world.log
    assert active(world) == ["a"], world.log
    assert world.none_longest == 0, world.log


def test_gateway_in_maintenance_takes_over_only_if_its_peer_is_gone(world: World) -> None:
    world._send_event(world.machines["b"], events.MaintenanceSet(True))
    world.run(0.5)
    world.power_off("a")
    world.run(MAX_DELAY_LEASES * world.timing.lease_s - 0.5)
    assert active(world) == [], world.log
    world.run(1.5)
    assert active(world) == ["b"], "a gate postpones, it does not forbid"


# Reference addresses --------------------------------------------------------------------------------------------


def test_gateway_that_reaches_no_reference_address_hands_over_to_a_peer_that_does() -> None:
    world = World(seed=4)
    world.references = True
    world.form()
    world.reset_measurements()
    world.lan.answered = {"b"}
    world.run(REFERENCE_TIMEOUT_S + REFERENCE_GRACE_S - 1)
    assert active(world) == ["a"], "the other one may be about to find out, too"
    world.run(3)
    assert active(world) == ["b"], world.log
    assert world.both == 0, world.log
    assert world.none_longest < 0.02, world.log


def test_no_failover_happens_if_neither_gateway_reaches_a_reference_address(world: World) -> None:
    """The upstream router is down: the fault is not the gateway's."""
    block_references(world, "b", "a")
    world.run(20)
    assert active(world) == ["a"], world.log
    assert len(world.terms) == 1, world.log


def test_passive_gateway_that_reaches_no_reference_address_delays_its_takeover(world: World) -> None:
    """The gateway itself may be cut off, but a dead router must not block it forever (``gates``)."""
    block_references(world, "b")
    world.run(0.5)
    world.power_off("a")
    world.run(1)
    assert active(world) == []
    world.run(MAX_DELAY_LEASES * world.timing.lease_s)
    assert active(world) == ["b"], world.log


# A loop that ran late -------------------------------------------------------------------------------------------


@pytest.mark.parametrize("seconds", [0.3, 1.2, 3.0, 30.0])
def test_passive_gateway_starved_of_cpu_time_does_not_take_over(world: World, seconds: float) -> None:
    world.freeze("b")
    world.run(seconds)
    world.thaw("b")
    world.run(3)
    assert active(world) == ["a"], world.log
    assert len(world.terms) == 1, world.log
    assert world.both == 0, world.log


@pytest.mark.parametrize("seconds", [0.4, 1.2, 1.9])
def test_stalled_active_gateway_keeps_a_lease_that_is_still_valid(world: World, seconds: float) -> None:
    core = world.machines["a"].core
    assert core is not None
    renewed_at = core.renewed_at
    while core.renewed_at == renewed_at:
        world.run(0.001)
    world.freeze("a")
    world.run(seconds)
    world.thaw("a")
    world.run(3)
    assert world.both == 0, world.log
    assert len(active(world)) == 1, world.log
    assert world.serving() == active(world), world.log


# Both active, and healed ----------------------------------------------------------------------------------------


@pytest.mark.parametrize("served", ["a", "b"])
def test_split_brain_is_won_by_the_gateway_that_served_guests(served: str) -> None:
    world = World(seed=4)
    world.form()
    world.strangers = False
    world.isolated = True
    world.cut = ALL_PATHS
    world.run(8)
    assert active(world) == ["a", "b"], "the stated limit: every wire between them is cut"
    for _ in range(4):
        world._send_event(world.machines[served], events.OtherHostSeen("lan0", b"\2\0\0\0\0\7"))
        world.run(0.5)
    world.isolated = False
    world.cut = set()
    world.reset_measurements()
    world.run(0.5)
    assert active(world) == [served], world.log
    assert world.both < 0.2, world.log
    assert world.serving() == [served]


def test_split_brain_without_guests_is_won_by_the_later_term() -> None:
    world = World(seed=4, strangers=False)
    world.form()
    world.isolated = True
    world.cut = ALL_PATHS
    world.run(8)
    assert active(world) == ["a", "b"]
    world.isolated = False
    world.cut = set()
    world.run(0.5)
    assert active(world) == ["b"], "it took over later"
