"""A target's newest message has the present verdict."""

import pytest

from flask_hsmx_cluster.core.health.verdict import HEADLINES, NOT_FULLY_PROTECTED
from flask_hsmx_cluster.notify.verdicts import VerdictTracker

from .pair import TARGET, Pair, pair

__all__ = ["pair"]


def run(pair: Pair, seconds: float, state: str, *alarms: str, on: str = "A") -> list[str]:
    pair.verdicts = dict.fromkeys("AB", state)
    pair.alarms = {"A": [], "B": [], on: list(alarms)}
    return pair.run(seconds)


@pytest.mark.slow
def test_three_outages_are_each_sent_and_further_ones_are_summed_up(pair: Pair) -> None:
    for _ in range(3):
        assert run(pair, 45, "offline", "uplink_lan0") == ["A: raised uplink_lan0"]
        assert "ALARM (Guests are offline)" in pair.post.subjects[-1]
        assert run(pair, 45, "protected") == ["A: over uplink_lan0"]
    for _ in range(6):
        run(pair, 21, "offline", "uplink_lan0")
        run(pair, 21, "protected")
    assert len(pair.post.subjects) == 7
    run(pair, 120, "protected")
    assert len(pair.post.subjects) == 8
    assert HEADLINES["protected"] in pair.post.subjects[-1]
    assert "since the last message: 5." in pair.post.texts[-1]
    assert run(pair, 45, "offline", "uplink_lan0") == ["A: raised uplink_lan0"]


@pytest.mark.slow
@pytest.mark.parametrize("earlier_outages", [0, 1])
def test_a_trial_and_its_return_are_one_message(pair: Pair, earlier_outages: int) -> None:
    for _ in range(earlier_outages):
        run(pair, 30, "offline", "uplink_lan0")
        run(pair, 150, "protected")
    pair.post.subjects.clear()
    run(pair, 3, "offline", "uplink_lan0")
    for name, seconds in (("B", 12), ("A", 90)):
        pair.world.a.service.failover()
        pair.world.gateways[name].store.record("active", "info", "Became active")
        run(pair, seconds, "offline", "uplink_lan0", on=name)
    assert pair.post.subjects == ["[A] ALARM (Guests are offline): uplink_lan0 is wrong. (+2)"]


@pytest.mark.parametrize(("role_s", "waits"), [(3600, False), (2, True)], ids=["dead line", "on trial"])
def test_an_outage_waits_only_for_a_trial_that_has_begun(role_s: float, waits: bool) -> None:
    tracker = VerdictTracker()
    tracker.observe({"state": "offline", "alarm": "uplink_lan0"}, 0, 60, {"uplink_lan0"}, role_s)
    assert tracker.is_settling(5) == waits


@pytest.mark.slow
def test_a_flaw_that_briefly_outlasts_the_spares_return_adds_no_message(
    pair: Pair, monkeypatch: pytest.MonkeyPatch
) -> None:
    assert run(pair, 60, "unprotected", "not_following") == ["A: raised not_following"]
    lingering = pair.verdict("A") | {"text": NOT_FULLY_PROTECTED, "alarm": "scopes_differ"}
    with monkeypatch.context() as patch:
        patch.setattr(pair, "verdict", lambda _name: lingering)
        sent = run(pair, 12, "unprotected")
    assert sent + run(pair, 90, "protected") == ["A: over not_following"]
    assert HEADLINES["protected"] in pair.post.subjects[-1]


@pytest.mark.slow
def test_a_planned_failover_is_one_message(pair: Pair) -> None:
    pair.world.a.service.failover()
    pair.world.b.store.record("active", "info", "Became active")
    run(pair, 9, "unprotected")
    run(pair, 60, "protected")
    assert pair.post.subjects == ["[B] EVENT (Guests are online and protected): Became active"]


@pytest.mark.slow
def test_a_critical_alarm_does_not_wait_for_the_proofs_of_a_spare(pair: Pair) -> None:
    """The second turn of a migration follows at once: its maintenance hides the alarm, and a restart its end."""
    pair.restart("A")
    run(pair, 1, "unprotected", "not_following")
    pair.maintenance = True
    run(pair, 12, "unprotected")
    pair.maintenance = False
    run(pair, 90, "protected")
    assert pair.post.subjects == [
        f"[A] ALARM ({HEADLINES['unprotected']}): not_following is wrong.",
        f"[A] OVER ({HEADLINES['protected']}): not_following is wrong.",
    ]


@pytest.mark.slow
def test_a_verdict_that_changes_without_an_alarm_reaches_a_target_for_critical_alarms(pair: Pair) -> None:
    current = pair.world.a.service.settings()
    target = TARGET.as_dict() | {"least": "critical"}
    pair.world.a.service.propose({**current["settings"], "notify": [target]}, current["revision"])
    assert run(pair, 90, "unprotected") == []
    for state in ("unknown", "offline", "protected"):
        assert run(pair, 45, state) == ["A: event verdict"]
        assert HEADLINES[state] in pair.post.subjects[-1]


@pytest.mark.parametrize(("critical", "severity"), [("disk", "warning"), ("uplink_lan0", "critical")])
def test_a_doubt_is_as_severe_as_its_alarm(critical: str, severity: str) -> None:
    tracker = VerdictTracker()
    tracker.observe({"state": "unknown", "alarm": "uplink_lan0"}, 0, 60, {critical}, 0)
    assert tracker.severity == severity


@pytest.mark.slow
def test_the_active_gateway_corrects_what_the_passive_one_said_while_it_was_cut_off(pair: Pair) -> None:
    pair.world.cut = True
    pair.verdicts["B"] = "unknown"
    pair.alarms["B"] = ["hold"]
    assert pair.run(45) == ["B: raised hold"]
    pair.world.cut = False
    assert run(pair, 45, "protected") == ["A: over hold"]
    assert "(Guests are online and protected)" in pair.post.subjects[-1]


@pytest.mark.slow
def test_maintenance_and_a_moment_of_doubt_send_nothing(pair: Pair) -> None:
    pair.maintenance = True
    assert run(pair, 90, "unprotected") + run(pair, 3, "unknown") + run(pair, 30, "protected") == []


@pytest.mark.slow
def test_a_target_behind_the_dead_line_gets_only_the_present_verdict_and_soon(pair: Pair) -> None:
    pair.post.refuses = "unreachable"
    run(pair, 200, "offline")
    pair.post.refuses = ""
    assert run(pair, 36, "protected") == ["A: event verdict"]
    assert "offline" not in pair.post.texts[-1]


@pytest.mark.slow
def test_the_all_clear_survives_a_restart(pair: Pair) -> None:
    run(pair, 30, "offline")
    pair.world.restart("A").heartbeat.role = "active"
    pair.world.a.heartbeat.membership = pair.world.a.agent.cluster.membership()
    pair.notifiers["A"] = pair.start("A")
    assert run(pair, 60, "protected") == ["A: event verdict"]
