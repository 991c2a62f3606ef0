"""The decision core by itself: guards that stand behind one another, each alone; and the tables' completeness."""

from __future__ import annotations

import itertools
from dataclasses import replace
from typing import Any

import pytest

from flask_hsmx_cluster.decision import events, tables
from flask_hsmx_cluster.decision.core import Core
from flask_hsmx_cluster.decision.evidence import Reading
from flask_hsmx_cluster.decision.health import BETTER_AFTER_S, DATABASE_AWAY_S, MOVE_WAIT_S, FailoverDamping, Health
from flask_hsmx_cluster.decision.model import (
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
from flask_hsmx_cluster.decision.passive import LeaseWait
from flask_hsmx_cluster.decision.tables import Standing, Verdict

NOW = 1000.0
PLAN = Plan("a" * 32, "b" * 32, "gw-b", (Path("sync", "sync", "sync0"),), ("lan0",), ("10.0.0.100",), Timing())


def active_core() -> Core:
    """A core that is active and has renewed its lease at NOW."""
    core = Core(PLAN, Start(hold_s=3, claim=True), NOW)
    core.handle(events.Carrier("lan0", True), NOW)
    core.handle(events.Renewed(NOW), NOW)
    assert core.role is Role.ACTIVE
    return core


def kinds(effects: list[events.Effect]) -> list[type]:
    return [type(effect) for effect in effects]


def test_a_renewal_that_resurrected_a_lapsed_address_is_taken_back() -> None:
    core = active_core()
    effects = core.handle(events.Renewed(NOW + 2.1), NOW + 2.1)
    assert events.Release in kinds(effects)
    assert core.role is Role.PASSIVE


def test_a_late_loop_whose_lease_lapsed_releases_before_anything_else() -> None:
    core = active_core()
    effects = core.ran_late(2.5, NOW + 2.6)
    assert next(kind for kind in kinds(effects) if kind is not events.Note) is events.Release
    assert core.role is Role.PASSIVE


def test_a_late_loop_whose_lease_is_valid_keeps_it_and_does_not_renew_blindly() -> None:
    core = active_core()
    effects = core.ran_late(1.5, NOW + 1.6)
    assert core.role is Role.ACTIVE
    assert events.Release not in kinds(effects)
    assert events.Renew not in kinds(effects)


def test_a_lapsed_lease_is_never_renewed() -> None:
    core = active_core()
    effects = core.wake(NOW + 2.2)
    assert events.Renew not in kinds(effects)
    assert events.Release in kinds(effects)


def released(effects: list[events.Effect]) -> bool:
    return next(effect.released for effect in effects if isinstance(effect, events.Claim))


def test_a_claim_says_whether_the_other_gateway_can_still_run_what_is_the_actives() -> None:
    for options, expected in (({}, False), ({"released": True}, True), ({"out_of_hold": True}, True)):
        core = Core(PLAN, Start(hold_s=3), NOW)
        core.claim("test", (), **options)
        assert released(core.wake(NOW)) is expected
    core = Core(replace(PLAN, peer="", peer_name=""), Start(hold_s=3), NOW)
    core.claim("test", ())
    assert released(core.wake(NOW)), "there is no other one"


def test_no_lease_of_the_other_gateway_is_waited_for_longer_than_one_can_be() -> None:
    for kind, motive in (
        (MessageType.BEAT, HandoverReason.REQUEST),
        (MessageType.OFFER, HandoverReason.RESTART),
        (MessageType.BYE, HandoverReason.RESTART),
    ):
        core = Core(PLAN, Start(hold_s=3), NOW)
        beat = Heartbeat(kind, Role.ACTIVE, Term(1, "b" * 32), motive, lease_left_ms=2**32 - 1)
        core.handle(events.Heard("sync", beat), NOW)
        assert core.passive.peer_lease_until <= NOW + 62
        assert core.restart.peer_until <= NOW + 62


@pytest.mark.parametrize(("carrier", "role"), [(True, Role.ACTIVE), (False, Role.PASSIVE)])
def test_answers_that_can_be_forged_are_not_outwaited_where_no_guest_could_be_served(carrier: bool, role: Role) -> None:
    """The other gateway's MAC was never told, so its answers count for two leases only."""
    core = Core(PLAN, Start(hold_s=0), NOW)
    core.handle(events.Carrier("lan0", carrier), NOW)
    core.passive.hold = LeaseWait(NOW, NOW + 2, next_probe=NOW)
    core.wake(NOW + 4.5)
    assert core.role is role


def test_time_never_goes_back() -> None:
    core = active_core()
    core.wake(NOW + 0.1)
    core.wake(NOW - 50)
    assert core.now == NOW + 0.1


@pytest.mark.parametrize("readings", list(itertools.product(Reading, repeat=2)))
@pytest.mark.parametrize("gated", [True, False])
def test_every_silence_has_a_verdict(readings: tuple[Reading, ...], gated: bool) -> None:
    verdict = tables.judge_silence(readings, gated)
    if Reading.ANSWERED in readings:
        assert verdict is Verdict.HOLD
    elif Reading.SILENT in readings and not gated:
        assert verdict is Verdict.CLAIM
    else:
        assert verdict is Verdict.WAIT


@pytest.mark.parametrize("winner", [tables.both_active_winner, tables.both_passive_winner])
def test_two_gateways_always_agree_who_stays(winner: object) -> None:
    ill = frozenset({Cause(CauseKind.NO_CARRIER)})
    each = [
        (served, Term(counter, node), position, causes, node)
        for served in (True, False)
        for counter in (1, 2)
        for position in (0, 5)
        for causes in (frozenset(), ill)
        for node in ("a", "b")
    ]
    for one, other in itertools.product(each, repeat=2):
        if one[4] != other[4]:
            mine = Standing(*one)
            theirs = Standing(*other)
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
def test_who_has_listened_goes_before_a_listener_that_is_no_better(
    mine: dict[str, Any], theirs: dict[str, Any], goes: bool
) -> None:
    alike = {"served": False, "term": Term(1, "a"), "position": 1, "causes": frozenset(), "node": "a"}
    assert tables.goes_before_a_listener(Standing(**alike | mine), Standing(**alike | {"node": "b"} | theirs)) is goes


def test_who_served_stays_whatever_the_term() -> None:
    served = Standing(True, Term(1, "a"), 0, frozenset(), "a")
    newer = Standing(False, Term(9, "b"), 0, frozenset(), "b")
    assert tables.both_active_winner(served, newer) == "a"


@pytest.mark.parametrize("motive", list(HandoverReason))
def test_nobody_hands_over_to_a_gateway_without_a_carrier(motive: HandoverReason) -> None:
    assert tables.why_not_ready(motive, frozenset(), frozenset(), False, False, Role.PASSIVE, any_carrier=False)


def test_a_stopping_gateway_hands_over_to_any_that_can_hold_the_address() -> None:
    ill = frozenset({Cause(CauseKind.DISK), Cause(CauseKind.NO_REFERENCE)})
    assert tables.why_not_ready(HandoverReason.STOP, ill, frozenset(), True, True, Role.PASSIVE, any_carrier=True) == ""
    assert tables.why_not_ready(HandoverReason.REQUEST, ill, frozenset(), False, False, Role.PASSIVE, any_carrier=True)


def test_health_gets_worse_at_once_and_better_after_a_while() -> None:
    health = Health()
    cause = Cause(CauseKind.DISK)
    health.report(cause, True, NOW)
    assert cause in health.causes
    health.report(cause, False, NOW + 1)
    health.report(cause, True, NOW + 2)
    health.report(cause, False, NOW + 3)
    health.report(cause, False, NOW + 3 + BETTER_AFTER_S - 0.1)
    assert cause in health.causes, "it was ill again meanwhile"
    health.report(cause, False, NOW + 3 + BETTER_AFTER_S)
    assert not health.causes


def test_the_damping_doubles_and_an_operator_releases_it() -> None:
    damping = FailoverDamping()
    assert damping.allows(NOW)
    damping.moved(NOW, frozenset())
    assert not damping.allows(NOW + MOVE_WAIT_S - 1)
    assert damping.allows(NOW + MOVE_WAIT_S)
    damping.moved(NOW + MOVE_WAIT_S, frozenset())
    assert not damping.allows(NOW + 3 * MOVE_WAIT_S - 1)
    assert damping.allows(NOW + 3 * MOVE_WAIT_S)
    damping.release(frozenset())
    assert damping.allows(NOW + MOVE_WAIT_S)


def test_after_a_move_for_a_database_a_dead_cable_does_not_wait() -> None:
    damping = FailoverDamping()
    database = Cause(CauseKind.DATABASE)
    cable = Cause(CauseKind.NO_CARRIER)
    damping.moved(NOW, frozenset({database}))
    assert not damping.allows(NOW, {database})
    assert damping.allows(NOW, {database, cable})
    damping.moved(NOW, frozenset({cable}))
    assert not damping.allows(NOW, {cable, Cause(CauseKind.UNSEEN)})


def test_a_database_moves_the_role_only_if_it_is_away_for_longer_than_a_restart() -> None:
    health = Health()
    database = Cause(CauseKind.DATABASE)
    health.report(database, True, NOW)
    assert health.restarting(NOW + DATABASE_AWAY_S - 1) == {database}
    assert not health.restarting(NOW + DATABASE_AWAY_S)
    health.report(database, False, NOW + DATABASE_AWAY_S)
    assert health.restarting(NOW + DATABASE_AWAY_S) == {database}, "it is back"


@pytest.mark.parametrize(("up_s", "down_s"), [(1, 9), (2, 8), (4, 9)])
def test_a_database_that_crashes_again_and_again_moves_the_role(up_s: int, down_s: int) -> None:
    health = Health()
    database = Cause(CauseKind.DATABASE)
    moves = []
    for second in range(60):
        health.report(database, second % (down_s + up_s) < down_s, NOW + second)
        if not health.restarting(NOW + second):
            moves.append(second)
    assert moves
    assert DATABASE_AWAY_S <= moves[0] < DATABASE_AWAY_S + BETTER_AFTER_S
