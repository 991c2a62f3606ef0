"""Each safeguard of the decision core in isolation, and the completeness of its tables."""

import itertools
from dataclasses import replace
from typing import Any

import pytest

from flask_hsmx_cluster.core.decision import events, tables
from flask_hsmx_cluster.core.decision.core import Core
from flask_hsmx_cluster.core.decision.evidence import Reading
from flask_hsmx_cluster.core.decision.health import (
    DATABASE_GRACE_S,
    MIN_FAILOVER_INTERVAL_S,
    RECOVERY_PERIOD_S,
    FailoverDamping,
    Health,
)
from flask_hsmx_cluster.core.decision.model import (
    Cause,
    CauseKind,
    HandoverReason,
    Heartbeat,
    MessageType,
    Path,
    Plan,
    Role,
    Start,
    Term,
    Timing,
)
from flask_hsmx_cluster.core.decision.passive import LeaseWait
from flask_hsmx_cluster.core.decision.tables import TieBreakInfo, Verdict

NOW = 1000.0
PLAN = Plan("a" * 32, "b" * 32, "gw-b", (Path("sync", "sync", "sync0"),), ("lan0",), ("10.0.0.100",), Timing())


def create_active_core() -> Core:
    """A core that is active and has renewed its lease at NOW."""
    core = Core(PLAN, Start(hold_s=3, claim=True), NOW)
    core.handle(events.Carrier("lan0", True), NOW)
    core.handle(events.AddressLeaseRenewed(NOW), NOW)
    assert core.role is Role.ACTIVE
    return core


def list_effect_types(effects: list[events.Effect]) -> list[type]:
    return [type(effect) for effect in effects]


def test_renewal_of_an_expired_address_is_undone() -> None:
    core = create_active_core()
    effects = core.handle(events.AddressLeaseRenewed(NOW + 2.1), NOW + 2.1)
    assert events.Release in list_effect_types(effects)
    assert core.role is Role.PASSIVE


def test_stalled_loop_with_an_expired_lease_first_releases_its_addresses() -> None:
    core = create_active_core()
    effects = core.recover_from_stall(2.5, NOW + 2.6)
    assert next(kind for kind in list_effect_types(effects) if kind is not events.Note) is events.Release
    assert core.role is Role.PASSIVE


def test_stalled_loop_with_a_valid_lease_keeps_it_without_renewing() -> None:
    core = create_active_core()
    effects = core.recover_from_stall(1.5, NOW + 1.6)
    assert core.role is Role.ACTIVE
    assert events.Release not in list_effect_types(effects)
    assert events.Renew not in list_effect_types(effects)


def test_expired_lease_is_never_renewed() -> None:
    core = create_active_core()
    effects = core.wake(NOW + 2.2)
    assert events.Renew not in list_effect_types(effects)
    assert events.Release in list_effect_types(effects)


def claim_says_peer_released(effects: list[events.Effect]) -> bool:
    return next(effect.released for effect in effects if isinstance(effect, events.Claim))


def test_claim_reports_whether_the_peers_services_have_stopped() -> None:
    for options, expected in (({}, False), ({"released": True}, True), ({"after_lease_wait": True}, True)):
        core = Core(PLAN, Start(hold_s=3), NOW)
        core.claim("test", (), **options)
        assert claim_says_peer_released(core.wake(NOW)) is expected
    core = Core(replace(PLAN, peer="", peer_name=""), Start(hold_s=3), NOW)
    core.claim("test", ())
    assert claim_says_peer_released(core.wake(NOW)), "there is no other one"


def test_wait_for_the_peers_lease_is_capped() -> None:
    for kind, motive in (
        (MessageType.BEAT, HandoverReason.REQUEST),
        (MessageType.OFFER, HandoverReason.RESTART),
        (MessageType.BYE, HandoverReason.RESTART),
    ):
        core = Core(PLAN, Start(hold_s=3), NOW)
        beat = Heartbeat(kind, Role.ACTIVE, Term(1, "b" * 32), motive, lease_left_ms=2**32 - 1)
        core.handle(events.HeartbeatReceived("sync", beat), NOW)
        assert core.passive.peer_lease_until <= NOW + 62
        assert core.peer_restart.until <= NOW + 62


@pytest.mark.parametrize(("carrier", "role"), [(True, Role.ACTIVE), (False, Role.PASSIVE)])
def test_gateway_without_carrier_does_not_take_over_despite_suspect_arp_replies(carrier: bool, role: Role) -> None:
    """The peer's MAC is unknown, so its ARP replies count for two leases only."""
    core = Core(PLAN, Start(hold_s=0), NOW)
    core.handle(events.Carrier("lan0", carrier), NOW)
    core.passive.hold = LeaseWait(NOW, NOW + 2, next_probe=NOW)
    core.wake(NOW + 4.5)
    assert core.role is role


def test_core_time_never_decreases() -> None:
    core = create_active_core()
    core.wake(NOW + 0.1)
    core.wake(NOW - 50)
    assert core.now == NOW + 0.1


@pytest.mark.parametrize("readings", list(itertools.product(Reading, repeat=2)))
@pytest.mark.parametrize("postponed", [True, False])
def test_peer_silence_decision_table_covers_every_case(readings: tuple[Reading, ...], postponed: bool) -> None:
    verdict = tables.decide_action_on_peer_silence(readings, postponed)
    if Reading.ANSWERED in readings:
        assert verdict is Verdict.HOLD
    elif Reading.SILENT in readings and not postponed:
        assert verdict is Verdict.CLAIM
    else:
        assert verdict is Verdict.WAIT


@pytest.mark.parametrize("winner", [tables.both_active_winner, tables.both_passive_winner])
def test_both_gateways_choose_the_same_tie_winner(winner: object) -> None:
    ill = frozenset({Cause(CauseKind.NO_CARRIER)})
    each = [
        (served, Term(counter, node), position, causes, node)
        for served in (True, False)
        for counter in (1, 2)
        for position in (0, 5)
        for causes in (frozenset(), ill)
        for node in ("a", "b")
    ]
    for first, other in itertools.product(each, repeat=2):
        if first[4] != other[4]:
            mine = TieBreakInfo(*first)
            theirs = TieBreakInfo(*other)
            assert winner(mine, theirs) == winner(theirs, mine)  # type: ignore[operator]


@pytest.mark.parametrize(
    "mine, theirs, goes",
    [
        ({}, {}, True),
        ({}, {"term": Term(9, "b")}, True),
        ({"position": 0}, {}, False),
        ({}, {"position": 0}, True),
        ({"maintenance": True}, {}, False),
        ({"causes": frozenset({Cause(CauseKind.DISK)})}, {}, False),
    ],
)
def test_passive_gateway_claims_unless_the_starting_peer_is_better_suited(
    mine: dict[str, Any], theirs: dict[str, Any], goes: bool
) -> None:
    alike = {"served": False, "term": Term(1, "a"), "position": 1, "causes": frozenset(), "node": "a"}
    assert (
        tables.should_claim_before_starting_peer(
            TieBreakInfo(**alike | mine), TieBreakInfo(**alike | {"node": "b"} | theirs)
        )
        is goes
    )


def test_gateway_that_served_guests_wins_a_split_brain_even_with_an_older_term() -> None:
    served = TieBreakInfo(True, Term(1, "a"), 0, frozenset(), "a")
    newer = TieBreakInfo(False, Term(9, "b"), 0, frozenset(), "b")
    assert tables.both_active_winner(served, newer) == "a"


@pytest.mark.parametrize("motive", list(HandoverReason))
def test_handover_to_a_gateway_without_carrier_is_refused(motive: HandoverReason) -> None:
    assert tables.find_handover_obstacle(
        motive, frozenset(), frozenset(), False, False, Role.PASSIVE, any_carrier=False
    )


def test_stopping_gateway_hands_over_to_any_peer_that_can_hold_the_address() -> None:
    ill = frozenset({Cause(CauseKind.DISK), Cause(CauseKind.NO_REFERENCE)})
    assert (
        tables.find_handover_obstacle(HandoverReason.STOP, ill, frozenset(), True, True, Role.PASSIVE, any_carrier=True)
        == ""
    )
    assert tables.find_handover_obstacle(
        HandoverReason.REQUEST, ill, frozenset(), False, False, Role.PASSIVE, any_carrier=True
    )


def test_health_fault_counts_at_once_but_recovery_counts_only_after_a_delay() -> None:
    health = Health()
    cause = Cause(CauseKind.DISK)
    health.report(cause, True, NOW)
    assert cause in health.causes
    health.report(cause, False, NOW + 1)
    health.report(cause, True, NOW + 2)
    health.report(cause, False, NOW + 3)
    health.report(cause, False, NOW + 3 + RECOVERY_PERIOD_S - 0.1)
    assert cause in health.causes, "it was ill again meanwhile"
    health.report(cause, False, NOW + 3 + RECOVERY_PERIOD_S)
    assert not health.causes


def test_failover_damping_doubles_and_a_manual_failover_resets_it() -> None:
    damping = FailoverDamping()
    assert damping.allows(NOW)
    damping.record_failover(NOW)
    assert not damping.allows(NOW + MIN_FAILOVER_INTERVAL_S - 1)
    assert damping.allows(NOW + MIN_FAILOVER_INTERVAL_S)
    damping.record_failover(NOW + MIN_FAILOVER_INTERVAL_S)
    assert not damping.allows(NOW + 3 * MIN_FAILOVER_INTERVAL_S - 1)
    assert damping.allows(NOW + 3 * MIN_FAILOVER_INTERVAL_S)
    damping.release()
    assert damping.allows(NOW + MIN_FAILOVER_INTERVAL_S)


def test_database_outage_causes_failover_only_after_the_grace_period() -> None:
    health = Health()
    database = Cause(CauseKind.DATABASE)
    health.report(database, True, NOW)
    assert not health.lasting(NOW + DATABASE_GRACE_S - 1)
    assert health.lasting(NOW + DATABASE_GRACE_S) == {database}
    health.report(database, False, NOW + DATABASE_GRACE_S)
    assert not health.lasting(NOW + DATABASE_GRACE_S), "it is back"


def test_a_fault_without_grace_counts_at_once_and_keeps_its_true_age() -> None:
    health = Health()
    database = Cause(CauseKind.DATABASE)
    health.report(database, True, NOW, has_grace=False)
    health.report(database, True, NOW + 1)
    assert health.lasting(NOW + 1) == {database}
    assert health.measure_age_s(database, NOW + 1) == 1
    for is_bad, at in (False, 2), (False, 2 + RECOVERY_PERIOD_S), (True, 20):
        health.report(database, is_bad, NOW + at)
    assert not health.lasting(NOW + 21), "the next fault has its grace period again"


@pytest.mark.parametrize(("up_s", "down_s"), [(1, 9), (2, 8), (4, 9)])
def test_repeated_database_crashes_cause_a_failover(up_s: int, down_s: int) -> None:
    health = Health()
    database = Cause(CauseKind.DATABASE)
    moves = []
    for second in range(60):
        health.report(database, second % (down_s + up_s) < down_s, NOW + second)
        if health.lasting(NOW + second):
            moves.append(second)
    assert moves
    assert DATABASE_GRACE_S <= moves[0] < DATABASE_GRACE_S + RECOVERY_PERIOD_S


@pytest.mark.parametrize(
    ("situation", "reason"),
    [
        ("", "moved as a trial"),
        ("peers_cable", "had a fault"),
        ("peers_cable own_cable", "moved as a trial"),
        ("returned", "had a fault"),
        ("returned after_trial", "did not help"),
    ],
)
def test_a_handover_in_doubt_blames_the_peer_only_for_what_it_alone_has(situation: str, reason: str) -> None:
    cable = [Cause(CauseKind.NO_CARRIER)]
    causes = frozenset([Cause(CauseKind.UNREACHABLE), *cable * ("peers_cable" in situation)])
    grant = Heartbeat(
        MessageType.GRANT,
        Role.PASSIVE,
        motive=HandoverReason.HEALTH,
        causes=causes,
        failed_takeover="returned" in situation,
    )
    mine = cable * ("own_cable" in situation)
    assert reason in tables.describe_handover_reason(grant, create_active_core().plan, mine, "after_trial" in situation)


@pytest.mark.parametrize(
    ("motive", "cause"),
    [(HandoverReason.DATA, "fault"), (HandoverReason.HEALTH, "fault"), (HandoverReason.REQUEST, "")],
)
def test_an_offer_that_times_out_follows_from_the_fault_that_began_it(motive: HandoverReason, cause: str) -> None:
    core = create_active_core()
    core.active.begin_handover(motive)
    effects = core.wake(NOW + 0.6)
    assert [each.cause for each in effects if isinstance(each, events.Note) and each.kind == "handover_failed"] == [
        cause
    ]
