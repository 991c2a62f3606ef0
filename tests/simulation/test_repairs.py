"""Cables are plugged in again, in an awkward order, and no confirmed write goes out of service."""

from dataclasses import replace

import pytest

from flask_hsmx_cluster.core.decision import events

from . import operators
from .shop import WAIT_S, act, assert_all_in_service, form, form_with_b_behind, list_writers, plug_data_links
from .world import active


def plug_all_cables(world, name, is_plugged):
    world.set_carrier(name, "lan0", is_plugged)
    plug_data_links(world, is_plugged)


def test_gateway_that_has_fetched_the_rows_and_sells_keeps_the_role_from_a_peer_with_a_newer_file(monkeypatch):
    world = form_with_b_behind()
    a, b = world.machines.values()

    def compare(runtime):
        runtime.dispatch(events.DataCompared(newer=True, delivered=a.database.rows <= b.database.rows))

    monkeypatch.setattr(a.database, "compare_with_active_peer", compare)
    world.set_carrier("a", "lan0", False)
    world.run(1)
    plug_data_links(world, True)
    world.run(5)
    assert list_writers(world) == ["b"]
    world.set_carrier("a", "lan0", True)
    for _ in range(300):
        world.run(0.01)
        assert_all_in_service(world, "b")


@pytest.mark.parametrize("boots_after_s", [0.0, 3.0])
@pytest.mark.parametrize("in_maintenance", [False, True])
def test_standby_that_was_unplugged_waits_for_its_rebooting_peer(boots_after_s, in_maintenance):
    world = form()
    world.machines["a"].send_event(events.MaintenanceSet(in_maintenance))
    world.run(0.5)
    plug_all_cables(world, "b", False)
    world.run(7)
    act(operators.stop_agent, world, "a")
    world.run(1)
    world.power_off("a")
    plug_all_cables(world, "b", True)
    world.run(boots_after_s)
    assert list_writers(world) == []
    world.power_on("a")
    world.run(10)
    assert_all_in_service(world, *active(world))


def test_gateway_that_was_unplugged_as_it_handed_over_waits_too():
    world = form()
    world.set_carrier("a", "lan0", False)
    while "b" not in active(world):
        world.run(0.00005)
    plug_data_links(world, False)
    world.run(7)
    world.power_off("b")
    plug_all_cables(world, "a", True)
    world.run(WAIT_S - 1)
    assert (world.holders(), list_writers(world)) == (["a"], [])
    world.run(3)
    assert list_writers(world) == ["a"]


@pytest.mark.parametrize("apart_s", [0.0, 3.0])
def test_switch_that_restarts_beside_a_living_peer_leaves_no_wait(apart_s):
    world = form()
    for name in "ba":
        plug_all_cables(world, name, False)
    world.run(10)
    world.set_carrier("b", "lan0", True)
    world.run(apart_s)
    plug_all_cables(world, "a", True)
    world.run(1.5)
    [first] = active(world)
    assert_all_in_service(world, first)
    world.run(3)
    world.power_off(first)
    world.run(0.5)
    assert_all_in_service(world, world.other(first).name)


def test_unplugged_standby_of_a_site_without_waits_writes_at_once():
    world = form(synchronous=False)
    plug_all_cables(world, "b", False)
    world.run(7)
    world.power_off("a")
    plug_all_cables(world, "b", True)
    world.run(2)
    assert list_writers(world) == ["b"]


def add_second_port(world, served):
    """Return each gateway's set of ports with a carrier."""
    for machine in world.machines.values():
        core = machine.core
        core.replan(replace(core.plan, further_ports=("lan1",)), core.now)
        machine.runtime.with_carrier.add("lan1")
        machine.send_event(events.PortsServed(frozenset(served)))
    return {name: machine.runtime.with_carrier for name, machine in world.machines.items()}


@pytest.mark.parametrize(("served", "serves"), [({"lan0"}, "a"), ({"lan0", "lan1"}, "b"), ((), "b")])
def test_selling_outranks_only_a_port_that_never_had_guests(served, serves):
    world = form_with_b_behind()
    add_second_port(world, served)["a"].remove("lan1")
    world.run(7)
    assert active(world) == [serves]


def test_idle_port_moves_the_role_only_if_the_peer_keeps_its_carrier_for_five_seconds():
    world = form()
    carriers = add_second_port(world, served={"lan0"})
    for change, order in ((set.remove, "ab"), (set.add, "ba")):  # a switch is turned off and on
        for name, pause_s in zip(order, (3, 7), strict=True):
            change(carriers[name], "lan1")
            world.run(pause_s)
    assert len(world.terms) == 1
    carriers["a"].remove("lan1")
    world.run(7)
    assert active(world) == ["b"]
