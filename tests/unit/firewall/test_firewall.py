"""The rules for the other gateway, their text forms, and the check for rules that admit more."""

import json
import re
import subprocess
from collections.abc import Callable
from ipaddress import ip_address
from typing import Any

import pytest

from flask_hsmx_cluster.core.settings.model import from_dict
from flask_hsmx_cluster.errors import ConfigError
from flask_hsmx_cluster.firewall import check
from flask_hsmx_cluster.firewall import rules as firewall_rules
from flask_hsmx_cluster.firewall.rules import MOST_PEERS, Peer, Rule, Use, peers_of, rules, services
from tests.support.imports import PACKAGE
from tests.support.marks import needs_a_kernel
from tests.web.real_agent import OWN_ID, PEER_ID
from tests.web.replies import make_cluster_settings

SYNC = Peer(ip_address("10.99.0.2"), "sync")
BACKUP = Peer(ip_address("fd00:98::2"), "backup")
SERVICE = Peer(ip_address("10.0.0.2"), "service")


def ports(*firmwares: str, **more: Any) -> list[str]:
    return [f"{item.port}/{item.protocol}" for item in services(firmwares, **more)]


# Which ports and rules are needed


def test_required_ports_match_the_manual_for_old_and_new_firmware() -> None:
    assert ports("5.2.02", "5.2.02") == ["80/tcp", "873/tcp", "5432/tcp", "5555/udp", "22/tcp"]
    assert ports("5.2.02", "5.2.02", uses_daemon=True) == ["80/tcp", "873/tcp", "5432/tcp", "5555/udp"]
    assert "873/tcp" in ports("5.2.03", "5.2.03", uses_daemon=True)
    assert ports("5.2.03", "5.2.03") == ["80/tcp", "5432/tcp", "5555/udp", "22/tcp"]


def test_gateways_with_old_and_new_firmware_open_both_the_ssh_and_rsync_ports() -> None:
    assert ports("5.2.02", "5.2.03") == ["80/tcp", "873/tcp", "5432/tcp", "5555/udp", "22/tcp"]
    assert ports("5.2.03", "5.2.02") == ["80/tcp", "873/tcp", "5432/tcp", "5555/udp", "22/tcp"]


@pytest.mark.parametrize(
    ("version", "expected"),
    [
        ("5.2.03", {22}),
        ("5.2.3", {22}),
        ("v5.2.03-beta", {22}),
        ("5.2", {22, 873}),
        ("5.10", {22}),
        ("6", {22}),
        ("5.2.02.9", {22, 873}),
        ("4.9.99", {22, 873}),
        ("2024-06", {22}),
        ("nightly", {22, 873}),
        ("", {22, 873}),
        ("9" * 5000, {22}),
        ("\u0665.2", {22, 873}),
    ],
)
def test_firmware_version_selects_ssh_or_rsync(version: str, expected: set[int]) -> None:
    assert {item.port for item in services([version]) if item.use in (Use.SSH, Use.RSYNC)} == expected


def test_each_rule_has_one_source_and_replication_uses_only_direct_links() -> None:
    result = rules(services(["5.2.03"], connections=True), [SYNC, BACKUP, SERVICE, SYNC])
    assert len(result) == len(set(result))
    by_source = {str(item.source): [] for item in result}  # type: dict[str, list[int]]
    for item in result:
        by_source[str(item.source)].append(item.service.port)
    assert by_source == {
        "10.99.0.2": [80, 5432, 5555, 22, 3780],
        "fd00:98::2": [80, 5432, 5555, 22, 3780],
        "10.0.0.2": [80, 5555],
    }


def test_firewall_rules_use_the_configured_port_numbers() -> None:
    assert ports("5.2.03", http=8080, database=5433, heartbeats=6666) == ["8080/tcp", "5433/tcp", "6666/udp", "22/tcp"]


def test_peers_of_returns_the_other_gateways_addresses() -> None:
    settings = from_dict(make_cluster_settings())
    assert [(item.kind, str(item.address)) for item in peers_of(settings, OWN_ID)] == [
        ("sync", "192.168.254.2"),
        ("backup", "172.31.0.2"),
    ]
    assert [str(item.address) for item in peers_of(settings, PEER_ID)] == ["192.168.254.1", "172.31.0.1"]
    assert not list(peers_of(from_dict(make_cluster_settings(paired=False)), OWN_ID))
    assert len(settings.links) <= MOST_PEERS


# Rules as text


def all_rules() -> tuple[Rule, ...]:
    return rules(services(["5.2.02", "5.2.03"], connections=True), [SYNC, BACKUP, SERVICE])


def test_rules_are_rendered_for_nftables_and_iptables() -> None:
    nft = firewall_rules.nftables(all_rules())
    iptables = firewall_rules.iptables(all_rules())
    assert nft.count("accept") == iptables.count("ACCEPT") == len(all_rules()) == 14
    assert "input ip saddr 10.99.0.2 tcp dport 873 accept" in nft
    assert "input ip6 saddr fd00:98::2 udp dport 5555 accept" in nft
    assert "iptables -I INPUT -s 10.99.0.2/32 -p tcp --dport 22 " in iptables
    assert "ip6tables -I INPUT -s fd00:98::2/128 -p tcp --dport 5432 " in iptables


def test_agents_nftables_table_lets_only_the_peer_reach_the_cluster_ports() -> None:
    result = firewall_rules.own_table(services(["5.2.02", "5.2.03"], connections=True), [SYNC.address, BACKUP.address])
    assert "tcp dport { 873, 5432 } drop" in result
    assert "udp dport { 5555 } drop" in result
    for guests in ("80", " 22", "3780"):  # the portal, ssh, and conntrackd, which has its own table
        assert guests not in result
    assert "ip saddr { 10.99.0.2 } accept" in result
    assert "ip6 saddr { fd00:98::2 } accept" in result


# Findings about rules that allow too much


def findings_for(*allowed: check.Allowed) -> list[tuple[str, str]]:
    result = check.check(allowed, services(["5.2.03"]), [SYNC])
    return [(item.key, item.text + item.remedy) for item in result]


def host(**rule: Any) -> check.Allowed:
    return check.stated([{"protocol": "tcp", "port": 5432, **rule}])[0]


def test_rules_that_allow_only_single_source_addresses_cause_no_warning() -> None:
    assert findings_for(host(source="10.99.0.2"), host(source="10.99.0.2/32"), host(source="fd00::2")) == []


def test_rule_with_a_source_range_or_no_source_gives_a_warning() -> None:
    ((key, text),) = findings_for(host(source="10.99.0.0/24", note="copy"))
    assert key == "firewall_range"
    assert "5432/tcp (database)" in text
    assert "is 10.99.0.0/24" in text
    assert "rule 1 (“copy”)" in text
    assert "10.99.0.2" in text
    ((key, text),) = findings_for(host(source=""))
    assert key == "firewall_anybody"
    assert "is no source address" in text
    assert "10.99.0.2" in text


def test_firewall_check_ignores_rules_meant_for_other_clients_or_ports() -> None:
    assert findings_for(host(port=80, for_others=True), host(port=443), host(protocol="udp")) == []
    assert [key for key, _ in findings_for(host(port=80))] == ["firewall_anybody"]


@pytest.mark.parametrize(
    "rule",
    [
        {},
        7,
        None,
        {"protocol": "tcp"},
        {"protocol": "icmp", "port": 1},
        {"protocol": "tcp", "port": 0},
        {"protocol": "tcp", "port": "x"},
        {"protocol": "tcp", "port": 22, "source": "everybody"},
    ],
)
def test_malformed_host_rule_is_named_in_the_error(rule: Any) -> None:
    with pytest.raises(ConfigError, match="Rule 2"):
        check.stated([{"protocol": "tcp", "port": 22}, rule])


# The kernel's rules. These tests run nft in their own network namespace.


@pytest.fixture
def nft() -> Callable[[str], Any]:
    """Load rules into a namespace of their own, and return what ``nft -j`` says of them."""

    def load(commands: str) -> Any:
        script = "nft -f - && nft -j list ruleset"
        done = subprocess.run(["unshare", "--net", "sh", "-c", script], input=commands, capture_output=True, text=True)
        assert not done.returncode, done.stderr
        return json.loads(done.stdout)

    return load


def input_chain(*lines: str, policy: str = "drop", before: str = "") -> str:
    joined = "\n".join(lines)
    return (
        f"table inet filter {{\n{before}\nchain input {{\ntype filter hook input priority 0; policy {policy};\n"
        f"{joined}\n}}\n}}\n"
    )


@needs_a_kernel
def test_nft_accepts_all_generated_rulesets(nft: Callable[[str], Any]) -> None:
    base = input_chain('iifname "lo" accept', "ct state established,related accept")
    listing = nft(base + firewall_rules.nftables(all_rules()))
    result = check.allowed(listing)
    assert [(item.protocol, item.ports[0][0], str(item.sources[0].network_address)) for item in result] == [
        (item.service.protocol, item.service.port, str(item.source)) for item in all_rules()
    ]
    assert list(check.check(result, services(["5.2.02", "5.2.03"], connections=True), [SYNC])) == []
    own = firewall_rules.own_table(services(["5.2.02"]), [SYNC.address, BACKUP.address])
    assert check.closes(nft(f"table inet {firewall_rules.TABLE} {{\n{own}\n}}"))


@needs_a_kernel
@pytest.mark.parametrize(
    ("line", "expected"),
    [
        ("tcp dport 5432 accept", "firewall_anybody"),
        ("tcp dport { 22, 5432 } counter accept", "firewall_anybody"),
        ("tcp dport 5000-6000 accept", "firewall_anybody"),
        ('iifname "lan0" accept', "firewall_anybody"),
        ("meta l4proto { tcp, udp } th dport 5555 accept", "firewall_anybody"),
        ("ip saddr 10.99.0.0/30 udp dport 5555 accept", "firewall_range"),
        ("ip saddr { 10.99.0.2, 10.98.0.0/24 } tcp dport 5432 accept", "firewall_range"),
        ("ip saddr 10.99.0.2-10.99.0.9 tcp dport 5432 accept", "firewall_range"),
        ("ip saddr @friends tcp dport 5432 accept", "firewall_range"),
        ("ip6 saddr fd00::/64 tcp dport 22 accept", "firewall_range"),
        ("tcp dport 5432 ct state new accept", "firewall_anybody"),
        ("ct state { established, new } tcp dport 5432 accept", "firewall_anybody"),
        ("ip saddr != 10.99.0.66 tcp dport 5432 accept", "firewall_anybody"),
        ('iifname != "lan0" tcp dport 5432 accept', "firewall_anybody"),
        ("ip saddr 0.0.0.0/0 tcp dport 5432 ct state new accept", "firewall_range"),
        ("ip saddr 10.99.0.0/24 ct state new tcp dport 5432 accept", "firewall_range"),
        ("ip saddr 10.99.0.2 ct state new tcp dport 5432 accept", ""),
        ("ct state new,established ip6 saddr fd00::2 tcp dport 22 accept", ""),
        ("ip saddr 10.99.0.2 tcp dport 5432 accept", ""),
        ("ip saddr { 10.99.0.2, 10.98.0.2 } tcp dport { 22, 5432 } accept", ""),
        ("tcp dport 5432 drop", ""),
        ("tcp dport 443 accept", ""),
        ('iifname "lo" accept', ""),
        ("ct state established,related accept", ""),
        ("meta l4proto icmp accept", ""),
    ],
)
def test_kernel_accept_rules_are_parsed(nft: Callable[[str], Any], line: str, expected: str) -> None:
    listing = nft(input_chain(line, before="set friends { type ipv4_addr; flags interval; elements = { 10.0.0.0/8 } }"))
    wanted = [item for item in services(["5.2.03"]) if item.use is not Use.SETTINGS]
    keys = [item.key for item in check.check(check.allowed(listing), wanted, [SYNC])]
    assert keys == ([expected] if expected else [])


@needs_a_kernel
def test_nftables_parser_skips_non_input_chains_and_the_clusters_tables(nft: Callable[[str], Any]) -> None:
    chain = "add table inet {0}; add chain inet {0} {1} {{ type filter hook {1} priority 0; }};"
    chain += "add rule inet {0} {1} tcp dport 5432 accept;"
    tables = ("hsmx_portal", *firewall_rules.OWN_TABLES)
    listing = nft(chain.format("filter", "output") + "".join(chain.format(table, "input") for table in tables))
    assert [item.where for item in check.allowed(listing)] == [
        "the nftables rule in table inet hsmx_portal, chain input"
    ]
    assert check.allowed(listing, but=["hsmx_portal"]) == []
    assert not check.closes(listing)


def test_every_table_that_the_package_writes_is_known_as_its_own() -> None:
    sources = (path.read_text() for path in PACKAGE.rglob("*.py"))
    written = {name for source in sources for name in re.findall(r'^TABLE\b.*= "(hsmx_\w+)"', source, re.MULTILINE)}
    assert written == set(firewall_rules.OWN_TABLES)


@pytest.mark.parametrize(
    "listing",
    [
        None,
        7,
        [],
        {},
        {"nftables": 1},
        {"nftables": [1, None, {"rule": 1}, {"rule": {}}, {"chain": {"hook": []}}]},
        {"nftables": [{"rule": {"family": "inet", "table": "t", "chain": "c", "expr": [{"match": {}}, 7, {}]}}]},
        {
            "nftables": [
                {
                    "rule": {
                        "family": "inet",
                        "table": "t",
                        "chain": "c",
                        "expr": [
                            {
                                "match": {
                                    "op": "==",
                                    "left": {"payload": {"protocol": "tcp", "field": "dport"}},
                                    "right": {"set": 3},
                                }
                            },
                            {"accept": None},
                        ],
                    }
                }
            ]
        },
    ],
)
def test_arbitrary_nft_output_raises_no_error(listing: Any) -> None:
    assert check.allowed(listing) == []
    assert not check.closes(listing)
