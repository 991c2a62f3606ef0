"""Changes under a running core: settings, the peer, a kernel that rejects addresses, a restart."""

from dataclasses import replace

import pytest

from flask_hsmx_cluster.core.decision import events
from flask_hsmx_cluster.core.decision.core import Core
from flask_hsmx_cluster.core.decision.model import (
    Cause,
    CauseKind,
    HandoverReason,
    MessageType,
    Path,
    Role,
    Start,
    Timing,
)
from flask_hsmx_cluster.core.heartbeat.status import alarms
from tests.support.repeats import make_seed_params

from .machine import Machine
from .world import ALL_PATHS, World, active


def get_core(world: World, name: str) -> Core:
    core = world.machines[name].core
    assert core is not None
    return core


@pytest.mark.parametrize("after_s", [0.0, 2.3])
def test_shortened_lease_is_renewed_in_time(after_s: float) -> None:
    """A 10 s lease is renewed every 2.5 s. After a change to 2 s, the next renewal must come sooner."""
    world = World(1, Timing(lease_s=10.0))
    world.form()
    before = get_core(world, "a").renewed_at
    while get_core(world, "a").renewed_at == before:
        world.run(0.01)
    world.run(after_s)
    world.reset_measurements()
    world.timing = Timing(lease_s=2.0)
    for name, machine in world.machines.items():
        get_core(world, name).replan(world.plan(name), world.now)
        if name == "a":
            world._perform_effects(machine, [events.Renew()])
    world.run(5)
    assert active(world) == ["a"], world.log[-5:]
    assert len(world.terms) == 1, world.log[-5:]
    assert world.none_longest == 0, world.log[-5:]


def test_lease_expires_after_its_original_length_although_the_setting_was_raised() -> None:
    """The agent was stalled during the settings change, so the kernel has dropped the address."""
    world = World(1)
    world.form()
    core = get_core(world, "a")
    assert core.renewed_at is not None
    world.timing = Timing(lease_s=10.0)
    core.replan(world.plan("a"), core.renewed_at + 2.5)
    effects = core.wake(core.renewed_at + 2.5)
    assert core.role is Role.PASSIVE
    assert events.Renew() not in effects


@pytest.mark.parametrize("author", ["a", "b"])
def test_virtual_ip_changed_on_one_gateway_first_is_no_fault(world: World, author: str) -> None:
    """Until both gateways have the change, the passive one probes an address that nobody holds."""
    world.change(author, 1, "10.0.0.111")
    world.run(15)
    assert active(world) == ["a"], world.log[-5:]
    assert len(world.terms) == 1, world.log[-5:]
    world.change("b" if author == "a" else "a", 1, "10.0.0.111")
    world.run(15)
    assert active(world) == ["a"], world.log[-5:]
    assert len(world.terms) == 1, world.log[-5:]
    assert world.both == 0, world.log[-5:]
    world.lan_up["a"] = False
    world.run(3)
    assert active(world) == ["b"], "unseen again counts"


def test_link_that_was_just_added_is_not_reported_as_silent(world: World) -> None:
    machine = world.machines["a"]
    core = get_core(world, "a")
    world.run(10)
    core.replan(replace(core.plan, paths=(*core.plan.paths, Path("new", "ether", "lan9"))), core.now)
    machine.runtime.lease.route_problem = ""
    for seconds, expected in ((1, []), (3, ["path_new"])):
        world.run(seconds)
        with machine.clocks:
            raised = alarms(machine.runtime, machine.clocks.boot_s(), machine.keeper.known)
            assert [alarm.key for alarm in raised] == expected


def test_short_silence_causes_no_takeover_while_the_gateways_have_different_virtual_ips(world: World) -> None:
    """A's agent stalls briefly. Its kernel answers, but not for the address that B probes."""
    world.change("a", 1, "10.0.0.111")
    world.run(0.3)
    world.cut = ALL_PATHS
    world.run(0.5)
    world.cut = set()
    world.run(1)
    assert active(world) == ["a"], world.log[-5:]
    assert len(world.terms) == 1, world.log[-5:]
    world.power_off("a")
    world.run(world.timing.lease_s + 0.2)
    assert active(world) == ["b"], "silent for a lease: gone"


@pytest.mark.parametrize("later", [0.3, 0.7, 1.1, 1.5])
def test_unanswered_probes_are_discarded_when_addresses_change(world: World, later: float) -> None:
    """A's agent stalls just after it changed its address. B applies the change while it probes the old one."""
    world.change("a", 1, "10.0.0.111")
    world.run(0.3)
    world.freeze("a")
    world.run(later)
    world.change("b", 1, "10.0.0.111")
    world.run(world.timing.lease_s + 1)
    assert active(world)[-1] == "b", world.log[-5:]
    assert world.holders() == ["b"], world.log[-5:]
    assert world.both == 0, world.log[-5:]


def test_replacing_the_peer_clears_what_was_known_about_the_former_peer(world: World) -> None:
    core = get_core(world, "a")
    plan = core.plan
    former = core.peer
    world.power_off("b")
    world.run(0.05)
    core.replan(replace(plan, peer="", peer_name="", paths=(), peer_macs=()), world.now)
    world.run(1)
    core.replan(replace(plan, peer="c" * 32, peer_name="gw-c", peer_macs=(b"",)), world.now)
    assert former is not None
    assert core.peer is None
    assert core.peer_at is None
    assert core.peer_mac("lan0") == b"", "the former peer's MAC is not the new one's"
    assert all(path.heard_at is None and not path.beats for path in core.paths.values())
    port = core.ports["lan0"]
    assert (port.answered_at, port.peer_heard_at, port.both_ways_at) == (None, None, None)
    world.machines["a"].notes.clear()
    world.run(3)
    assert not [note for note in world.machines["a"].notes if note.kind == "peer_lost"], "gw-c was never heard"
    assert active(world) == ["a"]


def test_term_numbers_keep_increasing_after_the_peer_is_replaced(world: World) -> None:
    core = get_core(world, "a")
    world._send_event(world.machines["a"], events.FailoverRequested(HandoverReason.REQUEST))
    world.run(0.5)
    former = get_core(world, "b").term.counter
    assert active(world) == ["b"]
    world.power_off("b")
    core.replan(replace(core.plan, peer="", peer_name="", paths=(), peer_macs=()), world.now)
    world.run(1)
    assert active(world) == ["a"]
    assert core.term.counter > former


def test_port_fault_does_not_pass_to_the_port_that_replaces_it(world: World) -> None:
    core = get_core(world, "b")
    plan = core.plan
    core.replan(replace(plan, ports=("lan0", "wan0"), addresses=("10.0.0.100", "192.0.2.1")), world.now)
    world._send_event(world.machines["b"], events.Carrier("lan0", False))
    world._send_event(world.machines["b"], events.Carrier("wan0", True))
    assert Cause(CauseKind.NO_CARRIER, 0) in core.health.causes
    core.replan(replace(plan, ports=("wan0",), paths=(Path("sync", "sync", "sync0", True),)), world.now)
    assert not core.health.causes, "wan0 has its carrier"


@pytest.mark.parametrize("seed", make_seed_params(4, range(12)))
def test_peer_takes_over_if_the_kernel_rejects_the_address(seed: int) -> None:
    """The gateway that cannot add the address must not win every tie-break."""
    world = World(seed)
    world.form()
    for _ in range(2):
        world._send_event(world.machines[active(world)[0]], events.FailoverRequested(HandoverReason.REQUEST))
        world.run(1.5)
    assert active(world) == ["a"]
    world.machines["b"].refuses = True
    world._send_event(world.machines["a"], events.FailoverRequested(HandoverReason.REQUEST))
    world.reset_measurements()
    world.run(5)
    assert active(world) == ["a"], world.log[-10:]
    assert world.holders() == ["a"], world.log[-10:]
    assert world.none_longest < 0.6, "told that it cannot, the other one waits no longer"
    assert world.both == 0, "told that it cannot, the other one waits no longer"
    world.run(5)
    assert not get_core(world, "b").health.causes, "it may try again"


@pytest.mark.parametrize("interval_s", [0.1, 1.0])
def test_gateway_steps_down_before_an_unrenewable_lease_expires(interval_s: float) -> None:
    world = World(1, Timing(interval_s=interval_s))
    world.form()
    world.reset_measurements()
    for name, other in ("ab", "ba", "ab"):  # failovers during the damping period cause no outage either
        world.machines[name].refuses = True
        world.run(5)
        assert active(world) == [other], world.log[-5:]
        world.machines[name].refuses = False
        world.run(5)
    assert active(world) == ["b"], world.log[-5:]
    assert world.none_longest < 0.05, world.log[-5:]
    assert world.both == 0, world.log[-5:]


def test_address_rejected_by_both_kernels_causes_one_trial_and_one_return(world: World) -> None:
    for machine in world.machines.values():
        machine.refuses_one = True
    world.reset_measurements()
    world.run(100)
    assert active(world) == ["a"], world.log[-5:]
    assert len(world.terms) == 3, world.log[-5:]
    world.fail_over("a")
    world.run(100)
    assert active(world) == ["b"], "the operator's choice stands"
    assert len(world.terms) == 4
    assert world.none_longest < 0.05
    assert world.both == 0


def test_role_returns_to_the_gateway_whose_kernel_accepts_all_addresses(world: World) -> None:
    world.machines["a"].refuses_one = True
    world.run(20)
    assert active(world) == ["b"]
    world.power_off("b")
    world.run(10)
    assert active(world) == ["a"]
    world.start("b")
    world.run(120)
    assert active(world) == ["b"], world.log[-5:]


def test_single_transient_address_rejection_by_the_kernel_causes_no_failover(world: World) -> None:
    for _ in range(5):
        renewed_at = get_core(world, "a").renewed_at
        world.machines["a"].refuses_one = True
        while get_core(world, "a").renewed_at == renewed_at:
            world.run(0.01)
        world.machines["a"].refuses_one = False
        world.run(2)
    assert active(world) == ["a"]
    assert len(world.terms) == 1


@pytest.mark.parametrize("interval_s", [0.1, 1.0])
def test_gateway_in_maintenance_takes_over_if_the_peers_kernel_rejects_the_addresses(interval_s: float) -> None:
    world = World(1, Timing(interval_s=interval_s))
    world.form()
    get_core(world, "b").maintenance = True
    world.run(3 * interval_s)
    world.machines["a"].refuses = True
    world.reset_measurements()
    world.run(10)
    assert active(world) == ["b"], world.log[-5:]
    assert world.none_longest < 0.05, world.log[-5:]


@pytest.mark.parametrize("interval_s", [0.1, 1.0])
def test_takeover_is_retried_soon_after_both_kernels_rejected_the_addresses(interval_s: float) -> None:
    world = World(1, Timing(interval_s=interval_s))
    world.form()
    for machine in world.machines.values():
        machine.refuses = True
    world.run(8)
    assert not world.holders()
    for machine in world.machines.values():
        machine.refuses = False
    world.run(1 + 4 * interval_s)
    assert len(world.holders()) == 1, world.log[-5:]


@pytest.mark.parametrize("seed", make_seed_params(4, range(10)))
def test_kernel_that_accepts_addresses_again_causes_only_one_failover(seed: int) -> None:
    """After the kernel recovers, the role must not return to the gateway whose agent is stopping."""
    world = World(seed, Timing(interval_s=1.0))
    world.form()
    world.machines["a"].refuses = True
    while active(world) != ["b"]:
        world.run(0.1)
    world.machines["a"].refuses = False
    terms = len(world.terms)
    world.reset_measurements()
    world.fail_over("b", HandoverReason.STOP)
    world.run(5)
    assert active(world) == ["a"], world.log[-5:]
    assert len(world.terms) == terms + 1, world.log[-5:]
    assert world.none_longest < 0.1
    assert world.both == 0


def test_restarted_agent_does_not_yield_to_a_passive_peers_higher_term(world: World) -> None:
    """Hard case ``terms``: after an isolation in which A alone served, B is passive with the higher term."""
    world.cut = {"sync", "backup"}
    world.isolated = True
    world.run(3)
    get_core(world, "b").served_since = world.now + 60
    world.cut = set()
    world.isolated = False
    world.run(1)
    assert active(world) == ["a"]
    assert get_core(world, "b").term > get_core(world, "a").term
    world.reset_measurements()
    world.kill("a")
    world.run(1)
    world.start("a", machine_boot=False)
    world.run(3)
    assert active(world) == ["a"], world.log[-5:]
    assert world.none_longest == 0, world.log[-5:]
    assert world.both == 0, world.log[-5:]


def test_a_restarted_agent_gives_up_its_valid_lease_when_it_hears_an_active_peer(world: World) -> None:
    beat = get_core(world, "a").beat(MessageType.BEAT)
    plan = get_core(world, "b").plan
    core = Core(plan, Start(1.0, adopt=replace(beat.term, node=plan.node), adopt_until=102.0), 100.0)
    assert events.Release() in core.handle(events.HeartbeatReceived("sync", beat), 100.001)
    for ms in range(2, 100):
        core.wake(100 + ms / 1000)
    assert core.role is Role.PASSIVE


@pytest.mark.parametrize(("silent_s", "then_active"), [(0.1, "b"), (5.0, "a")])
def test_failover_is_not_refused_just_because_a_heartbeat_is_late(
    world: World, silent_s: float, then_active: str
) -> None:
    world.freeze("b")
    world.run(0.3)
    world._send_event(world.machines["a"], events.FailoverRequested(HandoverReason.REQUEST))
    world.run(silent_s)
    world.thaw("b")
    world.run(2)
    assert active(world) == [then_active]
    assert world.both == 0
    assert [ended.ok for ended in world.machines["a"].handovers] == [then_active == "b"]


@pytest.mark.parametrize("how", ["late", "both_active"])
def test_interrupted_handover_is_reported(world: World, how: str) -> None:
    machine = world.machines["a"]
    core = get_core(world, "a")
    world.cut = ALL_PATHS
    world._send_event(machine, events.FailoverRequested(HandoverReason.REQUEST))
    assert core.active.handover is not None
    if how == "late":
        world._perform_effects(machine, core.recover_from_stall(1.5, world.now + 0.001))
    else:
        beat = replace(get_core(world, "b").beat(MessageType.BEAT), role=Role.ACTIVE, served=True)
        core.served_since = world.now + 60
        world._send_event(machine, events.HeartbeatReceived("sync", beat))
    assert core.active.handover is None
    assert machine.handovers
    assert not machine.handovers[-1].ok


def test_the_role_is_granted_only_after_the_addresses_are_released(world: World) -> None:
    """Otherwise a stall between grant and release would leave the address on both gateways."""
    done: list[str] = []

    def poll(sender: Machine, effect: events.Effect) -> None:
        if isinstance(effect, events.Release):
            done.append(f"{sender.name} releases")
        elif isinstance(effect, events.Send) and effect.kind is MessageType.GRANT:
            done.append(f"{sender.name} grants")

    world.observers.append(poll)
    world._send_event(world.machines["a"], events.FailoverRequested(HandoverReason.REQUEST))
    world.run(0.3)
    assert active(world) == ["b"], done
    assert done[:2] == ["a releases", "a grants"], done


def test_stalled_gateway_does_not_act_on_a_handover_that_the_peer_has_withdrawn(world: World) -> None:
    """B accepts the offer and stalls. A hears nothing and takes the role back. Then B reads the old grant."""

    def freeze(sender: Machine, effect: events.Effect) -> None:
        if isinstance(effect, events.Send) and effect.kind is MessageType.GRANT:
            world.freeze("b")

    world.observers.append(freeze)
    world._send_event(world.machines["a"], events.FailoverRequested(HandoverReason.REQUEST))
    world.run(0.05)
    world.observers.clear()
    assert world.machines["b"].frozen
    assert not world.holders()
    before = len(world.terms)
    world.run(0.4)
    assert active(world) == ["a"], world.log
    world.thaw("b")
    world.run(1)
    assert active(world) == ["a"], world.log
    assert world.both == 0, world.log
    assert len(world.terms) == before + 1, "B has claimed as well, if only for a moment"


def test_repeatedly_failing_health_failover_is_logged_once_a_minute(world: World) -> None:
    """B does not hear A: each offer is lost, and the next one follows at once."""
    world.cut = {f"{path}:a" for path in ALL_PATHS}
    world._send_event(world.machines["a"], events.HealthReport(Cause(CauseKind.DISK), True))
    world.run(3.5)
    machine = world.machines["a"]
    assert len(machine.handovers) > 3, "it is tried again"
    assert len([note for note in machine.notes if note.kind == "handover_failed"]) == 1


def test_terms_increase_across_both_gateways(world: World) -> None:
    """A quickly rebooted gateway reports no term, but the peer's next term must still be higher."""
    for _ in range(3):  # the agent reserves new terms at each start
        world.kill("a")
        world.run(0.3)
        world.start("a", machine_boot=False)
        world.run(3)
    for active_one in "ab":
        world.fail_over(active_one)
        world.run(2)
    former = world.terms[-1]
    world.power_off("a", switched=True)
    world.run(0.05)
    world.power_on("a")
    world.run(5)
    assert active(world) == ["b"], world.terms
    assert world.terms[-1].counter > former.counter > 10, world.terms
