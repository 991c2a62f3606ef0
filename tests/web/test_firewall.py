"""The page *Firewall rules for the other gateway*, ``flask cluster firewall``, and the same as REST."""

import json
import re
from collections.abc import Callable
from ipaddress import ip_address
from typing import Any

import pytest
from flask import Flask
from flask.testing import FlaskClient

from flask_hsmx_cluster import HSMXCluster
from flask_hsmx_cluster.errors import Finding
from flask_hsmx_cluster.firewall import rules

from .conftest import PREFIX
from .real_agent import RealAgent

PAGE = f"{PREFIX}/firewall"


def give_peer_older_firmware(agent: RealAgent, **ports: int) -> None:
    services = rules.services(["5.2.03", "5.2.02"], **ports)
    needed = rules.rules(services, [rules.Peer(ip_address("192.168.254.2"))])
    agent.amend(
        "firewall",
        peer_firmware="5.2.02",
        services=[each.as_dict() for each in services],
        rules=[each.as_dict() for each in needed],
    )


def run(app: Flask, *arguments: str) -> tuple[int, str]:
    result = app.test_cli_runner().invoke(args=["cluster", "firewall", *arguments])
    return result.exit_code, result.output


def test_firewall_page_shows_the_rules_of_the_current_settings(client: FlaskClient, paired: RealAgent) -> None:
    text = client.get(PAGE).text
    for expected in (
        "22/tcp",
        "80/tcp",
        "5432/tcp",
        "5555/udp",
        "192.168.254.2",
        "Files, over ssh",
        "iptables -I INPUT -s 172.31.0.2/32 -p udp --dport 5555",
        "ip saddr 192.168.254.2 tcp dport 22 accept",
    ):
        assert expected in text, expected
    assert "873" not in text
    assert '<form method="get"' not in text
    assert f'href="{PAGE}"' in client.get(f"{PREFIX}/").text


def test_both_file_sync_ports_are_explained_if_firmware_versions_differ(client: FlaskClient, paired: RealAgent) -> None:
    give_peer_older_firmware(paired)
    text = client.get(PAGE).text
    assert "873/tcp" in text
    assert "22/tcp" in text
    assert "other gateway 5.2.02" in text
    assert "while ssh cannot connect" in text


def test_a_custom_port_is_listed_with_its_purpose(client: FlaskClient, paired: RealAgent) -> None:
    give_peer_older_firmware(paired, ssh=2222, rsync=8730)
    text = client.get(PAGE).text
    assert "on TCP port 2222. Before firmware 5.2.03, they use TCP port 8730" in text
    rows = re.findall(r"(\d+)/tcp</span></th><td[^>]*><code>[^<]*</code></td><td[^>]*>(Files[^<]*)<", text)
    assert set(rows) == {("2222", "Files, over ssh"), ("8730", "Files, over an rsync daemon")}


def test_without_a_cluster_the_firewall_page_asks_for_the_peer_addresses(
    client: FlaskClient, standalone: RealAgent
) -> None:
    assert f'href="{PAGE}"' in client.get(f"{PREFIX}/").text
    text = client.get(PAGE).text
    assert "Addresses of the other gateway" in text
    assert "/tcp" not in text
    text = client.get(f"{PAGE}?peer=10.99.0.2%20fd00::2").text
    assert "ip6tables -I INPUT -s fd00::2/128 -p tcp --dport 22" in text
    assert 'value="10.99.0.2 fd00::2"' in text
    assert standalone.calls[-1] == ("firewall", {"peers": ["10.99.0.2", "fd00::2"]})


def test_overly_permissive_firewall_rules_are_reported(client: FlaskClient, paired: RealAgent) -> None:
    paired.amend(
        "firewall", findings=[Finding("firewall_range", "5432/tcp <is> open.", "Name one.", blocking=False).as_dict()]
    )
    paired.amend("firewall", closes=False)
    text = client.get(PAGE).text
    assert "5432/tcp &lt;is&gt; open." in text
    assert "Name one." in text
    assert "blocks nothing" in text
    paired.amend("firewall", closes=None)
    assert "could not be read" in client.get(PAGE).text


def test_the_rest_api_returns_the_firewall_rules(client: FlaskClient, paired: RealAgent) -> None:
    report = client.get(f"{PREFIX}/api/firewall").get_json()
    assert {(rule["port"], rule["source"]) for rule in report["rules"]} == {
        (port, source) for port in (80, 22, 5432, 5555) for source in ("192.168.254.2", "172.31.0.2")
    }
    assert len(client.get(f"{PREFIX}/api/firewall?peer=10.0.0.9").get_json()["rules"]) == 4


@pytest.mark.parametrize("path", [PAGE, f"{PREFIX}/api/firewall"])
def test_the_firewall_page_needs_the_view_permission(
    make_app: Callable[..., Flask], paired: RealAgent, path: str
) -> None:
    assert make_app(permission=lambda action: False).test_client().get(path).status_code == 403


def test_the_command_prints_the_firewall_rules(app: Flask, paired: RealAgent) -> None:
    paired.amend("firewall", closes=True)
    code, text = run(app, "rules")
    assert code == 0
    assert "22/tcp  192.168.254.2" in text
    assert "Both gateways use the same ports" in text
    assert run(app, "rules", "--format", "nft")[1].startswith("# Rules for the other gateway, for `nft -f`")
    assert "iptables -I INPUT" in run(app, "rules", "--format", "iptables")[1]
    assert len(json.loads(run(app, "rules", "--json")[1])["rules"]) == 8
    assert run(app, "check") == (0, "No rule allows more than single addresses.\n")
    paired.amend("firewall", findings=[Finding("firewall_range", "It is open.", "Name one.", blocking=False).as_dict()])
    code, text = run(app, "check")
    assert code == 1
    assert "It is open." in text
    assert "Name one." in text


def test_without_a_cluster_the_firewall_command_needs_the_peer_addresses(app: Flask, standalone: RealAgent) -> None:
    assert run(app, "rules")[0] == 1
    code, text = run(app, "rules", "--peer", "10.99.0.2")
    assert code == 0
    assert "10.99.0.2" in text
    assert "firmware 5.2.03 on both" in text


def with_host_rules(make_app: Callable[..., Flask], *rules: Any) -> Flask:
    app = make_app()
    cluster: HSMXCluster = HSMXCluster(permission=lambda action: True)
    del app.extensions["hsmx_cluster"]
    cluster._register_blueprint = False
    cluster.init_app(app)
    cluster.firewall_rules(lambda: rules)
    return app


def test_the_host_apps_own_firewall_rules_are_checked(make_app: Callable[..., Flask], paired: RealAgent) -> None:
    narrow = {"protocol": "tcp", "port": 5432, "source": "192.168.254.2"}
    portal = {"protocol": "tcp", "port": 80, "for_others": True}
    app = with_host_rules(make_app, narrow, portal)
    assert run(app, "check")[0] == 0
    app = with_host_rules(make_app, narrow, portal, {**narrow, "source": "192.168.254.0/24", "note": "cluster"})
    code, text = run(app, "check")
    assert code == 1
    assert "192.168.254.0/24" in text
    assert "rule 3 (“cluster”)" in text
    code, text = run(with_host_rules(make_app, {"port": "many"}), "check")
    assert code == 1
    assert "Rule 1 of the firewall cannot be read" in text


def test_the_rule_for_files_is_called_unneeded_while_none_are_shared(
    make_app: Callable[..., Flask], client: FlaskClient, paired: RealAgent
) -> None:
    sharing = make_app(HSMX_CLUSTER_FILES=[{"name": "portal", "path": "/srv/portal"}]).test_client()
    assert "Not needed until the firmware shares files" in client.get(PAGE).text
    assert "Not needed" not in sharing.get(PAGE).text
