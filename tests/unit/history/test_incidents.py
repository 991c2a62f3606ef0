"""Which events make one incident."""

from __future__ import annotations

import pytest

from flask_hsmx_cluster.core.i18n.sentence import Sentence
from flask_hsmx_cluster.history import timeline
from flask_hsmx_cluster.history.archive import EventHeader

REQUESTED = "an operator requested a failover"
#: A gateway's name, an event's kind and severity, and its text.
Event = tuple[float, str, str, str, str]


def make_handover_events(at: float, giver: str, taker: str, why: str = REQUESTED, ms: int = 5) -> list[Event]:
    return [(at, giver, "passive", "info", f"Became passive: {why}"), *make_takeover_events(at + 0.002, taker, why, ms)]


def make_takeover_events(at: float, taker: str, why: str, ms: int) -> list[Event]:
    return [
        (at, taker, "active", "info", f"Became active: {why}"),
        (at + 0.001, taker, "announced", "info", f"{ms} ms"),
    ]


def summarize_incidents(*events: Event) -> list[dict]:
    bodies = {
        EventHeader(at, node, number, kind, severity): {"node": node, "text": text}
        for number, (at, node, kind, severity, text) in enumerate([(-1000.0, "A", "active", "info", ""), *events])
    }
    return [incident.summarize(bodies) for incident in timeline.group_incidents(timeline.sort_events(bodies))]


def test_each_failover_has_its_own_cause_and_outage() -> None:
    incidents = summarize_incidents(
        *make_handover_events(0, "A", "B"),
        *make_takeover_events(3, "A", "B stopped answering", 160),
        (3.5, "A", "alarm_peer", "critical", ""),
        (59, "A", "alarm_carrier_lan0", "warning", ""),
        *make_handover_events(60, "A", "B", "A had a fault", 9),
        *make_takeover_events(61, "A", "B stopped answering", 170),
        *make_takeover_events(100, "B", "A stopped answering", 180),
    )
    assert [(entry["text"], entry["outage"]["ms"], entry["severity"]) for entry in incidents] == [
        (f"Became active: {REQUESTED}", 5, "info"),
        ("Became active: B stopped answering", 160, "critical"),
        ("Became active: A had a fault", 9, "warning"),
        ("Became active: B stopped answering", 170, "info"),
        ("Became active: A stopped answering", 180, "info"),
    ]


def test_the_outage_does_not_depend_on_the_event_text() -> None:
    reworded = Sentence("Announced after %(ms)s milliseconds, by the gateway 5 ms away", ms=160)
    [incident] = summarize_incidents((0, "B", "active", "info", ""), (0.1, "B", "announced", "info", reworded))
    assert incident["outage"]["ms"] == 160


def test_a_gateway_that_steps_down_late_belongs_to_the_same_failover() -> None:
    [incident] = summarize_incidents(
        *make_takeover_events(0, "B", "its lease expired", 300), (8, "A", "passive", "warning", "")
    )
    assert incident["node"] == "B"


def test_failovers_are_separate_if_only_one_gateway_recorded_them() -> None:
    incidents = summarize_incidents(
        make_handover_events(0, "A", "B")[0], *make_takeover_events(9, "A", "B stopped answering", 160)
    )
    assert [entry["kind"] for entry in incidents] == ["passive", "active"]


def test_the_loss_of_the_passive_gateway_is_not_part_of_an_earlier_handover() -> None:
    incidents = summarize_incidents(*make_handover_events(0, "A", "B"), (20, "B", "peer_lost", "warning", ""))
    assert [(entry["kind"], entry["severity"]) for entry in incidents] == [("active", "info"), ("peer_lost", "warning")]


@pytest.mark.parametrize(("at", "kinds"), [(6, ["active"]), (60, ["active", "alarm_peer_database"])])
def test_a_handover_does_not_hide_a_later_alarm(at: float, kinds: list[str]) -> None:
    incidents = summarize_incidents(
        *make_handover_events(0, "A", "B"), (at, "B", "alarm_peer_database", "critical", "")
    )
    assert [entry["kind"] for entry in incidents] == kinds


def test_a_rehearsal_does_not_hide_an_earlier_alarm() -> None:
    events = (
        (0, "A", "alarm_disk", "critical", ""),
        (20, "A", "rehearsal_begun", "info", ""),
        *make_handover_events(21, "A", "B"),
    )
    assert [(entry["kind"], entry["rehearsal"]) for entry in summarize_incidents(*events)] == [
        ("alarm_disk", False),
        ("active", True),
    ]


@pytest.mark.parametrize(
    ("events", "expected"),
    [
        (
            [
                *make_handover_events(9, "B", "A"),
                (15, "A", "rehearsal_passed", "info", ""),
                *make_handover_events(16, "A", "B"),
            ],
            [True, False],
        ),
        ([(8, "A", "rehearsal_passed", "info", ""), *make_handover_events(9, "B", "A")], [False]),
        (
            [
                (8, "A", "rehearsal_stopped", "info", ""),
                *make_handover_events(20, "B", "A"),
                *make_handover_events(30, "A", "B"),
            ],
            [True, False],
        ),
        (
            [*make_takeover_events(9, "A", "B stopped answering", 160), (15, "A", "rehearsal_failed", "warning", "")],
            [False, False],
        ),
        (make_handover_events(9, "B", "A", "B had a fault"), [False]),
    ],
    ids=["fails back", "stays", "stopped", "power cut", "fault"],
)
def test_only_failovers_caused_by_a_rehearsal_are_labelled_as_rehearsal(
    events: list[Event], expected: list[bool]
) -> None:
    incidents = summarize_incidents(
        *make_handover_events(-9, "A", "B"),
        *make_handover_events(-5, "B", "A"),
        (0, "A", "rehearsal_begun", "info", ""),
        *make_handover_events(1, "A", "B"),
        *events,
    )
    assert [entry["rehearsal"] for entry in incidents] == [False, False, True, *expected]


@pytest.mark.parametrize(
    ("kind", "raised", "cleared", "count"),
    [
        ("alarm_peer", -0.05, 0.8, 0),
        ("alarm_degraded", -0.04, 20, 0),
        ("alarm_peer", -0.05, 600, 1),
        ("alarm_peer", 30, 31, 1),
        ("alarm_carrier_lan0", 1, 2, 1),
    ],
)
def test_alarms_during_a_new_members_initial_sync_are_not_an_incident(
    kind: str, raised: float, cleared: float, count: int
) -> None:
    events = (0, "A", "joined", "info", ""), (raised, "A", kind, "critical", ""), (cleared, "A", kind, "info", "")
    assert len(summarize_incidents(*events)) == count
