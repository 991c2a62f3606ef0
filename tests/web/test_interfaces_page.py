"""The section *Network interface*, with a column for each gateway: page, REST and command line."""

import json
import re
from collections.abc import Iterator
from html import unescape
from ipaddress import ip_address
from typing import Any

import pytest
from flask import Flask

from flask_hsmx_cluster import Finding, PeerUnavailable
from flask_hsmx_cluster.errors import ChecksFailed
from flask_hsmx_cluster.testing import SimulatedPair

from .calls import run
from .conftest import PREFIX, Lend, fetch_revision
from .examples import GOOD
from .pages import find_field_messages, value
from .real_agent import OWN_ID, PEER_ID, Json, RealAgent, form_pair
from .replies import SAVED, dictate_saving, port

MINE = "203.0.113.2/29\n2001:db8:9::2/64"
OTHER = "203.0.113.3/29\n2001:db8:9::3/64"
WAN = {"port": "wan0", "addresses": {OWN_ID: MINE.split(), PEER_ID: OTHER.split()}, "apart": False}


def add_ports(agent: RealAgent, verb: str, *ports: Json) -> None:
    """Let the gateway, or with ``peer_ports`` the other one, report more interfaces."""
    agent.amend(verb, ports=lambda reply: [*reply["ports"], *ports])


def form_pair_with_wan(pair: SimulatedPair) -> None:
    with pair.act():
        for host, (gateway, addresses) in enumerate(((pair.a, MINE), (pair.b, OTHER)), 1):
            stack = gateway.machine.stack
            wan = stack.find_interface("wan0")
            stack.remove_address(wan, ip_address(f"203.0.113.{host}").packed)
            for address in addresses.split():
                stack.configure(wan, address)
    form_pair(pair)


@pytest.fixture
def editable(lend: Lend) -> Iterator[RealAgent]:
    """The gateways have ``MINE`` and ``OTHER`` on wan0. A test that saves other addresses must not use this pair."""
    with lend(form_pair_with_wan, undoes=True) as agent:
        yield agent


def build_wan_entry(agent: RealAgent) -> dict[str, Any]:
    return {"port": "wan0", "addresses": {OWN_ID: MINE.split(), PEER_ID: OTHER.split()}, "apart": False}


def form_input(**changes: str) -> dict[str, str]:
    """Return the form data with lan0 unchanged, and wan0 as given."""
    rows = {
        "interfaces-0-port": "lan0",
        "interfaces-0-mine": "10.0.0.1/24",
        "interfaces-0-other": "",
        "interfaces-1-port": "wan0",
        "interfaces-1-mine": MINE,
        "interfaces-1-other": "",
    }
    return {**GOOD, **rows, **{name.replace("__", "-"): text for name, text in changes.items()}}


def save(client: Any, **changes: str) -> Any:
    return client.post(PREFIX + "/", data=form_input(**{"base_revision": str(fetch_revision(client)), **changes}))


def get_interface_entries(agent: RealAgent) -> Any:
    assert agent.settings is not None
    return agent.settings.get("interfaces", [])


def find_fetch_messages(page: str) -> list[str]:
    """Return the page's messages about fetching addresses or reading them back."""
    section = page[page.index('id="hsmx-interfaces"') :]
    section = section[: section.index("</section>")]
    paragraphs = re.findall(r'<p class="hsmx-note[^>]*>.*?</p>|<li class="hsmx-[a-z]+">.*?</li>', section, re.S)
    return [" ".join(unescape(re.sub(r"<[^>]+>", " ", note)).split()) for note in paragraphs]


# ---- looking ----


@pytest.mark.slow
def test_interface_section_has_a_column_per_gateway_and_omits_link_ports(client: Any, editable: RealAgent) -> None:
    add_ports(editable, "ports", {**port("dsl0", "192.0.2.9/24"), "leased": ["192.0.2.9/24"]})
    page = client.get(PREFIX + "/").text
    assert [value(page, f"interfaces-{at}-port") for at in (0, 1)] == ["lan0", "wan0"]
    assert "interfaces-2-port" not in page, "neither cables nor ports without an address"
    assert value(page, "interfaces-1-mine") == MINE
    assert value(page, "interfaces-1-other") == ""
    assert "Sync and backup links (sync0 and back0)" in page
    assert "dsl0: the address comes from DHCP" in page
    assert ("peer_ports", {}) not in editable.calls, "the other gateway is asked on demand only"


def test_interface_section_is_hidden_without_a_peer_and_keeps_its_entries(client: Any, alone: RealAgent) -> None:
    alone.amend("settings", settings={"interfaces": [{**WAN, "addresses": {OWN_ID: MINE.split()}}]})
    alone.dictate(propose=SAVED)
    assert "hsmx-interfaces" not in client.get(PREFIX + "/").text
    assert client.post(PREFIX + "/", data={**GOOD, "heartbeat_ms": "200"}).status_code == 303
    assert alone.list_arguments("propose")[0]["settings"]["interfaces"][0]["port"] == "wan0"


# ---- saving ----


@pytest.mark.slow
def test_addresses_are_saved_for_both_gateways_and_read_back(client: Any, editable: RealAgent) -> None:
    answer = save(client, interfaces__1__other=OTHER)
    assert answer.status_code == 303
    assert answer.location == PREFIX + "/?read_back=1#hsmx-interfaces"
    assert get_interface_entries(editable) == [build_wan_entry(editable)], (
        "lan0, as it was shown, stays the gateways' own business"
    )
    page = client.get(answer.location).text
    assert find_fetch_messages(page) == [
        "✓ wan0: gateway-a has 203.0.113.2/29, 2001:db8:9::2/64.",
        "✓ wan0: gateway-b has 203.0.113.3/29, 2001:db8:9::3/64.",
    ]
    assert value(page, "interfaces-1-other") == OTHER
    answer = save(client, interfaces__1__other=OTHER, heartbeat_ms="200")
    assert answer.location == PREFIX + "/?tab=settings"


def test_interfaces_page_shows_the_peers_actual_addresses_after_saving(client: Any, editable: RealAgent) -> None:
    editable.amend("peer_ports", ports=[port("lan0", "10.0.0.2/24"), port("wan0", "203.0.113.6/29")])
    dictate_saving(editable)
    page = client.get(save(client, interfaces__1__other="203.0.113.3/29").location).text
    assert find_fetch_messages(page)[1] == (
        "✕ wan0: gateway-b has 203.0.113.6/29; 203.0.113.3/29 is missing; 203.0.113.6/29 is not in these settings."
    )
    editable.dictate(peer_ports=PeerUnavailable("gateway-b does not answer.", "Check the cable."))
    page = client.get(PREFIX + "/?read_back=1").text
    assert find_fetch_messages(page)[0] == "! gateway-b does not answer. Check the cable."
    assert find_fetch_messages(page)[2] == "✕ wan0: gateway-b did not answer."


def test_showing_the_gateways_actual_addresses_keeps_the_form_input(client: Any, editable: RealAgent) -> None:
    answer = save(client, action="read_back", interfaces__1__other="half typed")
    assert value(answer.text, "interfaces-1-other") == "half typed"
    assert get_interface_entries(editable) == []


@pytest.mark.slow
def test_emptying_an_address_field_stops_the_cluster_from_managing_that_port(client: Any, editable: RealAgent) -> None:
    save(client, interfaces__1__other=OTHER)
    assert save(client, interfaces__1__other="").status_code == 303
    assert get_interface_entries(editable) == [{**build_wan_entry(editable), "addresses": {OWN_ID: MINE.split()}}]
    save(client, interfaces__1__mine="", interfaces__1__other="")
    assert get_interface_entries(editable) == []


def test_interfaces_page_on_the_peer_shows_the_gateway_columns_in_swapped_order(
    client: Any, editable: RealAgent
) -> None:
    answer = save(client, node=PEER_ID, interfaces__1__mine=OTHER, interfaces__1__other=MINE)
    assert answer.status_code == 409
    assert "gateway-a answers at this address now" in answer.text
    assert value(answer.text, "interfaces-1-mine") == MINE
    assert value(answer.text, "interfaces-1-other") == OTHER


@pytest.mark.slow
@pytest.mark.parametrize(
    ("changes", "field", "message"),
    [
        ({"interfaces__1__other": "203.0.113.2/29"}, "interfaces-1-other", "203.0.113.2 is in use: gateway-a has it"),
        ({"interfaces__1__other": "10.0.0.100/24"}, "interfaces-1-other", "is a virtual IP"),
        ({"interfaces__1__other": "203.0.113.9/29"}, "interfaces-1-other", "in different subnets"),
        ({"interfaces__1__other": "203.0.113.7/29"}, "interfaces-1-other", "the broadcast address"),
        ({"interfaces__1__other": "203.0.113.0/29"}, "interfaces-1-other", "the address of its network"),
        ({"interfaces__1__other": "224.0.0.9/24"}, "interfaces-1-other", "a multicast address"),
        ({"interfaces__1__other": "127.0.0.9/8"}, "interfaces-1-other", "a loopback address"),
        ({"interfaces__1__other": "203.0.113.3"}, "interfaces-1-other", "Add the prefix length"),
        (
            {"interfaces__1__other": "203.0.113.3/29\nnonsense"},
            "interfaces-1-other",
            "nonsense: This is not an IP address",
        ),
        ({"interfaces__1__other": "1.2.3.4/8 " * 9}, "interfaces-1-other", "At most 8 addresses"),
        (
            {"interfaces__1__mine": "10.0.0.9/16", "interfaces__1__apart": "y"},
            "interfaces-1-mine",
            "the wrong interface",
        ),
    ],
)
def test_errors_are_shown_beside_their_fields_and_input_is_kept(
    client: Any, editable: RealAgent, changes: dict[str, str], field: str, message: str
) -> None:
    answer = save(client, vip1__address="10.0.0.55/24", vip1__port="lan0", **changes)
    assert answer.status_code == 422, find_field_messages(answer.text, field)
    assert message in find_field_messages(answer.text, field), find_field_messages(answer.text, field)
    for name, text in form_input(**changes).items():
        if name.startswith("interfaces") and not name.endswith("apart"):
            assert value(answer.text, name).split() == text.split()
    assert value(answer.text, "vip1-address") == "10.0.0.55/24"
    assert get_interface_entries(editable) == []


def test_different_subnets_are_accepted_if_the_checkbox_is_ticked(client: Any, editable: RealAgent) -> None:
    editable.dictate(propose=SAVED)
    assert save(client, interfaces__1__other="198.51.100.3/29", interfaces__1__apart="y").status_code == 303
    assert editable.list_arguments("propose")[0]["settings"]["interfaces"][0]["apart"] is True


def test_agent_findings_are_shown_beside_their_fields(client: Any, editable: RealAgent) -> None:
    finding = Finding("port_missing", "gateway-b has no interface wan0.", "", f"interfaces.wan0.{PEER_ID}")
    editable.dictate(propose=ChecksFailed([finding]))
    answer = save(client, interfaces__1__other=OTHER)
    assert "no interface wan0" in find_field_messages(answer.text, "interfaces-1-other")


@pytest.mark.slow
@pytest.mark.parametrize("name", ["<script>alert(1)</script>", "../../etc/passwd", "wan0\x1b[2J", "x" * 5000, ""])
def test_a_forged_form_row_changes_nothing(client: Any, editable: RealAgent, name: str) -> None:
    answer = save(client, interfaces__1__port=name, interfaces__1__other="203.0.113.3/29")
    assert answer.status_code == 422
    assert "<script>alert" not in answer.text
    assert get_interface_entries(editable) == []


def test_thousands_of_forged_form_rows_are_truncated(client: Any, editable: RealAgent) -> None:
    many = {f"interfaces-{at}-port": f"port{at}" for at in range(900)}
    answer = client.post(PREFIX + "/", data={**GOOD, **many, "action": "read_back"})
    assert answer.status_code == 200
    assert answer.text.count('<fieldset class="hsmx-link">') == 64


@pytest.mark.parametrize("at", ["²", "٣", "9" * 5000, "-1", ""])
def test_malformed_field_names_are_ignored(client: Any, editable: RealAgent, at: str) -> None:
    editable.dictate(propose=SAVED)
    answer = client.post(
        PREFIX + "/",
        data={
            **form_input(base_revision=str(editable.revision), interfaces__1__other=OTHER),
            f"interfaces-{at}-port": "x",
        },
    )
    assert answer.status_code == 303
    assert editable.list_arguments("propose")[0]["settings"]["interfaces"] == [WAN]


def test_interfaces_page_limits_the_number_of_port_rows(client: Any, editable: RealAgent) -> None:
    add_ports(editable, "ports", *(port(f"lan0.{at}", f"10.99.{at}.1/24") for at in range(1, 100)))
    last = {"port": "lan0.99", "addresses": {OWN_ID: ["10.99.99.1/24"]}, "apart": False}
    editable.amend("settings", settings={"interfaces": [last]})
    editable.dictate(propose=SAVED)
    page = client.get(PREFIX + "/").text
    assert value(page, "interfaces-0-port") == "lan0.99"
    assert "37 more interfaces are not shown here" in page
    assert page.count('<fieldset class="hsmx-link">') == 64
    changed = {"interfaces-0-port": "wan0", "interfaces-0-mine": MINE, "interfaces-0-other": OTHER}
    assert client.post(PREFIX + "/", data={**GOOD, **changed, "base_revision": editable.revision}).status_code == 303
    assert editable.list_arguments("propose")[0]["settings"]["interfaces"] == [last, WAN], (
        "what is not shown is not lost"
    )


# ---- the icon ----


def test_fetch_button_fills_peer_addresses_of_same_named_ports_and_reports_other_ports(
    client: Any, editable: RealAgent
) -> None:
    add_ports(editable, "peer_ports", port("eth7", "192.0.2.9/24"))
    add_ports(editable, "ports", port("dmz0", "192.0.2.1/29"))
    answer = save(
        client,
        action="fetch_interfaces",
        vip0__address="half typed",
        interfaces__2__port="dmz0",
        interfaces__2__mine="192.0.2.1/29",
    )
    assert answer.status_code == 200
    assert get_interface_entries(editable) == []
    assert value(answer.text, "interfaces-0-other") == "10.0.0.2/24"
    assert value(answer.text, "interfaces-1-other") == OTHER
    assert value(answer.text, "interfaces-2-other") == ""
    assert value(answer.text, "vip0-address") == "half typed"
    assert find_fetch_messages(answer.text) == [
        "✓ Filled in: lan0, wan0. Nothing is saved yet.",
        "! dmz0 is only on this gateway.",
        "! eth7 is only on the other gateway, or has no address here.",
    ]


def test_fetch_button_does_not_overwrite_input(client: Any, editable: RealAgent) -> None:
    answer = save(
        client, action="fetch_interfaces", interfaces__0__other="10.0.0.2/24", interfaces__1__other="203.0.113.4/29"
    )
    assert value(answer.text, "interfaces-1-other") == "203.0.113.4/29"
    assert find_fetch_messages(answer.text)[:2] == [
        "✓ lan0: the other gateway has these addresses.",
        "! wan0: your input was kept. The other gateway has 203.0.113.3/29, 2001:db8:9::3/64.",
    ]


def test_fetch_button_reports_an_absent_peer(client: Any, editable: RealAgent) -> None:
    editable.dictate(peer_ports=PeerUnavailable("gateway-b does not answer.", "Check the cable."))
    answer = save(client, action="fetch_interfaces", interfaces__1__other="half typed")
    assert find_fetch_messages(answer.text) == ["! gateway-b does not answer. Check the cable."]
    assert value(answer.text, "interfaces-1-other") == "half typed"


@pytest.mark.slow
def test_fetch_button_is_safe_with_hostile_port_names(client: Any, editable: RealAgent) -> None:
    names = ["<script>alert(1)</script>", "wan0\x1b[2J\x00", "\u202e0naw", "y" * 100_000, "é", "{{ 7*7 }}"]
    editable.amend("peer_ports", ports=[port(name, "203.0.113.3/29") for name in names])
    answer = save(client, action="fetch_interfaces")
    assert value(answer.text, "interfaces-1-other") == ""
    assert "<script>alert" not in answer.text
    assert "\x1b" not in answer.text
    assert "\u202e" not in answer.text
    assert "y" * 64 not in answer.text
    assert "49" not in " ".join(find_fetch_messages(answer.text))
    assert len(find_fetch_messages(answer.text)) == 8
    editable.amend("peer_ports", ports=[port(f"port{at}", "203.0.113.3/29") for at in range(1000)])
    answer = save(client, action="fetch_interfaces")
    assert find_fetch_messages(answer.text)[-1] == "! 982 more interfaces have no match."
    assert len(find_fetch_messages(answer.text)) == 21
    editable.amend("peer_ports", ports=lambda reply: reply["ports"] * 10)
    answer = save(client, action="fetch_interfaces")
    assert len(find_fetch_messages(answer.text)) == 1
    assert value(answer.text, "interfaces-1-other") == ""
    editable.amend("peer_ports", ports=[port("wan0", "203.0.113.3/29"), port("wan0", "203.0.113.4/29")])
    answer = save(client, action="fetch_interfaces")
    assert value(answer.text, "interfaces-1-other") == ""
    assert "several times" in find_fetch_messages(answer.text)[1]


# ---- who may ----


@pytest.mark.slow
def test_viewer_cannot_change_addresses(make_app: Any, editable: RealAgent) -> None:
    client = make_app(WTF_CSRF_ENABLED=False, permission=lambda action: action == "view").test_client()
    page = client.get(PREFIX + "/?read_back=1").text
    assert "203.0.113.2/29" in page
    assert "You can view these settings" in page
    assert save(client, interfaces__1__other=OTHER).status_code == 403
    assert save(client, action="fetch_interfaces").status_code == 403
    assert client.get(PREFIX + "/api/interfaces").status_code == 200


# ---- REST and command line ----


@pytest.mark.slow
def test_rest_api_returns_configured_and_current_addresses_and_those_of_the_peer(
    client: Any, editable: RealAgent
) -> None:
    add_ports(editable, "peer_ports", port("backup1", "172.31.9.2/30"))
    save(client, interfaces__1__other=OTHER)
    report = client.get(PREFIX + "/api/interfaces").json
    assert report["interfaces"][1] == {
        "port": "wan0",
        "mine": MINE.split(),
        "other": OTHER.split(),
        "apart": False,
        "stated": True,
    }
    assert [result["ok"] for result in report["read_back"]] == [True, True]
    assert report["unanswered"] is None
    assert report["fetched"] == {"lan0": ["10.0.0.2/24"], "wan0": OTHER.split()}
    assert report["unmatched"] == ["backup1 is only on the other gateway, or has no address here."]
    editable.dictate(peer_ports=PeerUnavailable("gateway-b does not answer.", "Check the cable."))
    report = client.get(PREFIX + "/api/interfaces").json
    assert report["unanswered"]["message"] == "gateway-b does not answer."
    assert report["fetched"] == {}


def test_interface_rest_route_is_refused_outside_a_cluster(client: Any, standalone: RealAgent) -> None:
    answer = client.get(PREFIX + "/api/interfaces")
    assert answer.status_code == 409
    assert "not in a cluster" in answer.json["error"]["message"]


@pytest.mark.slow
def test_rest_saves_own_addresses_with_the_settings(client: Any, editable: RealAgent) -> None:
    wanted = {**editable.settings, "interfaces": [build_wan_entry(editable)]}
    answer = client.post(
        PREFIX + "/api/settings",
        json={"settings": wanted, "base_revision": editable.revision},
        headers={"X-HSMX-Cluster": "1"},
    )
    assert answer.status_code == 200
    assert get_interface_entries(editable) == [build_wan_entry(editable)]


@pytest.mark.slow
def test_command_line_sets_shows_and_clears_addresses(app: Flask, editable: RealAgent) -> None:
    result = run(app, "network", "set-interface", "wan0", "gateway-b", *OTHER.split())
    assert result.exit_code == 0
    assert get_interface_entries(editable) == [{**build_wan_entry(editable), "addresses": {PEER_ID: OTHER.split()}}]
    report = json.loads(run(app, "network", "interfaces", "--json").stdout)
    assert [row["port"] for row in report["interfaces"]] == ["lan0", "wan0"]
    assert report["read_back"][0]["ok"]
    assert "✓ wan0: gateway-b has 203.0.113.3/29" in run(app, "network", "interfaces").stdout
    assert "Own addresses on wan0, gateway-b" in run(app, "settings").stdout
    assert run(app, "network", "set-interface", "wan0", "gateway-b").exit_code == 0
    assert get_interface_entries(editable) == []


def test_interfaces_page_renders_with_many_vlans(client: Any, editable: RealAgent) -> None:
    add_ports(editable, "ports", *(port(f"lan0.{at}", f"10.{at}.7.1/24") for at in range(1, 99)))
    assert client.get(PREFIX + "/").status_code == 200


@pytest.mark.slow
def test_option_for_different_subnets_persists_until_it_is_cleared(app: Flask, editable: RealAgent) -> None:
    for option, apart in ((["--apart"], True), ([], True), (["--together"], False)):
        assert run(app, "network", "set-interface", "wan0", "gateway-b", *OTHER.split(), *option).exit_code == 0
        assert [entry["apart"] for entry in get_interface_entries(editable)] == [apart]


@pytest.mark.parametrize(
    "arguments",
    [
        ("wan0", "gateway-c", "203.0.113.3/29"),
        ("wan0", "gateway-b", "203.0.113.2/29"),
        ("wan0", "gateway-b", "nonsense"),
        ("sync0", "gateway-b", "192.168.254.9/30"),
        ("<wan>", "gateway-b", "203.0.113.3/29"),
    ],
)
def test_command_line_refuses_invalid_addresses(app: Flask, editable: RealAgent, arguments: tuple[str, ...]) -> None:
    result = run(app, "network", "set-interface", *arguments, "--json")
    assert result.exit_code == 1
    assert "error" in json.loads(result.stdout)
    assert get_interface_entries(editable) == []


@pytest.mark.slow
def test_command_line_fetches_the_peers_addresses(app: Flask, editable: RealAgent) -> None:
    add_ports(editable, "peer_ports", port("backup1", "172.31.9.2/30"))
    report = json.loads(run(app, "network", "fetch-interfaces", "--json").stdout)
    assert report["filled"] == {"lan0": ["10.0.0.2/24"], "wan0": OTHER.split()}
    assert report["revision"] == editable.revision
    assert [entry["port"] for entry in get_interface_entries(editable)] == ["lan0", "wan0"]
    assert get_interface_entries(editable)[1] == WAN
    report = json.loads(run(app, "network", "fetch-interfaces", "--json").stdout)
    assert report["filled"] == {}
    assert len(report["unmatched"]) == 1
    editable.dictate(peer_ports=PeerUnavailable("gateway-b does not answer.", "Check the cable."))
    assert run(app, "network", "fetch-interfaces").exit_code == 1
