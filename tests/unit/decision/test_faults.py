"""When a fault moves the role of a gateway with several networks."""

from dataclasses import replace

import pytest

from flask_hsmx_cluster.core.decision import events
from flask_hsmx_cluster.core.decision.core import Core
from flask_hsmx_cluster.core.decision.model import (
    DISK_FULL,
    NOT_FORWARDING,
    UPLINK_DOWN,
    Cause,
    CauseKind,
    CheckResult,
    HandoverReason,
    Heartbeat,
    MessageType,
    PortReport,
    Role,
    Start,
    Traffic,
)
from flask_hsmx_cluster.core.decision.term_origin import Move
from tests.tools.guarantees.cores import DATABASE, MAC, NOW, make_plan

LAN0, LAN1 = (Cause(CauseKind.NO_CARRIER, index) for index in range(2))
REFERENCE = Cause(CauseKind.NO_REFERENCE)
DISK = Cause(CauseKind.DISK)
SITE_OUTAGE = Traffic("lan0", False, 3, 3, in_site_outage=True, is_offline=True)
PASSIVE = Heartbeat(MessageType.BEAT, Role.PASSIVE, ports=(PortReport(MAC, carrier=True, answered=True),) * 2)


def create_gateway(after_failover: bool = False, data: bool = False) -> Core:
    """Return a gateway with two guest networks that has been active for 12 s."""
    core = Core(make_plan(data=data, ports=2), Start(hold_s=0.0), NOW)
    for port in core.plan.ports:
        core.handle(events.Carrier(port, True), NOW)
    core.peer_was_active = after_failover
    core.claim("", (), grant=replace(PASSIVE, kind=MessageType.GRANT) if after_failover else None)
    core.renewed_at = core.now = core.peer_at = NOW + 12
    core.peer = PASSIVE
    return core


def observe(core: Core, *networks: Traffic, dialling: bool = False) -> Move | None:
    core.handle(events.TrafficObserved(networks, dialling), core.now)
    core._update_suspected_faults()
    return core.faults.choose_move()


@pytest.mark.parametrize(
    ("mine", "theirs", "served", "moves"),
    [
        ({LAN0}, set(), "", True),
        ({LAN0}, {LAN0}, "", False),
        ({LAN0}, {DATABASE, REFERENCE}, "lan0", True),
        ({DATABASE}, {REFERENCE}, "lan0", True),
        ({DATABASE}, {LAN1}, "lan1", False),
        ({LAN0}, {LAN1}, "lan0 lan1", False),
        ({LAN0}, {LAN1}, "lan0", True),
        ({LAN0}, {LAN1}, "", False),
        ({LAN0}, {UPLINK_DOWN}, "lan0 lan1", False),
        ({UPLINK_DOWN}, {LAN1}, "lan0 lan1", True),
        ({UPLINK_DOWN}, {LAN0, LAN1}, "", False),
        ({UPLINK_DOWN}, {LAN0}, "lan0", False),
        ({LAN0}, {UPLINK_DOWN}, "lan0", True),
        ({LAN0, LAN1}, {UPLINK_DOWN}, "", True),
        ({NOT_FORWARDING}, set(), "", True),
        ({DATABASE}, {LAN1}, "lan0", True),
        ({LAN1}, {DATABASE}, "lan0", False),
        ({UPLINK_DOWN}, {NOT_FORWARDING}, "lan0", True),
        ({LAN1}, {NOT_FORWARDING}, "lan0 lan1", False),
    ],
)
def test_fact_moves_the_role_unless_a_served_network_is_lost(mine, theirs, served: str, moves: bool) -> None:
    core = create_gateway()
    core.peer = replace(PASSIVE, causes=frozenset(theirs), failed_takeover=True)
    core.health.causes = mine
    assert observe(core, *(Traffic(port, served=True) for port in served.split())) is (
        Move.HARD_FAULT if moves else None
    )


@pytest.mark.parametrize(
    ("trying", "in_site_outage", "check", "move"),
    [
        (9, False, CheckResult.PASSES, None),
        (3, True, CheckResult.PASSES, Move.TRIAL),
        (0, False, CheckResult.FAILS_HERE, None),
        (1, False, CheckResult.FAILS_HERE, Move.TRIAL),
        (9, True, CheckResult.FAILS_ON_BOTH, None),
    ],
)
def test_trial_needs_a_site_wide_outage_or_one_guest_and_a_failed_test(trying, in_site_outage, check, move) -> None:
    core = create_gateway()
    core.handle(events.GuestsChecked("test", check), core.now)
    assert (
        observe(
            core, Traffic("lan0", served=True), Traffic("lan1", False, trying, trying, in_site_outage=in_site_outage)
        )
        is move
    )


@pytest.mark.parametrize(("after_failover", "move"), [(False, Move.TRIAL), (True, Move.ROLLBACK)])
def test_silent_address_on_a_port_without_heartbeats_moves_the_role(after_failover: bool, move: Move) -> None:
    assert observe(create_gateway(after_failover), Traffic("lan1", is_silent=True)) is move


def report_ports(core: Core, *reports: PortReport, causes: frozenset[Cause] = frozenset()) -> None:
    """Let the peer, which used to reach both virtual IPs, report this."""
    observe(core)
    for port in core.ports.values():
        port.both_ways_at = port.answered_at = port.guest_at = NOW
    core.peer = replace(PASSIVE, ports=reports, causes=causes)


REACHED = PASSIVE.ports[0]
SILENT = REACHED._replace(answered=False)


def test_guests_whom_only_the_peer_hears_outweigh_its_unused_port() -> None:
    core = create_gateway()
    core.health.causes = {LAN0}
    report_ports(core, SILENT._replace(strangers=True, unseen=True), PortReport(MAC), causes=frozenset({LAN1}))
    assert observe(core) is Move.HARD_FAULT


def test_idle_port_gets_no_trial_that_would_cut_a_served_one_off() -> None:
    core = create_gateway()
    report_ports(core, SILENT, SILENT)
    assert observe(core, Traffic("lan0", served=True)) is None
    report_ports(core, REACHED, SILENT)
    assert observe(core, Traffic("lan0", served=True)) is Move.TRIAL


@pytest.mark.parametrize(("hears_guests", "move"), [(True, Move.HARD_FAULT), (False, None)])
def test_dead_database_moves_the_role_to_an_isolated_peer_but_not_to_a_dead_port(hears_guests: bool, move) -> None:
    core = create_gateway()
    core.health.causes = {DATABASE}
    report_ports(core, SILENT._replace(unseen=hears_guests), REACHED)
    assert observe(core, Traffic("lan0", served=True)) is move


@pytest.mark.parametrize(("guests", "move"), [(1, Move.HARD_FAULT), (40, None), (90, None)])
def test_network_with_more_guests_wins_and_a_tie_moves_nothing(guests: int, move) -> None:
    core = create_gateway()
    core.peer = replace(PASSIVE, causes=frozenset({LAN1}))
    core.health.causes = {LAN0}
    assert observe(core, Traffic("lan0", served=True, guests=40), Traffic("lan1", served=True, guests=guests)) is move


@pytest.mark.parametrize("is_used", [False, True])
def test_only_a_used_port_without_a_cable_bars_a_trial_or_a_failover_for_a_check(is_used: bool) -> None:
    core = create_gateway()
    core.peer = replace(PASSIVE, causes=frozenset({LAN1}))
    other = Traffic("lan1", served=is_used)
    assert observe(core, SITE_OUTAGE, other) is (None if is_used else Move.TRIAL)
    core.health.causes = {DISK}
    assert observe(core, Traffic("lan0", served=True), other) is (None if is_used else Move.CHECK)


def test_unused_port_without_a_cable_does_not_undo_a_trial_but_a_new_fact_does() -> None:
    core = create_gateway()
    core.health.causes = {LAN1}
    unanswered = frozenset({Cause(CauseKind.UNREACHABLE)})
    core.origin = core.history.on_term_started(
        replace(PASSIVE, motive=HandoverReason.HEALTH, causes=unanswered), resumed=False
    )
    assert observe(core, Traffic("lan0", served=True)) is None
    core.health.causes.add(UPLINK_DOWN)
    assert observe(core) is Move.HARD_FAULT


@pytest.mark.parametrize(("fault", "move"), [(DISK_FULL, Move.CHECK), (DISK, None), (Cause(CauseKind.SERVICE), None)])
def test_full_disk_does_not_wait_for_an_earlier_failover(fault: Cause, move) -> None:
    core = create_gateway()
    core.history.check_damping.record_failover(core.now)
    core.health.causes = {fault}
    assert observe(core) is move


@pytest.mark.parametrize(
    ("fault", "served", "move"),
    [
        (LAN0, "lan0", Move.HARD_FAULT),
        (LAN0, "lan0 lan1", None),
        (UPLINK_DOWN, "", Move.HARD_FAULT),
        (DATABASE, "", None),
    ],
)
def test_maintenance_yields_only_to_a_fact_that_cuts_all_guests_off(fault: Cause, served: str, move) -> None:
    core = create_gateway()
    core.peer = replace(PASSIVE, maintenance=True)
    assert observe(core, SITE_OUTAGE) is None
    core.health.causes = {fault}
    assert observe(core, *(Traffic(port, served=True) for port in served.split())) is move


@pytest.mark.parametrize(("check", "move"), [(CheckResult.FAILS_HERE, None), (CheckResult.PASSES_ON_PEER, Move.TRIAL)])
def test_peer_that_lacks_writes_gets_a_trial_only_if_it_passes_the_failed_test(check: CheckResult, move) -> None:
    core = create_gateway(data=True)
    observe(core, Traffic("lan0", served=True))
    core.handle(events.GuestsChecked("test", check), core.now)
    assert observe(core, SITE_OUTAGE) is move


DROPPED = Traffic("lan0", False, 1, 1, 1)


def test_one_formerly_served_guest_returns_the_role_but_a_new_one_does_not() -> None:
    assert observe(create_gateway(after_failover=True), DROPPED) is Move.ROLLBACK
    assert observe(create_gateway(after_failover=True), DROPPED._replace(formerly_served=0)) is None


def test_role_does_not_return_during_dialling() -> None:
    assert observe(create_gateway(after_failover=True), DROPPED, dialling=True) is None


def test_role_does_not_return_to_a_peer_that_lacks_writes_as_after_a_migration() -> None:
    core = create_gateway(after_failover=True, data=True)
    assert observe(core, DROPPED) is None
    core.commit_mode.caught_up = True
    assert observe(core, DROPPED) is Move.ROLLBACK


def test_unreachable_reference_moves_the_role_only_while_nobody_is_served() -> None:
    core = create_gateway()
    core.health.causes = {REFERENCE}
    assert observe(core) is Move.CHECK
    assert observe(core, Traffic("lan0", served=True)) is None


def test_unreachable_reference_does_not_move_the_role_to_a_gateway_that_has_returned_it() -> None:
    core = create_gateway()
    core.health.causes = {REFERENCE}
    core.peer = replace(PASSIVE, failed_takeover=True)
    assert observe(core) is None


def test_offer_is_withdrawn_if_the_answer_shows_the_same_fact() -> None:
    core = create_gateway()
    core.handle(events.Carrier("lan0", False), core.now)
    assert core.active.handover is not None
    answer = replace(PASSIVE, kind=MessageType.READY, motive=HandoverReason.HEALTH, causes=frozenset({LAN0}))
    core.handle(events.HeartbeatReceived("sync", answer), core.now)
    assert core.role is Role.ACTIVE
    assert core.active.handover is None


def begin_term_in_outage(core: Core, is_return: bool) -> None:
    causes = frozenset({Cause(CauseKind.UNREACHABLE)})
    grant = replace(PASSIVE, motive=HandoverReason.HEALTH, causes=causes, failed_takeover=is_return)
    core.origin = core.history.on_term_started(grant, resumed=False)
    core.history.trial_damping.release()


@pytest.mark.parametrize(("is_return", "move"), [(False, Move.ROLLBACK), (True, None)])
def test_dead_resolver_gets_one_trial_although_some_guests_need_no_names(is_return: bool, move) -> None:
    core = create_gateway(after_failover=True)
    begin_term_in_outage(core, is_return)
    assert observe(core, SITE_OUTAGE._replace(served=True)) is move


@pytest.mark.parametrize(("before", "move"), [(CheckResult.PASSES, Move.TRIAL), (CheckResult.FAILS_HERE, None)])
def test_test_that_begins_to_fail_during_an_outage_gets_its_own_trial(before: CheckResult, move) -> None:
    core = create_gateway()
    core.handle(events.GuestsChecked("test", before), core.now)
    core.history.on_role_granted(observe(core, SITE_OUTAGE), HandoverReason.HEALTH)
    begin_term_in_outage(core, is_return=True)
    core.handle(events.GuestsChecked("test", CheckResult.FAILS_HERE), core.now)
    assert observe(core, SITE_OUTAGE) is move


def measure_delay_s(core: Core) -> int | None:
    for seconds in range(10):
        core.faults.step()
        if core.faults.choose_move():
            return seconds
        core.now += 1
    return None


@pytest.mark.parametrize(("fault", "delay_s"), [(LAN0, 5), (UPLINK_DOWN, 5), (NOT_FORWARDING, 0), (DATABASE, 0)])
def test_only_a_carrier_gets_time_to_follow_the_peers_return(fault: Cause, delay_s: int) -> None:
    core = create_gateway()
    core.health.causes = {fault}
    core.peer = replace(PASSIVE, causes=frozenset({fault}))
    assert measure_delay_s(core) is None
    core.peer = PASSIVE
    assert measure_delay_s(core) == delay_s
    core.health.causes = set()
    core.faults.step()
    core.health.causes = {fault}
    assert measure_delay_s(core) == 0, "the next loss is this gateway's alone"


@pytest.mark.parametrize(
    ("fault", "served", "term_s", "delay_s"),
    [
        (LAN1, "lan0", 90, 5),
        (LAN1, "lan0 lan1", 90, 0),
        (LAN1, "", 90, 0),
        (LAN1, "lan0", 50, 0),
        (UPLINK_DOWN, "lan0", 90, 0),
    ],
)
def test_only_an_unused_port_waits_for_the_peers_carrier_to_follow(fault, served, term_s, delay_s) -> None:
    core = create_gateway()
    core.since = core.now - term_s
    core.guest_ports.on_served(core.plan.ports)
    observe(core, *(Traffic(port, served=True) for port in served.split()))
    core.health.causes = {fault}
    assert measure_delay_s(core) == delay_s


def test_role_does_not_return_to_a_peer_that_handed_over_for_its_uplink_knowing_of_the_dead_ports() -> None:
    """The peer may weigh them otherwise, and would hand over again."""
    core = create_gateway()
    core.uplinks = frozenset({"lan1"})
    core.health.causes.add(LAN0)
    core.peer = replace(PASSIVE, causes=frozenset({UPLINK_DOWN, LAN1}))
    assert core.faults.choose_move() is Move.HARD_FAULT
    core.claim("", (), grant=replace(core.peer, kind=MessageType.GRANT, motive=HandoverReason.HEALTH))
    core.now += 12
    assert core.faults.choose_move() is None
    core.peer = PASSIVE
    assert core.faults.choose_move() is Move.HARD_FAULT
