"""When a target gets which notice. The time is simulated."""

import json
from dataclasses import dataclass, field, replace
from functools import partial
from typing import Any

import pytest

from flask_hsmx_cluster.core.settings.notify import Target
from flask_hsmx_cluster.core.values import read, write
from flask_hsmx_cluster.notify import message as notify_message
from flask_hsmx_cluster.notify.message import Message, Notice
from flask_hsmx_cluster.notify.policy import (
    BATCH_DELAY_S,
    MAX_HISTORY,
    MAX_RETRY_DELAY_S,
    MAX_WAITING,
    MIN_MESSAGE_INTERVAL_S,
    HistoryEntry,
    StoredTarget,
    TargetState,
)

alarm = partial(Notice, "raised")
LIMITS = Target(least="warning", repeat_min=30, remind_h=24)
DISK = alarm("disk@a", "disk", "gateway-a", "warning", "The disk is nearly full.", "Free some space.")
PATH = alarm("path_sync", "path_sync", "gateway-a", "warning", "No heartbeats over sync.", "Check its cable.")
DEAD = alarm("peer@a", "peer", "gateway-a", "critical", "gateway-b is not heard.", "Is it powered on?")


@dataclass
class SimulatedTarget:
    """A target with a simulated clock, which receives the due notices."""

    state: TargetState = field(default_factory=TargetState)
    now: float = 1000.0
    got: list[list[str]] = field(default_factory=list)
    answers: bool = True

    def run(self, seconds: float, *alarms: Notice, limits: Target = LIMITS, **options: object) -> list[list[str]]:
        """Advance the clock with these alarms raised; return the delivered notices as kind and key."""
        before = len(self.got)
        end = self.now + seconds
        step = max(1.0, seconds / 2000)
        while self.now < end:
            present = {alarm.ident: alarm for alarm in alarms}
            self.state.hear(present, self.now, "2030-01-02T03:04:05.000+00:00", limits, **options)  # type: ignore[arg-type]
            if due := self.state.due(self.now):
                if self.answers:
                    self.got.append([f"{alarm.kind} {alarm.key}" for alarm in due])
                    self.state.delivered(due, self.now)
                else:
                    self.state.failed("refused", self.now)
            self.now += step
        return self.got[before:]


def round_trip_json(hint: object, value: object) -> Any:
    return read(hint, json.loads(json.dumps(write(value))))


@pytest.fixture
def target() -> SimulatedTarget:
    return SimulatedTarget()


def test_an_alarm_and_its_all_clear_are_each_notified_once(target: SimulatedTarget) -> None:
    assert target.run(600, DISK) == [["raised disk"]]
    assert target.run(600) == [["over disk"]]
    assert target.run(600) == []


def test_simultaneous_alarms_are_batched_into_few_messages(target: SimulatedTarget) -> None:
    assert target.run(60, DISK, PATH) == [["raised disk", "raised path_sync"]]
    for count in range(60):  # another alarm each second
        target.run(1, *(alarm(f"x{number}", f"x{number}", "a", "warning", "x") for number in range(count)), DISK, PATH)
    target.run(60, *(alarm(f"x{number}", f"x{number}", "a", "warning", "x") for number in range(60)), DISK, PATH)
    assert len(target.got) <= 2 + 120 / MIN_MESSAGE_INTERVAL_S
    assert sum(map(len, target.got)) == 62


@pytest.mark.slow
def test_an_alarm_flood_causes_no_repeats_and_hides_no_critical_alarm(
    target: SimulatedTarget,
) -> None:
    many = [alarm(f"x{number}@a", f"x{number}", "a", "warning", "x") for number in range(MAX_HISTORY + 100)]
    assert sum(map(len, target.run(300, *many))) <= MAX_HISTORY
    assert target.run(300, *many) == []
    assert target.run(60, *many, DEAD) == [["raised peer"]]
    assert any("raised" in notice for sent in target.run(60, *many[200:], DEAD) for notice in sent), (
        "what is over makes room"
    )


def test_a_flapping_alarm_is_notified_again_only_after_the_repeat_interval(target: SimulatedTarget) -> None:
    for _ in range(20):
        target.run(30, PATH)
        target.run(30)
    assert [message for message in target.got if "raised path_sync" in message] == [["raised path_sync"]]
    messages = target.run(1800)
    assert messages == [["passed path_sync"]]
    assert target.run(7200) == []


def test_recurring_alarm_is_notified_again_if_still_raised_when_the_repeat_interval_ends(
    target: SimulatedTarget,
) -> None:
    target.run(60, PATH)
    target.run(60)
    assert target.run(600, PATH) == []
    assert target.run(1800, PATH) == [["raised path_sync"]]


def test_a_lasting_alarm_gets_reminders_unless_they_are_disabled(target: SimulatedTarget) -> None:
    target.run(60, DISK)
    assert target.run(86400 * 2 + 600, DISK) == [["reminder disk"]] * 2
    assert SimulatedTarget().run(86400 * 2, DISK, limits=replace(LIMITS, remind_h=0)) == [["raised disk"]]


def test_an_alarm_that_becomes_critical_is_notified_at_once(target: SimulatedTarget) -> None:
    target.run(60, DISK)
    worse = alarm(DISK.ident, "disk", "gateway-a", "critical", "The disk is full.")
    assert target.run(60, worse) == [["raised disk"]]


def test_alarm_cleared_before_its_notice_was_sent_is_reported_as_already_over(target: SimulatedTarget) -> None:
    target.state.hear({DEAD.ident: DEAD}, target.now, "2030-01-02T03:04:05.000+00:00", LIMITS)
    assert target.run(60) == [["passed peer"]]


@pytest.mark.parametrize(
    ("then", "expected"), [((), "over disk"), ((alarm(DISK.ident, "disk", "a", "critical", "Full."),), "raised disk")]
)
def test_alarm_change_during_a_slow_delivery_is_notified_afterwards(
    target: SimulatedTarget, then: tuple[Notice, ...], expected: str
) -> None:
    target.run(1, DISK)
    on_its_way = tuple(target.state.waiting)
    target.run(1, *then)
    target.state.delivered(on_its_way, target.now)
    assert target.run(100, *then) == [[expected]]


def test_notices_below_the_targets_minimum_severity_are_not_sent(target: SimulatedTarget) -> None:
    limits = replace(LIMITS, least="critical", remind_h=0)
    assert target.run(60, DISK, DEAD, limits=limits) == [["raised peer"]]
    target.state.add_events([Notice("event", "e1", "active", "a", "warning", "x")], target.now, limits)
    assert target.run(60, DEAD, limits=limits) == []


def test_failed_deliveries_back_off_and_lose_nothing(target: SimulatedTarget) -> None:
    target.answers = False
    target.run(6, DISK)
    waits = []
    for _ in range(12):
        target.state.failed("refused", target.now)
        waits.append(target.state.next_at - target.now)
    assert waits == sorted(waits)
    assert waits[0] < waits[1]
    assert waits[-1] == MAX_RETRY_DELAY_S
    target.run(10, DISK, PATH)
    target.answers = True
    assert target.run(2 * MAX_RETRY_DELAY_S, DISK, PATH) == [["raised disk", "raised path_sync"]]
    assert target.state.failures == 0


def test_full_notification_queue_keeps_the_most_severe_notices(target: SimulatedTarget) -> None:
    target.answers = False
    target.run(5, DEAD)
    for count in range(3 * MAX_WAITING):
        target.state.add_events([Notice("event", f"e{count}", "x", "a", "warning", "x")], target.now, LIMITS)
    assert len(target.state.waiting) == MAX_WAITING
    assert target.state.dropped == 2 * MAX_WAITING + 1
    assert any(notice.key == "peer" for notice in target.state.waiting)


def test_no_alarm_is_cleared_during_the_startup_grace(target: SimulatedTarget) -> None:
    target.run(60, DISK)
    stored = round_trip_json(StoredTarget, target.state.to_stored(target.now))
    restarted = SimulatedTarget(TargetState.from_stored(stored, 5.0, 100.0), now=5.0)
    assert restarted.run(40, grace=True) == []
    assert restarted.run(40, DISK) == [], "it was told before the start"
    assert restarted.run(40) == [["over disk"]]


def test_queued_notices_are_sent_after_a_restart(target: SimulatedTarget) -> None:
    target.answers = False
    target.run(60, DEAD)
    stored = round_trip_json(StoredTarget, target.state.to_stored(target.now))
    assert SimulatedTarget(TargetState.from_stored(stored, 0.0, 9.0), now=0.0).run(60, DEAD, grace=True) == [
        ["raised peer"]
    ]


def test_alarm_of_a_silent_gateway_ends_only_when_that_has_left(target: SimulatedTarget) -> None:
    target.run(60, DISK)
    assert target.run(600, unseen={"a"}) == []
    assert target.run(600, gone={"a"}, grace=True) == [["over disk"]]
    assert target.run(600) == []


@pytest.mark.parametrize(("queued", "kind"), [("raised", "passed"), ("reminder", "over"), ("in flight", "over")])
def test_queued_alarm_of_a_gateway_that_has_left_claims_no_repair(
    target: SimulatedTarget, queued: str, kind: str
) -> None:
    if queued == "reminder":
        target.run(60, DISK)
        target.now += 86400
    target.run(1, DISK)
    on_its_way = tuple(target.state.waiting)
    target.run(1, gone={"a"})
    if queued == "in flight":
        target.state.delivered(on_its_way, target.now)
        target.run(1, gone={"a"})
    (notice,) = target.state.waiting
    assert notice.kind == kind
    assert notice.text.startswith("No repair was seen.")
    assert notice.text.endswith(DISK.text)


def test_all_clear_that_a_full_queue_has_dropped_is_sent_later(target: SimulatedTarget) -> None:
    target.run(60, DISK)
    target.answers = False
    target.run(5)
    events = [Notice("event", f"e{count}", "x", "a", "critical", "x") for count in range(MAX_WAITING)]
    target.state.add_events(events, target.now, LIMITS)
    target.run(60)
    assert target.state.dropped == 1
    target.answers = True
    assert target.run(MAX_RETRY_DELAY_S)[1:] == [["over disk"]]


def test_state_of_version_0_8_has_an_incident_for_each_delivered_alarm(target: SimulatedTarget) -> None:
    target.run(60, DISK)
    target.run(1, DISK, DEAD)
    stored = target.state.to_stored(target.now)
    del stored["incidents"], stored["unshared"]
    assert list(TargetState.from_stored(stored, 0.0, 9.0).incidents) == [DISK.ident]


def test_the_history_from_the_peer_prevents_duplicate_notifications(target: SimulatedTarget) -> None:
    target.run(60, DISK, PATH)
    target.answers = False
    target.run(10, DISK, PATH, DEAD)  # this notice is not delivered before the restart
    successor = SimulatedTarget(now=50.0)
    successor.state.adopt(round_trip_json(list[HistoryEntry], target.state.export_history(target.now)), successor.now)
    assert successor.run(60, DISK, PATH, DEAD) == [["raised peer"]]
    assert successor.run(60, DEAD) == [["over disk", "over path_sync"]]


def test_only_queued_events_and_cleared_alarms_are_forwarded_to_the_active_gateway(target: SimulatedTarget) -> None:
    target.answers = False
    target.run(60, DISK, PATH)
    target.state.add_events([Notice("event", "e1", "passive", "a", "warning", "x").named()], target.now, LIMITS)
    target.run(1, DISK)
    forwarded = target.state.list_notices_to_forward()
    assert [f"{notice.kind} {notice.key}" for notice in forwarded] == ["passed path_sync", "event passive"]
    target.state.drop_forwarded_notices({notice.id for notice in forwarded})
    assert target.state.waiting == []


@pytest.mark.parametrize("history", [[1], [{}], [{"news": {}, "age_s": 1, "open": True, "again": 0}], "x", 7])
def test_malformed_history_of_sent_notifications_is_refused(history: object) -> None:
    with pytest.raises(ValueError):
        read(list[HistoryEntry], history)


def test_the_subject_names_the_most_severe_notice_and_the_body_the_remedy() -> None:
    at = "2030-01-02T03:04:05.000+00:00"
    news = tuple(
        Notice("raised", alarm.ident, alarm.key, alarm.gateway, alarm.severity, alarm.text, alarm.remedy, at)
        for alarm in (DISK, DEAD)
    )
    message = Message("gateway-a", "c", "2030-01-02T03:04:09.000+00:00", news)
    layout = notify_message.Layout(message)
    assert layout.subject() == "[gateway-a] ALARM: gateway-b is not heard. (+1)"
    judged = notify_message.Layout(replace(layout.message, verdict="Guests are offline"))
    assert judged.subject() == "[gateway-a] ALARM (Guests are offline): gateway-b is not heard. (+1)"
    assert "What to do: Is it powered on?" in layout.body()
    assert "2030-01-02 03:04:05 UTC" in layout.body()
    long = Message("g" * 64, "c", "", (Notice("raised", "", "", "", "critical", "x" * 600),))
    assert len(notify_message.Layout(long).subject()) <= 150


def test_a_received_text_is_cleaned_to_one_short_line() -> None:
    data = write(Notice("event", "i", "k", "g", "info", "a\r\nBcc: all@example.com" + "x" * 5000, at="t"))
    text = read(Notice, data).text
    assert "\n" not in text
    assert "\r" not in text
    assert len(text) <= 600
    for changes in ({"severity": "worst"}, {"kind": "x"}, {"text": 7}, {"times": 0}):
        with pytest.raises((ValueError, TypeError)):
            read(Notice, {**data, **changes})


def test_notices_wait_for_the_batch_delay(target: SimulatedTarget) -> None:
    target.state.hear({DISK.ident: DISK}, 0.0, "2030-01-02T03:04:05.000+00:00", LIMITS)
    assert not target.state.due(BATCH_DELAY_S - 0.1)
    assert target.state.due(BATCH_DELAY_S)


def test_critical_alarm_shortens_the_retry_delay_after_failed_deliveries(target: SimulatedTarget) -> None:
    target.run(1, DISK)
    for _ in range(12):
        target.state.failed("refused", target.now)
    assert target.run(60, DISK, PATH) == []
    assert target.run(MIN_MESSAGE_INTERVAL_S + 1, DISK, PATH, DEAD) == [
        ["raised disk", "raised path_sync", "raised peer"]
    ]


def test_critical_alarm_that_becomes_a_warning_is_not_cleared() -> None:
    run = partial(SimulatedTarget().run, 60, limits=replace(LIMITS, least="critical"))
    told = [run(replace(DISK, severity="critical")), run(DISK), run()]
    assert told == [[["raised disk"]], [], [["over disk"]]]


@pytest.mark.parametrize("past", ["passed", "over", "event"])
@pytest.mark.parametrize("lasting", ["raised", "reminder"])
def test_subject_names_the_alarm_that_is_still_open(past: str, lasting: str) -> None:
    message = Message("B", "", "", (replace(DEAD, kind=past), replace(DISK, kind=lasting)))
    assert DISK.text in notify_message.Layout(message).subject()
