"""Basic faults of a simulated pair, and the expected result of each."""

from dataclasses import replace

import pytest

from flask_hsmx_cluster.core.decision import events
from flask_hsmx_cluster.core.decision.model import HandoverReason, Heartbeat, MessageType, Timing

from .machine import Machine
from .world import ALL_PATHS, World, active


def get_heartbeat(world: World, name: str) -> Heartbeat:
    core = world.machines[name].core
    assert core is not None
    return core.beat(MessageType.BEAT)


def test_powering_off_the_active_gateway_moves_the_virtual_ip_to_the_peer(world: World) -> None:
    world.power_off("a")
    world.run(0.2)
    assert world.holders() == ["b"], world.log
    assert world.none_longest < 0.07


def test_power_off_causes_a_failover_even_if_a_switch_keeps_the_carriers_up(world: World) -> None:
    world.power_off("a", switched=True)
    world.run(0.3)
    assert world.holders() == ["b"], world.log
    assert world.none_longest < 0.2


def test_gateway_that_returns_after_a_failure_stays_passive(world: World) -> None:
    world.power_off("a")
    world.run(1)
    world.power_on("a")
    world.run(8)
    assert active(world) == ["b"], world.log
    assert world.both == 0, world.log


def test_manual_failover_is_quick_and_never_duplicates_the_address(world: World) -> None:
    machine = world.machines["a"]
    world._send_event(machine, events.FailoverRequested(HandoverReason.REQUEST))
    world.run(0.3)
    assert active(world) == ["b"], world.log
    assert world.holders() == ["b"], world.log
    assert machine.handovers[-1].ok
    assert world.both == 0
    assert world.none_longest < 0.01


@pytest.mark.parametrize("seed", range(8))
def test_late_message_on_another_path_is_not_mistaken_for_a_split_brain(seed: int) -> None:
    world = World(seed)
    world.form()
    for _ in range(6):
        name = active(world)[0]
        world._send_event(world.machines[name], events.FailoverRequested(HandoverReason.REQUEST))
        world.run(0.4)
        assert active(world) == [world.other(name).name], world.log
    assert not any("both gateways were active" in line.lower() for line in world.log), world.log


def test_failover_is_refused_without_a_peer(world: World) -> None:
    world.power_off("b")
    world.run(2)
    world._send_event(world.machines["a"], events.FailoverRequested(HandoverReason.REQUEST))
    assert not world.machines["a"].handovers[-1].ok
    assert active(world) == ["a"]


def test_pulled_lan_cable_causes_an_immediate_failover(world: World) -> None:
    world.set_carrier("a", "lan0", False)
    world.run(0.1)
    assert active(world) == ["b"], world.log
    assert world.none_longest < 0.02
    world.set_carrier("a", "lan0", True)
    world.run(20)
    assert active(world) == ["b"], "equal health never moves the role"


def test_killed_agent_is_replaced_within_a_lease_without_split_brain(world: World) -> None:
    world.kill("a")
    world.run(world.timing.lease_s + 1.3)  # the kernel may end the lease 1.1 s late
    assert world.holders() == ["b"], world.log
    assert world.both == 0
    assert world.none_longest < 0.1


@pytest.mark.parametrize("moment", range(60))
def test_agent_killed_between_two_renewals_is_replaced_in_time(moment: int) -> None:
    """The passive gateway knows when the lease ends, even if it was renewed just before the kill."""
    world = World(moment)
    world.form()
    world.run(0.009 * moment)
    world.reset_measurements()
    world.kill("a")
    world.run(world.timing.lease_s + 1.3)  # the kernel may end the lease 1.1 s late
    assert world.holders() == ["b"], world.log
    assert world.both == 0
    assert world.none_longest < 0.12


def test_agent_restarted_within_the_lease_stays_active(world: World) -> None:
    term = world.machines["a"].terms[-1]
    world.kill("a")
    world.run(1.0)
    world.start("a", machine_boot=False)
    world.run(5)
    assert active(world) == ["a"], world.log
    assert world.holders() == ["a"], world.log
    assert world.machines["a"].terms[-1] == term
    assert world.none_longest == 0
    assert world.both == 0


def test_frozen_agent_becomes_passive_when_it_resumes_after_a_takeover(world: World) -> None:
    world.freeze("a")
    world.run(5)
    assert active(world), world.log
    assert world.holders() == ["b"], world.log
    world.thaw("a")
    world.run(2)
    assert active(world) == ["b"], world.log
    assert world.both == 0, world.log
    assert world.none_longest < 0.1


def test_short_freeze_causes_no_failover(world: World) -> None:
    world.freeze("a")
    world.run(1.2)
    world.thaw("a")
    world.run(3)
    assert active(world) == ["a"], world.log
    assert world.both == 0, world.log


@pytest.mark.parametrize("cut", [{"sync"}, {"sync", "backup"}])
def test_cut_direct_cables_cause_no_failover(world: World, cut: set[str]) -> None:
    world.cut = cut
    world.run(20)
    assert active(world) == ["a"], world.log
    assert world.both == 0, world.log


def test_arp_replies_without_heartbeats_delay_a_takeover_by_two_leases(world: World) -> None:
    """Hard case ``forged_hold``: ARP alone holds for at most two leases where Ethernet heartbeats had worked."""
    world.cut = ALL_PATHS
    world.run(2 * world.timing.lease_s - 0.3)
    assert active(world) == ["a"], world.log


def test_heartbeats_go_over_half_of_the_paths_in_turn_while_all_work(world: World) -> None:
    """All paths are used again as soon as one is silent, or the peer sends probes."""

    def alternates_paths(name: str) -> bool:
        core = world.machines[name].core
        assert core is not None
        return core.beat(MessageType.BEAT).spread

    def losses(name: str) -> list[float]:
        core = world.machines[name].core
        assert core is not None
        return [path.loss_percent(world.timing.interval_s) for path in core.paths.values()]

    world.run(15)
    assert alternates_paths("a")
    assert alternates_paths("b")
    assert max(losses("a") + losses("b")) < 3, "half of the heartbeats is no loss"
    world.cut = {"sync"}
    world.run(1.5)
    assert not alternates_paths("a")
    assert not alternates_paths("b")
    world.cut = set()
    world.run(1.5)
    assert alternates_paths("a")
    assert alternates_paths("b")
    world._send_event(
        world.machines["a"],
        events.HeartbeatReceived("sync", replace(get_heartbeat(world, "b"), kind=MessageType.PROBE)),
    )
    assert not alternates_paths("a")
    world.run(15)
    world.loss = 0.2
    world.run(20)
    assert 10 < sum(losses("a")) / 4 < 30
    assert active(world) == ["a"]


def test_gateways_come_to_send_their_heartbeats_at_the_same_moment(world: World) -> None:
    """A gateway that receives a heartbeat sends its own if it is due soon. The rate stays the same."""
    sent: list[tuple[float, str]] = []

    def note(sender: Machine, effect: events.Effect) -> None:
        if isinstance(effect, events.Send) and effect.kind is MessageType.BEAT:
            sent.append((world.now, sender.name))

    world.observers.append(note)
    world.run(10)
    together = [name for (at, name), (after, _) in zip(sent[::2], sent[1::2], strict=False) if after - at < 0.01]
    assert 190 <= len(sent) <= 215
    assert len(together) > 90


def test_total_isolation_causes_a_split_brain_that_ends_automatically(world: World) -> None:
    world.cut = {"sync", "backup"}
    world.isolated = True
    world.run(3)
    assert active(world) == ["a", "b"]
    world.cut = set()
    world.isolated = False
    world.run(1)
    assert len(active(world)) == 1, world.log
    assert len(world.holders()) == 1, world.log
    world.run(5)
    assert len(active(world)) == 1


def cut_one_way(world: World, talker: str, cut: bool = True) -> None:
    """Let nothing pass from one gateway to the other one, while the other direction works."""
    for path in ALL_PATHS:
        world.wires[path, talker].cut = cut
    world.isolated = cut  # a gateway that misses the peer's heartbeats also misses the answers to its probes


def test_passive_gateway_that_receives_nothing_takes_over_and_the_peer_notices(world: World) -> None:
    cut_one_way(world, "a")
    world.run(3)
    assert active(world) == ["b"]
    assert 0 < world.both < 0.6
    assert world.none_longest == 0
    cut_one_way(world, "a", False)
    world.run(5)
    assert active(world) == ["b"]
    assert world.both < 0.6
    assert world.none_longest == 0


def test_split_brain_without_guests_lasts_until_contact_returns(world: World) -> None:
    cut_one_way(world, "a")
    world.strangers = False
    world.run(3)
    assert active(world) == ["a", "b"]
    cut_one_way(world, "a", False)
    before = world.both
    world.run(5)
    assert len(active(world)) == 1
    assert world.both - before < 0.12


def test_active_gateway_that_receives_nothing_stays_active(world: World) -> None:
    cut_one_way(world, "b")
    world.run(10)
    assert active(world) == ["a"]
    cut_one_way(world, "b", False)
    world.run(5)
    assert active(world) == ["a"]
    assert world.both == world.none_longest == 0


def test_takeover_blockers_delay_a_takeover_but_do_not_prevent_it(world: World) -> None:
    world.set_carrier("b", "lan0", False)
    world.run(1)
    world.strangers = False
    world.set_carrier("b", "lan0", True)
    world.lan_up["a"] = False
    world.power_off("a")
    world.run(3 * world.timing.lease_s + 1)
    assert active(world) == ["b"], world.log


def test_guest_using_the_virtual_ip_does_not_delay_a_takeover(world: World) -> None:
    world.power_off("a")
    for _ in range(30):
        world.inject_address_conflict("b")
        world.run(0.01)
    assert world.holders() == ["b"], world.log
    assert any(note.kind == "conflict" for note in world.machines["b"].notes)


@pytest.mark.parametrize("seed", range(5))
def test_simultaneous_boot_ends_with_one_active_gateway(seed: int) -> None:
    world = World(seed)
    world.start("a")
    world.run(world.dice.random() * 0.2)
    world.start("b")
    world.run(8)
    assert len(active(world)) == 1, world.log
    assert world.both == 0, world.log


def test_gateway_that_boots_alone_becomes_active(world: World) -> None:
    lonely = World(3)
    lonely.machines["b"].powered = False
    lonely.start("a")
    lonely.run(10)
    assert active(lonely) == ["a"], lonely.log


@pytest.mark.parametrize("seed", range(5))
def test_twenty_percent_loss_causes_no_failover(seed: int) -> None:
    world = World(seed)
    world.form()
    world.loss = 0.2
    world.run(60)
    assert active(world) == ["a"], world.log
    assert world.both == 0, world.log


def test_failover_works_with_one_second_heartbeats() -> None:
    world = World(2, Timing(interval_s=1.0))
    world.form()
    world.reset_measurements()
    world.power_off("a", switched=True)
    world.run(2)
    assert world.holders() == ["b"], world.log
    assert world.none_longest < 1.5, world.log


def test_a_gateway_in_maintenance_is_not_handed_the_role(world: World) -> None:
    world._send_event(world.machines["b"], events.MaintenanceSet(True))
    world.run(0.3)
    world._send_event(world.machines["a"], events.FailoverRequested(HandoverReason.REQUEST))
    world.run(0.5)
    assert active(world) == ["a"]
    assert "maintenance" in world.machines["a"].handovers[-1].text


def test_terms_only_grow_and_are_unique() -> None:
    world = World(4)
    world.form()
    for _ in range(3):
        first = active(world)[0]
        world.power_off(first)
        world.run(1)
        world.power_on(first)
        world.run(5)
    counters = [term.counter for term in world.terms]
    assert len(counters) == 4
    assert counters == sorted(set(counters))


@pytest.mark.parametrize("apart_ms", [0, 1, 50, 90])
@pytest.mark.parametrize("first", ["a", "b"])
def test_simultaneous_boot_never_duplicates_the_address(first: str, apart_ms: int) -> None:
    """The loser of the tie-break starts waiting when both are ready, not when it boots."""
    for seed in range(3):
        world = World(seed)
        world.start(first)
        world.run(apart_ms / 1000)
        world.start(world.other(first).name)
        world.run(6)
        assert world.both == 0, world.log[-6:]
        assert len(active(world)) == 1, world.log[-6:]
