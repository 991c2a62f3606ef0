"""Facts, trials and returns, on a pair with an uplink and guests who browse."""

import pytest

from flask_hsmx_cluster.core.decision.events import AppChecked, HealthReport, MaintenanceSet
from flask_hsmx_cluster.core.decision.model import Cause, CauseKind
from flask_hsmx_cluster.core.heartbeat.status import alarms

from .traffic import UPLINK, Internet
from .world import World, active

#: The seconds within which a trial helps: the test finds the first fault, and the second makes the site dark.
HELPED_S = {"blocked": 10, "unanswered": 30}


def form_hotel(data: bool = False, preferred: str = "") -> tuple[World, Internet]:
    world = World(1, data=data, replicates=data)
    world.preferred = preferred
    internet = Internet(world)
    world.form()
    world.run(3)
    return world, internet


def list_warned(world: World) -> list[str]:
    """Return the gateways whose page warns that a failover did not work."""
    warned = []
    for machine in world.machines.values():
        machine.runtime.lease.route_problem = ""
        with machine.clocks:
            raised = alarms(machine.runtime, machine.clocks.boot_s(), machine.keeper.known)
            warned += [machine.name for alarm in raised if alarm.key == "takeover_failed"]
    return warned


@pytest.mark.parametrize("port", ["lan0", UPLINK])
def test_cable_pulled_right_after_the_other_gateways_repair_moves_the_role(port: str) -> None:
    world, internet = form_hotel()
    for name in "abab":
        world.set_carrier(name, port, False)
        world.run(0.1)
        assert internet.serves_everybody(), world.log
        world.set_carrier(name, port, True)
        world.run(0.2)


@pytest.mark.parametrize(("waited_s", "after_s"), [(0, 10), (2, 8)], ids=["refuses", "hangs"])
def test_grace_of_a_dead_database_includes_the_wait_for_its_answer(waited_s: float, after_s: float) -> None:
    world, _internet = form_hotel()
    machine = world.machines["a"]
    with machine.clocks:
        machine.runtime.dispatch(HealthReport(Cause(CauseKind.DATABASE), True, waited_s))
    world.run(after_s - 0.5)
    assert active(world) == ["a"], world.log
    world.run(1)
    assert active(world) == ["b"], world.log


@pytest.mark.parametrize("port", ["lan0", UPLINK])
@pytest.mark.parametrize("apart_s", [0.0, 2.0])
def test_cable_pulled_on_both_gateways_causes_no_trial_and_no_return(port: str, apart_s: float) -> None:
    world, internet = form_hotel()
    world.set_carrier("a", port, False)
    world.run(apart_s)
    world.set_carrier("b", port, False)
    world.run(1)
    terms = len(world.terms)
    world.run(60)
    assert len(world.terms) == terms, world.log[-8:]
    for name in "ab":
        world.set_carrier(name, port, True)
    world.run(30)
    assert internet.serves_everybody()
    assert list_warned(world) == []


def test_failed_test_moves_nothing_while_guests_are_served() -> None:
    world, internet = form_hotel()
    internet.misleading.add("a")
    world.run(40)
    assert len(world.terms) == 1, world.log


def test_failed_test_does_not_bar_the_failover_for_a_fact() -> None:
    world, internet = form_hotel()
    internet.misleading.add("b")
    world.run(15)
    world.set_carrier("a", UPLINK, False)
    world.run(0.1)
    assert active(world) == ["b"], world.log


@pytest.mark.parametrize("fault", ["blocked", "unanswered"])
def test_guests_without_answers_get_a_trial_of_the_other_gateway(fault: str) -> None:
    world, internet = form_hotel(data=True)
    getattr(internet, fault).add("a")
    world.run(HELPED_S[fault])
    assert internet.serves_everybody(), world.log
    world.run(40)
    assert len(world.terms) == 2, world.log
    assert not list_warned(world)


def test_trial_that_does_not_help_comes_back_and_is_not_repeated() -> None:
    world, internet = form_hotel()
    internet.unanswered.update("ab")
    world.run(700)
    assert active(world) == ["a"], world.log
    assert len(world.terms) == 3, world.log
    assert not list_warned(world), "guests got nothing through either gateway"


@pytest.mark.parametrize("fault", ["blocked", "unanswered"])
@pytest.mark.parametrize("outage_s", [9, 29, 40])
def test_outage_of_the_provider_does_not_disarm_the_pair(fault: str, outage_s: int) -> None:
    world, internet = form_hotel(data=True)
    internet.unanswered.update("ab")
    world.run(outage_s)
    internet.unanswered.clear()
    world.run(10)
    assert not list_warned(world)
    getattr(internet, fault).update(active(world))
    world.run(HELPED_S[fault])
    assert internet.serves_everybody(), world.log


def test_outage_of_the_provider_right_after_a_failover_blames_nobody() -> None:
    world, internet = form_hotel()
    world.fail_over("a")
    internet.unanswered.update("ab")
    world.run(120)
    assert len(world.terms) == 3, world.log
    assert not list_warned(world)


def test_port_that_dies_during_an_outage_of_the_provider_loses_the_role_for_good() -> None:
    world, internet = form_hotel()
    internet.unanswered.update("ab")
    world.run(40)
    internet.blocked.add("a")
    world.run(120)
    assert (active(world), len(world.terms)) == (["b"], 4), world.log


def test_outage_of_the_provider_does_not_undo_a_trial_that_has_helped() -> None:
    world, internet = form_hotel()
    internet.unanswered.add("a")
    world.run(30)
    internet.unanswered.add("b")
    world.run(40)
    internet.unanswered.remove("b")
    world.run(2)
    assert internet.serves_everybody(), world.log


def test_line_that_comes_back_only_for_the_peer_is_found(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("flask_hsmx_cluster.core.decision.choice.TRIAL_RETRY_S", 60)
    world, internet = form_hotel()
    internet.unanswered.update("ab")
    world.run(40)
    internet.unanswered.remove("b")
    world.run(60)
    assert internet.serves_everybody(), world.log


def test_flapping_line_causes_two_trials_in_ten_minutes() -> None:
    world, internet = form_hotel()
    for _ in range(10):
        internet.unanswered.update("ab")
        world.run(38)
        internet.unanswered.clear()
        world.run(22)
    assert len(world.terms) == 5, world.log


@pytest.mark.parametrize("fault", ["blocked", "unanswered"])
def test_gateway_that_alone_failed_guests_gets_a_trial_when_the_other_fails_them(fault: str) -> None:
    world, internet = form_hotel()
    internet.blocked.add("b")
    world.fail_over("a")
    world.run(40)
    internet.blocked.clear()
    assert list_warned(world) == ["a", "b"]
    getattr(internet, fault).add("a")
    world.run(HELPED_S[fault])
    assert internet.serves_everybody(), world.log


@pytest.mark.parametrize("port", ["lan0", UPLINK])
@pytest.mark.parametrize(("app_works", "holder"), [(True, "b"), (False, "a")])
def test_maintenance_yields_to_a_pulled_cable_if_the_app_works(port: str, app_works: bool, holder: str) -> None:
    world, _internet = form_hotel(data=True)
    world.machines["b"].send_event(MaintenanceSet(True))
    world.machines["b"].send_event(AppChecked(app_works))
    world.run(1)
    world.set_carrier("a", port, False)
    world.run(1)
    assert active(world) == [holder], world.log


def test_role_returns_once_and_both_pages_warn_until_a_failover_has_worked() -> None:
    world, internet = form_hotel(data=True)
    internet.blocked.add("b")
    world.fail_over("a")
    world.run(15)
    assert active(world) == ["a"], world.log
    assert internet.serves_everybody()
    world.power_off("b")
    world.run(2)
    world.power_on("b")
    internet.blocked.clear()
    world.run(30)
    assert list_warned(world) == ["a", "b"], "neither a reboot nor a repair shows that it works"
    world.fail_over("a")
    world.run(25)
    assert active(world) == ["b"], world.log
    assert not list_warned(world)


def test_port_that_dies_after_a_return_gets_a_trial() -> None:
    world, internet = form_hotel()
    internet.blocked.add("b")
    world.fail_over("a")
    world.run(20)
    internet.blocked.clear()
    world.lan_up["a"] = False
    world.run(6)
    assert internet.serves_everybody(), world.log
    assert not list_warned(world), "guests are served, so this failover has worked"


def test_return_bars_the_failback() -> None:
    world, internet = form_hotel(preferred="b")
    internet.blocked.add("b")
    world.run(120)
    assert active(world) == ["a"], world.log
    assert len(world.terms) == 3, world.log


def test_role_does_not_return_to_a_gateway_in_maintenance() -> None:
    world, internet = form_hotel()
    internet.blocked.add("b")
    world.fail_over("a")
    world.run(0.5)
    world.machines["a"].core.maintenance = True
    world.run(30)
    assert active(world) == ["b"], world.log


@pytest.mark.parametrize("host", ["192.168.7.7", "10.0.0.77"], ids=["other addresses", "the guests' addresses"])
def test_port_in_a_wrong_vlan_gets_a_trial_whatever_hosts_are_heard_there(host: str) -> None:
    world, internet = form_hotel()
    world.lan.move_to_other_vlan(world.machines["a"], host)
    world.run(15)
    assert internet.serves_everybody(), world.log
    world.run(60)
    assert len(world.terms) == 2, world.log


def test_role_returns_from_a_dead_guest_port() -> None:
    world, internet = form_hotel()
    world.lan_up["b"] = False
    world.run(10)
    assert len(world.terms) == 1, world.log
    world.fail_over("a")
    world.run(15)
    assert internet.serves_everybody(), world.log
    assert list_warned(world) == ["a", "b"]


def test_rollback_is_not_rolled_back_when_both_guest_ports_are_dead() -> None:
    world, _ = form_hotel()
    world.fail_over("a")
    world.run(0.25)  # until B has announced the virtual IP
    world.lan_up["a"] = world.lan_up["b"] = False
    world.run(40)
    assert len(world.terms) == 4, world.log


def test_failover_stands_on_an_idle_network_that_isolates_the_gateways() -> None:
    world = World(1)
    world.isolated = True
    world.form()
    world.strangers = False
    world.fail_over("a")
    world.run(30)
    assert active(world) == ["b"], world.log


def test_passive_gateways_port_that_dies_right_after_a_failover_does_not_keep_the_role() -> None:
    world = World(1)
    world.form()
    world.fail_over("a")
    world.run(3)
    world.strangers = False
    world.lan_up["a"] = False
    world.run(60)
    assert active(world) == ["b"], world.log


def test_port_that_dies_long_after_the_last_guest_gets_no_trial_until_one_comes() -> None:
    world = World(1)
    world.form()
    world.strangers = False
    world.run(70)
    world.lan_up["a"] = False
    world.run(20)
    assert len(world.terms) == 1, world.log
    world.strangers = True
    world.run(3)
    assert world.serving() == ["b"], world.log


@pytest.mark.parametrize("names", ["a", "ab"])
def test_cable_that_is_plugged_in_again_after_a_failover_returns_nothing_in_an_empty_hotel(names: str) -> None:
    world = World(1)
    world.form()
    world.strangers = False
    world.run(70)
    world.fail_over("a")
    world.run(1)
    for name in names:
        world.set_carrier(name, "lan0", False)
    world.run(12)
    for name in names:
        world.set_carrier(name, "lan0", True)
    world.run(30)
    assert not list_warned(world), world.log


def test_guests_who_come_to_a_port_that_died_at_night_are_served() -> None:
    """Without guests, neither gateway can tell whose port is dead, and the trial comes back to the wrong one."""
    world = World(1)
    world.form()
    world.strangers = False
    world.lan_up["a"] = False
    world.run(120)
    assert len(world.terms) == 3, world.log
    world.strangers = True
    world.run(5)
    assert world.serving() == ["b"], world.log


def test_one_guest_with_forged_addresses_and_short_silences_causes_no_failover() -> None:
    world, internet = form_hotel()
    internet.forging = True
    world.run(600)
    assert len(world.terms) == 1, world.log


@pytest.mark.parametrize("late_s", [0.3, 0.6])
def test_late_heartbeat_does_not_make_a_deaf_port_look_repaired(late_s: float) -> None:
    world, internet = form_hotel()
    world.lan.deaf.add("b")
    world.run(5)
    machine = world.machines["a"]
    with machine.clocks:
        machine.runtime.dispatch(HealthReport(Cause(CauseKind.DATABASE), True, 0))
    world.run(12)
    world.keep_busy("a", late_s)
    world.run(3)
    assert active(world) == ["a"], world.log
    assert internet.serves_everybody(), world.log
    world.lan.deaf.clear()
    world.run(1)
    assert active(world) == ["b"], world.log
