"""The page Network / Cluster settings of a formed cluster, through Flask's test client.

``paired``, ``editable`` and the other fixtures of ``conftest.py`` put a simulated pair with real agents behind the app.
``GOOD`` is the form as a browser would send it.
"""

import re
from html import unescape
from typing import Any

import pytest
from flask.testing import FlaskClient
from werkzeug.test import TestResponse

from flask_hsmx_cluster import Finding, PeerUnavailable
from flask_hsmx_cluster.core.settings.model import from_dict
from flask_hsmx_cluster.errors import ChecksFailed

from .conftest import PREFIX, REDIRECT, fetch_revision
from .examples import GOOD
from .pages import find_field_messages, value
from .real_agent import OWN_ID, PEER_ID, RealAgent
from .replies import (
    SAVED,
    make_conflict_of_settings,
    make_follower_status,
    make_unready_status,
    port,
    proof,
)


def test_a_saved_setting_is_in_force_on_both_gateways(client: FlaskClient, editable: RealAgent) -> None:
    form = {**GOOD, "base_revision": editable.revision, "boot_hold_s": "1min"}

    response = client.post("/network/cluster/", data=form, follow_redirects=True)

    assert response.status_code == 200
    assert "in force on both gateways" in response.text
    assert editable.pair.b.call("settings")["settings"]["advanced"]["boot_hold_s"] == 60


# ---- looking ----


def test_page_shows_the_cluster_state(client: FlaskClient, paired: RealAgent) -> None:
    page = client.get(PREFIX + "/").text
    for text in (
        "gateway-a answers on 10.0.0.100.",
        "gateway-b is passive.",
        "because it created the cluster.",
        "Would a failover work now?",
        "not replicated",
    ):
        assert text in page
    for name, text in {**GOOD, "base_revision": str(paired.revision)}.items():
        if name not in ("action", "enabled"):
            assert value(page, name) == text, name


def test_page_on_the_passive_gateway_shows_the_same_cluster_state(client: FlaskClient, passive: RealAgent) -> None:
    assert "gateway-b answers on 10.0.0.100 and 2001:db8::5." in client.get(PREFIX + "/").text


def test_page_shows_that_the_peer_is_unreachable(client: FlaskClient, peer_off: RealAgent) -> None:
    assert "is unreachable" in client.get(PREFIX + "/").text


@pytest.mark.slow
def test_page_shows_that_the_peer_is_in_maintenance(client: FlaskClient, paired: RealAgent) -> None:
    paired.pair.b.call("maintenance", on=True)
    paired.pair.wait_until(lambda: paired.call("status")["peer"]["maintenance"])
    assert "is in maintenance" in client.get(PREFIX + "/").text


@pytest.mark.slow
def test_page_shows_that_the_peer_is_active_too(client: FlaskClient, paired: RealAgent) -> None:
    paired.amend("status", peer={"role": "active"})
    assert "reports that it is active too" in client.get(PREFIX + "/").text


@pytest.mark.slow
def test_page_shows_alarms_and_cut_links(client: FlaskClient, sync_cut: RealAgent) -> None:
    sync_cut.amend(
        "status",
        alarms=[
            {
                "key": "cut",
                "severity": "warning",
                "text": "The sync cable is cut.",
                "remedy": "Plug it in.",
                "since_s": 61,
            }
        ],
    )
    sync_cut.amend("status", paths=lambda status: [path | {"why": "no carrier on sync0"} for path in status["paths"]])
    page = client.get(PREFIX + "/").text
    assert "The sync cable is cut." in page
    assert "Plug it in." in page
    assert "1 min 1 s" in page
    assert "no carrier on sync0" in page
    assert "hsmx-line-down" in page
    assert "✕" in page


@pytest.mark.slow
def test_hostile_names_are_escaped(client: FlaskClient, paired: RealAgent) -> None:
    bad = "<script>alert(1)</script>{{7*7}}"
    paired.amend("status", peer={"name": bad})
    paired.amend("ports", ports=[port("x'\"><b>{0}")])
    texts = [client.get(PREFIX + path).text for path in ("/", "/failover")]
    for text in [*texts, *client.get(PREFIX + "/status.json?parts=1").json["parts"].values()]:
        assert "<script>alert" not in text
        assert "'\"><b>" not in text


def test_settings_form_offers_the_existing_ports(client: FlaskClient, paired: RealAgent) -> None:
    page = client.get(PREFIX + "/").text
    offered = re.search(r'<select[^>]*name="vip0-port"[^>]*>(.*?)</select>', page, re.S)
    assert offered
    assert re.findall(r'value="([^"]*)"', offered[1]) == ["", "lan0", "wan0", "sync0", "back0", "spare0"]
    assert "No address yet: spare0." in page
    assert 'href="/network/settings"' in page


def test_page_reports_an_absent_agent(client: FlaskClient) -> None:
    (client.application.extensions["hsmx_cluster"].config.state_dir / "agent.lock").touch()
    for path in ("/", "/events", "/failover", "/create", "/join", "/conflict"):
        answer = client.get(PREFIX + path)
        assert answer.status_code == 503
        assert "The cluster agent is not running on this gateway" in answer.text
        assert "systemctl start hsmx-cluster-agent" in answer.text
    assert client.post(PREFIX + "/", data=GOOD).status_code == 503


# ---- saving ----


def save(client: FlaskClient, **changes: str) -> TestResponse:
    """Post the form with some fields changed. ``vip1__port`` stands for the field ``vip1-port``."""
    data = {
        **GOOD,
        "base_revision": fetch_revision(client),
        **{name.replace("__", "-"): text for name, text in changes.items()},
    }
    return client.post(PREFIX + "/", data=data)


@pytest.mark.slow
def test_settings_form_saves_the_settings(client: FlaskClient, editable: RealAgent) -> None:
    expected = editable.settings
    revision = editable.revision
    answer = save(
        client,
        heartbeat_ms="200",
        vip1__address="10.0.0.101/24",
        vip1__port="lan0",
        vip1__virtual_mac="y",
        references="10.0.0.254, 10.0.0.253",
    )
    assert answer.status_code == 303
    expected["advanced"] |= {"heartbeat_ms": 200, "references": ["10.0.0.254", "10.0.0.253"]}
    expected["virtual_ips"].append(
        {"address": "10.0.0.101/24", "port": "lan0", "off_subnet": False, "virtual_mac": True}
    )
    assert from_dict(editable.settings) == from_dict(expected)
    assert f"Saved as revision {revision + 1} and in force on both gateways." in client.get(PREFIX + "/").text


def test_saving_settings_reports_that_the_peer_is_unreachable(client: FlaskClient, paired: RealAgent) -> None:
    paired.dictate(propose=SAVED | {"delivered": False})
    paired.amend("status", cluster={"pending": True})
    save(client)
    page = client.get(PREFIX + "/").text
    assert "It gets the settings automatically" in page
    assert "does not have the latest settings yet" in page
    paired.amend(
        "status",
        alarms=[
            {
                "key": "settings_unfit",
                "severity": "critical",
                "text": "They do not fit gateway-b.",
                "remedy": "Change them.",
                "since_s": 3,
            }
        ],
    )
    page = client.get(PREFIX + "/").text
    assert "They do not fit gateway-b." in page
    assert "as soon as it is reachable" not in page


FIELD_CHECKS = [
    ("vip0-address", "10.0.0.0/24", "address of its network"),
    ("vip0-address", "10.0.0.255/24", "broadcast"),
    ("vip0-address", "127.0.0.1/8", "loopback"),
    ("vip0-address", "224.0.0.1/24", "multicast"),
    ("vip0-address", "0.0.0.0/24", "unspecified"),
    ("vip0-address", "::1/64", "loopback"),
    ("vip0-address", "ff02::1/64", "multicast"),
    ("vip0-address", "::/64", "unspecified"),
    ("vip0-address", "fe80::1/64", "link-local"),
    ("vip0-address", "fe80::1%lan0/64", "not an IP address"),
    ("vip0-address", "10.0.0.100", "prefix length, for example 10.0.0.100/24"),
    ("vip0-address", "10.0.0.100/33", "1 to 32"),
    ("vip0-address", "10.0.0.100/255.0.255.0", "is not a netmask"),
    ("vip0-address", "the usual one", "not an IP address"),
    ("vip0-address", "", "Enter the address"),
    ("vip0-address", "<img src=x onerror=alert(1)>", "not an IP address"),
    ("vip0-address", "{{7*7}}{0.__class__}", "not an IP address"),
    ("vip0-port", "eth99", "no interface eth99"),
    ("vip0-port", "", "Choose the interface"),
    ("vip0-port", '{0.__class__}"><script>', "has no interface"),
    ("sync-mine-address", "", "Enter the address"),
    ("sync-other-address", "nonsense", "not an IP address"),
    ("backup-other-address", "", "Enter the address"),
    ("heartbeat_ms", "soon", "from 10 to 5000"),
    ("heartbeat_ms", "9", "from 10 to 5000"),
    ("heartbeat_ms", "", "from 10 to 5000"),
    ("heartbeat_ms", "9" * 100, "from 10 to 5000"),
    ("ping_pongs", "2", "from 3 to 20"),
    ("lease_s", "1.5", "from 2 to 30"),
    ("boot_hold_s", "-1", "from 1 to 120"),
    ("announce_refresh_s", "101", "from 10 to 100"),
    ("references", "router", "router: This is not an IP address."),
    ("references", "1.1.1.1 1.1.1.2 1.1.1.3 1.1.1.4 1.1.1.5", "At most 4"),
]


@pytest.mark.slow
@pytest.mark.parametrize(("name", "text", "message"), FIELD_CHECKS)
def test_field_errors_keep_the_input(
    client: FlaskClient, paired: RealAgent, name: str, text: str, message: str
) -> None:
    typed = {name.replace("-", "__"): text, "vip1__address": "10.0.0.77/24", "vip1__port": "lan0"}
    answer = save(client, **typed)
    assert answer.status_code == 422
    assert message in find_field_messages(answer.text, name)
    assert value(answer.text, name) == text
    assert value(answer.text, "vip1-address") == "10.0.0.77/24"
    assert "<script>" not in answer.text
    assert "<img" not in answer.text
    assert "propose" not in dict(paired.calls)


WHOLE_FORM_CHECKS = [
    ({"vip0__address": "10.0.0.1/24"}, "vip0-address", "own address"),
    ({"vip0__address": "10.9.0.100/24"}, "vip0-address", "allow an address outside"),
    ({"vip1__address": "10.0.0.100/24", "vip1__port": "lan0"}, "vip1-address", "entered twice"),
    ({"sync__mine__address": "192.168.254.9/30"}, "sync-mine-address", "does not have the address"),
    ({"sync__other__address": "192.168.254.1/30"}, "sync-other-address", "Both gateways have"),
    ({"backup__mine__port": "sync0", "backup__mine__address": "192.168.254.1/30"}, "backup-mine-port", "One cable"),
    ({"backup__other__address": "192.168.254.2/30"}, "backup-other-address", "do not overlap"),
    ({"heartbeat_ms": "1000"}, "lease_s", "Make the lease longer"),
    ({"references": "10.0.0.100"}, "references", "does not test the network"),
]


@pytest.mark.slow
@pytest.mark.parametrize(("changes", "name", "message"), WHOLE_FORM_CHECKS)
def test_cross_field_errors_are_shown_beside_the_field(
    client: FlaskClient, editable: RealAgent, changes: Any, name: str, message: str
) -> None:
    answer = save(client, **changes)
    assert answer.status_code == 422
    assert message in find_field_messages(answer.text, name)
    for changed, text in changes.items():
        assert value(answer.text, changed.replace("__", "-")) == text


@pytest.mark.slow
def test_address_outside_the_subnet_is_allowed_if_the_checkbox_is_ticked(
    client: FlaskClient, editable: RealAgent
) -> None:
    assert save(client, vip0__address="10.9.0.100/24", vip0__off_subnet="y").status_code == 303


def test_agent_findings_are_shown_beside_the_field(client: FlaskClient, paired: RealAgent) -> None:
    findings = [
        Finding("virtual_ip_in_use", "02:11 answers for 10.0.0.100.", "Find it.", "virtual_ips.0.address"),
        Finding("x", "The other end is odd.", "", f"links.sync.{PEER_ID}.address"),
        Finding("peer", "The other gateway does not answer.", "Switch it on."),
    ]
    paired.dictate(propose=ChecksFailed(findings))
    answer = save(client)
    assert "02:11 answers for 10.0.0.100." in find_field_messages(answer.text, "vip0-address")
    assert "The other end is odd." in find_field_messages(answer.text, "sync-other-address")
    assert "The other gateway does not answer." in answer.text
    assert find_field_messages(answer.text, "sync-mine-address") == ""


def test_error_is_shown_at_the_second_virtual_ip_if_the_first_is_empty(client: FlaskClient, paired: RealAgent) -> None:
    answer = save(client, vip0__address="", vip0__port="", vip1__address="10.0.0.5/24", vip1__port="lan0")
    assert "Enter the virtual IP" in find_field_messages(answer.text, "vip0-address")
    assert value(answer.text, "vip1-address") == "10.0.0.5/24"


def test_settings_page_shows_the_agents_refusal(client: FlaskClient, paired: RealAgent) -> None:
    paired.dictate(propose=PeerUnavailable("gateway-b did not confirm.", "Try again."))
    answer = save(client, heartbeat_ms="150")
    assert answer.status_code == 502
    assert "gateway-b did not confirm." in answer.text
    assert value(answer.text, "heartbeat_ms") == "150"


@pytest.mark.slow
def test_concurrent_settings_change_is_reported(client: FlaskClient, editable: RealAgent) -> None:
    outdated = editable.revision
    editable.save(virtual_ips=[{"address": "10.0.0.200/24", "port": "lan0"}])
    answer = save(client, base_revision=str(outdated))
    assert answer.status_code == 409
    assert "The settings were changed while you were typing" in answer.text
    assert "10.0.0.200/24 on lan0" in answer.text
    assert "≠" in answer.text
    assert value(answer.text, "vip0-address") == "10.0.0.100/24"
    assert value(answer.text, "base_revision") == str(outdated + 1)
    assert save(client, base_revision=str(outdated + 1)).status_code == 303


@pytest.mark.slow
@pytest.mark.parametrize("revision", ["", "-1", "1e3", "9" * 5000, "<b>"])
def test_invalid_base_revision_is_refused(client: FlaskClient, paired: RealAgent, revision: str) -> None:
    assert save(client, base_revision=revision).status_code == 409
    assert "propose" not in dict(paired.calls)


@pytest.mark.slow
def test_check_button_of_the_settings_form_does_not_save_the_settings(client: FlaskClient, paired: RealAgent) -> None:
    answer = save(client, action="check", heartbeat_ms="150")
    assert paired.call("preflight")["checked"][0]["text"] in unescape(answer.text)
    assert value(answer.text, "heartbeat_ms") == "150"
    paired.amend(
        "preflight",
        findings=[Finding("virtual_ip_in_use", "In use.", "Choose another.", "virtual_ips.0.address").as_dict()],
    )
    answer = save(client, action="check")
    assert "In use." in find_field_messages(answer.text, "vip0-address")
    assert "propose" not in dict(paired.calls)


def test_disabling_cluster_mode_asks_for_confirmation(client: FlaskClient, paired: RealAgent) -> None:
    data = {name: text for name, text in GOOD.items() if name != "enabled"}
    answer = client.post(PREFIX + "/", data=data)
    assert answer.status_code == REDIRECT
    assert answer.location.endswith("/leave")
    assert paired.settings is not None


# ---- the virtual IP moves while the page is open ----


def test_settings_form_rendered_by_the_peer_has_its_columns_swapped(client: FlaskClient, paired: RealAgent) -> None:
    answer = save(
        client,
        node=PEER_ID,
        vip0__address="10.0.0.77/24",
        sync__mine__address="192.168.254.2/30",
        sync__other__address="192.168.254.1/30",
    )
    assert answer.status_code == 409
    assert "propose" not in dict(paired.calls)
    assert "gateway-a answers at this address now" in answer.text
    assert value(answer.text, "node") == OWN_ID
    assert value(answer.text, "sync-mine-address") == "192.168.254.1/30"
    assert value(answer.text, "sync-other-address") == "192.168.254.2/30"
    assert value(answer.text, "vip0-address") == "10.0.0.77/24"


def test_failover_dialog_shows_whether_the_peer_is_ready(client: FlaskClient, paired: RealAgent) -> None:
    parts = client.get(PREFIX + "/status.json?parts=1").json["parts"]
    assert "would not work now" not in parts["plan_failover"]
    paired.amend("status", readiness=make_unready_status(proof("data", "Data", "failed", "The data is behind.")))
    parts = client.get(PREFIX + "/status.json?parts=1").json["parts"]
    assert "A failover would not work now" in parts["plan_failover"]


@pytest.mark.slow
def test_disconnected_link_shows_no_outdated_measurements(client: FlaskClient, sync_cut: RealAgent) -> None:
    page = client.get(PREFIX + "/").text
    row = page[page.index('<th scope="row">Sync link') :]
    assert "%" not in row[: row.index("</tr>")]


# ---- fetching the other gateway's addresses ----


def test_fetch_button_fills_peer_addresses_only_for_ports_with_identical_names(
    client: FlaskClient, paired: RealAgent
) -> None:
    paired.amend("peer_ports", ports=[port("sync0", "192.168.254.2/30"), port("backup1", "172.31.0.2/30")])
    answer = save(
        client,
        action="fetch",
        sync__other__address="",
        sync__other__port="",
        backup__other__address="1.2.3.4/24",
        vip0__address="half typed",
    )
    assert value(answer.text, "sync-other-address") == "192.168.254.2/30"
    assert value(answer.text, "sync-other-port") == "sync0"
    assert value(answer.text, "backup-other-address") == "1.2.3.4/24"
    assert "back0: the other gateway has no interface of this name" in answer.text
    assert value(answer.text, "vip0-address") == "half typed"


def test_fetch_button_picks_the_peer_address_in_the_local_subnet(client: FlaskClient, paired: RealAgent) -> None:
    paired.amend("ports", ports=[port("lan0", "10.0.0.1/24", "fd00::1/64")])
    paired.amend("peer_ports", ports=[port("lan0", "10.0.0.2/24", "fd00::2/64", "fe80::2/64")])
    for mine, other in (("10.0.0.1/24", "10.0.0.2/24"), ("fd00::1/64", "fd00::2/64")):
        answer = save(client, action="fetch", service__mine__port="lan0", service__mine__address=mine)
        assert value(answer.text, "service-other-address") == other
        matched = client.get(PREFIX + "/peer-ports", query_string={"lan0": mine}).json["matched"]
        assert matched["lan0"] == other
    assert "lan0" in client.get(PREFIX + "/peer-ports", query_string={"lan0": "<nonsense>"}).json["unmatched"]


def test_peer_ports_are_served_as_json(client: FlaskClient, paired: RealAgent) -> None:
    ports = [port("lan0", "10.1.0.2/24", "10.0.0.2/24"), port("sync0", "10.5.0.1/24", "10.6.0.1/24"), port("backup1")]
    paired.amend("peer_ports", ports=ports)
    result = client.get(PREFIX + "/peer-ports").json
    assert result["matched"] == {"lan0": "10.0.0.2/24"}
    assert set(result["unmatched"]) == {"sync0", "back0", "spare0", "wan0"}
    assert result["only_there"] == ["backup1"]


def test_fetch_button_reports_an_absent_peer(client: FlaskClient, paired: RealAgent) -> None:
    paired.dictate(peer_ports=PeerUnavailable("gateway-b does not answer.", "Check the cable."))
    assert "gateway-b does not answer. Check the cable." in save(client, action="fetch").text
    answer = client.get(PREFIX + "/peer-ports", headers={"Accept": "application/json"})
    assert answer.status_code == 502
    assert answer.json["error"]["message"] == "gateway-b does not answer."


# ---- actions ----


@pytest.mark.slow
def test_failover_dialog_describes_the_effect(client: FlaskClient, editable: RealAgent) -> None:
    editable.amend("failover", took_ms=6.2)
    page = client.get(PREFIX + "/failover").text
    assert "gateway-a releases 10.0.0.100" in page
    assert "gateway-b takes over 10.0.0.100" in page
    assert client.post(PREFIX + "/failover").status_code == 303
    assert "gateway-b is active now. It took 6.2 ms." in client.get(PREFIX + "/").text


@pytest.mark.slow
def test_refused_failover_is_shown(client: FlaskClient, alone: RealAgent) -> None:
    answer = client.post(PREFIX + "/failover")
    assert answer.status_code == 409
    assert "There is no other gateway in the cluster yet." in answer.text


@pytest.mark.slow
def test_maintenance_is_switched_on_and_off(client: FlaskClient, editable: RealAgent) -> None:
    assert "gateway-b takes over 10.0.0.100 first" in client.get(PREFIX + "/maintenance").text
    client.post(PREFIX + "/maintenance", data={"on": "1", "duration_s": "900"})
    assert ("maintenance", {"on": True, "duration_s": 900, "force": False}) in editable.calls
    assert re.search(r"15 min|14 min 5\d s", client.get(PREFIX + "/").text)
    assert "End maintenance?" in client.get(PREFIX + "/maintenance").text
    client.post(PREFIX + "/maintenance", data={"on": "0"})
    assert editable.call("status")["node"]["maintenance_left_s"] is None
    assert client.post(PREFIX + "/maintenance", data={"on": "1", "duration_s": "1e99"}).status_code == 409


def test_gateway_leaves_the_cluster(client: FlaskClient, paired: RealAgent) -> None:
    assert "gateway-b continues alone" in client.get(PREFIX + "/leave").text
    paired.dictate(leave={"left": True, "peer_informed": False})
    client.post(PREFIX + "/leave", data={"force": "y"})
    assert paired.calls[-1] == ("leave", {"force": True})
    assert "leave there too" in client.get(PREFIX + "/").text


@pytest.mark.slow
@pytest.mark.parametrize(("progress", "warned"), [({"under_way": True}, True), ({"error": "Lost."}, True), ({}, False)])
def test_leaving_the_cluster_during_the_initial_database_copy_shows_a_warning(
    client: FlaskClient, passive: RealAgent, progress: Any, warned: bool
) -> None:
    passive.dictate(leave={"left": True, "peer_informed": True})
    passive.amend("status", data=make_follower_status(copying=True, **progress))
    assert ("may be empty or partial" in client.get(PREFIX + "/leave").text) == warned
    client.post(PREFIX + "/leave")
    passive.end_dictation()
    assert ("may be empty or partial" in client.get(PREFIX + "/").text) == warned


def test_leave_page_suggests_replacing_a_dead_peer(client: FlaskClient, peer_off: RealAgent) -> None:
    page = unescape(client.get(PREFIX + "/leave").text)
    assert "If it is off, no gateway answers on 10.0.0.100 any more" in page
    assert "continues alone" not in page
    assert f'href="{PREFIX}/replace"' in page


def test_unapplied_settings_are_reported(client: FlaskClient, paired: RealAgent) -> None:
    paired.amend("status", node={"role": "standalone"})
    paired.amend("status", peer=None, active=None, paths=[], readiness=make_unready_status())
    paired.amend(
        "status",
        alarms=[
            {
                "key": "settings_not_in_force",
                "severity": "critical",
                "since_s": 5.0,
                "text": "The cluster settings are not in force on this gateway: There is no port lan0.",
                "remedy": "It is tried again every few seconds by itself.",
            }
        ],
    )
    page = unescape(client.get(PREFIX + "/").text)
    assert "The cluster settings are not in force on this gateway" in page
    assert "There is no port lan0." in page
    for text in ("joined yet", "when the other gateway has joined", "✓ healthy"):
        assert text not in page
    assert "tried again every few seconds" in page


def test_settings_conflict_is_shown_and_resolved(client: FlaskClient, paired: RealAgent) -> None:
    theirs = paired.settings
    theirs["advanced"]["heartbeat_ms"] = 250
    paired.amend("settings", conflict=make_conflict_of_settings(theirs))
    paired.amend("status", cluster={"conflict": True})
    paired.dictate(resolve_conflict={"revision": 2})
    assert "Compare the settings" in client.get(PREFIX + "/").text
    page = client.get(PREFIX + "/conflict").text
    assert "100 ms" in page
    assert "250 ms" in page
    assert page.count("≠") == 1
    assert client.post(PREFIX + "/conflict", data={"keep": "both"}).status_code == 409
    assert client.post(PREFIX + "/conflict", data={"keep": "theirs"}).status_code == 303
    assert paired.list_arguments("resolve_conflict") == [{"keep": "theirs"}]
    paired.end_dictation()
    assert client.get(PREFIX + "/conflict").status_code == REDIRECT


@pytest.mark.parametrize("mine", [True, False])
def test_settings_conflict_columns_match_their_gateways(client: FlaskClient, paired: RealAgent, mine: bool) -> None:
    """A passive gateway applies the peer's settings, and keeps its own as the conflicting version."""
    beside = paired.settings
    beside["advanced"]["heartbeat_ms"] = 250
    paired.amend("settings", revision=1, conflict=make_conflict_of_settings(beside, mine))
    page = client.get(PREFIX + "/conflict").text
    assert f"This gateway: revision {2 if mine else 1}" in page
    assert (page.index("250 ms") < page.index("100 ms")) == mine


@pytest.mark.slow
def test_element_ids_are_unique_on_a_page(make_app: Any, paired: RealAgent) -> None:
    client = make_app().test_client()
    for path in ("/", "/failover", "/maintenance", "/leave", "/events"):
        page = client.get(PREFIX + path).text
        ids = re.findall(r'\sid="([^"]*)"', page)
        assert sorted(ids) == sorted(set(ids)), path
        assert "csrf_token" in page or path == "/events"


def test_the_other_column_offers_the_other_gateways_interfaces(client: FlaskClient, paired: RealAgent) -> None:
    paired.amend("peer_ports", ports=[port("enp3s0", "192.168.254.2/30")])
    menu = client.get(PREFIX + "/?tab=settings").text.partition('name="sync-other-port"')[2].partition("</select>")[0]
    assert re.findall(r">([^<]+)</option>", menu)[1:] == ["enp3s0 · 192.168.254.2/30", "sync0 (not found)"]


def test_check_finds_an_interface_that_the_other_gateway_lacks(client: FlaskClient, paired: RealAgent) -> None:
    assert "gateway-b has no interface eth9" in save(client, action="check", sync__other__port="eth9").text


def test_check_says_if_it_could_not_ask_the_other_gateway(client: FlaskClient, peer_off: RealAgent) -> None:
    assert "interfaces were not checked" in save(client, action="check").text
