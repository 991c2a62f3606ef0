"""The page *IP aliases and networks*, with valid, invalid and forged input."""

import re
from typing import Any

import pytest
from flask import Flask
from flask.testing import FlaskClient

from flask_hsmx_cluster.errors import ChecksFailed, Finding, RequestRefused

from .conftest import PREFIX, REDIRECT, fetch_revision
from .networks import PAGE, add, age_advertisements
from .pages import find_texts
from .real_agent import RealAgent
from .replies import SAVED


def build_aliases(count: int) -> list[dict[str, str]]:
    return [
        {"address": f"10.50.{at // 250}.{at % 250 + 1}/32", "port": "lan0", "note": f"room <{at}>"}
        for at in range(count)
    ]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("kind", "typed", "key", "row"),
    [
        (
            "network",
            {"address": "10.20.0.1/16", "port": "lan0", "name": "guests"},
            "networks",
            {"address": "10.20.0.1/16", "port": "lan0", "name": "guests"},
        ),
        (
            "alias",
            {"address": " 10.0.0.7 ", "port": "lan0", "note": "printers"},
            "aliases",
            {"address": "10.0.0.7/32", "port": "lan0", "note": "printers"},
        ),
        (
            "list",
            {"lines": "10.0.0.7 printers\r\n# no\r\n", "port": "lan0"},
            "aliases",
            {"address": "10.0.0.7/32", "port": "lan0", "note": "printers"},
        ),
        (
            "route",
            {"destination": "10.77.0.0/16", "via": "10.0.0.9"},
            "routes",
            {"destination": "10.77.0.0/16", "via": "10.0.0.9", "port": None},
        ),
    ],
)
def test_network_entry_is_added_and_listed(
    client: FlaskClient, editable: RealAgent, kind: str, typed: dict[str, str], key: str, row: dict[str, Any]
) -> None:
    answer = add(client, kind, **typed)
    assert answer.status_code == 303
    assert answer.location == PAGE
    assert editable.settings[key] == [row]
    page = client.get(PAGE).text
    assert "in force on both gateways" in page
    assert str(row.get("address", row.get("destination"))) in page


def test_a_short_list_comes_before_the_forms_and_has_no_filter(client: FlaskClient, paired: RealAgent) -> None:
    paired.amend("settings", settings={"aliases": build_aliases(3)})
    page = client.get(PAGE).text
    assert page.index("10.50.0.3/32") < page.index("Add a network")
    assert 'name="filter"' not in page
    assert "Show all" in client.get(f"{PAGE}?filter=room").text
    refused = client.post(f"{PAGE}/add/alias", data={"address": "wrong"}).text
    assert refused.index("Your input is kept") < refused.index("10.50.0.3/32")


@pytest.mark.slow
def test_long_alias_list_is_paginated_and_searchable(client: FlaskClient, paired: RealAgent) -> None:
    paired.amend("settings", settings={"aliases": build_aliases(1000)})
    page = client.get(PAGE).text
    assert "1,000 IP aliases" in page
    assert "Page 1 of 10" in page
    assert 'name="filter"' in page
    assert page.count('name="names"') == 100
    assert "room &lt;99&gt;" in page
    assert "room <99>" not in page
    assert "Page 10 of 10" in client.get(f"{PAGE}?page=99999").text
    for wrong in ("-1", "x", "", "9" * 40):
        assert client.get(PAGE, query_string={"page": wrong}).status_code == 200
    filtered_page = client.get(f"{PAGE}?filter=ROOM+<77>").text
    assert filtered_page.count('name="names"') == 1
    assert "10.50.0.78/32" in filtered_page
    assert "No entry matches" in client.get(PAGE, query_string={"filter": '"><script>' + "x" * 5000}).text


@pytest.mark.parametrize(
    ("kind", "typed", "field"),
    [
        ("alias", {"address": "10.0.0.7"}, "alias-address"),
        ("list", {"lines": "10.0.0.6\n10.0.0.7"}, "list-lines"),
        ("network", {"address": "10.20.0.1/16"}, "network-address"),
    ],
)
def test_address_conflict_is_shown_beside_its_row(
    client: FlaskClient, paired: RealAgent, kind: str, typed: dict[str, str], field: str
) -> None:
    where = "networks.0.address" if kind == "network" else f"aliases.{kind == 'list':d}.address"
    paired.dictate(
        propose=ChecksFailed(
            [Finding("address_in_use", "Another machine (02:66) answers for it.", "Choose another.", where)]
        )
    )
    answer = add(client, kind, port="lan0", **typed)
    assert answer.status_code == 422
    assert answer.text.count("Another machine (02:66) answers for it.") == 1
    beside = answer.text[answer.text.index(f'name="{field}"') :]
    assert "Another machine" in beside[: beside.index('class="hsmx-field"')]


@pytest.mark.slow
def test_network_page_reports_conflict_check_duration_and_unchecked_addresses(
    client: FlaskClient, paired: RealAgent
) -> None:
    paired.dictate(propose=SAVED | {"unprobed": 250})
    assert "takes ten seconds" in client.get(PAGE).text
    add(client, "alias", address="10.0.0.7", port="lan0")
    assert "250 of the new addresses were not probed" in client.get(PAGE).text


@pytest.mark.slow
def test_a_long_alias_list_can_be_pasted(client: FlaskClient, paired: RealAgent) -> None:
    paired.dictate(propose=SAVED)
    lines = "\n".join(f"10.50.{at // 250}.{at % 250 + 1} room {at}" for at in range(1000))
    assert add(client, "list", lines=lines, port="lan0").status_code == 303
    assert len(paired.list_arguments("propose")[0]["settings"]["aliases"]) == 1000


@pytest.mark.slow
@pytest.mark.parametrize(
    ("kind", "typed", "message"),
    [
        ("network", {"address": "10.20.0.1", "port": "lan0"}, "Add the prefix length"),
        ("network", {"address": "10.20.0.1/16"}, "Choose an interface"),
        ("network", {"address": "10.20.0.1/16", "port": "../lan0"}, "is not a valid interface name"),
        ("network", {}, "This is not an IP address"),
        ("alias", {"address": "10.0.0.1", "port": "lan0"}, "own address"),
        ("alias", {"address": "10.0.0.7", "port": "lan0", "note": "x" * 65}, "at most 64 characters"),
        ("alias", {"address": "<script>", "port": "lan0"}, "This is not an IP address"),
        ("list", {"lines": "10.0.0.7\njunk\n10.0.0.300", "port": "lan0"}, "Line 2, junk"),
        ("list", {"lines": "", "port": "lan0"}, "There is no address"),
        ("list", {"lines": "10.0.0.7\n" * 40000, "port": "lan0"}, "too long"),
        ("list", {"lines": "10.0.0.7\n10.0.0.7", "port": "lan0"}, "entered twice"),
        ("route", {"destination": "10.77.0.0/16", "via": "10.99.0.1"}, "not in a shared network"),
        ("route", {"destination": "anywhere", "via": "10.0.0.9"}, "with its prefix length"),
    ],
)
def test_invalid_input_is_refused_and_kept_in_the_form(
    client: FlaskClient, paired: RealAgent, kind: str, typed: dict[str, str], message: str
) -> None:
    answer = add(client, kind, **typed)
    assert answer.status_code == 422
    assert message in answer.text
    assert "<script>" not in answer.text.replace("<script src", "")
    assert "propose" not in [verb for verb, _arguments in paired.calls]
    for value in typed.values():
        if len(value) < 60 and "\n" not in value and "<" not in value:
            assert value in answer.text, "what was typed is still there"


@pytest.mark.slow
def test_warning_is_shown_and_does_not_block_saving(client: FlaskClient, editable: RealAgent) -> None:
    assert add(client, "alias", address="10.66.0.1", port="sync0").status_code == 303
    assert "has no guests" in client.get(PAGE).text


@pytest.mark.slow
def test_form_based_on_an_outdated_settings_revision_is_refused(client: FlaskClient, editable: RealAgent) -> None:
    outdated = editable.revision
    editable.save(aliases=build_aliases(1))
    answer = add(client, "alias", address="10.0.0.7", port="lan0", revision=outdated)
    assert answer.status_code == 409
    assert "changed in the meantime" in answer.text
    assert "10.0.0.7" in answer.text
    assert add(client, "alias", address="10.0.0.7", port="lan0", revision=outdated + 1).status_code == 303


def test_network_page_shows_the_agents_refusal(client: FlaskClient, paired: RealAgent) -> None:
    paired.dictate(propose=RequestRefused("gateway-b has a version that knows no networks yet.", "Update it."))
    answer = add(client, "alias", address="10.0.0.7", port="lan0")
    assert answer.status_code == 409
    assert "knows no networks yet" in answer.text


@pytest.mark.slow
def test_selected_network_entries_are_removed(client: FlaskClient, editable: RealAgent) -> None:
    editable.save(aliases=build_aliases(3))
    names = ["10.50.0.1", "10.50.0.3"]
    answer = client.post(f"{PAGE}/remove", data={"base_revision": editable.revision, "names": names})
    assert answer.status_code == 303
    assert [alias["address"] for alias in editable.settings["aliases"]] == ["10.50.0.2/32"]


@pytest.mark.slow
def test_invalid_request_to_remove_network_entries_removes_nothing(client: FlaskClient, editable: RealAgent) -> None:
    editable.save(aliases=build_aliases(3))
    revision = editable.revision
    for data in (
        {"base_revision": revision},
        {"base_revision": revision, "names": ["10.99.0.1"]},
        {"base_revision": revision + 6, "names": ["10.50.0.1"]},
        {"names": ["10.50.0.1"]},
        {"base_revision": revision, "names": ["../../etc", "<script>"]},
    ):
        answer = client.post(f"{PAGE}/remove", data=data)
        assert answer.status_code == 409, data
        assert "<script>" not in answer.text.replace("<script src", "")
        assert len(editable.settings["aliases"]) == 3


@pytest.mark.slow
def test_saving_the_settings_page_preserves_the_networks(client: FlaskClient, editable: RealAgent) -> None:
    editable.save(aliases=build_aliases(3))
    page = client.get(f"{PREFIX}/?tab=settings")
    assert "IP aliases and networks" in page.text
    data = {
        "base_revision": editable.revision,
        "enabled": "y",
        "vip0-address": "10.0.0.100/24",
        "vip0-port": "lan0",
        "sync-mine-port": "sync0",
        "sync-mine-address": "192.168.254.1/30",
        "sync-other-port": "sync0",
        "sync-other-address": "192.168.254.2/30",
        "heartbeat_ms": "200",
        "ping_pongs": "5",
        "lease_s": "2",
        "boot_hold_s": "3",
        "announce_refresh_s": "100",
        "stale_wait_s": "60",
        "action": "save",
    }
    answer = client.post(f"{PREFIX}/", data=data)
    assert answer.status_code == 303, answer.text
    assert editable.settings["advanced"]["heartbeat_ms"] == 200
    assert len(editable.settings["aliases"]) == 3


@pytest.mark.slow
def test_viewer_sees_no_buttons_on_the_network_page(make_app: Any, editable: RealAgent) -> None:
    app: Flask = make_app(WTF_CSRF_ENABLED=False, permission=lambda action: action == "view")
    client = app.test_client()
    editable.save(aliases=build_aliases(1))
    page = client.get(PAGE).text
    assert "10.50.0.1/32" in page
    assert 'name="names"' not in page
    assert "Add a network" not in page
    assert add(client, "alias", address="10.0.0.7", port="lan0").status_code == 403
    assert client.post(f"{PAGE}/remove", data={"names": ["10.50.0.1"]}).status_code == 403
    assert f"{PAGE}/alias/" not in page
    assert client.get(f"{PAGE}/alias/10.50.0.1").status_code == 403
    assert change(client, "alias", "10.50.0.1", address="10.50.0.9", port="lan0").status_code == 403


def test_cross_site_request_adds_no_network_entry(make_app: Any, paired: RealAgent) -> None:
    client = make_app(WTF_CSRF_ENABLED=True).test_client()
    answer = add(client, "alias", address="10.0.0.7", port="lan0")
    assert answer.status_code == 422
    assert "aliases" not in paired.settings
    assert client.post(f"{PAGE}/remove", data={"base_revision": "1", "names": ["x"]}).status_code == 409


def test_network_form_changes_nothing_outside_a_cluster(client: FlaskClient, standalone: RealAgent) -> None:
    assert client.get(PAGE).status_code == REDIRECT
    assert add(client, "alias", address="10.0.0.7", port="lan0").status_code == REDIRECT


def test_network_form_changes_nothing_for_an_unknown_entry_kind(client: FlaskClient, paired: RealAgent) -> None:
    assert add(client, "voucher", address="10.0.0.7").status_code == REDIRECT


def change(client: FlaskClient, kind: str, entry: str, revision: int | None = None, **typed: str) -> Any:
    data = {
        f"{kind}-base_revision": str(revision or fetch_revision(client)),
        **{f"{kind}-{field}": value for field, value in typed.items()},
    }
    return client.post(f"{PAGE}/{kind}/{entry}", data=data)


@pytest.mark.slow
def test_an_edited_alias_keeps_its_position(client: FlaskClient, editable: RealAgent) -> None:
    editable.save(aliases=build_aliases(3))
    outdated = editable.revision
    page = client.get(PAGE).text
    assert f'href="{PAGE}/alias/10.50.0.2"' in page
    assert "0 networks, 3 IP aliases, 0 routes" in page
    form = client.get(f"{PAGE}/alias/10.50.0.2").text
    assert 'value="10.50.0.2/32"' in form
    assert 'value="room &lt;1&gt;"' in form
    assert '<option selected value="lan0">' in form
    answer = change(client, "alias", "10.50.0.2", address="10.50.0.9", port="lan0", note="office")
    assert answer.status_code == 303
    assert answer.location == PAGE
    assert [(alias["address"], alias["note"]) for alias in editable.settings["aliases"]] == [
        ("10.50.0.1/32", "room <0>"),
        ("10.50.0.9/32", "office"),
        ("10.50.0.3/32", "room <2>"),
    ]
    assert change(client, "alias", "10.50.0.9", outdated, address="10.50.0.8", port="lan0").status_code == 409
    assert change(client, "alias", "10.50.0.2", address="10.50.0.8", port="lan0").status_code == 409, "it is gone"
    assert client.get(f"{PAGE}/alias/10.50.0.2").status_code == 409
    assert client.get(f"{PAGE}/network/10.50.0.9").status_code == 409, "it is none"
    assert client.get(f"{PAGE}/route/10.50.0.9").status_code == 404
    wrong = change(client, "alias", "10.50.0.9", address="10.50.0.1", port="lan0", note="twice")
    assert wrong.status_code == 422
    assert "is entered twice" in wrong.text
    assert 'value="twice"' in wrong.text
    editable.save(aliases=editable.settings["aliases"][:1])
    assert "1 IP alias," in client.get(PAGE).text
    assert "1 entry" in client.get(PAGE).text


@pytest.mark.slow
def test_router_advertisements_are_switched_on_and_off_and_shown(client: FlaskClient, editable: RealAgent) -> None:
    age_advertisements(editable)
    advertised = {"advertise": "slaac", "dns": "2001:db8:20::1"}
    typed = {"address": "2001:db8:20::1/64", "port": "lan0", "name": "guests"}
    assert add(client, "network", **typed, **advertised).status_code == 303
    assert editable.settings["networks"] == [{**typed, **advertised}]
    page = client.get(PAGE).text
    assert "guests make their own addresses; sent for 2 h, the last one 1 min 4 s ago" in page
    assert "DNS server: 2001:db8:20::1" in page
    editable.end_dictation()
    editable.fail_over()
    assert "sent by the active gateway" in client.get(PAGE).text
    form = client.get(f"{PAGE}/network/2001:db8:20::1").text
    assert '<option selected value="slaac">' in form
    assert form.count('value="2001:db8:20::1"') == 1
    assert 'value="2001:db8:20::1/64"' in form
    assert 'value="guests"' in form
    assert change(client, "network", "2001:db8:20::1", **typed, advertise="dhcp").status_code == 303
    assert editable.settings["networks"] == [{**typed, "advertise": "dhcp"}]
    assert change(client, "network", "2001:db8:20::1", **typed, advertise="").status_code == 303
    assert editable.settings["networks"] == [typed]
    assert "Router advertisements:" not in client.get(PAGE).text


@pytest.mark.slow
@pytest.mark.parametrize(
    ("address", "typed", "message"),
    [
        ("2001:db8:20::1/64", {"advertise": "slaac", "dns": "fe80::1"}, "link-local"),
        ("2001:db8:20::1/64", {"advertise": "slaac", "dns": "10.0.0.1"}, "is not an IPv6 address"),
        ("2001:db8:20::1/64", {"advertise": "slaac", "dns": "<b>"}, "not an IP address"),
        ("2001:db8:20::1/64", {"dns": "2001:db8:20::1"}, "is not advertised to guests"),
        ("2001:db8:20::1/64", {"advertise": "<b>"}, "Choose one of the listed"),
        ("2001:db8:30::1/60", {"advertise": "slaac"}, "is not a /64"),
        ("10.20.0.1/16", {"advertise": "slaac"}, "is an IPv4 network"),
    ],
)
def test_invalid_router_advertisements_are_refused(
    client: FlaskClient, paired: RealAgent, address: str, typed: dict[str, str], message: str
) -> None:
    networks = [
        {"address": address, "port": "lan0", "name": ""}
        for address in ("10.20.0.1/16", "2001:db8:20::1/64", "2001:db8:30::1/60")
    ]
    paired.amend("settings", settings={"networks": networks})
    answer = change(client, "network", address.partition("/")[0], address=address, port="lan0", **typed)
    assert answer.status_code == 422
    assert message in answer.text
    assert "<b>" not in answer.text
    assert not paired.list_arguments("propose")


@pytest.mark.slow
@pytest.mark.parametrize(
    ("kind", "typed", "field"),
    [
        ("route", {"destination": "10.77.0.0/16", "via": "10.20.0.999"}, "via"),
        ("route", {"destination": "10.77.0.0/16"}, "via"),
        ("route", {"destination": "10.77.0.0", "via": "10.0.0.9"}, "destination"),
        ("route", {"destination": "10.77.0.0/16", "via": "10.0.0.9@wan0", "port": "lan0"}, "port"),
        ("network", {"address": "2001:db8:20::1/64", "port": "lan0", "dns": "dns.hotel"}, "dns"),
        ("network", {"address": "10.20.0.1/16"}, "port"),
        ("network", {"address": "10.20.0.1/16", "port": "lan0", "name": "x" * 99}, "name"),
        ("alias", {"address": "10.0.0.7"}, "port"),
        ("alias", {"address": "10.0.0.7", "port": "lan0", "note": "x" * 99}, "note"),
    ],
)
def test_an_error_stands_at_its_own_field(
    client: FlaskClient, paired: RealAgent, kind: str, typed: dict[str, str], field: str
) -> None:
    assert re.findall(r'id="([\w-]+)-messages"', add(client, kind, **typed).text) == [f"{kind}-{field}"]


@pytest.mark.slow
def test_removing_a_network_names_the_route_that_needs_it(client: FlaskClient, editable: RealAgent) -> None:
    editable.save(
        networks=[{"address": "10.20.0.1/16", "port": "lan0", "name": ""}],
        routes=[{"destination": "10.77.0.0/16", "via": "10.20.0.9", "port": None}],
    )
    page = client.post(f"{PAGE}/remove", data={"base_revision": fetch_revision(client), "names": "10.20.0.1"}).text
    assert "of the route to 10.77.0.0/16" in page
    assert f'href="{PAGE}">Back to the list' in page


@pytest.mark.slow
def test_the_banner_names_only_the_last_of_two_unconfirmed_changes(client: FlaskClient, editable: RealAgent) -> None:
    for address in ("10.0.0.7", "10.0.0.8"):
        typed = {"alias-base_revision": fetch_revision(client), "alias-address": address, "alias-port": "lan0"}
        client.post(f"{PAGE}/add/alias", data={**typed, "action": "try"})
    (banner,) = find_texts(r"data-undone>(.*?)</p>", client.get(PAGE).text)
    assert (
        banner == "Only the last save is undone. Earlier ones stay. It has changed: IP aliases; IP alias 10.0.0.8/32."
    )
