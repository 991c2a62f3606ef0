"""Guests learn the new MAC soon after frames pass, and no switch is flooded (hard case ``announcements``)."""

import pytest

from flask_hsmx_cluster.core.decision import events
from flask_hsmx_cluster.core.decision.model import Role
from flask_hsmx_cluster.core.linux.packet_socket import parse_frame

from .lan import build_arp_request
from .machine import MACS
from .wiring import Place
from .world import ADDRESS, World, active

GUEST_PATHS = {"service", "lan0 (Ethernet)"}


def record_announcements(world: World) -> list[tuple[float, bool]]:
    """Return a list that gets the time of each announcement, and whether it is a repeated one."""
    began_at, announced = world.now, []

    def observe(_machine, effect) -> None:
        if isinstance(effect, events.Announce):
            announced.append((round(world.now - began_at, 2), effect.again))

    world.observers.append(observe)
    return announced


def test_takeover_is_announced_every_five_seconds_for_a_minute_and_then_routinely(world: World) -> None:
    announced = record_announcements(world)
    world.fail_over("a")
    world.run(210)
    assert [at for at, _ in announced] == pytest.approx([1.1, *range(5, 61, 5), 105, 205], abs=0.1)


def test_carrier_that_returns_is_followed_up_although_the_peer_is_dead(world: World) -> None:
    world.power_off("a")
    world.run(1)
    world.set_carrier("b", "lan0", False)
    world.lan.wiring.silence(Place.MIDDLE)
    world.run(61)
    announced = record_announcements(world)
    world.set_carrier("b", "lan0", True)
    world.run(31)
    assert announced[0] == (0, False)
    world.lan.wiring.repair()
    world.strangers = False  # a guest who asks would learn the MAC by itself
    for guest in world.lan.guests:
        guest.learn(MACS["a"])
    world.run(5)
    assert {guest.cache for guest in world.lan.guests} == {MACS["b"]}


def flap(world: World, paths: set[str]) -> None:
    for _ in range(15):
        world.cut = paths
        world.run(1.15)
        world.cut = set()
        world.run(0.25)


@pytest.mark.parametrize("paths", [{"sync"}, GUEST_PATHS], ids=["sync", "guests"])
@pytest.mark.parametrize("is_isolated", [False, True], ids=["plain", "isolated"])
def test_loose_cable_of_the_spare_adds_no_announcement(paths: set[str], is_isolated: bool) -> None:
    world = World()
    world.isolated = is_isolated
    world.form()
    world.run(61)
    announced = record_announcements(world)
    flap(world, paths)
    assert announced == []


def test_spare_that_keeps_restarting_adds_no_announcement(world: World) -> None:
    world.run(61)
    announced = record_announcements(world)
    for _ in range(5):
        world.kill("b")
        world.run(2)
        world.start("b", machine_boot=False)
        world.run(1)
    assert announced == []


def test_spare_that_may_have_served_during_a_long_silence_is_announced_against(world: World) -> None:
    world.power_off("b")
    world.run(61)
    announced = record_announcements(world)
    world.power_on("b")
    world.run(20)
    assert [again for _, again in announced[:3]] == [False, True, True]


@pytest.mark.parametrize("is_isolated", [False, True], ids=["guest port", "backup link"])
def test_first_heartbeat_since_the_takeover_tells_of_the_return_of_a_switch(is_isolated: bool) -> None:
    world = World()
    world.isolated = is_isolated
    world.form()
    world.cut = {"backup"} if is_isolated else GUEST_PATHS
    world.run(0.2)
    world.fail_over("a")
    world.run(62)
    announced = record_announcements(world)
    world.cut = set()
    world.run(0.5)
    assert len(announced) == 1


def test_follow_up_waits_for_the_end_of_a_handover(world: World) -> None:
    announced = record_announcements(world)
    core = world.machines["a"].core
    world.run(core.announcements.deadline(is_handing_over=False) - world.now - 0.1)
    world.freeze("b")
    world.fail_over("a")
    world.run(0.3)
    assert core.active.handover and not announced
    world.run(0.5)
    assert core.role is Role.ACTIVE and not core.active.handover and announced


@pytest.mark.parametrize("since_takeover_s", [8.5, 9.3, 70, 100])
def test_announcements_do_not_hide_a_port_that_only_sends(world: World, since_takeover_s: float) -> None:
    world.fail_over("a")
    world.run(since_takeover_s)
    world.lan.ignores_questions = True
    world.lan.deaf.add("b")
    world.run(10)
    assert active(world) == ["a"], world.log


def test_kernels_arp_requests_do_not_hide_a_port_that_only_sends(world: World) -> None:
    """It asks from the shared address for a phone that has left."""
    world.lan.ignores_questions = True
    world.lan.deaf.add("a")
    for _ in range(20):
        world.machines["b"].receive_frame(parse_frame(build_arp_request(MACS["a"], ADDRESS, "10.0.0.77")))
        world.run(0.5)
    assert active(world) == ["b"], world.log
