"""A gateway that is behind serves guests, but only an up-to-date copy gets the right to write."""

import pytest

from flask_hsmx_cluster.core.decision import events
from flask_hsmx_cluster.core.decision.model import DISK_FULL, NEVER, Cause, CauseKind, HandoverReason
from flask_hsmx_cluster.core.health.data_freshness import DataFreshness

from . import operators
from .shop import WAIT_S, act, assert_all_in_service, form, form_with_b_behind, list_writers, plug_data_links
from .world import active


@pytest.mark.parametrize(("is_clean", "wait_s"), [(False, WAIT_S), (True, 10 * WAIT_S)])
def test_absent_peer_is_overruled_after_the_wait(is_clean, wait_s):
    world = form_with_b_behind()
    act(operators.stop_agent, world, "a") if is_clean else world.power_off("a")
    world.run(1)
    assert world.holders() == ["b"]
    world.run(wait_s - 1.5)
    assert list_writers(world) == []
    world.run(2)
    assert list_writers(world) == ["b"]


@pytest.mark.parametrize("options", [{"wait_s": 0.0}, {"synchronous": False}])
def test_site_that_has_chosen_so_never_waits(options):
    world = form_with_b_behind(**options)
    act(operators.stop_agent, world, "a")
    world.run(0.5)
    assert list_writers(world) == ["b"]


@pytest.mark.parametrize("forgets", [False, True])
def test_role_goes_back_after_a_reboot_although_the_data_cannot_be_compared(forgets):
    world = form_with_b_behind(NEVER)
    world.power_off("a")
    if forgets:  # its disk was full
        world.machines["a"].writer.store.known = DataFreshness(followed=True)
    world.run(3)
    world.power_on("a")
    plug_data_links(world, False)
    world.run(6)
    assert_all_in_service(world, "a")


@pytest.mark.parametrize("end", ["operator", "cable", "dead database"])
def test_peer_that_is_heard_and_cannot_serve_is_awaited(end):
    world = form_with_b_behind()
    world.power_off("a")
    world.run(1)
    world.machines["a"].maintenance = True
    world.power_on("a")
    plug_data_links(world, False)
    world.run(12 * WAIT_S)
    assert (world.holders(), list_writers(world)) == (["b"], [])
    if end == "operator":
        world.machines["b"].send_event(events.TakeOverRequested("Ada"))
    elif end == "cable":
        plug_data_links(world, True)
    else:
        world.machines["a"].database.broken = True
        world.run(WAIT_S - 1)
        assert list_writers(world) == []
    world.run(4)
    assert list_writers(world) == ["b"]
    if end == "cable":
        assert_all_in_service(world, "b")


def test_clean_stop_delivers_the_writes_and_its_gateway_then_waits_after_a_start():
    world = form(NEVER)
    world.machines["b"].database.broken = True
    world.run(3)
    act(operators.stop_agent, world, "a")
    world.run(1)
    world.machines["b"].database.broken = False
    world.run(3)
    assert_all_in_service(world, "b")
    for name in "ab":
        world.power_off(name)
    world.power_on("a")
    world.run(10)
    assert (world.holders(), list_writers(world)) == (["a"], [])


@pytest.mark.parametrize("machine_boot", [False, True])
def test_longer_wait_after_a_clean_stop_outlasts_a_restart(machine_boot):
    world = form_with_b_behind()
    act(operators.stop_agent, world, "a")
    world.run(2)
    world.start("b", machine_boot=machine_boot)
    world.run(9 * WAIT_S)
    assert (world.holders(), list_writers(world)) == (["b"], [])


def test_writes_do_not_wait_for_a_gateway_whose_database_never_opened():
    world = form(NEVER)
    world.machines["b"].database.broken = True
    world.set_carrier("a", "lan0", False)
    world.run(3)
    assert active(world) == ["b"]
    world.set_carrier("a", "lan0", True)
    world.run(12)
    assert_all_in_service(world, "a")


def test_standby_that_was_in_step_does_not_wait_for_a_dead_database():
    world = form(NEVER)
    world.machines["a"].database.broken = True
    world.machines["a"].database.crash()
    world.run(12)
    assert_all_in_service(world, "b")


@pytest.mark.parametrize("options", [{}, {"wait_s": 0.0}, {"synchronous": False}])
def test_joiner_without_its_copy_stays_read_only_through_a_reboot(options):
    world = form_with_b_behind(**options)
    act(operators.leave_cluster, world, "b")
    act(operators.join_cluster, world, "b")
    world.run(5)
    for name in "ab":
        world.power_off(name)
    world.power_on("b")
    world.run(3 * WAIT_S)
    assert (world.holders(), list_writers(world)) == (["b"], [])
    world.power_on("a")
    world.run(6)
    assert_all_in_service(world, "a")


@pytest.mark.parametrize("kind", [CauseKind.SERVICE, CauseKind.DISK])
def test_failed_check_moves_the_role_only_once_the_peer_has_the_writes(kind):
    world = form_with_b_behind()
    world.machines["a"].send_event(events.HealthReport(Cause(kind), True))
    world.run(10)
    assert active(world) == ["a"]
    plug_data_links(world, True)
    world.run(3)
    assert_all_in_service(world, "b")


def test_full_disk_hands_over_to_a_peer_that_can_fetch_the_writes_and_gets_no_role_back():
    world = form_with_b_behind()
    for cause in (Cause(CauseKind.DISK), DISK_FULL):
        world.machines["a"].send_event(events.HealthReport(cause, True))
    world.run(10)
    assert active(world) == ["a"]
    spare = world.machines["b"].database
    spare.follows = None
    plug_data_links(world, True)
    for _ in range(1000):
        spare.rejoins_at = world.now + 1  # no stream runs, and the fetch is slow
        world.run(0.02)
    assert (world.holders(), list_writers(world)) == (["b"], [])
    world.run(4)
    assert_all_in_service(world, "b")
    assert world.machines["b"].core.term.counter == 2


@pytest.mark.parametrize("after_s", [0.1, 0.5, 1.0, 2.0])
def test_power_cut_just_after_a_planned_failover_costs_no_write_and_no_wait(after_s):
    world = form(NEVER)
    world.machines["a"].send_event(events.FailoverRequested(HandoverReason.REQUEST))
    world.run(after_s)
    world.power_off("b")
    world.run(0.5)
    assert_all_in_service(world, "a")


@pytest.mark.parametrize("services", [False, True])
def test_first_commits_after_a_planned_failover_wait_for_two_seconds_at_most(services):
    world = form(services=services)
    world.machines["a"].send_event(events.FailoverRequested(HandoverReason.REQUEST))
    while active(world) != ["b"]:
        world.run(0.01)
    plug_data_links(world, False)
    world.run(1.5)
    assert world.machines["b"].database.waiting
    world.run(0.5)
    assert not world.machines["b"].database.waiting
