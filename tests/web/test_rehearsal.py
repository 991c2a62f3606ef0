"""Pages, REST and command line of rehearsals, in front of two whole agents."""

import re

import pytest

from flask_hsmx_cluster.core.health.alarms import add_peer_alarms
from flask_hsmx_cluster.core.i18n.formats import format_milliseconds
from flask_hsmx_cluster.core.node.control_server import ControlServer
from flask_hsmx_cluster.core.values import write
from flask_hsmx_cluster.rehearsal import cli, text
from flask_hsmx_cluster.rehearsal.api import RehearsalResult
from flask_hsmx_cluster.rehearsal.sheet import Failover, Outage

from ..unit.conftest import world  # noqa: F401
from ..unit.rehearsal import examples
from ..unit.rehearsal.conftest import stage  # noqa: F401
from .conftest import PREFIX

PAGE = f"{PREFIX}/rehearsal"
API = f"{PREFIX}/api/rehearsal"
HEADERS = {"X-HSMX-Cluster": "1"}


@pytest.fixture
def pair(stage):  # noqa: F811
    servers = [ControlServer(gateway.config, gateway.agent.control) for gateway in stage.world.gateways.values()]
    for server in servers:
        server.start()
    yield stage
    for server in servers:
        server.stop()


@pytest.fixture
def app_of(pair, make_app):
    def app_of(name, **options):
        state_dir = pair.world.gateways[name].config.state_dir
        return make_app(**{"WTF_CSRF_ENABLED": False, "HSMX_CLUSTER_STATE_DIR": state_dir, **options})

    return app_of


@pytest.fixture
def app(app_of):
    return app_of("A", user=lambda: "<anna>")


def visible_text(response) -> str:
    assert response.status_code == 200, response.text
    return " ".join(re.sub(r"<[^>]+>", " ", response.text).split())


@pytest.mark.slow
def test_starting_a_failover_rehearsal_produces_a_report_on_both_gateways(pair, client, app_of):
    assert "Fail over to B and measure the outage" in visible_text(client.get(PAGE))
    pair.go.clear()
    sheet = client.post(f"{PAGE}/begin", data={"fail_back": "on"}).location
    assert client.post(f"{PAGE}/begin", data={"fail_back": "on"}).location == sheet, "a double click"
    other = app_of("B").test_client()
    under_way = other.get(sheet)
    assert "data-running" in under_way.text
    assert 'http-equiv="refresh"' in under_way.text
    assert "Show the progress" in visible_text(other.get(PAGE))
    pair.finish()
    for page in (other.get(sheet), other.get(f"{sheet}/live"), client.get(sheet)):
        assert "data-running" not in page.text
        assert page.text.count("<h1") == 1
        for fact in (
            "Rehearsal 1 passed",
            "Gateways A, B",
            "Who &lt;anna&gt;",
            "Active at the end A",
            "By ping, resolution",
        ):
            assert fact in visible_text(page)
    assert sheet in client.get(PAGE).text


@pytest.mark.slow
def test_a_failed_rehearsal_is_shown_until_it_is_dismissed(pair, client):
    pair.mute.add("B")
    sheet = client.post(f"{PAGE}/begin").location
    pair.finish()
    text = visible_text(client.get(sheet))
    assert "did not answer after the failover to B" in text
    assert "Give the role back to A done" in text
    assert "Check the services on B skipped" in text
    assert "More than" in text
    assert "Dismiss the alarm" in visible_text(client.get(PAGE))
    assert "Dismiss the alarm" not in visible_text(client.post(f"{PAGE}/dismiss", follow_redirects=True))


def test_the_stop_button_stops_a_rehearsal(pair, client):
    pair.begin_and_hold()
    sheet = client.post(f"{PAGE}/stop").location
    pair.finish()
    assert "Rehearsal 1 was stopped" in visible_text(client.get(sheet))


def test_page_shows_why_a_failover_rehearsal_is_blocked_instead_of_the_begin_button(pair, client):
    pair.change_status("A", renewal={"kind": "firmware"})
    text = visible_text(client.post(f"{PAGE}/begin", follow_redirects=True))
    assert "The rehearsal did not begin." in text
    assert "Begin the rehearsal" not in text


@pytest.mark.slow
def test_weekly_rehearsal_window_can_be_enabled_and_disabled(pair, client, app_of):
    client.set_cookie("hsmx_zone", "Europe/Berlin")
    assert 'value="Europe/Berlin"' in client.get(f"{PAGE}/window").text.partition("<datalist")[0]
    form = {"day": "monday", "time": "03:30", "zone": "Asia/Tokyo"}
    for wrong in ({"day": "x"}, {"time": "24:00"}, {"zone": "Mars"}, {"zone": ""}):
        answer = client.post(f"{PAGE}/window", data=form | wrong)
        assert answer.status_code == 422
        assert answer.text.count("aria-invalid") == 1
    client.post(f"{PAGE}/window", data=form)
    text = visible_text(app_of("B").test_client().get(PAGE))
    assert "Every Monday at 03:30 (Asia/Tokyo), without failback." in text
    assert "Allowed by &lt;anna&gt;" in text
    assert " checked" not in client.get(f"{PAGE}/window").text
    pair.world.cut = True
    text = visible_text(client.post(f"{PAGE}/window/off", follow_redirects=True))
    assert "No weekly rehearsal is allowed." in text
    assert "does not have this change yet" in text


@pytest.mark.slow
def test_rehearsal_actions_require_permission_and_a_csrf_token(pair, app_of):
    viewer = app_of("A", permission=lambda action: action == "view").test_client()
    form = {"day": "monday", "time": "03:30", "zone": "UTC"}
    assert "<button" not in viewer.get(PAGE).text
    tokenless = app_of("A", WTF_CSRF_ENABLED=True).test_client()
    for path in ("begin", "stop", "dismiss", "window", "window/off"):
        assert viewer.post(f"{PAGE}/{path}", data=form).status_code == 403
        assert "press the button again" in tokenless.post(f"{PAGE}/{path}", data=form).text
    assert not [kind for kind in pair.world.a.event_kinds() if "rehearsal" in kind]


def test_an_unknown_rehearsal_report_id_shows_an_error(client):
    assert client.get(f"{PAGE}/sheets/x").status_code == 404
    assert "There is no such rehearsal." in client.get(f"{PAGE}/sheets/00000000").text


def test_failover_rehearsal_can_be_run_through_the_rest_api(pair, client):
    begun = client.post(f"{API}/begin", json={"fail_back": False}, headers=HEADERS).json
    pair.finish()
    sheet = client.get(f"{API}/sheet?id={begun['id']}").json
    assert (begun["result"], sheet["result"], sheet["active"]) == ("running", "passed", "B")
    window = {"day": "friday", "time": "05:00", "zone": "UTC"}
    assert client.post(f"{API}/allow", json=window | {"time": "5"}, headers=HEADERS).status_code == 409
    assert client.post(f"{API}/allow", json=window, headers=HEADERS).json["delivered"]
    overview = client.get(API).json
    assert overview["window"].items() >= window.items()
    assert overview["sheets"][0]["id"] == begun["id"]


@pytest.mark.slow
def test_failover_rehearsal_can_be_run_from_the_command_line(pair, run, monkeypatch):
    monkeypatch.setattr(cli, "POLL_INTERVAL_S", 0.05)
    assert "Rehearsal 1 passed" in run("rehearsal", "begin").output
    pair.finish()
    pair.mute.add("B")
    assert "did not answer" in run("rehearsal", "begin", "--no-fail-back", code=1).output
    assert "dismissed" in run("rehearsal", "dismiss").output
    assert "Every Sunday at 04:30 (UTC)" in run("rehearsal", "allow", "Sunday", "4:30", "--zone", "UTC").output
    listed = run("rehearsal", "status").output.splitlines()
    assert "Failed" in listed[-2]
    assert "Rehearsal 1 passed" in run("rehearsal", "show", listed[-1][:8]).output
    assert "No weekly" in run("rehearsal", "disallow").output
    assert "No rehearsal is under way" in run("rehearsal", "stop", code=1).output


def test_rehearsal_durations_are_formatted_like_other_durations():
    assert text.format_milliseconds is format_milliseconds


@pytest.mark.slow
def test_a_failed_rehearsal_is_one_alarm_on_each_gateway(pair, client, app_of):
    pair.mute.add("B")
    client.post(f"{PAGE}/begin")
    pair.finish()
    own, theirs = (app_of(name).test_client().get(f"{PREFIX}/api/status").json["alarms"] for name in "AB")
    assert [alarm["key"] for alarm in add_peer_alarms(own, theirs, "B") if "rehearsal" in alarm["key"]] == ["rehearsal"]


def test_the_sheet_lists_the_uplinks_addresses_apart_from_what_guests_saw(paired, make_app):
    outages = (Outage("10.0.0.100", "lan0", "ping", 17, 4), Outage("192.0.2.9", "wan0", "neighbour", 436, 100))
    result = RehearsalResult.of(examples.sheet(moves=(Failover("gateway-b", 9, outages),)), uplinks=("wan0",))
    paired.dictate(rehearsal_sheet=write(result))
    page = visible_text(make_app().test_client().get(f"{PAGE}/sheets/{result.id}"))
    guests, uplink = page.split("Addresses on the uplink")
    assert "Longest outage 17 ms" in guests
    assert "436" not in guests
    assert "Up to 436 ms" in uplink
