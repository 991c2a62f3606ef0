"""Graceful restarts keep the addresses, and a preferred gateway gets the role back after its delay."""

import pytest

from flask_hsmx_cluster.core.decision import events
from flask_hsmx_cluster.core.decision.model import (
    MAX_TERM,
    Cause,
    CauseKind,
    HandoverReason,
    MessageType,
    Phase,
    Term,
)

from .machine import Machine
from .restarts import RESTART_S, RestartableWorld, form_cluster
from .world import ALL_PATHS, active
from .world import PREFERRED_DELAY_S as DELAY_S


@pytest.mark.parametrize("takes_s", [0.3, 2.5, 4.5])
@pytest.mark.parametrize("strangers", [True, False])
def test_restart_of_the_active_agent_causes_no_failover(takes_s: float, strangers: bool) -> None:
    world = form_cluster(strangers=strangers)
    term = world.core("a").term
    world.restart("a", takes_s)
    world.run(3)
    assert active(world) == ["a"], world.log
    assert world.core("a").term == term, world.log
    assert world.none_longest == 0
    assert world.both == 0
    assert "peer_restarts" in world.list_event_kinds("b"), "it waits, and knows for what"
    assert "hold" not in world.list_event_kinds("b"), "it waits, and knows for what"


@pytest.mark.parametrize("later_s", [0.0, 0.1, 0.2, 0.3, 0.4])
def test_restart_is_aborted_if_the_kernel_rejects_the_extended_lease(later_s: float) -> None:
    """An ordinary renewal just afterwards must not be mistaken for the extended lease."""
    world = form_cluster()
    world.run(later_s)
    a = world.machines["a"]
    a.refuses = True
    world._send_event(a, events.RestartRequested(RESTART_S))
    world.run(0.05)
    a.refuses = False
    world.run(4)
    assert a.runtime is not None, world.log
    assert active(world) == ["a"], world.log
    assert world.none_longest == 0, world.log
    assert "peer_restarts" not in world.list_event_kinds("b")


@pytest.mark.parametrize("isolated", [False, True])
def test_peer_takes_over_exactly_when_the_restart_times_out(isolated: bool) -> None:
    """This also holds if the passive gateway cannot probe the address."""
    world = form_cluster()
    world.isolated = isolated
    world.run(1)
    assert world.request_restart("a")
    left = world.now
    world.run(RESTART_S - 0.1)
    assert active(world) == [], world.log
    assert world.holders() == ["a"], world.log
    while not active(world) and world.now < left + RESTART_S + 2:
        world.run(0.01)
    assert active(world) == ["b"], world.log
    assert world.now - left < RESTART_S + 1.45, world.log
    assert world.both == 0
    world.isolated = False
    world.start("a", machine_boot=False)
    world.run(5)
    assert active(world) == ["b"], "the late one follows"
    assert world.both == 0, "the late one follows"


@pytest.mark.parametrize("late_s", [-0.05, -0.01, 0.0, 0.02, 0.1, 0.3, 0.6, 0.8])
@pytest.mark.parametrize("seed", range(3))
def test_agent_returning_at_the_restart_timeout_causes_no_split_brain(seed: int, late_s: float) -> None:
    world = form_cluster(seed)
    world.restart("a", RESTART_S + late_s)
    world.run(5)
    assert len(active(world)) == 1, world.log
    assert world.both == 0, world.log
    assert world.serving() == active(world), world.log


def test_power_off_during_a_restart_causes_a_prompt_takeover() -> None:
    world = form_cluster()
    assert world.request_restart("a")
    world.run(1)
    world.power_off("a")
    off = world.now
    while not active(world) and world.now < off + 10:
        world.run(0.01)
    assert active(world) == ["b"], world.log
    assert world.now - off < 3.2, world.log


@pytest.mark.parametrize("fault", ["cables", "lan"])
def test_single_fault_during_a_restart_causes_no_takeover(fault: str) -> None:
    """A restarting agent sends no heartbeats, so dead cables or a silent LAN alone prove nothing."""
    world = form_cluster()
    assert world.request_restart("a")
    if fault == "cables":
        for port in ("sync0", "backup0"):
            world.set_carrier("b", port, False)
    else:
        world.isolated = True
    world.run(RESTART_S - 2)
    assert active(world) == [], world.log
    world.isolated = False
    world.start("a", machine_boot=False)
    world.run(3)
    assert active(world) == ["a"], world.log
    assert world.both == 0, world.log
    assert world.none_longest == 0, world.log


def test_restart_is_refused_if_the_peer_does_not_confirm() -> None:
    world = form_cluster()
    world.machines["b"].frozen = True
    world._send_event(world.machines["a"], events.RestartRequested(RESTART_S))
    world.run(1)
    assert not world.machines["a"].handovers[-1].ok, world.log
    assert active(world) == ["a"], world.log
    world.machines["b"].frozen = False
    world.run(3)
    assert active(world) == ["a"]
    assert not world.core("b").peer_restart.is_under_way()
    assert world.both == 0
    world.power_off("a")
    world.run(0.3)
    assert active(world) == ["b"], "it waits for nothing any more"


def test_agent_without_a_peer_restarts_without_asking() -> None:
    world = form_cluster()
    world.power_off("b")
    world.run(3)
    world.restart("a", world.timing.lease_s - 0.2)
    world.run(2)
    assert active(world) == ["a"], world.log
    assert world.none_longest == 0, world.log


def test_sole_gateway_of_a_cluster_keeps_its_addresses_for_the_full_restart_time() -> None:
    world = RestartableWorld(1)
    world.machines["b"].member = world.machines["a"].member = False
    world.start("a", claim=True)
    world.run(3)
    assert active(world) == ["a"]
    assert not world.core("a").plan.peer
    world.reset_measurements()
    world.restart("a", RESTART_S - 1)
    world.run(3)
    assert active(world) == ["a"], world.log
    assert world.none_longest == 0, world.log


@pytest.mark.parametrize("heard_again_s", [0.5, 3.0, 5.0])
@pytest.mark.parametrize("silent_s", [0.3, 1.0, 3.0, 4.0])
def test_restart_that_the_peer_has_not_confirmed_gets_no_extended_lease(silent_s: float, heard_again_s: float) -> None:
    """The peer is alive but unheard, and may take over after two leases."""
    world = form_cluster()
    world.cut = ALL_PATHS
    world.run(silent_s)
    left = world.now
    assert world.request_restart("a"), world.log
    world.run(heard_again_s)
    world.cut = set()
    world.run(12)
    assert active(world) == ["b"], world.log
    assert world.both < world.timing.lease_s + 0.6, world.log
    assert world.machines["a"].lease_until < left + world.timing.lease_s + 1
    world.start("a", machine_boot=False)
    world.run(5)
    assert len(active(world)) == 1, world.log
    assert world.serving() == active(world), world.log


@pytest.mark.parametrize("seed", range(4))
def test_restart_survives_the_loss_of_all_shutdown_notices(seed: int) -> None:
    """The confirmed offer already tells the peer how long heartbeats may be missing."""
    world = form_cluster(seed)

    def cut(_machine: Machine, effect: events.Effect) -> None:
        if isinstance(effect, events.Send) and effect.kind is MessageType.BYE:
            world.cut = ALL_PATHS

    world.observers.append(cut)
    assert world.request_restart("a")
    assert world.cut
    world.observers.remove(cut)
    world.cut = set()
    world.run(RESTART_S - 1)
    assert active(world) == [], world.log
    assert world.both == 0, world.log
    world.start("a", machine_boot=False)
    world.run(4)
    assert active(world) == ["a"]
    assert world.none_longest == 0


@pytest.mark.parametrize("seed", range(6))
def test_restart_succeeds_under_packet_loss(seed: int) -> None:
    world = form_cluster(seed)
    world.loss = 0.2
    world.restart("a", 4.0)
    world.run(6)
    world.loss = 0.0
    world.run(3)
    assert active(world) == ["a"], world.log
    assert world.both == 0, world.log
    assert world.none_longest == 0, world.log


def test_extended_restart_lease_also_covers_a_crash_of_the_new_agent() -> None:
    world = form_cluster()
    world.restart("a", 1.0)
    world.run(0.02)  # A is heard by its peer, but is not active again yet
    assert active(world) == []
    world.kill("a")
    world.run(2.5)
    assert active(world) == [], world.log
    assert world.holders() == ["a"], world.log
    assert world.core("b").phase is Phase.HOLDING, world.log
    world.start("a", machine_boot=False)
    world.run(3)
    assert active(world) == ["a"]
    assert world.none_longest == 0
    assert world.both == 0


def test_agent_killed_after_a_restart_is_replaced_within_an_ordinary_lease() -> None:
    world = form_cluster()
    world.restart("a", 3.0)
    world.run(3)
    world.kill("a")
    world.run(world.timing.lease_s + 1.3)  # the kernel may end the lease 1.1 s late
    assert active(world) == ["b"], world.log
    assert world.both == 0, world.log


@pytest.mark.parametrize(("silent", "broken"), [(False, False), (True, False), (False, True)])
def test_restart_extends_the_write_lease_before_the_address_lease_with_a_timeout(silent: bool, broken: bool) -> None:
    world = form_cluster(data=True)
    world.machines["a"].database.silent = silent
    world.machines["a"].database.broken = broken
    before = world.now
    assert world.request_restart("a"), world.log
    assert world.now - before < 0.5, world.log
    assert world.machines["a"].database.log[-1] == "ExtendWriteLease", "no renewal shortens it again"
    assert ("data_not_kept" in world.list_event_kinds("a")) == (silent or broken)


def test_passive_agent_announces_its_restart() -> None:
    world = form_cluster()
    world.restart("b", 2.0)
    world.run(3)
    assert active(world) == ["a"], world.log
    assert world.both == 0, world.log
    assert world.none_longest == 0, world.log
    assert "peer_restarts" in world.list_event_kinds("a")
    assert "peer_stopped" not in world.list_event_kinds("a")


@pytest.mark.parametrize("follows", [True, False])
def test_commits_stay_synchronous_while_the_peers_agent_restarts(follows: bool) -> None:
    """The peer's PostgreSQL keeps confirming commits. If it stops, the usual timeout applies."""
    world = form_cluster(data=True)
    for _ in range(5):
        world.follow("a", True)
        world.run(0.2)
    assert world.machines["a"].database.synchronous
    assert world.request_restart("b")
    for _ in range(10):
        world.follow("a", follows)
        world.run(0.2)
    assert world.machines["a"].database.synchronous == follows, world.log
    assert ("degraded" in world.list_event_kinds("a")) != follows
    world.start("b", machine_boot=False)
    for _ in range(15):
        world.follow("a", True)
        world.run(0.2)
    assert world.machines["a"].database.synchronous
    assert active(world) == ["a"]
    assert world.both == 0


def test_reply_to_a_restart_offer_does_not_confirm_a_handover() -> None:
    """Agreeing to wait for a restart is not agreeing to take over."""
    world = form_cluster()
    core = world.core("a")
    world._send_event(world.machines["a"], events.RestartRequested(RESTART_S))
    core.active.end_handover(False, "a test")
    world._send_event(world.machines["a"], events.FailoverRequested(HandoverReason.REQUEST))
    world.run(0.5)
    assert active(world) == ["b"], world.log
    assert world.both == 0, world.log
    assert world.none_longest < 0.02, world.log


# Terms that run out ---------------------------------------------------------------------------------------------


def test_gateway_with_an_exhausted_term_counter_stays_passive_and_reports_it() -> None:
    world = form_cluster()
    world.core("b").terms.observe(Term(MAX_TERM, "b"))
    world._send_event(world.machines["a"], events.FailoverRequested(HandoverReason.REQUEST))
    world.run(1)
    assert active(world) == ["a"]
    assert not world.machines["a"].handovers[-1].ok
    world.power_off("a")
    world.run(10)
    assert active(world) == [], world.log
    assert world.list_event_kinds("b").count("terms_used_up") == 1, world.log
    world.power_on("a")
    world.run(8)
    assert active(world) == ["a"], "the other one has numbers left"
    assert world.both == 0, "the other one has numbers left"


def test_highest_term_number_is_usable_and_the_counter_does_not_wrap() -> None:
    world = form_cluster()
    world.core("b").terms.observe(Term(MAX_TERM - 1, "b"))
    world._send_event(world.machines["a"], events.FailoverRequested(HandoverReason.REQUEST))
    world.run(1)
    assert active(world) == ["b"]
    assert world.core("b").term.counter == MAX_TERM
    world._send_event(world.machines["b"], events.FailoverRequested(HandoverReason.REQUEST))
    world.run(1)
    assert active(world) == ["b"], "A has seen the last one"
    assert max(machine.writer.store.reserved for machine in world.machines.values()) <= MAX_TERM


# A hold that an operator ends -----------------------------------------------------------------------------------


def create_world_in_hold() -> RestartableWorld:
    """Return a world in which A serves, and B gets no heartbeats but sees A's address answer."""
    world = form_cluster()
    world.cut = ALL_PATHS
    world.run(1)
    assert world.core("b").phase is Phase.HOLDING, world.log
    assert active(world) == ["a"], world.log
    return world


def test_forced_takeover_ends_the_wait_for_the_peers_lease_and_logs_the_operator() -> None:
    world = create_world_in_hold()
    world._send_event(world.machines["b"], events.TakeOverRequested("Ada"))
    world.run(3)
    assert world.machines["b"].handovers[-1].ok, "what the operator was told"
    assert active(world) == ["a", "b"], "what the operator was told"
    assert "double" in world.list_event_kinds("a"), "and is shown"
    note = next(note for note in world.machines["b"].notes if note.kind == "active")
    assert "Ada forced a takeover" in note.text
    assert "the virtual IP answered on lan0" in note.evidence
    world.cut = set()
    world.run(1)
    assert len(active(world)) == 1, "healed: one stays"
    assert world.serving() == active(world), "healed: one stays"


def test_forced_takeover_is_refused_unless_the_gateway_is_waiting_for_a_silent_peer() -> None:
    world = form_cluster()
    for name in "ab":
        world._send_event(world.machines[name], events.TakeOverRequested("Ada"))
        assert not world.machines[name].handovers[-1].ok
    world = create_world_in_hold()
    world._send_event(world.machines["b"], events.CloneHeard("lan0 (Ethernet)"))
    world._send_event(world.machines["b"], events.TakeOverRequested("Ada"))
    assert not world.machines["b"].handovers[-1].ok
    assert active(world) == ["a"]
    assert "identity" in world.machines["b"].handovers[-1].text


def test_postponed_takeover_is_logged_once_and_can_be_forced_by_an_operator() -> None:
    """The gateway probes again each second, which must not count as a new wait."""
    world = form_cluster()
    world._send_event(world.machines["b"], events.MaintenanceSet(True))
    world.power_off("a")
    phases = set()
    world.run(0.5)
    for _ in range(4000):
        world.run(0.001)
        phases.add(world.core("b").phase)
    assert phases == {Phase.WAITING}, world.log
    assert world.list_event_kinds("b").count("wait") == 1, world.log
    while world.core("b").passive.probing is None:
        world.run(0.001)
    world._send_event(world.machines["b"], events.TakeOverRequested("Ada"))
    assert world.machines["b"].handovers[-1].ok, world.log
    assert active(world) == ["b"], world.log


def test_second_wait_for_the_peer_is_logged_too() -> None:
    world = form_cluster()
    world._send_event(world.machines["b"], events.MaintenanceSet(True))
    for _ in range(2):
        world.power_off("a")
        world.run(2)
        world.power_on("a")
        world.run(5)
    assert world.list_event_kinds("b").count("wait") == 2, world.log


# The preferred gateway ----------------------------------------------------------------------------------------


def create_world_with_preference(data: bool = False) -> RestartableWorld:
    """Return a world in which A, the preferred one, was off and is back; B is active."""
    world = RestartableWorld(seed=3, data=data)
    world.preferred = "a"
    world.form()
    power_cycle_a(world, 1)
    world.reset_measurements()
    return world


def power_cycle_a(world: RestartableWorld, off_s: float) -> None:
    """Let A lose its power for some time."""
    world.power_off("a")
    world.run(off_s)
    world.power_on("a")
    world.run(0.1)
    assert active(world) == ["b"], world.log


def measure_failback_s(world: RestartableWorld, most_s: float) -> float | None:
    """Return how long it takes until A is active, s; None if it is not in time."""
    began = world.now
    while world.now < began + most_s:
        world.run(0.1)
        if active(world) == ["a"]:
            return world.now - began
    return None


def test_failback_to_the_preferred_gateway_happens_after_its_delay() -> None:
    world = create_world_with_preference()
    took = measure_failback_s(world, 20)
    assert took is not None, "boot hold, and the delay"
    assert DELAY_S + 3 < took < DELAY_S + 4.5, "boot hold, and the delay"
    assert world.both == 0
    assert world.none_longest < 0.02
    assert world.core("b").failback.left_s() is None


def test_no_failback_without_a_preferred_gateway() -> None:
    world = create_world_with_preference()
    world.preferred = ""
    core = world.core("b")
    core.replan(world.plan("b"), world.now)
    assert measure_failback_s(world, 20) is None


def test_failback_delay_doubles_after_each_short_lived_failback() -> None:
    """A gateway that reboots again and again must not take the role along each time (``reboots``)."""
    world = create_world_with_preference()
    waits = []
    for _ in range(3):
        waits.append(measure_failback_s(world, 60))
        world.run(2)
        power_cycle_a(world, 1)
    assert all(waits), waits
    first, second, third = (wait or 0.0 for wait in waits)
    assert second - first == pytest.approx(DELAY_S, abs=0.5)
    assert third - second == pytest.approx(2 * DELAY_S, abs=0.5)
    world.core("b").failback.reset()
    assert world.core("b").failback.delay_s() == DELAY_S, "whoever changes the setting has looked"


def test_failback_timer_restarts_after_each_fault() -> None:
    world = create_world_with_preference()
    world.run(3 + DELAY_S - 1)
    assert world.core("b").failback.left_s()
    world.set_carrier("a", "lan0", False)
    world.run(0.5)
    assert world.core("b").failback.left_s() is None
    assert "not healthy" in world.core("b").failback.blocking_reason()
    world.set_carrier("a", "lan0", True)
    took = measure_failback_s(world, 20)
    assert took is not None
    assert took > DELAY_S, "the whole delay"


def test_no_failback_before_the_peer_has_every_write() -> None:
    world = create_world_with_preference(data=True)
    for _ in range(100):
        world.follow("b", False)
        world.run(0.2)
    assert active(world) == ["b"]
    assert "all writes" in world.core("b").failback.blocking_reason()
    began = world.now
    while active(world) != ["a"] and world.now < began + 20:
        world.follow("b", True)
        world.run(0.2)
    assert active(world) == ["a"], world.log
    assert world.now - began > DELAY_S, world.log
    assert world.both == 0, world.log


@pytest.mark.parametrize("name", ["a", "b"])
def test_no_failback_during_maintenance(name: str) -> None:
    world = create_world_with_preference()
    world._send_event(world.machines[name], events.MaintenanceSet(True))
    assert measure_failback_s(world, 15) is None
    world._send_event(world.machines[name], events.MaintenanceSet(False))
    took = measure_failback_s(world, 15)
    assert took is not None
    assert took >= DELAY_S


def test_failback_does_not_happen_while_an_external_reason_blocks_it() -> None:
    world = create_world_with_preference()
    world._send_event(world.machines["b"], events.FailbackBlocked("a renewal is under way"))
    assert measure_failback_s(world, 15) is None
    assert world.core("b").failback.blocking_reason() == "a renewal is under way"
    world._send_event(world.machines["b"], events.FailbackBlocked(""))
    assert measure_failback_s(world, 15) is not None


def test_manual_failover_suspends_failback() -> None:
    world = create_world_with_preference()
    assert measure_failback_s(world, 20)
    world._send_event(world.machines["a"], events.FailoverRequested(HandoverReason.REQUEST))
    assert measure_failback_s(world, 20) is None or active(world) == ["b"]
    assert active(world) == ["b"], world.log
    assert "operator" in world.core("b").failback.blocking_reason(), world.log
    world.restart("b", 1.0)
    world.run(1)
    assert active(world) == ["b"]


def test_real_failure_ends_the_suspension_of_failback() -> None:
    world = create_world_with_preference()
    assert measure_failback_s(world, 20)
    world._send_event(world.machines["a"], events.FailoverRequested(HandoverReason.REQUEST))
    world.run(1)
    assert world.core("b").failback.asked
    check = Cause(CauseKind.SERVICE)
    world._send_event(world.machines["b"], events.HealthReport(check, True))
    world.run(0.5)
    assert active(world) == ["a"], world.log
    world._send_event(world.machines["b"], events.HealthReport(check, False))
    world.run(6)
    world._send_event(world.machines["b"], events.HealthReport(check, False))
    power_cycle_a(world, 1)
    assert not world.core("b").failback.asked
    assert measure_failback_s(world, 40) is not None


def test_refused_failback_is_retried_with_backoff() -> None:
    world = create_world_with_preference()
    world.machines["a"].refuses = True
    world.run(60)
    tries = [note for note in world.machines["b"].notes if "Became passive: the preferred" in note.text]
    assert 1 <= len(tries) <= 3, world.log
    assert active(world) == ["b"], world.log
    assert world.core("b").failback.delay_s() >= 4 * DELAY_S
    assert world.both == 0
