"""The page *Certificates and upgrades*, its commands and its REST requests, over the real renewal steps."""

import json
import re
from collections.abc import Callable
from dataclasses import replace
from html import unescape
from typing import Any

import pytest
from click.testing import Result
from flask import Flask

from flask_hsmx_cluster.errors import ConfigError, RequestRefused
from flask_hsmx_cluster.extension import agent_config
from flask_hsmx_cluster.testing import SimulatedPair

from .conftest import PREFIX
from .real_agent import OWN_ID, PEER_ID, RealAgent
from .renewing import DictatedRenewal, certificate
from .replies import make_unready_status, proof

PAGE = PREFIX + "/renewal"
START = f'action="{PAGE}/begin"'


@pytest.fixture
def renewing(editable: RealAgent) -> DictatedRenewal:
    return DictatedRenewal(editable)


def text(client: Any) -> str:
    return " ".join(re.sub("<[^>]*>", " ", unescape(client.get(PAGE).text.replace("<wbr>", ""))).split())


def list_states(client: Any) -> list[str]:
    return re.findall(r'data-step="([a-z-]+)"', client.get(PAGE + "/live").text)


def test_renewal_page_shows_both_certificates(client: Any, renewing: DictatedRenewal) -> None:
    renewing.reports[OWN_ID] = replace(renewing.reports[OWN_ID], certificate=certificate(0xAB, -1))
    page_text = text(client)
    assert "✕ expired" in page_text
    assert "19 days left" in page_text
    assert "wifi.hotel.example" in page_text
    assert "00:AB" in page_text
    assert "CN=Example CA" in page_text


@pytest.mark.slow
def test_certificate_renewal_can_be_completed_on_the_web_page(
    client: Any, editable: RealAgent, renewing: DictatedRenewal
) -> None:
    assert client.post(PAGE + "/begin", data={"kind": "certificate"}).status_code == 303
    assert ("renewal_begin", {"kind": "certificate"}) in editable.calls
    assert list_states(client) == [
        "install-now",
        "reboot-now",
        "seen-next",
        "failover-next",
        "install-next",
        "reboot-next",
        "seen-next",
    ]
    assert "Install the new certificate on gateway-b" in text(client)
    assert "Fail over …" not in text(client)
    renewing.renew(PEER_ID)
    assert list_states(client)[:4] == ["install-done", "reboot-done", "seen-done", "failover-now"]
    assert "Fail over …" in text(client)
    confirmation = client.get(PAGE + "/failover").text
    assert "10.0.0.100" in confirmation
    assert "data-moves" in confirmation
    done = client.post(PAGE + "/failover")
    assert done.status_code == 303
    assert done.location.endswith("/renewal")
    assert editable.role == "passive"
    assert list_states(client)[3:] == ["failover-done", "install-now", "reboot-now", "seen-next"]
    assert "gateway-b is done, gateway-a is next" in text(client)
    renewing.renew(OWN_ID)
    assert set(list_states(client)) == {"install-done", "reboot-done", "seen-done", "failover-done"}
    assert "Done: both gateways serve their new certificates." in text(client)
    assert "All steps are done." in text(client)
    client.post(PAGE + "/end")
    assert list_states(client) == []
    assert "Start" in text(client)


@pytest.mark.parametrize(
    ("changes", "expected"),
    [
        ({"certificate": certificate(2, 20)}, "was rebooted but still serves the old certificate"),
        ({"certificate": None, "problem": "port 443 refuses"}, "gateway-b serves no certificate: port 443 refuses."),
        ({"certificate": certificate(9, -1)}, "serves an expired certificate"),
    ],
)
def test_blocked_certificate_renewal_shows_the_reason_and_offers_no_failover(
    client: Any, renewing: DictatedRenewal, changes: dict[str, Any], expected: str
) -> None:
    renewing.begin("certificate")
    renewing.renew(PEER_ID, **changes)
    assert expected in text(client)
    assert "Fail over …" not in text(client)


def test_no_failover_is_offered_while_the_peer_is_not_ready(
    client: Any, editable: RealAgent, renewing: DictatedRenewal
) -> None:
    renewing.begin("certificate")
    renewing.renew(PEER_ID)
    editable.amend("status", readiness=make_unready_status(proof("data", "Data", "failed", "The data is behind.")))
    assert "Not yet: a failover would not work now." in text(client)
    assert "Fail over …" not in text(client)


def test_firmware_upgrade_page_shows_both_versions_and_their_common_protocol(
    client: Any, renewing: DictatedRenewal
) -> None:
    renewing.begin("firmware")
    renewing.renew(PEER_ID, firmware="5.3.0", version="0.2.0", protocol=6)
    page_text = text(client)
    assert "5.3.0 (previously 5.2.03)" in page_text
    assert "use protocol 4 for now" in page_text
    renewing.reports[PEER_ID] = replace(renewing.reports[PEER_ID], protocol_least=5)
    assert "versions are incompatible" in text(client)
    assert "Fail over …" not in text(client)


def test_firmware_upgrade_page_shows_the_command_and_needs_no_reboot(client: Any, renewing: DictatedRenewal) -> None:
    renewing.begin("firmware")
    assert "<code>hsmx-cluster upgrade --migrate " in client.get(PAGE).text
    renewing.reports[PEER_ID] = replace(renewing.reports[PEER_ID], firmware="5.3.0")
    assert list_states(client) == ["install-done", "seen-done", "failover-now", "install-next", "seen-next"]


def test_administrator_of_a_pair_can_start_a_renewal(client: Any, paired: RealAgent) -> None:
    assert START in client.get(PAGE).text


def test_view_only_user_cannot_change_a_certificate_renewal(make_app: Callable[..., Any], paired: RealAgent) -> None:
    client = make_app(WTF_CSRF_ENABLED=False, permission=lambda action: action == "view").test_client()
    assert client.get(PAGE).status_code == 200
    for path in ("look", "begin", "end", "failover"):
        assert client.post(f"{PAGE}/{path}", data={"kind": "certificate"}).status_code == 403
    assert START not in client.get(PAGE).text


@pytest.mark.slow
def test_check_button_checks_the_certificates_of_both_gateways(client: Any, paired: RealAgent) -> None:
    assert client.post(PAGE + "/look").status_code == 303
    assert ("renewal_look", {}) in paired.calls
    assert "Both certificates have been checked" in text(client)


@pytest.mark.slow
def test_renewal_page_shows_the_agents_refusal(client: Any, paired: RealAgent) -> None:
    paired.dictate(renewal_begin=RequestRefused("The HTTPS port is not stated.", "Set HSMX_CLUSTER_HTTPS."))
    answer = client.post(PAGE + "/begin", data={"kind": "certificate"})
    assert answer.status_code == 409
    assert "Set HSMX_CLUSTER_HTTPS." in answer.text


@pytest.mark.slow
def test_status_page_links_to_a_running_certificate_renewal(client: Any, renewing: DictatedRenewal) -> None:
    assert "Renew the certificates" not in client.get(PREFIX + "/").text
    renewing.begin("certificate")
    assert "Renew the certificates: Install the new certificate on gateway-b" in client.get(PREFIX + "/").text


def test_certificate_renewal_is_not_offered_without_a_peer(client: Any, standalone: RealAgent) -> None:
    assert START not in client.get(PAGE).text
    assert "gateway-a" in text(client)


def test_certificate_renewal_can_be_completed_on_the_command_line(
    run: Callable[..., Result], renewing: DictatedRenewal
) -> None:
    assert "▶ Install the new certificate on gateway-b" in run("renewal", "begin").output
    renewing.renew(PEER_ID)
    output = run("renewal", "status", "--look").output
    assert "▶ Fail over to gateway-b" in output
    assert "flask cluster failover" in output
    assert "✓ 19 days left" not in output
    assert json.loads(run("renewal", "status", "--json").output)["may_fail_over"] is True
    assert "has ended" in run("renewal", "end").output
    run("renewal", "begin", "nonsense", code=2)


@pytest.mark.slow
@pytest.mark.parametrize("where", ["443", "gateway:443", "127.0.0.1", "127.0.0.1:0", "127.0.0.1:70000", "::1:x", 443])
def test_the_https_setting_must_be_an_address_and_a_port(make_app: Callable[..., Any], where: object) -> None:
    with pytest.raises(ConfigError, match="HSMX_CLUSTER_HTTPS"):
        make_app(HSMX_CLUSTER_HTTPS=where)


@pytest.mark.parametrize("where", ["", "127.0.0.1:443", "[::1]:8443"])
def test_the_https_setting_is_passed_to_the_agent(make_app: Callable[..., Any], where: str) -> None:
    with make_app(HSMX_CLUSTER_HTTPS=where).app_context():
        assert agent_config().https == where


@pytest.mark.slow
def test_rest_api_begins_and_ends_a_certificate_renewal(client: Any, paired: RealAgent) -> None:
    api = PREFIX + "/api/renewal"
    headers = {"X-HSMX-Cluster": "1"}
    assert client.get(api).json["kind"] is None
    assert client.post(api + "/begin", json={"kind": "extension"}, headers=headers).json["kind"] == "extension"
    assert client.post(api + "/look", json={}, headers=headers).json["steps"][0]["key"] == "install"
    assert client.post(api + "/end", json={}, headers=headers).json["kind"] is None
    assert client.post(api + "/begin", json={"kind": 7}, headers=headers).status_code == 400


@pytest.mark.slow
def test_the_other_gateway_is_listed_from_its_join_until_it_leaves(own_app: Flask) -> None:
    with SimulatedPair(own_app, formed=False) as pair:
        pair.wait(1)  # the hourly job has run
        pair.form()
        assert [len(gateway.call("renewal")["gateways"]) for gateway in (pair.a, pair.b)] == [2, 2]
        pair.b.call("leave")
        assert [len(gateway.call("renewal")["gateways"]) for gateway in (pair.a, pair.b)] == [1, 1]


@pytest.mark.slow
def test_a_gateway_that_is_away_is_not_shown_as_passive(own_app: Flask) -> None:
    with SimulatedPair(own_app) as pair:
        pair.b.power_off()
        with pair.a.serve():
            page_text = text(own_app.test_client())
    assert "Role Active ! Unreachable" in page_text
    assert "Check both" not in page_text


@pytest.mark.slow
def test_a_lone_gateway_checks_one_certificate(client: Any, paired: RealAgent) -> None:
    paired.dictate(renewal_look={"gateways": [{}]})
    assert "The certificate has been checked." in client.post(PAGE + "/look", follow_redirects=True).text
