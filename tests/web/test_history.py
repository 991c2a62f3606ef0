"""Pages, REST and commands of the history, with real agents behind the fake one."""

import json
import re
from collections.abc import Callable, Iterator
from datetime import datetime
from functools import partial
from html import unescape
from pathlib import Path
from typing import Any

import pytest

import flask_hsmx_cluster
from flask_hsmx_cluster import features
from flask_hsmx_cluster.core.health.alarms import attribute_to_gateway
from flask_hsmx_cluster.core.health.titles import EVENT_TITLES
from flask_hsmx_cluster.core.health.verdict import HEADLINES
from flask_hsmx_cluster.core.i18n.formats import format_milliseconds
from flask_hsmx_cluster.core.i18n.sentence import join_sentences
from flask_hsmx_cluster.core.rpc import user
from flask_hsmx_cluster.errors import AgentUnavailable, RequestRefused
from flask_hsmx_cluster.history import machine, text

from ..unit.gateways import start_formed_world
from ..unit.history.pair import Pair
from .conftest import PREFIX
from .real_agent import RealAgent
from .replies import make_event_list


@pytest.fixture
def pair(paired: RealAgent, monkeypatch: pytest.MonkeyPatch) -> Iterator[Pair]:
    """Gateway A has lost its power at 12:02 UTC and is back; B answers."""
    with start_formed_world(monkeypatch) as world:
        pair = Pair(world, monkeypatch)
        pair.run(2)
        pair.power_off_a()
        pair.run(2)
        pair.power_on_a()
        pair.run(1)
        for verb in ("history", "incident", "graphs", "support_part", "events"):
            paired.dictate(**{verb: partial(pair.ask, "B", verb)})
        yield pair


def strip_tags(html: str) -> str:
    return " ".join(unescape(re.sub("<[^>]+>", "", html)).split())


@pytest.mark.slow
def test_status_page_gives_the_reason_for_the_last_failover_and_links_the_incident(client: Any, pair: Pair) -> None:
    client.set_cookie("hsmx_zone", "Asia/Tokyo")
    page = client.get(f"{PREFIX}/").text
    assert "B took over. Outage: 164 ms." in strip_tags(page)
    assert "Reason: A is gone: silent on all paths for 131 ms." in strip_tags(page)
    assert all(f"hsmx-bar-{state}" in page for state in ("active", "passive", "off"))
    assert "⇄Failover" in strip_tags(page), "the legend names the mark"
    [link] = re.findall(r'class="hsmx-mark [^"]*" href="([^"]+)"', page)
    incident = strip_tags(client.get(link).text)
    for expected in (
        "Outage 164 ms",
        "21:02:00.002",
        "Asia/Tokyo",
        "5 of 5 probes unanswered",
        "Alarm: other gateway unreachable",
    ):
        assert expected in incident
    [no_spare] = re.findall(r'rel="next" href="([^"]+)"', client.get(link).text)
    assert "The agent has started" in strip_tags(client.get(no_spare).text)


@pytest.mark.slow
@pytest.mark.parametrize(("role", "title"), [("active", "A took over"), ("passive", "B became passive")])
def test_a_handover_is_named_before_the_other_gateways_events_arrive(
    client: Any, pair: Pair, role: str, title: str
) -> None:
    pair.world.b.heartbeat.role = "passive"
    pair.record("B", "passive", "info", "Became passive: it went into maintenance")
    pair.world.a.heartbeat.role = role
    pair.now += 1
    assert f"{title}. " in strip_tags(client.get(f"{PREFIX}/").text)
    assert f">{title}</a>" in client.get(f"{PREFIX}/history").text


def test_the_status_page_is_shown_if_the_agent_has_no_history(client: Any, paired: RealAgent) -> None:
    paired.dictate(history=RequestRefused("There is no verb 'history'."))
    response = client.get(f"{PREFIX}/")
    assert response.status_code == 200
    assert "What happened" not in response.text
    assert "no verb" not in response.text


def test_status_poll_does_not_resend_an_unchanged_history_timeline(client: Any, pair: Pair) -> None:
    pair.run(1)
    strip = f"{PREFIX}/history/strip?span=day"
    known = {"If-None-Match": client.get(strip).headers["ETag"]}
    pair.run(2)
    assert client.get(strip, headers=known).status_code == 304
    pair.record("B", "stall", "critical", "A stall")
    pair.now += 300
    assert client.get(strip, headers=known).status_code == 200


@pytest.mark.slow
def test_a_new_pairs_strip_shows_the_last_hour(client: Any, pair: Pair) -> None:
    """So does its history page. REST keeps its default."""

    def list_spans(*paths: str) -> list[str]:
        pages = "".join(client.get(f"{PREFIX}/{path}").text for path in paths)
        return re.findall(r'span=\w+" aria-current="true">([^<]*)', pages)

    pair.run(1)
    assert list_spans("history/strip", "history", "history?span=day") == ["1 hour", "1 hour", "24 hours"]
    curves = [
        re.findall('class="hsmx-mean" d=".*', client.get(f"{PREFIX}/history{end}").text) for end in ("", "?span=hour")
    ]
    assert curves[0] == curves[1] != []
    assert client.get(f"{PREFIX}/api/history").json["span"] == "day"
    pair.run(70)
    assert list_spans("history/strip", "history") == ["24 hours", "24 hours"]


def test_history_page_shows_incidents_and_graphs_with_their_numbers(client: Any, pair: Pair) -> None:
    for query in ("", "?span=hour", "?span=week", "?span=month", "?span=year&before=x", "?before=" + "9" * 30):
        page = client.get(f"{PREFIX}/history{query}").text
        assert page.count('class="hsmx-mean" d="M') == 4
        assert all(
            expected in strip_tags(page) for expected in ("B took over", "Latest0.4 ms", "Highest100 %", "Average512 B")
        )


def test_event_texts_are_escaped_and_name_the_user(client: Any, pair: Pair) -> None:
    with user.act_as("<i>ann"):
        pair.record("B", "handover_failed", "warning", "<script>100%", "<b>")
    events = client.get(f"{PREFIX}/events").text
    for page in (events, client.get(re.findall(r'href="([^"]+/incidents/\d+)"', events)[0]).text):
        assert "&lt;script&gt;100%" in page
        assert "By &lt;i&gt;ann" in page
        assert "<b>" not in page
        assert "✓" not in page
    assert "Alarm cleared: other gateway unreachable" in events


@pytest.mark.slow
def test_an_incident_across_midnight_and_a_change_of_time_keeps_its_order_and_length(client: Any, pair: Pair) -> None:
    """Santiago's clocks go from 24:00 to 01:00 on that night."""
    pair.now = datetime.fromisoformat("2030-09-07T23:59:00-04:00").timestamp()
    pair.record("B", "alarm_disk", "warning", "The disk is nearly full.")
    pair.now += 120
    pair.record("B", "alarm_disk", "info", "Over: The disk is nearly full.")
    client.set_cookie("hsmx_zone", "America/Santiago")
    link = re.findall(r'href="([^"]+/incidents/[^"]+)">Alarm: disk', client.get(f"{PREFIX}/history").text)[0]
    page = strip_tags(client.get(link).text)
    assert "Lasted about 2 min" in page
    assert re.search(r"23:59:00\.002 .* nearly full\. .*(8 Sep|Sep 8)\S* 01:01:00\.004 \+2 min", page)


def test_an_outage_names_its_cause_once_and_a_check_in_the_readers_language(make_app: Any) -> None:
    cause = attribute_to_gateway("B", "The provider is down.", "")[0]
    outage = {"kind": "guests_offline", "failover": False, "node": "B"}
    with make_app(HSMX_CLUSTER_LANGUAGE="de").test_request_context(f"{PREFIX}/"):
        reason = text.describe_reason({**outage, "text": join_sentences([HEADLINES["offline"], cause], ": ")})
        title = text.describe_event_kind("alarm_guests_DHCP on lan0")
    assert (reason.count("B"), "offline" in reason) == (1, False)
    assert ("lan0" in title, "DHCP on" in title) == (True, False)


@pytest.mark.slow
def test_an_unknown_incident_id_is_explained(client: Any, pair: Pair) -> None:
    assert client.get(f"{PREFIX}/history/incidents/x").status_code == 404
    assert "no record of incident" in client.get(f"{PREFIX}/history/incidents/00000000-7").text
    assert client.get(f"{PREFIX}/api/history/incident?id=x").status_code == 400


@pytest.mark.slow
@pytest.mark.parametrize("path", ["history/support", "api/support"])
def test_downloading_the_support_file_requires_administrator_permission(
    make_app: Any, client: Any, pair: Pair, path: str
) -> None:
    viewer = make_app(permission=lambda action: action == "view").test_client()
    assert viewer.get(f"{PREFIX}/{path}").status_code == 403
    response = client.get(f"{PREFIX}/{path}")
    assert response.headers["Content-Disposition"].startswith("attachment; filename=cluster-support-")
    assert [entry["status"]["node"]["name"] for entry in response.json["gateways"]] == ["gateway-2", "gateway-1"]


def test_the_support_file_is_created_without_the_agent(make_app: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(machine, "journal", lambda: ["It failed: Db33pass, Mm55-metrics-0123456789, not a secret"])
    app = make_app(HSMX_CLUSTER_METRICS_TOKEN="Mm55-metrics-0123456789", OTHER_URL="postgresql://app:Db33pass@db/hotel")
    client = app.test_client()
    link = f'href="{PREFIX}/history/support"'
    assert link in client.get(f"{PREFIX}/").text
    assert link in client.get(f"{PREFIX}/status.json?parts=1").json["parts"]["headline"]
    assert link not in make_app(permission=lambda action: action == "view").test_client().get(f"{PREFIX}/").text
    printed = json.loads(app.test_cli_runner().invoke(args=["cluster", "support", "--json"]).stdout)
    for support_file in (
        client.get(f"{PREFIX}/history/support").json,
        client.get(f"{PREFIX}/api/support").json,
        printed,
    ):
        [own] = support_file["gateways"]
        assert support_file["agent_error"]["code"] == "agent_unavailable"
        assert own["versions"]["firmware"] == "5.2.03"
        assert own["journal"]["systemd"] == ["It failed: [redacted], [redacted], [redacted]"]
        assert [entry["part"] for entry in support_file["missing"]] == [
            "everything",
            "status",
            "settings",
            "configuration",
            "events",
            "graphs",
        ]


def test_the_support_file_gets_the_firmware_version_from_the_host_app(
    make_app: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(machine, "journal", list)
    for version, expected in ((lambda: "6.0", "6.0"), (lambda: 1 / 0, "cannot be had")):
        support_file = make_app(firmware_version=version).test_client().get(f"{PREFIX}/api/support").json
        assert expected in support_file["gateways"][0]["versions"]["firmware"]


def test_the_support_file_reports_a_damaged_store_and_an_unreadable_journal(
    run: Callable[..., Any], paired: RealAgent, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    monkeypatch.setattr(machine, "journal", list)
    paired.dictate(status=RequestRefused("The node store is damaged."))
    output = run("support", "--output", str(tmp_path / "file")).stdout
    assert "status. The node store is damaged." in output
    assert "as root: journalctl" in output
    assert json.loads((tmp_path / "file").read_text())["agent_error"]["message"] == "The node store is damaged."


def test_the_support_file_stops_querying_an_unresponsive_agent(
    client: Any, paired: RealAgent, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(machine, "journal", lambda: ["Killed"])
    paired.dictate(support_part=AgentUnavailable("The agent did not answer within 15 s."))
    support_file = client.get(f"{PREFIX}/api/support").json
    assert [verb for verb, _ in paired.calls] == ["status", "support_part"]
    assert support_file["gateways"][0]["journal"]["systemd"] == ["Killed"]
    assert "15 s" in support_file["agent_error"]["message"]
    assert ("gateway-b", "events") in {(entry["gateway"], entry["part"]) for entry in support_file["missing"]}


@pytest.mark.slow
def test_commands_and_rest_api_return_the_history(
    run: Callable[..., Any], client: Any, pair: Pair, tmp_path: Path
) -> None:
    assert "B took over (outage 164 ms)" in run("history").stdout
    assert "Outage: 164 ms. Measured by B" in run("incident").stdout
    assert "Round trip: latest 0.4 ms" in run("graphs", "--span", "month").stdout
    for command, path in ("history", "history"), ("incident", "history/incident"), ("graphs", "history/graphs"):
        assert json.loads(run(command, "--json").stdout) == client.get(f"{PREFIX}/api/{path}").json
    assert "not the ID" in run("incident", "x", code=1).stderr
    file = tmp_path / "support.json"
    assert "Missing from gateway-a: systemd journal" in run("support", "--output", str(file)).stdout
    assert len(json.loads(file.read_text())["gateways"]) == 2
    assert file.stat().st_mode & 0o777 == 0o600
    assert "cannot be written" in run("support", "--output", str(tmp_path / "no" / "file"), code=1).stderr


@pytest.mark.slow
def test_history_lists_a_period_without_an_active_gateway(run: Callable[..., Any], client: Any, pair: Pair) -> None:
    pair.now += 540
    pair.run(2)
    assert 'history?span=hour#gaps"' in client.get(f"{PREFIX}/").text
    printed = run("history", "--span", "month").stdout
    for output in (strip_tags(client.get(f"{PREFIX}/history").text), printed):
        assert "No gateway was active for up to 10 min" in output
    assert "B: Active: 4 min 1 s; Passive: 2 min; Off or unreachable: 10 min" in printed, "nothing after now counts"


def test_events_are_paged_and_have_titles(client: Any, paired: RealAgent) -> None:
    paired.dictate(events=make_event_list)
    page = client.get(PREFIX + "/events").text
    for expected in (
        "Event 120",
        "10.0.0.100 silent on lan0",
        "before=71",
        "Became active",
        "Alarm: no heartbeats",
        "Of a later version",
    ):
        assert expected in page
    assert "alarm_path" not in page
    assert "of_a_later_version" not in page
    assert "Event 70" in client.get(PREFIX + "/events?before=71").text
    assert client.get(PREFIX + "/events?before=drop%20table").status_code == 200


def test_short_durations_are_formatted_with_a_fitting_unit() -> None:
    assert text.format_milliseconds is format_milliseconds
    assert [format_milliseconds(ms) for ms in (None, 0.34, 3, 45.4, 999.7, 2140, 65_000)] == [
        "–",
        "0.3 ms",
        "3 ms",
        "45 ms",
        "1.0 s",
        "2.1 s",
        "1 min 5 s",
    ]


def test_every_kind_of_event_has_a_title() -> None:
    features.load("titles")
    recorded = re.compile(r'(?:record|store_event|log_event|note|DataEvent)\(\s*"(\w+)",')
    package = Path(flask_hsmx_cluster.__file__).parent
    kinds = {kind for path in package.rglob("*.py") for kind in recorded.findall(path.read_text())}
    assert {"active", "peer_lost", "clone", "left", "mended", "verify_differs", "replaced"} <= kinds
    assert sorted(kinds - EVENT_TITLES.keys()) == []
    assert text.describe_event_kind("alarm_conflict_br_lan0") == "Alarm: address conflict on br_lan0"
    assert (
        text.describe_event_kind("alarm_peer_apply_stopped") == "Alarm: other gateway, changes that cannot be applied"
    )
    assert text.describe_event_kind("") == text.describe_event_kind("_") == "Event"
