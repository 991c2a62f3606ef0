"""Guests learn the new MAC soon after frames pass, and no switch is flooded (hard case ``announcements``)."""

from __future__ import annotations

import itertools

import pytest

from flask_hsmx_cluster.core.decision import events
from flask_hsmx_cluster.core.decision.model import Role

from .machine import MACS
from .wiring import Place
from .world import World, active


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


def test_flapping_guest_link_gets_at_most_one_announcement_a_second(world: World) -> None:
    announced = record_announcements(world)
    flap(world, {"service", "lan0 (Ethernet)"})
    assert len(announced) >= 14
    assert min(later - at for (at, _), (later, _) in itertools.pairwise(announced)) >= 1


def test_flapping_sync_cable_adds_no_announcement_while_the_guest_ports_work(world: World) -> None:
    world.run(60)
    announced = record_announcements(world)
    flap(world, {"sync"})
    assert announced == []


def test_backup_link_tells_of_the_return_of_a_switch_that_isolates_the_gateways() -> None:
    world = World()
    world.isolated = True
    world.form()
    world.cut = {"backup"}
    world.run(60)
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


@pytest.mark.parametrize("since_takeover_s", [8.5, 9.3, 70])
def test_follow_ups_do_not_hide_a_port_that_only_sends(world: World, since_takeover_s: float) -> None:
    world.fail_over("a")
    world.run(since_takeover_s)
    world.lan.ignores_questions = True
    world.lan.deaf.add("b")
    world.run(10)
    assert active(world) == ["a"], world.log
