"""The order of database and address changes, and the choice of the commit mode."""

from dataclasses import replace

import pytest

from flask_hsmx_cluster.core.decision import events
from flask_hsmx_cluster.core.decision.model import HandoverReason, Timing

from .scenarios import list_event_kinds, run_with_follower
from .world import ALL_PATHS, World, active

UNCONFIRMED = "has not confirmed the last writes"


@pytest.fixture
def world() -> World:
    world = World(seed=3, data=True)
    world.form()
    run_with_follower(world, 1)
    world.reset_measurements()
    for machine in world.machines.values():
        machine.notes.clear()
    return world


def list_writable_gateways(world: World) -> list[str]:
    return [name for name, machine in world.machines.items() if machine.database.term is not None]


def test_commits_wait_for_the_peer_while_its_database_is_replicating(world: World) -> None:
    assert world.machines["a"].database.synchronous
    assert not world.machines["b"].database.synchronous
    assert list_writable_gateways(world) == ["a"]


def test_database_is_writable_before_the_address_is_claimed(world: World) -> None:
    world.power_off("a")
    while not active(world):
        world.run(0.001)
    assert world.holders() == []
    assert world.machines["b"].database.log[-1] == "PromoteDatabase"
    world.run(0.05)
    assert world.holders() == ["b"]
    assert list_writable_gateways(world)[-1] == "b"
    assert world.none_longest < 0.1


@pytest.mark.parametrize("how", ["silent", "broken"])
def test_unresponsive_database_delays_the_address_by_its_timeout_at_most(world: World, how: str) -> None:
    """A silent database delays the address by 0.1 s. A database that refuses causes no delay."""
    setattr(world.machines["b"].database, how, True)
    world.power_off("a")
    world.run(0.3)
    assert world.holders() == ["b"], world.log
    assert world.none_longest < (0.19 if how == "silent" else 0.1)
    assert ("data_late" if how == "silent" else "data_not_writable") in list_event_kinds(world, "b")


def test_handover_stops_writes_first(world: World) -> None:
    world._send_event(world.machines["a"], events.FailoverRequested(HandoverReason.REQUEST))
    world.run(0.2)
    assert active(world) == ["b"]
    assert world.holders() == ["b"]
    assert list_writable_gateways(world) == ["b"]
    assert world.machines["a"].database.log[-2:] == ["StopWrites", "DemoteDatabase"]
    assert world.both == 0
    assert world.none_longest < 0.05


def test_write_lease_is_not_renewed_during_a_handover(world: World) -> None:
    """The addresses are renewed while the last writes are confirmed, but new writes must be refused."""
    world.machines["a"].database.delay_s = 0.19
    for part in range(10):  # a fraction of the renewal interval
        world.run(0.05 * part)
        world._send_event(world.machines["a"], events.FailoverRequested(HandoverReason.REQUEST))
        world.run(0.15)
        assert list_writable_gateways(world) == []
        assert world.holders() == ["a"]
        world.run(0.2)
        assert list_writable_gateways(world) == ["b"]
        run_with_follower(world, 1.2)
        world._send_event(world.machines["b"], events.FailoverRequested(HandoverReason.REQUEST))
        world.run(1.2)


def test_manual_handover_is_aborted_if_the_peer_has_not_confirmed_the_last_write(world: World) -> None:
    world.machines["a"].database.confirms = False
    world._send_event(world.machines["a"], events.FailoverRequested(HandoverReason.REQUEST))
    world.run(0.5)
    assert active(world) == ["a"], "the data is its own again"
    assert list_writable_gateways(world) == ["a"], "the data is its own again"
    assert not world.machines["a"].handovers[-1].ok
    assert world.none_longest == 0


def test_request_during_a_rollback_does_not_skip_the_last_writes(world: World) -> None:
    gateway = world.machines["a"]
    gateway.database.delay_s = 1.3
    for seconds in (1.05, 0.25):
        world.fail_over("a")
        world.run(seconds)
    assert [UNCONFIRMED in handover.text for handover in gateway.handovers[-2:]] == [True, True]
    assert active(world) == list_writable_gateways(world) == ["a"]
    gateway.database.delay_s = 0.015
    run_with_follower(world, 2)
    world.fail_over("a")
    world.run(0.2)
    assert active(world) == list_writable_gateways(world) == ["b"]


def test_request_during_a_slow_promotion_does_not_skip_the_last_writes(world: World) -> None:
    world.machines["b"].database.delay_s = 0.5
    for name in "ab":
        world.fail_over(name)
        world.run(0.2)
    assert active(world) == list_writable_gateways(world) == ["b"]
    assert UNCONFIRMED in world.machines["b"].handovers[-1].text


@pytest.mark.parametrize("motive", [HandoverReason.REQUEST, HandoverReason.MAINTENANCE, HandoverReason.PREFERRED])
def test_planned_handover_waits_once_for_a_slow_confirmation(world: World, motive: HandoverReason) -> None:
    gateway = world.machines["a"]
    gateway.database.delay_s = 0.9
    world._send_event(gateway, events.FailoverRequested(motive))
    run_with_follower(world, 1, follows=False)
    assert active(world) == list_writable_gateways(world) == ["b"]
    assert gateway.database.log.count("StopWrites") == 1
    assert list_event_kinds(world, "a") == ["passive"]


def test_commits_stop_waiting_for_a_peer_that_stalled_during_the_handover(world: World) -> None:
    database = world.machines["a"].database
    database.delay_s = 1.1
    world.fail_over("a")
    run_with_follower(world, 1.5, follows=False)
    assert active(world) == list_writable_gateways(world) == ["a"]
    assert list_event_kinds(world, "a") == ["handover_failed", "degraded"]
    assert not database.synchronous


@pytest.mark.parametrize(("motive", "forced"), [(HandoverReason.STOP, False), (HandoverReason.REQUEST, True)])
def test_urgent_handover_waits_only_200_ms(world: World, motive: HandoverReason, forced: bool) -> None:
    world.machines["a"].database.delay_s = 0.9
    world._send_event(world.machines["a"], events.FailoverRequested(motive, forced))
    world.run(0.25)
    assert active(world) == ["b"]


@pytest.mark.parametrize(("promotion_s", "warnings"), [(0.9, 0), (1.1, 1), (60, 1)])
def test_slow_promotion_of_a_planned_failover_warns_only_if_writes_are_refused(
    world: World, promotion_s: float, warnings: int
) -> None:
    world.machines["b"].database.delay_s = promotion_s
    world.fail_over("a")
    world.run(0.2)
    assert world.holders() == ["b"]
    world.run(1.3)
    assert list_event_kinds(world, "b").count("data_late") == warnings


def test_forced_handover_proceeds_without_the_last_writes(world: World) -> None:
    world.machines["a"].database.confirms = False
    world._send_event(world.machines["a"], events.FailoverRequested(HandoverReason.REQUEST, forced=True))
    world.run(0.5)
    assert active(world) == ["b"]
    assert list_writable_gateways(world) == ["b"]


@pytest.mark.parametrize(("repaired", "winner"), [(False, "b"), (True, "a")])
def test_fault_costs_the_last_writes_only_if_it_outlasts_the_handover(
    world: World, repaired: bool, winner: str
) -> None:
    database = world.machines["a"].database
    database.confirms = False
    database.delay_s = 0.15
    world.set_carrier("a", "lan0", False)
    world.run(0.1)
    assert database.term is None, "the handover has begun"
    world.set_carrier("a", "lan0", repaired)
    world.run(1)
    assert active(world) == list_writable_gateways(world) == [winner], world.log


def test_stopping_gateway_hands_over_despite_database_errors(world: World) -> None:
    world.machines["a"].database.silent = True
    world._send_event(world.machines["a"], events.FailoverRequested(HandoverReason.STOP))
    world.run(0.5)
    assert active(world) == ["b"], world.log
    assert world.both == 0, world.log


def test_stopping_gateway_does_not_take_the_role_back_for_its_newer_data() -> None:
    world = World(3, Timing(stale_wait_s=60), data=True, replicates=True)
    world.form()
    world.run(5)
    world.cut = {"sync", "backup"}
    world.run(10)
    terms = len(world.terms)
    world.fail_over("a", HandoverReason.STOP)
    world.run(2)  # on a busy machine, the shutdown notice comes late
    assert active(world) == ["b"], world.log
    assert len(world.terms) == terms + 1, world.log


def test_writes_do_not_wait_for_a_dead_gateway(world: World) -> None:
    world.power_off("b")
    world.run(0.5)
    assert not world.machines["a"].database.synchronous
    assert "degraded" in list_event_kinds(world, "a")
    assert active(world) == ["a"]
    world.power_on("b")
    world.run(5)
    assert not world.machines["a"].database.synchronous, "not before its database follows"
    run_with_follower(world, 1)
    assert world.machines["a"].database.synchronous
    assert "synchronous" in list_event_kinds(world, "a")


def test_writes_do_not_wait_for_a_peer_database_that_is_not_replicating(world: World) -> None:
    run_with_follower(world, 1, follows=False)
    assert not world.machines["a"].database.synchronous
    assert list_event_kinds(world, "a").count("degraded") == 1
    run_with_follower(world, 1)
    assert world.machines["a"].database.synchronous


def test_a_missing_confirmation_is_not_blamed_on_the_database(world: World) -> None:
    """PostgreSQL still counts the follower as connected when its cable has just been pulled."""
    for _ in range(4):
        world.machines["a"].send_event(events.FollowerStateReported(streaming=True, caught_up=False))
        world.run(0.25)
    [note] = (note for note in world.machines["a"].notes if note.kind == "degraded")
    assert note.text.endswith("no confirmation has arrived in time")


def test_commits_that_do_not_wait_are_not_reported_as_synchronous(world: World) -> None:
    active_gateway = world.machines["a"]
    passive_gateway = world.machines["b"]
    assert active_gateway.core is not None
    assert passive_gateway.core is not None
    active_gateway.database.ignores_mode = True
    active_gateway.database.send_to_agent({"event": "commit", "waited": False})
    run_with_follower(world, 2)
    assert not active_gateway.core.commit_mode.synchronous
    assert passive_gateway.core.newest.behind
    assert list_event_kinds(world, "a") == ["degraded"]
    active_gateway.database.ignores_mode = False
    run_with_follower(world, 1)
    assert list_event_kinds(world, "a") == ["degraded", "synchronous"]
    assert not passive_gateway.core.newest.behind


def test_synchronous_mode_is_switched_off_even_if_no_commit_was_seen_waiting(world: World) -> None:
    database = world.machines["a"].database
    database.ignores_mode = True
    database.send_to_agent({"event": "commit", "waited": False})
    run_with_follower(world, 1)
    assert database.synchronous
    world.power_off("b")
    world.run(0.5)
    assert not database.synchronous


def test_refused_switch_to_asynchronous_commits_is_retried(world: World) -> None:
    world.machines["a"].database.broken = True  # a full disk makes the change of the commit mode fail
    world.power_off("b")
    run_with_follower(world, 2)
    assert world.machines["a"].database.synchronous
    world.machines["a"].database.broken = False
    run_with_follower(world, 0.5)
    assert not world.machines["a"].database.synchronous
    assert list_event_kinds(world, "a").count("degraded") == 1


def test_commit_mode_request_is_repeated_if_the_worker_died_before_answering(world: World) -> None:
    """If the lost request counted as done, commits would wait forever for a dead peer."""
    world.machines["a"].database.deaf = True
    world.power_off("b")
    run_with_follower(world, 1)
    assert world.machines["a"].database.synchronous
    world.machines["a"].database.deaf = False
    run_with_follower(world, 3)
    assert not world.machines["a"].database.synchronous
    assert list_event_kinds(world, "a").count("degraded") == 1


def test_peer_is_informed_before_commits_become_asynchronous(world: World) -> None:
    world.machines["a"].database.deaf = True
    run_with_follower(world, 1, follows=False)
    peer_core = world.machines["b"].core
    assert world.machines["a"].database.synchronous
    assert peer_core is not None
    assert peer_core.newest.behind
    world.machines["a"].database.deaf = False
    run_with_follower(world, 1)
    assert not peer_core.newest.behind, "what was not carried out was taken back"


@pytest.mark.parametrize("lost", [0.0, 0.15, 1.0])
def test_commits_become_asynchronous_only_after_the_peer_acknowledges(world: World, lost: float) -> None:
    """The peer must know, even if the first notice is lost, or it would not report stale data.

    If the peer is unreachable, commits wait no longer than documented.
    """
    database = world.machines["a"].database
    peer_core = world.machines["b"].core
    core = world.machines["a"].core
    assert peer_core is not None
    assert core is not None
    wires_from_a = {f"{path}:a" for path in ("sync", "backup", "service", "lan0 (Ethernet)")}
    at = cut_at = float("inf")
    while database.synchronous:
        since = core.commit_mode._lost_since
        if lost and since is not None and core.now - since > 0.38 and cut_at > world.now:
            world.cut = wires_from_a
            cut_at = world.now
        if world.now > cut_at + lost:
            world.cut = set()
        if core.commit_mode.degraded_since is not None:
            at = min(at, world.now)
        if round(world.now * 1000) % 100 == 0:
            world.follow("a", False)
        world.run(0.001)
    assert peer_core.newest.behind == (lost < 0.2)
    assert world.now - at < (0.05 if not lost else 0.25)
    world.cut = set()
    run_with_follower(world, 1)
    assert database.synchronous
    assert not peer_core.newest.behind


def test_handover_aborted_by_a_stall_leaves_no_state(world: World) -> None:
    """A late timeout of the aborted handover must not make the agent misjudge the commit mode."""
    machine = world.machines["a"]
    core = machine.core
    assert core is not None
    machine.database.deaf = True
    world._send_event(machine, events.FailoverRequested(HandoverReason.REQUEST))
    while not core.takeover.is_stopping_writes:
        world.run(0.001)
    core.recover_from_stall(0.3, world.now)
    core.wake(world.now + 0.25)
    assert machine.database.synchronous
    assert core.commit_mode.synchronous


def test_asynchronous_configuration_never_waits_for_the_peer() -> None:
    world = World(seed=3, data=True, synchronous=False)
    world.form()
    database = world.machines["a"].database
    database.synchronous = True  # an earlier agent with other settings left this commit mode
    run_with_follower(world, 3)
    assert not database.synchronous
    assert database.log.count("SetSynchronous") == 1
    assert not {"degraded", "synchronous"} & set(list_event_kinds(world, "a"))
    world.power_off("a")
    world.run(0.5)
    assert active(world) == ["b"]
    assert [note.severity for note in world.machines["b"].notes if note.kind == "data_stale"] == ["warning"]


def test_commits_do_not_wait_for_a_gateway_that_left_the_cluster(world: World) -> None:
    """A former member never times out, so commits would wait for it forever."""
    core = world.machines["a"].core
    assert core is not None
    assert world.machines["a"].database.synchronous
    world.power_off("b")
    core.replan(replace(core.plan, peer="", peer_name="", paths=(), peer_macs=()), world.now)
    world.run(0.5)
    assert not world.machines["a"].database.synchronous
    assert active(world) == ["a"]


@pytest.mark.parametrize("after_s", [0.01, 0.05, 0.09])
def test_short_silence_keeps_commits_synchronous(world: World, after_s: float) -> None:
    """The silence begins some time after a heartbeat, and swallows the next two. A third would make it 0.4 s."""
    core = world.machines["a"].core
    heard_at = core.peer_at
    while core.peer_at == heard_at:
        world.run(0.001)
    world.run(after_s)
    world.cut = {f"{path}:b" for path in ("sync", "backup")}
    world.lan_up["b"] = False
    world.run(0.27 - after_s)
    world.cut = set()
    world.lan_up["b"] = True
    run_with_follower(world, 2)
    assert world.machines["a"].database.synchronous
    assert "degraded" not in list_event_kinds(world, "a")


@pytest.mark.parametrize("interval_s", [0.1, 0.2, 0.3, 0.5, 1.0])
def test_one_lost_slow_heartbeat_keeps_commits_synchronous(interval_s: float) -> None:
    """With heartbeats every 0.5 s, the gap between two must not count as silence."""
    world = World(3, Timing(interval_s=interval_s, lease_s=max(2.0, 4 * interval_s)), data=True)
    world.form()
    run_with_follower(world, 10)
    world.cut = ALL_PATHS
    world.run(0.9 * interval_s)
    world.cut = set()
    run_with_follower(world, 5)
    assert world.machines["a"].database.synchronous, world.log[-5:]
    assert "degraded" not in list_event_kinds(world, "a"), world.log[-5:]
    world.power_off("b")
    world.run(2 * interval_s + 0.3)
    assert not world.machines["a"].database.synchronous


def test_takeover_from_a_degraded_gateway_reports_stale_data(world: World) -> None:
    run_with_follower(world, 1, follows=False)
    world.power_off("a")
    world.run(0.5)
    assert active(world) == ["b"]
    assert "b" not in list_writable_gateways(world)
    world.run(world.timing.stale_wait_s + 1)
    assert "data_stale" in list_event_kinds(world, "b")


def test_clean_takeover_reports_no_stale_data(world: World) -> None:
    world.power_off("a")
    world.run(0.5)
    assert active(world) == ["b"]
    assert "data_stale" not in list_event_kinds(world, "b")


@pytest.mark.parametrize("seed", range(6))
def test_random_faults_never_leave_two_databases_writable_beyond_a_split_brain(seed: int) -> None:
    """Only an active gateway's database is writable. After recovery exactly one is."""
    world = World(seed, data=True)
    world.form()
    for _ in range(25):
        name = world.dice.choice(["a", "b"])
        machine = world.machines[name]
        match world.dice.randrange(5):
            case 0 if machine.powered:
                world.power_off(name)
                machine.database.term = None
            case 1 if not machine.powered:
                world.power_on(name)
            case 2 if machine.core is not None:
                world._send_event(machine, events.FailoverRequested(HandoverReason.REQUEST))
            case 3:
                machine.database.silent = not machine.database.silent
            case _:
                world.set_carrier(name, "lan0", not machine.carrier["lan0"])
        run_with_follower(world, world.dice.choice([0.25, 1, 3]))
    for name, machine in world.machines.items():
        machine.database.silent = False
        if not machine.powered:
            world.power_on(name)
        world.set_carrier(name, "lan0", True)
    run_with_follower(world, 12)
    (winner,) = active(world)
    world._send_event(world.machines[winner], events.FailoverRequested(HandoverReason.REQUEST))
    run_with_follower(world, 3)
    assert list_writable_gateways(world) == active(world) == [world.other(winner).name], world.log[-8:]
