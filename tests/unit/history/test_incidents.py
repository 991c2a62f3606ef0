"""Each outage, failover, split-brain and fault has a line of its own."""

import math

import pytest

from flask_hsmx_cluster.history import text, timeline
from flask_hsmx_cluster.history.archive import EventHeader
from flask_hsmx_cluster.history.gaps import GatewayTimeline
from flask_hsmx_cluster.history.incidents import (
    Incident,
    choose_incidents_for_timeline,
    find_events_around_incident,
    find_incident_of,
    list_incidents,
)

REQUESTED = "an operator requested a failover"
#: A gateway's name, an event's kind and severity, and its facts. An older version has a text instead.
Event = tuple[float, str, str, str, str | dict]


def make_handover_events(at: float, giver: str, taker: str, why: str = REQUESTED, ms: int = 5) -> list[Event]:
    return [(at, giver, "passive", "info", f"Became passive: {why}"), *make_takeover_events(at + 0.002, taker, why, ms)]


def make_takeover_events(at: float, taker: str, why: str, ms: int) -> list[Event]:
    return [
        (at, taker, "active", "info", f"Became active: {why}"),
        (at + 0.001, taker, "announced", "info", f"{ms} ms"),
    ]


def summarize_incidents(*events: Event) -> list[dict]:
    bodies = make_bodies(events)
    return [incident.summarize(bodies) for incident in find_incidents(bodies)]


def find_incidents(bodies: dict[EventHeader, dict]) -> list[Incident]:
    events = timeline.sort_events(bodies)
    return list_incidents(events, bodies, {name: GatewayTimeline([], math.inf) for name in "AB"})


def select_header_facts(content: str | dict) -> dict:
    return {} if isinstance(content, str) else {name: content[name] for name in content.keys() & EventHeader._fields}


def make_bodies(events: tuple[Event, ...]) -> dict[EventHeader, dict]:
    return {
        EventHeader(at, node, number, kind, severity, **select_header_facts(content)): {
            "at": timeline.iso(at),
            "kind": kind,
            "node": node,
            "evidence": ["It began about 3 s earlier."],
        }
        | (
            {"text": content}
            if isinstance(content, str)
            else {"text": "Guests are offline: 5 ms, 5 s", "facts": content}
        )
        for number, (at, node, kind, severity, content) in enumerate([(-1000.0, "A", "active", "info", ""), *events])
    }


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
    assert [(entry["text"], entry["outage"]["ms"], entry["severity"]) for entry in incidents if entry["failover"]] == [
        (f"Became active: {REQUESTED}", 5, "info"),
        ("Became active: B stopped answering", 160, "info"),
        ("Became active: A had a fault", 9, "info"),
        ("Became active: B stopped answering", 170, "info"),
        ("Became active: A stopped answering", 180, "info"),
    ]


def test_the_outage_does_not_depend_on_the_event_text() -> None:
    [incident] = summarize_incidents((0, "B", "active", "info", ""), (0.1, "B", "announced", "info", {"gap_ms": 160}))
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
    incidents = summarize_incidents(*make_handover_events(0, "A", "B"), (20, "B", "alarm_peer", "critical", ""))
    assert [(each["kind"], each["severity"]) for each in incidents] == [("active", "info"), ("alarm_peer", "critical")]


@pytest.mark.parametrize("at", [6, 60])
def test_a_handover_does_not_hide_a_later_alarm(at: float) -> None:
    incidents = summarize_incidents(
        *make_handover_events(0, "A", "B"), (at, "B", "alarm_peer_database", "critical", "")
    )
    assert [entry["kind"] for entry in incidents] == ["active", "alarm_peer_database"]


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


def test_a_stall_that_made_a_gateway_unreachable_is_one_line() -> None:
    stalls = ((at, "B", "late", "warning", "") for at in (10.5, 300))
    incidents = summarize_incidents(*make_alarm_events("A", "peer", 0, 11), *stalls)
    assert [incident["kind"] for incident in incidents] == ["alarm_peer", "late"]


def test_a_cause_that_is_long_over_folds_nothing() -> None:
    events = *make_alarm_events("A", "peer", 0, 11), *make_alarm_events("A", "database", 900, 910, follows="peer")
    assert [incident["kind"] for incident in summarize_incidents(*events)] == ["alarm_peer", "alarm_database"]


def test_a_cause_that_is_stored_after_its_consequence_still_folds_it() -> None:
    events = (
        *make_alarm_events("A", "unreachable_lan1", 0, 1, follows="routing_lan1"),
        *make_alarm_events("A", "routing_lan1", 1.1, 35),
        *make_alarm_events("A", "unreachable_lan0", 0.1, 1, follows="routing_lan0"),
        *make_alarm_events("A", "routing_lan0", 1, 35),
    )
    assert [incident["kind"] for incident in summarize_incidents(*events)] == ["alarm_routing_lan0"]


def test_a_join_is_no_fault() -> None:
    setting_up = make_alarm_events("B", "not_following", 9, 15, follows="joining")
    assert summarize_incidents(*make_alarm_events("B", "joining", 0, 9), *setting_up) == []


def make_outage_events(node: str, began_at: float, ended_at: float, cause: str = "") -> list[Event]:
    return [
        (began_at + 3, node, "guests_offline", "critical", {"began_at": began_at, "cause": cause}),
        (ended_at, node, "guests_served", "info", {"began_at": began_at, "ended_at": ended_at}),
    ]


DEATH_IN_AN_OUTAGE = [
    make_outage_events("A", 0, 0)[0],
    *make_takeover_events(50, "B", "A stopped answering", 160),
    (51, "B", "peer_lost", "warning", ""),
]
OUTAGES = {
    "in a row": ([event for at in (0, 90, 152) for event in make_outage_events("A", at, at + 60)], [60, 60, 60]),
    "with a trial and its return": (
        [
            *make_outage_events("A", 0, 600),
            *make_handover_events(10, "A", "B", "a fault"),
            *make_outage_events("B", 10, 601),
            *make_handover_events(20, "B", "A", "a fault"),
        ],
        [601, 0.005, 0.005],
    ),
    "ended by a late failover": (
        [*make_outage_events("A", 0, 600), *make_handover_events(599, "A", "B")],
        [600, 0.005],
    ),
    "before a failover": ([*make_outage_events("A", 0, 60), *make_handover_events(70, "A", "B")], [60, 0.005]),
    "ended by a death": ([*DEATH_IN_AN_OUTAGE, *make_outage_events("B", 500, 510)], [51, 0.16, 10]),
    "beyond a death": ([*DEATH_IN_AN_OUTAGE, *make_outage_events("B", 55, 100)], [100, 0.16]),
    "beyond a reboot": (
        [
            *DEATH_IN_AN_OUTAGE,
            *make_outage_events("B", 55, 100),
            (900, "A", "guests_unknown", "info", {"began_at": 0, "ended_at": 3}),
        ],
        [100, 0.16],
    ),
    "without its end": ([make_outage_events("A", 0, 0)[0], *make_outage_events("A", 60, 70)], [3, 10]),
    "of version 0.4": (
        [
            (3, "A", "guests_offline", "critical", "Guests are offline"),
            (66, "A", "guests_served", "info", "The outage lasted about 66 s."),
            *make_outage_events("B", 30, 70),
        ],
        [70],
    ),
}


@pytest.mark.parametrize(("events", "seconds"), OUTAGES.values(), ids=OUTAGES)
def test_each_outage_counts_once_and_each_failover_keeps_its_figure(events: list[Event], seconds: list[float]) -> None:
    assert [entry["outage"] and entry["outage"]["ms"] / 1000 for entry in summarize_incidents(*events)] == seconds


SUSPICION = (10.5, "A", "guests_offline", "critical", {"began_at": 0, "suspected": True})
TRIAL = make_handover_events(10, "A", "B", "a trial")
OWNERS = {
    "a trial in vain": ([*make_outage_events("A", 0, 40), *TRIAL], ("guests_offline", "A")),
    "a trial that helps": ([*TRIAL, SUSPICION, make_outage_events("A", 0, 12)[1]], ("guests_offline", "A")),
    "a cause after the trial": (
        [*TRIAL, SUSPICION, make_outage_events("A", 0, 40)[1], *make_outage_events("B", 12, 40)],
        ("guests_offline", "B"),
    ),
    "an earlier failover": ([*TRIAL, *make_outage_events("B", 20, 60)], ("guests_offline", "B")),
    "a later failover, announced first": (
        [*make_outage_events("A", 0, 40), (70, "B", "announced", "info", "5 ms"), (70.1, "B", "active", "info", "")],
        ("guests_offline", "A"),
    ),
}


@pytest.mark.parametrize(("events", "owner"), OWNERS.values(), ids=OWNERS)
def test_an_outage_is_listed_under_its_own_cause(events: list[Event], owner: tuple[str, str]) -> None:
    incidents = summarize_incidents(*events)
    [outage] = (entry for entry in incidents if entry["outage"] and entry["outage"]["until"] == "served")
    assert (outage["kind"], outage["node"]) == owner
    assert [entry["kind"] for entry in incidents if entry["failover"]] == ["active"]


def test_an_announcement_makes_no_failover_of_the_clusters_creation() -> None:
    events = *TRIAL, (500, "A", "announced", "info", "5 ms"), (500.1, "A", "active", "info", "")
    assert [entry["node"] for entry in summarize_incidents(*events)] == ["B", "A"]


@pytest.mark.parametrize(("forwarded", "in_time"), [(True, True), (True, False), (False, True)])
def test_a_drained_failover_is_no_outage(forwarded: bool, in_time: bool) -> None:
    [incident] = summarize_incidents(
        (0, "A", "passive", "info", {"reason": "request", "drained": forwarded}),
        (0.1, "B", "active", "info", {"reason": "request"}),
        (0.2, "B", "announced", "info", {"gap_ms": 100, "drained": in_time}),
    )
    assert (incident["outage"] is None) == (forwarded and in_time)


@pytest.mark.parametrize(
    ("facts", "kinds"),
    [
        ({"follows": "peer_database"}, ["alarm_database"]),
        ({}, ["alarm_degraded", "alarm_database"]),
        ({"follows": "database"}, ["alarm_degraded", "alarm_database"]),
    ],
    ids=["its stored cause", "it only came at the same time", "its cause is not recorded"],
)
def test_only_a_stored_cause_folds_an_alarm(facts: dict, kinds: list[str]) -> None:
    events = (0, "A", "alarm_degraded", "critical", facts), (1, "B", "alarm_database", "critical", {})
    assert [incident["kind"] for incident in summarize_incidents(*events)] == kinds


TAKEOVER = [*make_takeover_events(0, "B", "A stopped answering", 160), (0.5, "B", "peer_lost", "warning", "")]
STEP_DOWN = "Became passive: both gateways were active (split-brain), and B had priority"


@pytest.mark.parametrize(
    "end",
    [
        [(40, "B", "both_active", "critical", ""), (40.1, "A", "passive", "warning", STEP_DOWN)],
        [(40, "A", "passive", "warning", STEP_DOWN)],
        [(39.9, "B", "double", "critical", ""), (40, "A", "passive", "warning", {"cause": "split_brain"})],
    ],
    ids=["both notice it", "the loser notices it first", "in any words"],
)
def test_a_split_brain_has_its_own_line_and_length(end: list[Event]) -> None:
    takeover, incident = summarize_incidents(*TAKEOVER, *end)
    assert [takeover] == summarize_incidents(*TAKEOVER)
    assert text.describe_figure(incident) == "Lasted about 40 s"
    assert text.describe_incident(incident) == "Both gateways were active (split-brain)"
    assert (text.describe_incident_severity(incident)[1], incident["outage"]) == ("✕", None)


@pytest.mark.parametrize(
    ("events", "is_split_brain"),
    [
        ([(1, "A", "peer_lost", "warning", "")], True),
        ([], False),
        ([(1, "A", "peer_lost", "warning", ""), (1.1, "A", "passive", "warning", "its lease expired")], False),
        ([(-5, "A", "passive", "warning", "its lease expired"), (1, "A", "peer_lost", "warning", "")], False),
        ([(0.5, "A", "alarm_carrier_lan0", "critical", ""), (1, "A", "peer_lost", "warning", "")], False),
    ],
    ids=["it went on", "it died", "it gave up", "it had given up", "it was unplugged"],
)
def test_a_reboot_hides_no_split_brain(events: list[Event], is_split_brain: bool) -> None:
    incidents = summarize_incidents(*TAKEOVER, *events, (60, "A", "started", "info", ""))
    assert any(entry["kind"] == "both_active" for entry in incidents) == is_split_brain


@pytest.mark.parametrize(
    ("lost_at", "active_until", "silence_ms", "outage_ms"),
    [
        pytest.param(-15, 0.1, 16_000, None, id="it served"),
        pytest.param(-60, -40, 61_000, 40_000, id="it served, and then died"),
        pytest.param(None, 0.1, 16_000, 16_000, id="it was frozen"),
        pytest.param(-60, 0.1, 16_000, 16_000, id="it missed the spare earlier"),
        pytest.param(-4, -3, 5000, 5000, id="it gave up"),
        pytest.param(-0.5, 40, 1500, 1500, id="it was cut off"),
    ],
)
def test_a_silence_is_no_outage_while_the_silent_gateway_was_active(
    lost_at: float | None, active_until: float, silence_ms: int, outage_ms: int | None
) -> None:
    loss = [(lost_at, "A", "peer_lost", "warning", "")] if lost_at else []
    bodies = make_bodies((*loss, *make_takeover_events(0, "B", "A stopped answering", silence_ms)))
    lanes = {"A": GatewayTimeline([(-1000, "active"), (active_until, "off")], 100)}
    [takeover] = (each for each in list_incidents(timeline.sort_events(bodies), bodies, lanes) if each.moves)
    assert (takeover.summarize(bodies)["outage"] or {}).get("ms") == outage_ms


def test_a_handover_after_a_split_brain_is_no_part_of_its_takeover() -> None:
    step_down = (0.1, "B", "passive", "warning", STEP_DOWN)
    bodies = make_bodies((*TAKEOVER[:2], step_down, *make_handover_events(1.2, "A", "B")))
    failovers = ([move.kind for move in each.moves] for each in find_incidents(bodies) if each.moves)
    assert list(failovers) == [["active", "announced"], ["passive", "active", "announced"]]


def test_a_split_brain_with_an_outage_is_listed_once_and_in_order() -> None:
    incidents = summarize_incidents(
        *TAKEOVER,
        (1, "A", "guests_offline", "critical", {"began_at": 0}),
        (5, "A", "peer_lost", "warning", ""),
        (5.1, "A", "alarm_peer", "critical", ""),
        (40, "B", "both_active", "critical", ""),
        (40.1, "A", "passive", "warning", STEP_DOWN),
    )
    assert [entry["kind"] for entry in incidents] == ["active", "both_active", "guests_offline", "alarm_peer"]
    assert incidents[1]["at"] < incidents[2]["at"]


@pytest.mark.parametrize("at", [-90, -20, 60])
@pytest.mark.parametrize("kinds", [("peer_lost", "alarm_peer"), ("rehearsal_failed",)])
def test_a_takeover_hides_no_dead_spare_and_no_failed_rehearsal(at: float, kinds: tuple[str, ...]) -> None:
    fault = [(at, "B" if at > 0 else "A", kind, "critical" if "alarm" in kind else "warning", "") for kind in kinds]
    assert {entry["kind"] for entry in summarize_incidents(*TAKEOVER, *fault)} == {"active", kinds[-1]}


def test_on_the_strip_an_outage_outranks_a_failover() -> None:
    bodies = make_bodies((*TAKEOVER, (1, "B", "alarm_peer", "critical", ""), *make_outage_events("B", 180, 210)))
    [(mark, more)] = choose_incidents_for_timeline(find_incidents(bodies), span_s=3600)
    assert (mark.lead.kind, more) == ("guests_offline", 2)


def make_alarm_events(node: str, key: str, began_at: float, ended_at: float, **facts: object) -> list[Event]:
    return [(began_at, node, f"alarm_{key}", "critical", facts), (ended_at, node, f"alarm_{key}", "info", {"times": 1})]


#: Each begins at 0, and is over after 15 s. With the kind and the figure of its line.
HAPPENINGS = {
    "a failover": (make_handover_events(0, "B", "A"), "active", "Outage: 5 ms"),
    "an outage": (
        [*make_alarm_events("B", "carrier_wan0", 0, 14), *make_outage_events("B", 0, 15, "carrier_wan0")],
        "guests_offline",
        "Outage: about 15 s",
    ),
    "the sync cable": (
        [*make_alarm_events("A", "path_sync", 0, 14), *make_alarm_events("B", "path_sync", 0.7, 14.3)],
        "alarm_path_sync",
        "Lasted about 14 s",
    ),
    "the spare's guest cable": (
        [
            *make_alarm_events("B", "path_lan0 (Ethernet)", 0, 15, follows="peer_carrier_lan0"),
            *make_alarm_events("B", "peer_carrier_lan0", 0.2, 15),
            *make_alarm_events("A", "carrier_lan0", 0.5, 13.5),
            *make_alarm_events("A", "path_lan0 (Ethernet)", 1, 15, follows="carrier_lan0"),
        ],
        "alarm_carrier_lan0",
        "Lasted about 13 s",
    ),
    "the spare's database": (
        [
            (0, "B", "degraded", "critical", ""),
            *make_alarm_events("A", "database", 2, 14),
            *make_alarm_events("B", "peer_database", 2.5, 14),
            *make_alarm_events("B", "degraded", 5, 15, follows="peer_database"),
        ],
        "alarm_database",
        "Lasted about 12 s",
    ),
}


def postpone(event: Event, seconds: float) -> Event:
    at, node, kind, severity, content = event
    if isinstance(content, dict):
        content = content | {name: time + seconds for name, time in content.items() if name.endswith("_at")}
    return at + seconds, node, kind, severity, content


@pytest.mark.parametrize("apart_s", [17, 70, 600])
@pytest.mark.parametrize("first", HAPPENINGS)
def test_no_later_event_changes_a_line(first: str, apart_s: float) -> None:
    events, *line = HAPPENINGS[first]
    [alone] = summarize_incidents(*events)
    assert [alone["kind"], text.describe_figure(alone)] == line
    for later, *later_line in HAPPENINGS.values():
        one, other = summarize_incidents(*events, *(postpone(event, apart_s) for event in later))
        assert one == alone
        assert [other["kind"], text.describe_figure(other)] == later_line


def test_a_fault_that_outlasts_its_outage_has_its_own_line() -> None:
    outage = make_outage_events("A", 0, 20, "carrier_wan0")
    incidents = summarize_incidents(*make_alarm_events("A", "carrier_wan0", 0, 900), *outage)
    assert [text.describe_figure(entry) for entry in incidents] == ["Lasted about 15 min", "Outage: about 20 s"]


def test_a_moment_without_heartbeats_hides_no_pulled_cable() -> None:
    incidents = summarize_incidents((0, "B", "hold", "warning", ""), *make_alarm_events("A", "path_sync", 5, 20))
    assert [entry["kind"] for entry in incidents] == ["alarm_path_sync"]


def test_a_wait_for_data_hides_no_pulled_cable() -> None:
    wait = [(3, "B", "guests_offline", "critical", "Nobody can log in"), (15, "B", "guests_served", "info", "15 s")]
    incidents = summarize_incidents(*make_alarm_events("A", "carrier_wan0", 0, 14), *wait)
    assert [entry["kind"] for entry in incidents] == ["alarm_carrier_wan0", "guests_offline"]


def test_a_pause_of_confirmed_writes_that_is_too_short_for_an_alarm_is_inside_the_cables_line() -> None:
    pause = (0, "B", "degraded", "critical", ""), (2, "B", "synchronous", "info", "")
    bodies = make_bodies((*pause, *make_alarm_events("B", "path_sync", 0, 12)))
    [incident] = find_incidents(bodies)
    assert incident.lead.kind == "alarm_path_sync"
    assert "degraded" in [event.kind for event in find_events_around_incident(incident, timeline.sort_events(bodies))]


@pytest.mark.parametrize(
    ("end", "figure"),
    [
        ([], "Length unknown"),
        ([(50, "A", "alarm_disk", "info", {"times": 1, "unseen": True})], "Length unknown"),
        ([(50, "A", "alarm_disk", "info", {"times": 3, "lasted_s": 18})], "3 times, about 18 s in all"),
        ([(-50, "A", "alarm_disk", "info", {"times": 1, "lasted_s": 18})], "Lasted about 18 s"),
    ],
    ids=["it lasts", "its end was not seen", "it came and went", "the clock was set back"],
)
def test_a_line_gives_the_observed_length(end: list[Event], figure: str) -> None:
    [incident] = summarize_incidents((0, "A", "alarm_disk", "warning", {}), *end)
    assert text.describe_figure(incident) == figure


def test_faults_at_the_same_time_have_a_line_each() -> None:
    events = [event for key in ("carrier_lan1", "path_sync", "disk") for event in make_alarm_events("B", key, 2, 30)]
    kinds = [entry["kind"] for entry in summarize_incidents(*make_handover_events(0, "A", "B"), *events)]
    assert kinds == ["active", "alarm_carrier_lan1", "alarm_path_sync", "alarm_disk"]


def test_a_link_to_any_warning_leads_to_a_page_that_shows_it() -> None:
    events = [*TAKEOVER, (-60, "A", "stall", "warning", ""), (-30, "A", "stall", "warning", "")]
    bodies = make_bodies((*events, *(event for happening, _, _ in HAPPENINGS.values() for event in happening)))
    incidents = find_incidents(bodies)
    listed = [event for incident in incidents for event in incident.events]
    assert len(listed) == len(set(listed))
    for event in bodies:
        assert event in find_events_around_incident(find_incident_of(event, incidents), timeline.sort_events(bodies))


@pytest.mark.parametrize("is_planned", [True, False])
def test_only_an_alarms_own_event_says_that_maintenance_explains_it(is_planned: bool) -> None:
    announcement = (0, "A", "peer_maintenance", "info", {"began_at": 0, "ended_at": 3600})
    [incident] = summarize_incidents(announcement, *make_alarm_events("A", "peer", 10, 40, maintenance=is_planned))
    assert incident["severity"] == ("info" if is_planned else "critical")
    assert text.describe_incident(incident).startswith("In maintenance") == is_planned


@pytest.mark.parametrize("kind", ["uplink", "silence", "routing", "unreachable"])
@pytest.mark.parametrize(("later_s", "lines"), [(1, 1), (10, 2)])
def test_ports_that_lose_their_way_together_have_one_line(kind: str, later_s: float, lines: int) -> None:
    events = *make_alarm_events("A", f"{kind}_lan0", 0, 30), *make_alarm_events("A", f"{kind}_lan1", later_s, 30)
    assert len(summarize_incidents(*events)) == lines


def test_a_fault_keeps_its_line_during_an_outage_that_names_another_cause() -> None:
    outages = *make_outage_events("A", 0, 40, "uplink_lan0"), *make_outage_events("B", 10, 14, "carrier_wan0")
    incidents = summarize_incidents(*outages, *make_alarm_events("B", "carrier_wan0", 10, 38))
    assert [(each["kind"], each["cause"]) for each in incidents] == [
        ("guests_offline", "uplink_lan0"),
        ("alarm_carrier_wan0", "carrier_wan0"),
    ]


@pytest.mark.parametrize("skew_s", [0, 0.3, -4])
@pytest.mark.parametrize("explanation", [{"maintenance": True}, {"follows": "carrier_lan0"}])
def test_a_fault_of_both_gateways_that_outlives_its_explanation_gets_a_line(explanation: dict, skew_s: float) -> None:
    lines = summarize_incidents(
        *((0, name, "alarm_path_sync", "warning", explanation) for name in "AB"),
        (60, "A", "alarm_path_sync", "warning", {}),
        (60 + skew_s, "B", "alarm_path_sync", "warning", {}),
        *((900, name, "alarm_path_sync", "info", {}) for name in "AB"),
    )
    assert [line["lasted_s"] for line in lines] == [60, pytest.approx(840, abs=4)]
    assert lines[1]["severity"] == "warning"


def test_a_gateway_counts_its_own_faults_even_if_the_other_one_sees_no_pause() -> None:
    lines = summarize_incidents(
        *((at, "B", "alarm_database", "critical" if at in (0, 10) else "info", {}) for at in (0, 6, 10, 17)),
        (1, "A", "alarm_peer_database", "critical", {}),
        (22, "A", "alarm_peer_database", "info", {}),
    )
    assert [line["lasted_s"] for line in lines] == [6, 7]


def test_a_fault_stays_one_line_if_only_the_other_gateway_has_had_an_explanation() -> None:
    lines = summarize_incidents(
        (0, "B", "alarm_database", "critical", {}),
        (20, "A", "alarm_peer_database", "critical", {"follows": "peer"}),
        (30, "A", "alarm_peer_database", "critical", {}),
        (100, "B", "alarm_database", "info", {}),
        (105, "A", "alarm_peer_database", "info", {}),
    )
    assert [line["lasted_s"] for line in lines] == [100]


def test_a_promotion_that_fails_has_only_the_line_of_its_alarm() -> None:
    lines = summarize_incidents(
        (0, "A", "data_not_writable", "critical", {}), (1, "A", "alarm_database_read_only", "critical", {})
    )
    assert [line["kind"] for line in lines] == ["alarm_database_read_only"]
