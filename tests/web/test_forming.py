"""Forming a cluster from the pages."""

import re
from typing import Any

import pytest

from flask_hsmx_cluster import Finding, PeerUnavailable
from flask_hsmx_cluster.core.settings.model import from_dict
from flask_hsmx_cluster.errors import ChecksFailed

from .conftest import PREFIX, REDIRECT
from .examples import GOOD, JOIN
from .pages import find_field_messages, value
from .real_agent import OWN_ID, RealAgent
from .replies import CODE, make_cluster_settings, make_joined

CODE_PATTERN = re.compile(r"\b(?:[0-9A-Z]{4}-){4}[0-9A-Z]{4}\b")
NEW = {name: text for name, text in GOOD.items() if "-other-" not in name}


def test_an_unclustered_gateway_offers_create_and_join(client: Any, standalone: RealAgent) -> None:
    page = client.get(PREFIX + "/").text
    assert "Create a cluster on this gateway" in page
    assert "Join a cluster" in page
    assert "not replicated" in page


@pytest.mark.parametrize(
    ("base", "browser", "why"),
    [
        ("http://10.0.0.1", "127.0.0.1", "you reached this page at 10.0.0.1, which is on lan0"),
        ("http://10.0.0.1:8080", "127.0.0.1", "you reached this page at 10.0.0.1, which is on lan0"),
        ("http://gateway.example", "10.0.0.50", "your computer, 10.0.0.50, is in the network of lan0"),
        ("http://[::1", "127.0.0.1", ""),
        ("http://localhost", "127.0.0.1", ""),
    ],
)
def test_create_form_proposes_the_interface_that_received_the_request(
    client: Any, standalone: RealAgent, base: str, browser: str, why: str
) -> None:
    host = base.removeprefix("http://")
    page = client.get(PREFIX + "/create", headers={"Host": host}, environ_overrides={"REMOTE_ADDR": browser}).text
    assert value(page, "vip0-port") == ("lan0" if why else "")
    assert (why in page) if why else ("Proposed because" not in page)


@pytest.mark.slow
def test_the_create_form_creates_a_cluster(client: Any, standalone: RealAgent) -> None:
    answer = client.post(PREFIX + "/create", data=NEW)
    assert answer.status_code == 200
    assert answer.headers["Cache-Control"] == "no-store"
    code = CODE_PATTERN.findall(answer.text)[0]
    assert 'data-left="600"' in answer.text
    assert "192.168.254.1" in answer.text
    _verb, arguments = next(call for call in standalone.calls if call[0] == "create")
    assert from_dict(arguments["settings"]) == from_dict({**make_cluster_settings(paired=False), "cluster_id": ""})
    assert not answer.headers.getlist("Set-Cookie")
    page = client.get(PREFIX + "/").text
    assert "Waiting for the other gateway" in page
    assert code not in page
    assert "-other-" not in page
    assert CODE_PATTERN.search(client.post(PREFIX + "/pairing-code").text)


@pytest.mark.slow
def test_a_lone_gateway_shows_no_fault_and_advises_no_failover(client: Any, standalone: RealAgent) -> None:
    assert CODE_PATTERN.search(client.post(PREFIX + "/create", data=NEW).text)
    for path in ("/", "/renewal", "/failover"):
        page = client.get(PREFIX + path)
        assert page.status_code == 200
        assert not re.findall("hsmx-ready hsmx-bad|fail over and|Fail over anyway", page.text)


def test_another_prefix_is_a_warning_of_the_check_and_is_accepted(client: Any, standalone: RealAgent) -> None:
    form = NEW | {"vip0-address": "10.0.0.100/16"}
    page = client.post(PREFIX + "/create", data=form | {"action": "check"}).text
    assert "another prefix length" in page
    assert "Read the warnings" in page
    assert 'aria-invalid="true"' not in page
    assert CODE_PATTERN.search(client.post(PREFIX + "/create", data=form).text)


def test_creating_a_cluster_twice_redirects_to_the_status_page(client: Any, paired: RealAgent) -> None:
    assert client.post(PREFIX + "/create", data=NEW).status_code == REDIRECT
    assert client.get(PREFIX + "/create").status_code == REDIRECT
    assert client.get(PREFIX + "/join").status_code == REDIRECT


def test_a_refused_create_keeps_the_form_input(client: Any, standalone: RealAgent) -> None:
    standalone.dictate(
        create=ChecksFailed([Finding("virtual_ip_in_use", "02:11 answers.", "Find it.", "virtual_ips.0.address")])
    )
    answer = client.post(PREFIX + "/create", data={**NEW, "lease_s": "7"})
    assert answer.status_code == 422
    assert standalone.settings is None
    assert "02:11 answers." in find_field_messages(answer.text, "vip0-address")
    assert value(answer.text, "lease_s") == "7"
    answer = client.post(PREFIX + "/create", data={**NEW, "vip0-address": "10.0.0.100"})
    assert "prefix length" in find_field_messages(answer.text, "vip0-address")


def test_check_button_of_the_create_form_does_not_create_a_cluster(client: Any, standalone: RealAgent) -> None:
    answer = client.post(PREFIX + "/create", data={**NEW, "action": "check"})
    assert "No other machine uses a virtual IP" in answer.text
    assert standalone.settings is None


def test_the_join_forms_examples_give_each_gateway_its_own_address(client: Any, standalone: RealAgent) -> None:
    examples = re.findall(r'placeholder="(.*?)"', client.get(PREFIX + "/join").text)
    assert examples == ["192.168.254.1", "192.168.254.2/30", "172.31.0.2/30", "10.0.0.2/24"]


@pytest.mark.slow
def test_the_join_form_joins_a_cluster(client: Any, invited: RealAgent) -> None:
    code = invited.pair.b.call("pairing_code")["code"]
    data = {
        **JOIN,
        "code": code,
        "backup-port": "back0",
        "backup-address": "172.31.0.1/30",
        "address": " 192.168.254.2:8080 ",
    }
    assert client.post(PREFIX + "/join", data=data).status_code == 303
    assert invited.calls[-1] == (
        "join",
        {
            "address": "192.168.254.2:8080",
            "code": code,
            "ends": {
                "sync": {"port": "sync0", "address": "192.168.254.1/30"},
                "backup": {"port": "back0", "address": "172.31.0.1/30"},
            },
        },
    )
    page = client.get(PREFIX + "/").text
    assert "joined the cluster of gateway-b" in page
    assert "gateway-b is active" in page


def test_replication_warnings_are_shown_after_joining(client: Any, standalone: RealAgent) -> None:
    standalone.dictate(
        join=make_joined(
            Finding("not_following", "The data is not replicated: no certificate.", "Wait.", blocking=False)
        )
    )
    assert "no certificate. Wait." in client.post(PREFIX + "/join", data=JOIN, follow_redirects=True).text


@pytest.mark.parametrize(
    ("name", "text", "message"),
    [
        ("address", "", "Enter the other gateway's address"),
        ("address", "gateway-a", "not an IP address"),
        ("address", "127.0.0.1", "loopback"),
        ("address", "10.0.0.1:0", "1 to 65535"),
        ("address", "10.0.0.1:99999999999999", "1 to 65535"),
        ("address", "http://10.0.0.1/peer?x=1", "not an IP address"),
        ("code", "", "Enter the pairing code"),
        ("sync-address", "", "Enter the address"),
        ("sync-port", "eth99", "no interface eth99"),
        ("backup-port", "back0", "Enter the address on back0"),
    ],
)
def test_the_join_form_validates_its_fields(
    client: Any, standalone: RealAgent, name: str, text: str, message: str
) -> None:
    answer = client.post(PREFIX + "/join", data={**JOIN, name: text})
    assert answer.status_code == 422
    field = "backup-address" if name == "backup-port" else name
    assert message in find_field_messages(answer.text, field)
    assert value(answer.text, name) == text
    assert "join" not in dict(standalone.calls)


@pytest.mark.slow
def test_a_wrong_pairing_code_is_reported(client: Any, invited: RealAgent) -> None:
    answer = client.post(PREFIX + "/join", data=JOIN)
    assert answer.status_code == 403
    assert (
        "The other gateway does not accept the pairing code." in answer.text[answer.text.index('id="code-messages"') :]
    )
    assert value(answer.text, "sync-address") == "192.168.254.1/30"


def test_reasons_for_a_refused_join_are_shown(client: Any, standalone: RealAgent) -> None:
    standalone.dictate(
        join=ChecksFailed(
            [
                Finding("clock", "The clocks differ by 9 s.", "Set them."),
                Finding("address", "Not there.", "", f"links.sync.{OWN_ID}.address"),
            ]
        )
    )
    answer = client.post(PREFIX + "/join", data=JOIN)
    assert answer.status_code == 422
    assert "The clocks differ by 9 s." in answer.text
    assert "Not there." in find_field_messages(answer.text, "sync-address")
    assert standalone.settings is None


def test_a_refused_join_lists_blocking_findings_before_warnings(client: Any, standalone: RealAgent) -> None:
    standalone.dictate(
        join=ChecksFailed(
            [
                Finding("clock_difference", "The clocks differ by 9 s.", "Set them.", blocking=False),
                Finding("table_missing", "voucher does not exist.", "Migrate."),
            ]
        )
    )
    page = client.post(PREFIX + "/join", data=JOIN).text
    assert 0 < page.index("voucher does not exist.") < page.index("The clocks differ by 9 s.")
    answer = client.post(
        PREFIX + "/api/join",
        headers={"X-HSMX-Cluster": "1"},
        json={
            "address": "192.168.254.2",
            "code": CODE,
            "ends": {"sync": {"port": "sync0", "address": "192.168.254.1/30"}},
        },
    )
    error = answer.json["error"]
    assert error["message"].endswith("voucher does not exist.")
    assert error["remedy"] == "Migrate."
    assert [finding["key"] for finding in error["findings"]] == ["table_missing", "clock_difference"]


def test_an_unreachable_peer_is_reported_on_join(client: Any, standalone: RealAgent) -> None:
    standalone.dictate(join=PeerUnavailable("192.168.254.2 does not answer.", "Check the cable."))
    answer = client.post(PREFIX + "/join", data=JOIN)
    assert answer.status_code == 502
    assert "Check the cable." in answer.text


def test_an_unfinished_join_is_shown_and_can_be_cancelled(client: Any, joining: RealAgent) -> None:
    assert "Cancel joining" not in client.get(PREFIX + "/").text
    joining.amend(
        "status",
        alarms=[
            {
                "key": "joining",
                "severity": "warning",
                "text": "The last answer is missing.",
                "remedy": "Wait.",
                "since_s": 3,
            }
        ],
    )
    page = client.get(PREFIX + "/").text
    assert "The last answer is missing." in page
    assert "Cancel joining" in page
    force = re.search(r'<input type="hidden" name="force" value="(\w+)">', page)
    answer = client.post(PREFIX + "/leave", data={"force": force and force[1]}, follow_redirects=True)
    assert ("leave", {"force": True}) in joining.calls
    assert "Joining is cancelled." in answer.text
