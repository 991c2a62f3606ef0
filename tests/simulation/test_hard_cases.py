"""Hard cases that no other module has: what once broke two-node clusters, each with the rule that closes it."""

from __future__ import annotations

import pytest

from flask_hsmx_cluster.core.decision import events
from flask_hsmx_cluster.core.decision.model import Cause, CauseKind, HandoverReason, Phase
from flask_hsmx_cluster.core.linux.packet_socket import AddressClaim

from .kernel import latest_s
from .machine import MACS, Machine
from .world import ADDRESS, ALL_PATHS, World, active

CARD = Cause(CauseKind.SERVICE, 0)


@pytest.fixture
def world() -> World:
    world = World(seed=7)
    world.form()
    world.reset_measurements()
    return world


@pytest.fixture
def shared() -> World:
    """A pair that shares a database, with guests who write."""
    world = World(seed=7, data=True, replicates=True)
    world.form()
    world.run(5)
    assert world.machines["a"].database.synchronous
    world.reset_measurements()
    return world


def test_gateway_that_served_guests_wins_a_split_brain(world: World) -> None:
    """Hard case ``blind_port``: both claim in a partition. Only A has guests, so it wins despite B's higher term."""
    world.cut = ALL_PATHS
    world.isolated = True
    world.lan_up["b"] = False
    world.run(0.6)
    world.lan_up["b"] = True
    world.strangers = False
    world.run(3 * world.timing.lease_s + 1)
    assert active(world) == ["a", "b"], world.log
    world.machines["a"].sees(AddressClaim(b"\xaa\0\0\0\0\7", "10.0.0.7"))
    world.cut = set()
    world.isolated = False
    world.run(0.3)
    assert active(world) == ["a"], world.log[-5:]
    assert world.holders() == ["a"], world.log[-5:]


def test_blind_port_counts_again_once_the_peer_was_seen_on_it(world: World) -> None:
    world.set_carrier("b", "lan0", False)
    world.run(1)
    world.set_carrier("b", "lan0", True)
    world.run(3)
    world.reset_measurements()
    world.power_off("a", switched=True)
    world.run(0.4)
    assert active(world) == ["b"], world.log
    assert world.none_longest < 0.3, world.log


@pytest.mark.parametrize("forged", [True, False])
def test_forged_arp_reply_delays_a_takeover_by_two_leases_at_most(world: World, forged: bool) -> None:
    """Hard case ``forged_hold``: somebody answers with the dead gateway's own MAC."""
    world.lan.forged_until = world.now + 20 * forged
    world.power_off("a", switched=True)
    world.run(6)
    assert active(world) == ["b"], world.log
    held_s = world.none_longest
    assert held_s < (2 * world.timing.lease_s + 0.7 if forged else 0.2)
    assert held_s > world.timing.lease_s or not forged, "it was believed at first"


def test_forged_arp_reply_is_also_limited_after_a_switch_restart(world: World) -> None:
    """Hard case ``forged_hold``: the peer is away for repair, so no Ethernet heartbeat has arrived since."""
    world.kill("a")
    world.run(5)
    world.power_off("a", switched=True)
    world.set_carrier("b", "lan0", False)
    world.run(10)
    world.set_carrier("b", "lan0", True)
    world.run(10)
    assert world.holders() == ["b"], world.log
    world.reset_measurements()
    world.stranger_claims("b", MACS["a"])
    world.lan.forged_until = world.now + 60
    world.run(60)
    assert world.holders() == ["b"], world.log
    assert world.none_longest < 2 * world.timing.lease_s + 0.7, world.log


@pytest.mark.parametrize("seed", range(8))
def test_lost_probes_do_not_end_a_hold_early(seed: int) -> None:
    """Hard case ``leaving_hold``: the agent of A is dead, its kernel answers, and one frame of three is lost.

    The kernel ends a lease up to 1.1 s late: so long a lost probe round may make two, never before the lease's end.
    """
    world = World(seed)
    world.form()
    world.reset_measurements()
    world.kill("a")
    world.run(0.3)
    assert world.machines["b"].core is not None
    assert world.machines["b"].core.phase is Phase.HOLDING
    world.loss = 0.3
    world.run(world.timing.lease_s + 2.5)
    assert active(world) == ["b"], world.log
    assert world.both < latest_s(world.timing.lease_s), world.log


@pytest.mark.parametrize("seed", range(40))
def test_packet_loss_raises_the_number_of_required_probes(seed: int) -> None:
    """Hard case ``leaving_hold``: the loss is known before A's agent dies. Five probes failed one time in 20."""
    world = World(seed)
    world.form()
    world.loss = 0.2
    world.run(8)
    world.reset_measurements()
    world.kill("a")
    world.run(world.timing.lease_s + 2.5)
    assert active(world) == ["b"], world.log
    assert world.both < 0.05, world.log
    assert world.none_longest < 0.2, world.log


def test_one_lost_reply_after_the_lease_does_not_count_as_silence(world: World) -> None:
    """Hard case ``leaving_hold``: A's kernel ends the lease as late as it can, and meanwhile one question is lost."""
    a = world.machines["a"]
    b = world.machines["b"]
    a.expires_late(latest_s(a.leased_for_s))
    world.kill("a")
    world.run(a.lease_until - 0.35 - world.now)
    assert b.core is not None
    assert b.core.passive.hold is not None
    assert b.core.passive.hold.expiry < world.now
    world.loss = 1.0
    while not any(port.unanswered for port in b.core.ports.values()):
        world.run(0.001)
    world.loss = 0.0
    world.run(0.2)
    assert "b" not in active(world), world.log
    world.run(0.5)
    assert active(world) == ["b"], world.log
    assert world.both == 0, world.log


def test_claim_after_a_hold_is_undone_if_the_peer_still_answers(world: World) -> None:
    """Hard case ``leaving_hold``: A's kernel keeps the address beyond its lease, so both gateways answer."""
    world.kill("a")
    world.run(world.timing.lease_s + 1.5)
    assert active(world) == ["b"]
    world.machines["a"].leases(ADDRESS, world.timing.lease_s)
    world.machines["b"].sees(AddressClaim(MACS["a"], ADDRESS))
    world.run(0.01)
    assert active(world) == [], world.log
    assert world.both < 0.01, world.log
    world.run(world.timing.lease_s + 1.5)
    assert active(world) == ["b"], world.log
    assert world.holders() == ["b"], world.log


def test_waiting_commit_fails_when_the_gateway_is_demoted(shared: World) -> None:
    """Hard case ``demotion``: B is dead, the commit waits; A loses the role before it could go on alone."""
    shared.power_off("b", switched=True)
    assert shared.replication is not None
    a = shared.machines["a"]
    shared.replication.write(a, 0)
    (number,) = a.database.waiting
    a.perform([events.Release(), events.DemoteData()])
    shared.run(3)
    assert number not in shared.replication.acknowledged
    assert not a.database.waiting


def test_maintenance_postpones_a_claim_and_outlives_a_reboot(world: World) -> None:
    """Hard case ``gates``: and it forbids nothing."""
    b = world.machines["b"]
    b.maintenance = True
    world.start("b")
    world.run(world.timing.boot_hold_s + 1)
    assert b.core is not None
    assert b.core.maintenance
    world.power_off("a", switched=True)
    world.run(2 * world.timing.lease_s)
    assert not active(world), world.log
    world.run(world.timing.lease_s + 1)
    assert active(world) == ["b"], world.log


def test_a_flapping_check_moves_the_role_ever_less_often(world: World) -> None:
    """Hard case ``health_flapping``: first one gateway's, then the other one's, and so on for a quarter of an hour."""
    moves = len(world.terms)
    for _ in range(45):
        ill = active(world)[0]
        world.machines[ill].tell(events.HealthReport(CARD, True))
        world.run(10)
        world.machines[ill].tell(events.HealthReport(CARD, False))
        world.run(5.5)
        world.machines[ill].tell(events.HealthReport(CARD, False))
        world.run(4.5)
    assert 2 <= len(world.terms) - moves <= 5, "60, 120, 240, 480 s apart"
    assert world.both == 0
    assert world.none_longest < 0.05


def test_unreplicated_writes_are_quarantined_after_both_were_powered_off(shared: World) -> None:
    """Hard case ``degraded``: A wrote alone and died; B served without that, and A came back."""
    replication = shared.replication
    assert replication is not None
    shared.power_off("b")
    shared.run(5)
    a = shared.machines["a"]
    b = shared.machines["b"]
    alone = a.database.rows - b.database.rows
    assert len(alone) > 5
    assert alone <= replication.acknowledged.keys()
    shared.power_off("a")
    shared.start("b")
    shared.run(shared.timing.boot_hold_s + shared.timing.stale_wait_s + 2)
    assert active(shared) == ["b"]
    assert "data_stale" in {note.kind for note in b.notes}
    shared.power_on("a")
    shared.run(15)
    assert active(shared) == ["b"]
    assert alone <= a.database.quarantine
    assert replication.forgotten(b) == []
    assert b.core is not None
    assert b.core.data.commits_wait_for_peer()


@pytest.mark.parametrize("effect", [events.Renew, events.Claim])
def test_late_renewal_is_undone_at_once(world: World, effect: type) -> None:
    """Hard case ``stalls``: the agent stalls between reading the clock and sending the renewal to the kernel."""
    a = world.machines["a"]
    if effect is events.Claim:
        world.fail_over("a")
        world.run(0.2)
        world.fail_over("b")

    def stand_still(machine: Machine, what: events.Effect) -> None:
        if machine is a and isinstance(what, effect):
            world.observers.clear()
            a.at_effect(1, lambda: a.stand_still(6.0))

    world.observers.append(stand_still)
    world.run(12)
    assert world.both == 0, world.log
    assert len(active(world)) == 1, world.log
    assert world.holders() == active(world), world.log
    assert active(world) == ["b"], "it took over when A's lease had ended"


def test_stalled_claim_yields_to_the_serving_gateway(world: World) -> None:
    """Hard case ``stalls``: B is granted the role and stalls before it adds the address. A takes the role back."""
    b = world.machines["b"]

    def stand_still(machine: Machine, what: events.Effect) -> None:
        if machine is b and isinstance(what, events.Claim):
            world.observers.clear()
            b.at_effect(1, lambda: b.stand_still(4.0))

    world.observers.append(stand_still)
    world.fail_over("a")
    world.run(6)
    assert len(active(world)) == 1, world.log
    assert world.serving() == active(world), world.log
    assert world.both < world.timing.interval_s + 0.05, "A took it back meanwhile"
    assert world.none_longest < 1, "A took it back meanwhile"


@pytest.mark.parametrize("clock_too", [False, True])
def test_a_paused_machine_whose_clock_stood_still_yields_within_a_heartbeat(world: World, clock_too: bool) -> None:
    world.pause("a", 7.0, clock_too)
    world.run(3)
    assert len(active(world)) == 1, world.log
    assert world.serving() == active(world), world.log
    assert world.both <= world.timing.interval_s + 0.05


def test_address_conflict_triggers_one_announcement_in_ten_seconds(world: World) -> None:
    """Hard case ``announcements``."""
    announced: list[float] = []
    world.observers.append(
        lambda machine, effect: announced.append(world.now) if isinstance(effect, events.Announce) else None
    )
    for _ in range(250):
        world.stranger_claims("a")
        world.run(0.1)
    assert 2 <= len(announced) <= 3


def test_a_guest_that_missed_the_announcements_is_served_again(world: World) -> None:
    """Hard case ``announcements``: its neighbour cache names the dead gateway until it looks anew."""
    for guest in world.lan.guests:
        guest.cache = None
    world.run(3)
    world.power_off("a", switched=True)
    world.run(0.5)
    assert world.serving() == ["b"]
    for guest in world.lan.guests:
        guest.learn(MACS["a"])
    world.run(8)
    assert all(guest.cache == MACS["b"] and world.now - guest.served_at < 2 for guest in world.lan.guests)


@pytest.mark.parametrize("seed", range(5))
def test_write_lease_ends_before_the_address_lease(seed: int) -> None:
    """Hard case ``database_lease``: whatever the moment at which the agent dies."""
    world = World(seed, data=True, replicates=True)
    world.form()
    world.run(0.37 * seed)
    a = world.machines["a"]
    world.kill("a")
    while a.holds():
        holds_address = a.holds()
        writes = a.database.takes_writes()
        world.run(0.01)
    assert holds_address
    assert not writes


@pytest.mark.parametrize("number", range(1, 16))
def test_crash_at_any_step_of_a_claim_never_reuses_its_term(world: World, number: int) -> None:
    """Hard case ``terms``: wherever the agent ends, no term is used twice, and the pair is whole again."""
    for _ in range(2):
        world.machines["b"].crash_at_effect(number)
        world.fail_over("a") if active(world) == ["a"] else None
        world.run(1)
        if world.machines["b"].runtime is None:
            world.start("b", machine_boot=False)
        world.run(6)
        for name in active(world):
            if name == "b":
                world.fail_over("b", HandoverReason.REQUEST)
                world.run(2)
    assert len(active(world)) == 1, world.log[-8:]
    assert world.serving() == active(world), world.log[-8:]
    assert len(set(world.terms)) == len(world.terms)
    assert world.both <= 0.05
    for machine in world.machines.values():
        assert machine.terms == sorted(set(machine.terms))
