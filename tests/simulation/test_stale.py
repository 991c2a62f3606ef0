"""The newest data wins after a blackout, and only writes wait for it."""

from dataclasses import replace

import pytest

from flask_hsmx_cluster.core.decision import events
from flask_hsmx_cluster.core.decision.model import NEVER, Timing

from .scenarios import list_event_kinds
from .world import World, active

WAIT_S = 20.0
HOLD_S = 3.0


def form_cluster(wait_s: float = WAIT_S, synchronous: bool = True) -> World:
    """Return a settled pair in which A is active, B replicates, and guests write all the time."""
    world = World(5, replace(Timing(), stale_wait_s=wait_s), data=True, synchronous=synchronous, replicates=True)
    world.form()
    world.run(4)
    for machine in world.machines.values():
        machine.notes.clear()
    return world


def black_out(world: World, first: str) -> set[int]:
    """Cut the power of one gateway, later that of the other, and return the rows that only the other has."""
    last = world.other(first)
    world.power_off(first)
    world.run(5)
    world.power_off(last.name)
    world.run(1)
    rows = last.database.rows - world.machines[first].database.rows
    assert rows
    return rows


def list_writing_gateways(world: World) -> list[str]:
    return [name for name, machine in world.machines.items() if machine.powered and machine.database.takes_writes()]


def assert_nothing_is_out_of_service(world: World) -> None:
    (name,) = active(world)
    assert world.replication is not None
    assert list_writing_gateways(world) == world.holders() == [name], world.log
    assert [machine.database.quarantine for machine in world.machines.values()] == [set(), set()], world.log
    assert world.replication.list_forgotten_writes(world.machines[name]) == []
    assert world.other(name).database.follows is not None


@pytest.mark.parametrize("synchronous", [True, False])
@pytest.mark.parametrize("lead_s", [-10.0, -1.0, 0.0, 1.0, 10.0])
@pytest.mark.parametrize("older", ["a", "b"])
def test_newer_data_wins_in_any_boot_order(older: str, lead_s: float, synchronous: bool) -> None:
    world = form_cluster(synchronous=synchronous)
    newer = world.other(older).name
    black_out(world, older)
    first, second = (older, newer) if lead_s >= 0 else (newer, older)
    world.power_on(first)
    world.run(abs(lead_s))
    world.power_on(second)
    world.run(HOLD_S + 8)
    assert active(world) == [newer], world.log
    assert_nothing_is_out_of_service(world)


@pytest.mark.parametrize("older", ["a", "b"])
def test_guests_are_served_while_the_newer_database_recovers(older: str) -> None:
    world = form_cluster()
    newer = world.other(older)
    black_out(world, older)
    newer.database.broken = True
    for name in "ab":
        world.power_on(name)
    world.run(10)
    assert (world.holders(), list_writing_gateways(world)) == ([older], [])
    newer.database.broken = False
    world.run(12)
    assert active(world) == [newer.name], world.log
    assert_nothing_is_out_of_service(world)


@pytest.mark.parametrize("recovers_s", [0, 12])
@pytest.mark.parametrize("lead_s", [0, 5])
@pytest.mark.parametrize("older", ["a", "b"])
def test_newer_data_wins_behind_a_late_switch_port(older: str, lead_s: float, recovers_s: float) -> None:
    world = form_cluster(60)
    newer = world.other(older)
    black_out(world, older)
    world.lan_up[newer.name] = False
    world.power_on(older)
    world.run(lead_s)
    newer.database.broken = bool(recovers_s)
    world.power_on(newer.name)
    world.run(recovers_s)
    newer.database.broken = False
    world.run(30 - recovers_s)
    assert world.serving() == [older], world.log
    world.lan_up[newer.name] = True
    world.run(12)
    assert_nothing_is_out_of_service(world)


@pytest.mark.parametrize("older", ["a", "b"])
def test_gateway_that_boots_alone_serves_guests_and_its_writes_wait(older: str) -> None:
    world = form_cluster()
    black_out(world, older)
    world.power_on(older)
    world.run(HOLD_S + 2)
    assert world.holders() == [older]
    world.run(WAIT_S - 2.5)
    assert list_writing_gateways(world) == []
    world.run(1)
    assert list_writing_gateways(world) == [older]
    assert list_event_kinds(world, older).count("data_stale") == 1


def test_gateway_that_served_alone_accepts_writes_after_its_start_up_delay() -> None:
    world = form_cluster(NEVER)
    black_out(world, "a")
    world.power_on("b")
    world.run(HOLD_S + 1)
    assert list_writing_gateways(world) == ["b"]
    assert "data_stale" not in list_event_kinds(world, "b")


def test_no_write_waits_if_both_lost_their_power_together() -> None:
    world = form_cluster(NEVER)
    for name in "ab":
        world.power_off(name)
    world.machines["b"].database.broken = True
    for name in "ab":
        world.power_on(name)
    world.run(HOLD_S + 1)
    assert list_writing_gateways(world) == ["a"]
    assert "data_stale" not in list_event_kinds(world, "a")


@pytest.mark.parametrize("how", ["operator", "settings"])
@pytest.mark.parametrize("older", ["a", "b"])
def test_unlimited_wait_outlasts_a_restart_of_the_agent_and_ends_on_request(older: str, how: str) -> None:
    world = form_cluster(NEVER)
    machine = world.machines[older]
    black_out(world, older)
    world.power_on(older)
    world.run(10)
    world.start(older, machine_boot=False)
    world.run(300)
    assert (world.holders(), list_writing_gateways(world)) == ([older], [])
    assert machine.core is not None
    if how == "operator":
        machine.send_event(events.TakeOverRequested("Ada"))
    else:
        machine.core.replan(replace(machine.core.plan, timing=Timing(stale_wait_s=0.0)), machine.core.now)
    world.run(0.5)
    assert list_writing_gateways(world) == [older]


def test_writes_go_to_quarantine_if_both_gateways_accepted_some() -> None:
    world = form_cluster()
    rows = black_out(world, "a")
    world.power_on("a")
    world.run(HOLD_S + WAIT_S + 3)
    world.power_on("b")
    world.run(HOLD_S + 5)
    assert active(world) == ["a"]
    assert world.machines["b"].database.quarantine == rows


@pytest.mark.parametrize("data", [True, False])
def test_former_standby_claims_nothing_until_its_port_passes_frames(data: bool) -> None:
    world = World(seed=5, data=data)
    world.form()
    world.run(2)
    for name in "ba":
        world.power_off(name)
    world.lan_up["b"] = False
    world.power_on("b")
    world.run(50)
    assert active(world) == []
    world.lan_up["b"] = True
    world.run(3)
    assert world.holders() == ["b"]


def test_writes_do_not_wait_after_a_takeover_in_a_running_cluster() -> None:
    world = form_cluster(NEVER)
    world.power_off("a")
    world.run(0.5)
    assert list_writing_gateways(world) == ["b"]


def test_gateway_that_had_not_caught_up_fetches_the_rows_from_one_that_cannot_serve(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    world = form_cluster()
    world.power_off("b")
    world.run(3)
    world.power_on("b")
    with monkeypatch.context() as slow:
        slow.setattr(world.replication, "_rejoin", lambda *_: None)
        world.run(HOLD_S + 2)
        world.set_carrier("a", "lan0", False)
        world.run(0.5)
    assert (world.holders(), list_writing_gateways(world)) == (["b"], []), world.log
    world.run(5)
    assert active(world) == ["b"], world.log
    assert_nothing_is_out_of_service(world)
