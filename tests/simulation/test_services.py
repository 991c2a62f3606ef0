"""Services start before the addresses are claimed and stop before their release, within timeouts."""

import pytest

from flask_hsmx_cluster.core.decision import events
from flask_hsmx_cluster.core.decision.model import Cause, CauseKind, HandoverReason, Role
from flask_hsmx_cluster.core.decision.takeover import SERVICES_TIMEOUT_S
from flask_hsmx_cluster.core.heartbeat.worker_clients import DRAIN_S
from tests.support.repeats import make_seed_params

from .scenarios import MAX_BOTH_S, inject_random_fault, repair_all_faults, run_with_follower
from .services import SILENT_LEASES
from .world import World, active


def form_cluster(data: bool = False, hurries: bool = False) -> World:
    world = World(seed=5, data=data, services=True, hurries=hurries)
    world.form()
    if data:
        run_with_follower(world, 1)
    world.reset_measurements()
    for machine in world.machines.values():
        machine.notes.clear()
        machine.followers.log.clear()
    return world


def request_failover(world: World) -> None:
    world._send_event(world.machines["a"], events.FailoverRequested(HandoverReason.REQUEST))


def list_event_kinds(world: World, name: str) -> list[str]:
    return [note.kind for note in world.machines[name].notes]


@pytest.mark.parametrize("data", [False, True])
def test_addresses_wait_for_services_to_be_prepared(data: bool) -> None:
    world = form_cluster(data)
    world.machines["b"].followers.delay_s = 0.2
    world.power_off("a")
    while not world.machines["b"].followers.log:
        world.run(0.001)
        assert world.holders() == []
    assert not data or world.machines["b"].database.term is not None, "the data comes first"
    world.run(0.15)
    assert active(world) == ["b"]
    assert world.holders() == []
    world.run(0.1)
    assert world.holders() == ["b"]


def list_steps(world: World, name: str) -> list[str]:
    """Return a list that gets the steps of a gateway's next takeover."""
    steps = []
    kinds = (events.PromoteDatabase, events.PrepareServices, events.Claim, events.StartServices)

    def note(machine, effect) -> None:
        if machine.name == name and isinstance(effect, kinds):
            steps.append(f"{type(effect).__name__}{'' if machine.core.commit_mode.writable else ', read-only'}")

    world.observers.append(note)
    return steps


def test_after_a_fault_only_the_later_services_wait_for_the_database() -> None:
    world = form_cluster(data=True, hurries=True)
    world.machines["b"].followers.delay_s = 0.0
    steps = list_steps(world, "b")
    world.power_off("a")
    world.run(1)
    assert steps == ["PromoteDatabase, read-only", "PrepareServices, read-only", "Claim, read-only", "StartServices"]


def test_planned_failover_drains_the_former_gateway_and_waits_for_the_database() -> None:
    world = form_cluster(data=True, hurries=True)
    a = world.machines["a"]
    steps = list_steps(world, "b")
    request_failover(world)
    world.run(DRAIN_S / 2)
    assert steps == ["PromoteDatabase, read-only", "PrepareServices", "Claim", "StartServices"]
    assert a.has_address() and a.followers.is_silent()
    world.run(DRAIN_S)
    assert not a.has_address() and not a.followers.is_silent()
    assert world.both == 0


def test_slow_confirmation_does_not_shorten_the_drain() -> None:
    world = form_cluster(data=True, hurries=True)
    a = world.machines["a"]
    a.database.delay_s = 0.9
    request_failover(world)
    world.run(0.9 + DRAIN_S / 2)
    assert active(world) == ["b"]
    assert a.has_address() and a.followers.is_silent()
    world.run(DRAIN_S)
    assert not a.has_address()
    assert world.both == 0


def test_gateway_that_takes_the_role_back_during_its_drain_never_lets_its_addresses_go() -> None:
    world = form_cluster(hurries=True)
    a = world.machines["a"]
    request_failover(world)
    world.run(0.2)
    world.power_off("b")
    for _ in range(300):
        world.run(0.01)
        assert a.has_address()
    assert world.serving() == ["a"] and not a.followers.is_silent()


def test_takeover_does_not_wait_without_services() -> None:
    world = World(seed=5)
    world.form()
    world.power_off("a")
    while not active(world):
        world.run(0.001)
    assert world.holders() == ["b"]
    assert world.machines["b"].followers.log == []


@pytest.mark.parametrize("data", [False, True])
def test_hanging_hook_delays_a_takeover_only_until_its_timeout(data: bool) -> None:
    world = form_cluster(data)
    world.machines["b"].followers.hang = True
    world.power_off("a")
    world.run(SERVICES_TIMEOUT_S + 0.3)
    assert world.holders() == ["b"]
    assert "services_late" in list_event_kinds(world, "b")
    assert world.none_longest < SERVICES_TIMEOUT_S + 0.2
    world.run(10)
    assert world.holders() == ["b"]
    assert active(world) == ["b"]


@pytest.mark.parametrize("data", [False, True])
def test_handover_stops_active_only_services_before_releasing_addresses(data: bool) -> None:
    world = form_cluster(data)
    world.machines["a"].followers.delay_s = 0.3
    request_failover(world)
    world.run(0.25)
    assert world.machines["a"].followers.log == ["RetireServices"]
    assert world.holders() == ["a"]
    assert not data or world.machines["a"].database.term is not None, "writes are not refused yet"
    world.run(0.5)
    assert world.holders() == ["b"]
    assert world.machines["a"].handovers[-1].ok
    assert world.machines["b"].followers.log == ["PrepareServices"]
    assert world.services_twice == 0
    assert world.both == 0
    assert world.none_longest < 0.1


@pytest.mark.parametrize("who", ["a", "b", "ab"])
def test_handover_succeeds_although_a_hook_hangs(who: str) -> None:
    world = form_cluster()
    for name in who:
        world.machines[name].followers.hang = True
    request_failover(world)
    world.run(2 * SERVICES_TIMEOUT_S + 0.5)
    assert world.holders() == ["b"], world.log
    assert world.machines["a"].handovers[-1].ok, world.log
    assert world.both == 0
    assert world.none_longest < SERVICES_TIMEOUT_S + 0.1


def test_failed_handover_resumes_the_services() -> None:
    world = form_cluster()
    world.machines["a"].followers.hang = True
    request_failover(world)
    world.run(0.2)
    world._send_event(world.machines["b"], events.MaintenanceSet(True))
    world.run(0.5)
    assert not world.machines["a"].handovers[-1].ok
    assert world.machines["a"].followers.log == ["RetireServices", "KeepServices"]
    assert world.holders() == ["a"]
    world._send_event(world.machines["b"], events.MaintenanceSet(False))
    world.machines["a"].followers.hang = False
    request_failover(world)
    world.run(0.5)
    assert world.holders() == ["b"]


def test_handover_is_refused_until_the_new_active_gateway_holds_its_addresses() -> None:
    """A handover that fails during a takeover must not leave the addresses waiting forever."""
    world = form_cluster()
    b = world.machines["b"]
    b.followers.hang = True
    request_failover(world)
    while active(world) != ["b"]:
        world.run(0.001)
    world.run(0.2)
    world._send_event(b, events.FailoverRequested(HandoverReason.REQUEST))
    world.run(0.1)
    world._send_event(world.machines["a"], events.MaintenanceSet(True))
    world.run(5)
    assert world.holders() == ["b"]
    assert not b.handovers[-1].ok
    world._send_event(world.machines["a"], events.MaintenanceSet(False))
    world._send_event(b, events.FailoverRequested(HandoverReason.REQUEST))
    b.followers.hang = False
    world.run(1)
    assert world.holders() == ["a"]
    assert world.services_twice == 0


def test_agent_restarted_within_its_lease_does_not_wait_for_services() -> None:
    world = form_cluster()
    world.machines["a"].followers.hang = True
    world.kill("a")
    world.run(0.3)
    world.start("a", machine_boot=False)
    world.run(5)
    assert active(world) == ["a"]
    assert world.none_longest == 0
    assert world.machines["a"].followers.log == []


@pytest.mark.parametrize(("how", "released"), [("request", True), ("power_off", False), ("kill", True)])
def test_claim_reports_whether_the_peers_services_have_stopped(how: str, released: bool) -> None:
    """After a power loss the services may still run. After a kill, a whole lease has passed."""
    world = form_cluster()
    world.released.clear()
    request_failover(world) if how == "request" else getattr(world, how)("a")
    while active(world) != ["b"] or not world.released:
        world.run(0.001)
    assert world.released == [released]
    assert not world.machines["a"].followers.on


def test_services_reply_of_an_earlier_term_is_ignored() -> None:
    world = form_cluster()
    world.machines["b"].followers.hang = True
    world.power_off("a")
    while not active(world):
        world.run(0.001)
    core = world.machines["b"].core
    assert core is not None
    world._send_event(
        world.machines["b"], events.ServicesReady(core.start.adopt or world.machines["a"].terms[-1], False)
    )
    assert world.holders() == []
    assert core.role is Role.ACTIVE


def test_failed_host_health_check_causes_a_failover_whose_reason_names_the_check() -> None:
    world = form_cluster()
    card = Cause(CauseKind.SERVICE, 0)
    world._send_event(world.machines["a"], events.HealthReport(card, True))
    world.run(0.5)
    assert active(world) == ["b"]
    assert any("failed check card" in line for line in world.log)


def test_check_that_fails_on_both_gateways_causes_no_failover() -> None:
    world = form_cluster()
    card = Cause(CauseKind.SERVICE, 0)
    for name in ("b", "a"):
        world._send_event(world.machines[name], events.HealthReport(card, True))
        world.run(0.3)
    world.run(5)
    assert active(world) == ["a"]
    assert world.machines["a"].handovers == []


@pytest.mark.parametrize("seed", make_seed_params(8, range(24)))
def test_random_faults_with_hanging_hooks_end_with_one_active_gateway(seed: int) -> None:
    world = World(seed=seed, data=seed % 2 == 1, services=True)
    world.form()
    world.reset_measurements()
    for _ in range(12):
        inject_random_fault(world)
        for machine in world.machines.values():
            machine.followers.hang = world.dice.random() < 0.3
        world.run(world.dice.uniform(0.05, 3.0))
    assert world.both <= MAX_BOTH_S, world.log
    # The watchdog stops a frozen agent's services. A gateway that claims in a partition is told that they may still
    # run.
    assert world.services_twice <= SILENT_LEASES * world.timing.lease_s, world.log
    repair_all_faults(world)
    for machine in world.machines.values():
        machine.followers.hang = True
    world.run(25)
    assert len(world.serving()) == 1, world.log
    assert len(active(world)) == 1, world.log
