"""When the gateways lose each other on a port that has its carrier, other hosts' answers show whose port is dead."""

import pytest

from flask_hsmx_cluster.core.decision import events
from flask_hsmx_cluster.core.decision.bounds import Fault, Site, bound
from flask_hsmx_cluster.core.decision.evidence import MAX_HOST_AGE_S
from flask_hsmx_cluster.core.decision.model import Timing, Traffic
from flask_hsmx_cluster.core.decision.suspicions import FIRST_GUEST_S
from flask_hsmx_cluster.core.linux.packet_socket import AddressClaim, OtherFrame

from .lan import Device
from .routes import OWN_ADDRESSES
from .scenarios import DEAD_LAN_S, max_per_second
from .wiring import Place
from .world import TIMING, World, active

#: A measured dead port costs guests at most this long, s.
MEASURED_S = 2.5


def form_at_night(timing: Timing = TIMING, seed: int = 1, **habits) -> World:
    """Return a pair whose guests have just fallen silent. One device stays, and answers when it is asked."""
    world = World(seed, timing)
    world.form()
    world.run(1 + world.dice.random())
    world.strangers = False
    world.lan.add_devices(1, **habits)
    settle(world)
    return world


def settle(world: World) -> None:
    world.run(3 * world.timing.interval_s)
    world.reset_measurements()


def list_asked(world: World, name: str) -> list[str]:
    return [question.target for question in world.lan.questions if question.asker == name]


def find_note(world: World, name: str, kind: str) -> events.Note:
    return [note for note in world.machines[name].notes if note.kind == kind][-1]


def silence(world: World, name: str, way: str = "both") -> None:
    if way == "deaf":
        world.lan.deaf.add(name)
    elif way == "vlan":
        world.lan.move_to_other_vlan(world.machines[name])
    else:
        world.lan_up[name] = False


@pytest.mark.parametrize("way", ["both", "deaf", "vlan"])
@pytest.mark.parametrize("is_busy", [False, True])
def test_dead_port_of_the_active_gateway_moves_the_role_once_and_soon(way: str, is_busy: bool) -> None:
    world = form_at_night()
    world.strangers = is_busy
    silence(world, "a", way)
    world.run(MEASURED_S)
    assert world.serving() == ["b"], world.log
    world.run(25)
    assert len(world.terms) == 2, world.log


@pytest.mark.parametrize("way", ["both", "deaf", "vlan"])
def test_dead_port_of_the_passive_gateway_moves_nothing(way: str) -> None:
    world = form_at_night()
    silence(world, "b", way)
    world.run(15)
    assert len(world.terms) == 1, world.log


@pytest.mark.parametrize("seed", range(4))
def test_repair_of_the_passive_gateways_port_moves_nothing(seed: int) -> None:
    """Heartbeats cross again a moment before the virtual IP has answered."""
    world = form_at_night(seed=seed)
    silence(world, "b")
    world.run(7 + seed / 10)
    world.lan_up["b"] = True
    world.run(7)
    assert len(world.terms) == 1, world.log


def test_events_say_who_got_an_answer() -> None:
    world = form_at_night()
    silence(world, "a")
    world.run(MEASURED_S)
    given, taken = find_note(world, "a", "passive"), find_note(world, "b", "active")
    assert given.text.endswith("a device on lan0 answered gw-b, and none answered it")
    assert given.evidence[-1] == "no device on lan0 answered this gateway (asked: 3)"
    assert taken.text.endswith("a device on lan0 answered it, and none answered gw-a")
    assert taken.evidence[-1] == "a device on lan0 answered this gateway"


def test_guess_remains_where_nobody_answers() -> None:
    world = form_at_night(is_present=False)
    silence(world, "a")
    world.run(DEAD_LAN_S)
    assert active(world) == ["b"], world.log
    assert "seemed" in find_note(world, "b", "active").text


@pytest.mark.parametrize(("broken", "serves"), [("a", "b"), ("b", "a")])
@pytest.mark.parametrize("timing", [TIMING, Timing(interval_s=0.01)], ids=["100ms", "10ms"])
def test_questions_go_on_past_the_hosts_that_have_left(broken: str, serves: str, timing: Timing) -> None:
    world = form_at_night(timing)
    gone = world.lan.add_devices(31, is_present=False)
    settle(world)
    silence(world, broken)
    world.run(15)
    assert active(world) == [serves], world.log
    assert len(world.terms) == 1 + (broken == "a"), world.log
    assert list_asked(world, serves) == [device.address for device in (*reversed(gone), world.lan.devices[0])]


def test_sleeping_host_gets_time_to_answer() -> None:
    world = form_at_night(sleep_s=0.9)
    silence(world, "b")
    world.run(15)
    assert len(world.terms) == 1, world.log


def test_peers_quick_answer_does_not_beat_an_own_host_that_sleeps() -> None:
    world = form_at_night(sleep_s=0.9)
    quick = Device(b"\2\0\0\0\1\1", "10.0.0.50")
    world.lan.devices.append(quick)
    world.lan.broadcast(AddressClaim(quick.mac, quick.address), world.machines["b"])
    world.run(MAX_HOST_AGE_S)  # guests who have just vanished would get a trial
    world.isolated = True
    world.run(10)
    assert len(world.terms) == 1, world.log


def test_crowd_is_asked_within_the_arp_rate_and_the_time() -> None:
    world = form_at_night()
    world.lan.add_devices(100)
    settle(world)
    silence(world, "a")
    world.run(MEASURED_S)
    assert world.serving() == ["b"], world.log
    assert len(list_asked(world, "a")) == 32
    assert max_per_second([each.at for each in world.lan.questions if each.asker == "a"]) <= 33


@pytest.mark.parametrize("interval_s", [0.25, 0.6, 1.0])
@pytest.mark.parametrize("seed", range(3))
def test_questions_in_vain_keep_the_guaranteed_time(interval_s: float, seed: int) -> None:
    timing = Timing(interval_s=interval_s, lease_s=4.0)
    world = form_at_night(timing, seed, is_present=False)
    world.lan.add_devices(40, is_present=False)
    settle(world)
    silence(world, "a")
    world.run(bound(Fault.DEAD_LAN, Site(timing)).none_s)
    assert world.serving() == ["b"], world.log


def test_slow_heartbeats_leave_time_for_an_answer() -> None:
    world = form_at_night(Timing(interval_s=1.0, lease_s=4.0))
    world.lan.add_devices(20, is_present=False)
    settle(world)
    silence(world, "b")
    world.run(30)
    assert len(world.terms) == 1, world.log


def test_nothing_is_asked_while_heartbeats_cross_or_the_peer_is_gone() -> None:
    world = World(1)
    world.form()
    world.loss = 0.08
    world.run(20)
    world.loss = 0.0
    world.pause("b", 1.5)
    world.run(5)
    world.power_off("b", switched=True)
    world.run(3)
    world.power_on("b")
    world.run(8)
    world.set_carrier("b", "lan0", False)
    world.run(3)
    assert world.lan.questions == []


def test_lasting_isolation_gets_one_round_and_no_failover_or_rollback() -> None:
    world = form_at_night()
    world.run(MAX_HOST_AGE_S)  # guests who have just vanished would get a trial
    world.isolated = True
    world.run(30)
    assert len(world.terms) == 1, world.log
    assert sorted(question.asker for question in world.lan.questions) == ["a", "b"]
    world.fail_over("a")
    world.run(30)
    assert active(world) == ["b"], world.log
    assert len(world.lan.questions) == 3, "the new active gateway has renewed its answer"


def test_old_answer_does_not_keep_the_role_on_a_port_that_has_died_since() -> None:
    world = form_at_night()
    world.isolated = True
    world.run(8)
    silence(world, "b")
    world.fail_over("a")
    world.run(12)
    assert world.serving() == ["a"], world.log


def test_answer_under_filtered_heartbeats_does_not_hide_a_later_fault() -> None:
    world = form_at_night()
    world.cut = {"service", "lan0 (Ethernet)"}
    world.run(15)
    silence(world, "a")
    world.run(DEAD_LAN_S)
    assert world.serving() == ["b"], world.log


def test_port_that_dies_with_the_role_is_rolled_back_and_gets_no_further_failback() -> None:
    """Port security does that to a gateway that brings a virtual MAC."""
    world = form_at_night()

    def block(machine, effect) -> None:
        if isinstance(effect, events.Claim):
            world.lan_up["b"] = machine.name != "b"

    world.observers.append(block)
    world.preferred = "b"
    for name in "ab":
        world.replan(name)
    world.run(40)
    assert (world.serving(), len(world.terms)) == (["a"], 3), world.log
    assert world.none_longest < FIRST_GUEST_S, "the guess would take that long"


def test_answer_ends_with_its_silence() -> None:
    world = form_at_night()
    silence(world, "b")
    world.run(3)
    world.lan_up["b"] = True
    world.run(1)
    silence(world, "a")
    world.run(MEASURED_S)
    assert world.serving() == ["b"], world.log


@pytest.mark.parametrize("paused_s", [1.0, 1.2, 1.5, 1.7])
def test_switch_that_pauses_and_opens_the_spares_port_first_moves_nothing(paused_s: float) -> None:
    world = World(1)
    world.form()
    world.lan.add_devices(1)
    settle(world)
    world.lan_up.update(a=False, b=False)
    world.run(paused_s)
    world.lan_up["b"] = True
    world.run(0.2)
    world.lan_up["a"] = True
    world.run(5)
    assert len(world.terms) == 1, world.log


def test_filtered_heartbeats_move_nothing_while_the_virtual_ip_answers() -> None:
    world = form_at_night()
    for device in range(32):  # only the active gateway hears these, and they leave
        world.lan.broadcast(AddressClaim(bytes((2, 0, 0, 0, 1, device)), f"10.0.0.{device + 50}"), world.machines["a"])
    settle(world)
    world.cut = {"service", "lan0 (Ethernet)"}
    world.run(10)
    assert len(list_asked(world, "a")) == 32
    assert len(world.terms) == 1, world.log


def test_printer_behind_a_dead_trunk_does_not_keep_the_role_from_the_guests() -> None:
    world = form_at_night(place=Place.LEFT)
    world.lan.wiring.gateways["a"] = Place.LEFT
    world.strangers = True
    world.lan.wiring.silence(Place.LEFT_CABLE)
    world.run(DEAD_LAN_S)
    assert world.serving() == ["b"], world.log
    assert find_note(world, "a", "passive").evidence[-1] == "a device on lan0 answered this gateway"


@pytest.mark.parametrize(("beside_a", "beside_b", "serves"), [(1, 2, "b"), (2, 2, "a"), (3, 1, "a"), (15, 17, "b")])
def test_dead_trunk_leaves_the_role_where_half_of_the_recent_hosts_are(
    beside_a: int, beside_b: int, serves: str
) -> None:
    world = World(1, strangers=False)
    world.form()
    world.lan.wiring.gateways = {"a": Place.LEFT, "b": Place.RIGHT}
    world.lan.add_devices(beside_b, place=Place.RIGHT)
    world.lan.add_devices(beside_a, place=Place.LEFT)
    settle(world)
    world.lan.wiring.silence(Place.LEFT_CABLE)
    world.run(DEAD_LAN_S)
    assert active(world) == [serves], world.log
    world.run(25)
    assert len(world.terms) == 1 + (serves == "b"), world.log
    assert max_per_second([each.at for each in world.lan.questions if each.asker == "a"]) <= 33


def test_answers_are_not_reported_as_guests() -> None:
    world = form_at_night()
    world.isolated = True
    for _ in range(100):
        world.run(0.05)
        assert not world.machines["a"].core.peer.ports[0].unseen
    assert world.machines["a"].core.peer.ports[0].host_answered


def test_answers_get_no_more_trials_than_guesses() -> None:
    world = form_at_night()
    for _ in range(12):
        silence(world, active(world)[0])
        world.run(4)
        world.lan_up.update(a=True, b=True)
        world.run(21)
    assert len(world.terms) == 5, "two trials by each gateway in ten minutes"


def test_hosts_of_a_wrong_vlan_are_never_asked() -> None:
    world = form_at_night()
    world.strangers = True
    for _ in range(2):
        world.lan.move_to_other_vlan(world.machines["b"], "10.0.0.77")
        world.run(4)
        world.lan_up["b"] = True
        world.run(2)
    assert list_asked(world, "b")
    assert "10.0.0.77" not in list_asked(world, "b")


def test_active_gateway_that_knows_no_host_gives_no_trial_for_the_peers_answer() -> None:
    world = World(1, strangers=False)
    world.form()
    world.lan.deaf.add("a")
    world.lan.add_devices(1)
    world.lan.deaf.clear()
    settle(world)
    world.isolated = True
    world.run(10)
    assert list_asked(world, "b")
    assert len(world.terms) == 1, world.log


@pytest.mark.parametrize(
    ("has_own_address", "is_probing", "sources"),
    [
        (True, False, {OWN_ADDRESSES["b"]}),
        (True, True, {OWN_ADDRESSES["b"]}),
        (False, False, {"0.0.0.0"}),
        (False, True, set()),
    ],
)
def test_question_comes_from_an_own_address_or_spares_a_host_that_tests_its_address(
    has_own_address: bool, is_probing: bool, sources: set[str]
) -> None:
    world = form_at_night()
    [device] = world.lan.devices
    world.machines["b"].set_own_address(has_own_address)
    world.run(2)
    if is_probing:
        world.lan.broadcast(OtherFrame(device.mac, is_arp_probe=True))
    world.isolated = True
    world.run(3)
    assert {
        each.source for each in world.lan.questions if (each.asker, each.target) == ("b", device.address)
    } == sources


def test_host_that_was_spared_does_not_count_as_asked() -> None:
    world = form_at_night()
    world.machines["a"].set_own_address(False)
    world.run(2)
    for mac in (world.lan.devices[0].mac, *(guest.mac for guest in world.lan.guests)):
        world.lan.broadcast(OtherFrame(mac, is_arp_probe=True))
    world.isolated = True
    world.run(3)
    assert not list_asked(world, "a")
    assert not world.machines["a"].core.questions.find_dead_ports()


def make_uplink(world: World) -> Device:
    """Turn the pair's port into an uplink, whose router is the first device."""
    router = world.lan.devices[0]
    for machine in world.machines.values():
        machine.send_event(events.UplinksFound(frozenset({"lan0"}), frozenset({router.address})))
    return router


def test_failback_waits_for_the_repair_of_a_silent_uplink() -> None:
    world = form_at_night()
    make_uplink(world)
    world.preferred = "a"
    for name in "ab":
        world.replan(name)
    silence(world, "a")
    world.run(20)
    assert (active(world), len(world.terms)) == (["b"], 2), world.log
    world.lan_up["a"] = True
    world.run(10)
    assert active(world) == ["a"], world.log


def test_guest_who_is_served_refutes_the_suspicion_of_the_uplink() -> None:
    world = form_at_night()
    make_uplink(world)
    world.machines["b"].send_event(events.MaintenanceSet(True))
    silence(world, "a")
    world.run(4)
    assert world.machines["a"].core.health.causes
    world.machines["a"].send_event(events.TrafficObserved((Traffic("lan1", served=True),)))
    world.run(10)
    assert not world.machines["a"].core.health.causes


@pytest.mark.parametrize(
    ("fault", "router_answers", "terms"), [("a", True, 2), ("b", True, 1), ("isolated", True, 1), ("a", False, 1)]
)
def test_uplink_moves_the_role_only_if_its_router_answers_only_the_passive_gateway(
    fault: str, router_answers: bool, terms: int
) -> None:
    world = form_at_night(is_present=router_answers)
    world.lan.add_devices(1)
    router = make_uplink(world)
    settle(world)
    world.isolated = fault == "isolated"
    world.lan_up.update({name: name != fault for name in "ab"})
    world.run(25)
    assert len(world.terms) == terms, world.log
    assert {question.target for question in world.lan.questions} == {router.address}
