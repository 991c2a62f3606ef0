"""How a gateway tracks the freshness of its data, and how the status reports it."""

from dataclasses import replace
from datetime import UTC, datetime
from types import SimpleNamespace
from typing import Any

import pytest

from flask_hsmx_cluster.core.decision import events
from flask_hsmx_cluster.core.decision.core import Core
from flask_hsmx_cluster.core.decision.model import (
    DATABASE_DOWN,
    Heartbeat,
    MessageType,
    Path,
    Plan,
    Position,
    Role,
    Start,
    Timing,
)
from flask_hsmx_cluster.core.health.data_freshness import DataFreshness
from flask_hsmx_cluster.core.heartbeat.data_freshness import (
    IN_SYNC_WRITE_INTERVAL_S,
    FreshnessTracker,
    compute_freshness,
    convert_wall_time_to_boot_clock,
    recall_position,
)
from tests.unit.heartbeat.statuses import get_alarms_and_data_status, runtime_of

NOW = 1000.0
WALL = datetime(2030, 5, 6, 7, 8, 9, tzinfo=UTC)
TEXT = "2030-05-06T07:08:09+00:00"
PLAN = Plan(
    "a" * 32, "b" * 32, "gw-b", (Path("sync", "sync", "sync0"),), ("lan0",), ("10.0.0.100",), Timing(), data=True
)


def create_core(start: Start | None = None, plan: Plan = PLAN) -> Core:
    return Core(plan, start or Start(hold_s=3), NOW)


def receive_heartbeat(core: Core, synchronous: bool, now: float = NOW) -> Core:
    core.handle(
        events.HeartbeatReceived("sync", Heartbeat(MessageType.BEAT, Role.ACTIVE, synchronous=synchronous)), now
    )
    core.handle(events.DataCompared(False), now)
    return core


def test_freshness_is_unchanged_without_peer_contact() -> None:
    known = DataFreshness(True, True, TEXT, "")
    assert compute_freshness(known, create_core(), None, NOW, WALL) == known


def test_synchronous_follower_records_the_sync_time() -> None:
    assert compute_freshness(DataFreshness(), receive_heartbeat(create_core(), True), None, NOW, WALL) == DataFreshness(
        True, False, TEXT
    )


def test_lagging_follower_keeps_its_last_sync_time() -> None:
    known = DataFreshness(True, False, "2029-01-01T00:00:00+00:00")
    assert compute_freshness(known, receive_heartbeat(create_core(), False), None, NOW, WALL) == replace(
        known, behind=True
    )


def test_newly_joined_gateway_has_no_sync_time() -> None:
    assert compute_freshness(
        DataFreshness(), receive_heartbeat(create_core(), False), None, NOW, WALL
    ) == DataFreshness(True, True, "")


def test_demoted_gateway_was_in_sync_until_its_demotion() -> None:
    core = create_core(Start(hold_s=3, claim=True))
    core.step_down("a test", core.phase)
    freshness = compute_freshness(DataFreshness(), receive_heartbeat(core, False), None, NOW, WALL)
    assert freshness == DataFreshness(True, True, TEXT)


def test_active_gateway_records_when_it_became_degraded() -> None:
    core = create_core(Start(hold_s=3, claim=True))
    freshness = compute_freshness(DataFreshness(), core, NOW - 9, NOW, WALL)
    assert freshness == DataFreshness(degraded_at="2030-05-06T07:08:00+00:00")
    assert compute_freshness(freshness, core, NOW - 3, NOW, WALL) == freshness, (
        "it goes on, whatever a restarted agent has measured"
    )
    assert recall_position(freshness) is Position.ALONE
    core.newest.served = Position.SERVED
    assert compute_freshness(freshness, core, None, NOW, WALL) == DataFreshness()


def test_freshness_is_empty_without_a_peer() -> None:
    known = DataFreshness(True, True, TEXT, TEXT)
    assert compute_freshness(known, create_core(plan=replace(PLAN, peer="")), None, NOW, WALL) == DataFreshness()


def test_freshness_changes_are_stored_at_once_but_the_sync_time_only_once_a_minute() -> None:
    written: list[DataFreshness] = []
    store = SimpleNamespace(data_freshness=lambda: DataFreshness(), save_data_freshness=written.append)
    keeper = FreshnessTracker(SimpleNamespace(store=store, submit_with_retry=lambda _name, job: job()))  # type: ignore[arg-type]
    keeper.load()
    core = receive_heartbeat(create_core(), True)
    keeper.tick(core, None, NOW)
    keeper.tick(core, None, NOW + IN_SYNC_WRITE_INTERVAL_S - 1)
    assert len(written) == 1
    receive_heartbeat(core, False, NOW + 1)
    keeper.tick(core, None, NOW + 1)
    assert [freshness.behind for freshness in written] == [False, True]
    receive_heartbeat(core, True, NOW + 2)
    keeper.tick(core, None, NOW + 2)
    keeper.known = replace(keeper.known, in_step_at=TEXT)
    keeper.tick(core, None, NOW + 2 + IN_SYNC_WRITE_INTERVAL_S)
    assert len(written) == 4


@pytest.mark.parametrize("text", ["", "yesterday", "2030-05-06"])
def test_unreadable_timestamp_gives_none(text: str) -> None:
    assert convert_wall_time_to_boot_clock(text, NOW) is None


def test_start_time_of_degraded_mode_survives_an_agent_restart(monkeypatch: pytest.MonkeyPatch) -> None:
    core = create_core(Start(hold_s=3, claim=True, degraded_since=NOW - 500))
    core.handle(events.DatabasePromoted(core.term, True), NOW)
    from flask_hsmx_cluster.core.heartbeat.status import degraded_since

    assert degraded_since(core) == NOW - 500


def create_waiting_core() -> Core:
    core = create_core(Start(hold_s=3, served=None, behind=True))
    core.claim("a test", ())
    return core


def test_stale_data_wait_is_reported_with_its_remaining_time(monkeypatch: pytest.MonkeyPatch) -> None:
    alarms, data = read_alarms_after_start(create_waiting_core(), monkeypatch, DataFreshness(True, True, TEXT))
    assert alarms["stale_wait"].remedy.endswith("last in sync at 2030-05-06 07:08 UTC.")
    assert "The wait ends within 1 min" in alarms["stale_wait"].remedy
    assert data["stale"] == {"in_step_at": TEXT, "waits": True, "left_s": 58.0}


def test_unlimited_stale_data_wait_has_no_deadline_and_names_a_remedy(monkeypatch: pytest.MonkeyPatch) -> None:
    core = create_waiting_core()
    core.replan(replace(PLAN, timing=Timing(stale_wait_s=float("inf"))), NOW)
    alarms, data = read_alarms_after_start(core, monkeypatch, DataFreshness(True, True))
    assert data["stale"]["left_s"] is None
    for words in ("gw-b is unreachable", "no time limit", "Take over anyway", "flask cluster take-over", "quarantine"):
        assert words in alarms["stale_wait"].remedy
    assert "gw-b may have newer data" in alarms["stale_wait"].text


def test_stale_data_alarm_lasts_until_the_peer_replicates_from_this_gateway(monkeypatch: pytest.MonkeyPatch) -> None:
    core = create_core(Start(hold_s=3, claim=True, behind=True))
    alarms, data = read_alarms_after_start(core, monkeypatch, DataFreshness(False, True, TEXT))
    assert "stale" in alarms
    assert data["stale"] == {"in_step_at": TEXT, "waits": False, "left_s": 0.0}
    core.handle(events.FollowerStateReported(streaming=True, caught_up=False), NOW + 5)
    assert "stale" in read_alarms_after_start(core, monkeypatch, DataFreshness(False, True, TEXT))[0]
    core.handle(events.FollowerStateReported(streaming=True, caught_up=True), NOW + 5)
    alarms, data = read_alarms_after_start(core, monkeypatch, DataFreshness())
    assert "stale" not in alarms
    assert data["stale"] is None


def test_a_hung_database_is_dated_by_the_start_of_its_check(monkeypatch: pytest.MonkeyPatch) -> None:
    core = create_core(Start(hold_s=3, claim=True))
    core.handle(events.HealthReport(DATABASE_DOWN, True, age_s=2.0), NOW + 5)
    assert read_alarms_after_start(core, monkeypatch, DataFreshness())[0]["database"].unnoticed_s == 2.0


def read_alarms_after_start(
    core: Core, monkeypatch: pytest.MonkeyPatch, known: DataFreshness
) -> tuple[dict[str, Any], Any]:
    """Return the alarms, and what the status says of the data, five seconds after the start."""
    return get_alarms_and_data_status(runtime_of(core), NOW + 5, known, monkeypatch)
