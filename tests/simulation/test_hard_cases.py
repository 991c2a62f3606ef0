"""Scenarios for the hard cases that no other test module covers."""

import pytest

from flask_hsmx_cluster.core.decision import events
from flask_hsmx_cluster.core.decision.model import Cause, CauseKind, HandoverReason, Phase
from flask_hsmx_cluster.core.linux.packet_socket import AddressClaim
from tests.support.repeats import make_seed_params

from .kernel import max_expiry_delay_s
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
def data_world() -> World:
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
    world.machines["a"].receive_frame(AddressClaim(b"\xaa\0\0\0\0\7", "10.0.0.7"))
    world.cut = set()
    world.isolated = False
    world.run(0.3)
    assert active(world) == ["a"], world.log[-5:]
    assert world.holders() == ["a"], world.log[-5:]


def test_silence_on_a_port_proves_peer_failure_again_once_the_peer_was_seen_there(world: World) -> None:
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
    world.inject_address_conflict("b", MACS["a"])
    world.lan.forged_until = world.now + 60
    world.run(60)
    assert world.holders() == ["b"], world.log
    assert world.none_longest < 2 * world.timing.lease_s + 0.7, world.log


@pytest.mark.parametrize("seed", range(8))
def test_lost_probes_do_not_end_the_wait_for_the_peers_lease_early(seed: int) -> None:
    """Hard case ``leaving_hold``: A's agent is dead, its kernel answers, and one frame in three is lost.

    The kernel expires a lease up to 1.1 s late. A lost probe round may cause a split-brain only during that time.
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
    assert world.both < max_expiry_delay_s(world.timing.lease_s), world.log


@pytest.mark.parametrize("seed", make_seed_params(10, range(40)))
def test_packet_loss_raises_the_number_of_required_probes(seed: int) -> None:
    """Hard case ``leaving_hold``: the loss is measured before A's agent dies. Five probes are too few."""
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


def test_one_lost_probe_reply_after_the_peers_lease_ends_does_not_count_as_silence(world: World) -> None:
    """Hard case ``leaving_hold``: A's kernel expires the lease as late as possible, and one probe is lost."""
    a = world.machines["a"]
    b = world.machines["b"]
    a.delay_lease_expiry(max_expiry_delay_s(a.leased_for_s))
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


def test_takeover_after_the_peers_lease_is_undone_if_the_peer_still_answers(world: World) -> None:
    """Hard case ``leaving_hold``: A's kernel keeps the address beyond its lease, so both gateways answer."""
    world.kill("a")
    world.run(world.timing.lease_s + 1.5)
    assert active(world) == ["b"]
    world.machines["a"].lease_address(ADDRESS, world.timing.lease_s)
    world.machines["b"].receive_frame(AddressClaim(MACS["a"], ADDRESS))
    world.run(0.01)
    assert active(world) == [], world.log
    assert world.both < 0.01, world.log
    world.run(world.timing.lease_s + 1.5)
    assert active(world) == ["b"], world.log
    assert world.holders() == ["b"], world.log


def test_waiting_commit_fails_when_the_gateway_is_demoted(data_world: World) -> None:
    """Hard case ``demotion``: a commit waits for the dead B, and A is demoted before it turns asynchronous."""
    data_world.power_off("b", switched=True)
    assert data_world.replication is not None
    a = data_world.machines["a"]
    data_world.replication.write(a, 0)
    (number,) = a.database.waiting
    a.perform([events.Release(), events.DemoteDatabase()])
    data_world.run(3)
    assert number not in data_world.replication.acknowledged
    assert not a.database.waiting


def test_maintenance_mode_postpones_a_takeover_and_survives_a_reboot(world: World) -> None:
    """Hard case ``gates``: maintenance delays a claim, but does not prevent it."""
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


def test_flapping_check_causes_failovers_at_growing_intervals(world: World) -> None:
    """Hard case ``health_flapping``: the check fails on each gateway in turn, for 15 minutes."""
    moves = len(world.terms)
    for _ in range(45):
        ill = active(world)[0]
        world.machines[ill].send_event(events.HealthReport(CARD, True))
        world.run(10)
        world.machines[ill].send_event(events.HealthReport(CARD, False))
        world.run(5.5)
        world.machines[ill].send_event(events.HealthReport(CARD, False))
        world.run(4.5)
    assert 2 <= len(world.terms) - moves <= 5, "60, 120, 240, 480 s apart"
    assert world.both == 0
    assert world.none_longest < 0.05


def test_unreplicated_writes_are_quarantined_after_both_were_powered_off(data_world: World) -> None:
    """Hard case ``degraded``: A wrote alone and died; B served without that, and A came back."""
    replication = data_world.replication
    assert replication is not None
    data_world.power_off("b")
    data_world.run(5)
    a = data_world.machines["a"]
    b = data_world.machines["b"]
    alone = a.database.rows - b.database.rows
    assert len(alone) > 5
    assert alone <= replication.acknowledged.keys()
    data_world.power_off("a")
    data_world.start("b")
    data_world.run(data_world.timing.boot_hold_s + data_world.timing.stale_wait_s + 2)
    assert active(data_world) == ["b"]
    assert "data_stale" in {note.kind for note in b.notes}
    data_world.power_on("a")
    data_world.run(15)
    assert active(data_world) == ["b"]
    assert alone <= a.database.quarantine
    assert replication.list_forgotten_writes(b) == []
    assert b.core is not None
    assert b.core.commit_mode.commits_wait_for_peer()


@pytest.mark.parametrize("effect", [events.Renew, events.Claim])
def test_lease_renewal_after_the_lease_expired_is_undone_at_once(world: World, effect: type) -> None:
    """Hard case ``stalls``: the agent stalls between reading the clock and sending the renewal to the kernel."""
    a = world.machines["a"]
    if effect is events.Claim:
        world.fail_over("a")
        world.run(0.2)
        world.fail_over("b")

    def stand_still(machine: Machine, what: events.Effect) -> None:
        if machine is a and isinstance(what, effect):
            world.observers.clear()
            a.run_before_effect(1, lambda: a.stand_still(6.0))

    world.observers.append(stand_still)
    world.run(12)
    assert world.both == 0, world.log
    assert len(active(world)) == 1, world.log
    assert world.holders() == active(world), world.log
    assert active(world) == ["b"], "it took over when A's lease had ended"


def test_gateway_that_stalled_during_a_takeover_yields_to_the_serving_gateway(world: World) -> None:
    """Hard case ``stalls``: B is granted the role and stalls before it adds the address. A takes the role back."""
    b = world.machines["b"]

    def stand_still(machine: Machine, what: events.Effect) -> None:
        if machine is b and isinstance(what, events.Claim):
            world.observers.clear()
            b.run_before_effect(1, lambda: b.stand_still(4.0))

    world.observers.append(stand_still)
    world.fail_over("a")
    world.run(6)
    assert len(active(world)) == 1, world.log
    assert world.serving() == active(world), world.log
    assert world.both < world.timing.interval_s + 0.05, "A took it back meanwhile"
    assert world.none_longest < 1, "A took it back meanwhile"


@pytest.mark.parametrize("clock_too", [False, True])
def test_paused_machine_with_a_stopped_clock_steps_down_within_a_heartbeat(world: World, clock_too: bool) -> None:
    world.pause("a", 7.0, clock_too)
    world.run(3)
    assert len(active(world)) == 1, world.log
    assert world.serving() == active(world), world.log
    assert world.both <= world.timing.interval_s + 0.05


def test_address_conflict_triggers_one_announcement_in_ten_seconds(world: World) -> None:
    """Hard case ``announcements``."""
    world.run(60)  # the follow-ups of the first takeover are over
    announced: list[float] = []
    world.observers.append(
        lambda machine, effect: announced.append(world.now) if isinstance(effect, events.Announce) else None
    )
    for _ in range(250):
        world.inject_address_conflict("a")
        world.run(0.1)
    assert 2 <= len(announced) <= 3


def test_a_guest_that_missed_the_announcements_is_served_again(world: World) -> None:
    """Hard case ``announcements``: the guest's ARP cache names the dead gateway until it expires."""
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
    """Hard case ``database_lease``: the order holds whenever the agent dies."""
    world = World(seed, data=True, replicates=True)
    world.form()
    world.run(0.37 * seed)
    a = world.machines["a"]
    world.kill("a")
    while a.holds_address():
        holds_address = a.holds_address()
        writes = a.database.takes_writes()
        world.run(0.01)
    assert holds_address
    assert not writes


@pytest.mark.parametrize("number", range(1, 16))
def test_term_number_is_never_reused_after_a_crash_at_any_step_of_a_takeover(world: World, number: int) -> None:
    """Hard case ``terms``: wherever the agent crashes, no term is used twice, and the pair recovers."""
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
