"""Checks of the whole form: one test per rule, IPv4 and IPv6."""

from dataclasses import replace
from ipaddress import ip_address, ip_interface

import pytest
from hypothesis import given
from hypothesis import strategies as st

from flask_hsmx_cluster import ChecksFailed
from flask_hsmx_cluster.core.settings import addressing
from flask_hsmx_cluster.core.settings.model import (
    Advanced,
    Link,
    LinkEnd,
    Node,
    Settings,
    VirtualIP,
    from_dict,
    to_dict,
)
from flask_hsmx_cluster.settings import rules
from flask_hsmx_cluster.settings.ports import parse_own_addresses

from .examples import BACKUP, GOOD, PORTS, SYNC, A, B, build_link


def finding_keys(settings: Settings, blocking: bool = True) -> dict[str, str]:
    findings = rules.check(settings, PORTS)
    assert all(finding.text.endswith(".") and finding.remedy.endswith((".", "?")) for finding in findings)
    return {finding.field: finding.key for finding in findings if finding.blocking is blocking}


def build_virtual_ip(text: str, name: str = "lan0", **more: bool) -> Settings:
    return replace(GOOD, virtual_ips=(VirtualIP(ip_interface(text), name, **more),))


def test_valid_settings_have_no_findings() -> None:
    assert rules.check(GOOD, PORTS) == []
    assert rules.check(GOOD) == []


def test_single_gateway_settings_are_valid() -> None:
    single = replace(GOOD, nodes=GOOD.nodes[:1], links=(build_link("sync", "sync0", "10.9.0.1/24"),))
    assert rules.check(single, {A: PORTS[A]}) == []


@pytest.mark.parametrize(
    "text",
    [
        "10.0.0.0/24",
        "10.0.0.255/24",
        "0.0.0.0/24",
        "0.1.2.3/8",
        "127.0.0.1/8",
        "224.0.0.5/24",
        "255.255.255.255/32",
        "240.0.0.1/24",
        "10.0.0.5/0",
        "2001:db8::/64",
        "::/64",
        "::1/128",
        "ff02::1/64",
        "fe80::1/64",
        "::ffff:10.0.0.5/120",
        "2001:db8::5%lan0/64",
    ],
)
def test_invalid_host_addresses_are_refused(text: str) -> None:
    assert finding_keys(build_virtual_ip(text, off_subnet=True)).get("virtual_ips.0.address") == "address"
    end = replace(GOOD, links=(Link("sync", {A: LinkEnd("sync0", ip_interface(text))}),), nodes=GOOD.nodes[:1])
    assert finding_keys(end).get(f"links.sync.{A}.address") in ("address", "address_missing")


@pytest.mark.parametrize(
    "text",
    [
        "10.0.0.0/31",
        "10.0.0.1/31",
        "10.0.0.7/32",
        "2001:db8::/127",
        "2001:db8::/128",
        "2001:db8::ffff/64",
        "169.254.3.4/16",
    ],
)
def test_point_to_point_and_host_prefixes_are_accepted(text: str) -> None:
    assert addressing.find_address_fault(ip_interface(text)) == ""


@pytest.mark.slow
@given(st.ip_addresses(), st.integers(0, 128))
def test_address_validation_never_raises(address: object, length: int) -> None:
    interface = ip_interface(f"{address}/{min(length, 32) if ':' not in str(address) else length}")
    assert isinstance(addressing.find_address_fault(interface), str)
    rules.check(build_virtual_ip(str(interface)), PORTS)


def test_virtual_ip_is_required_and_must_differ_from_the_gateways_own_addresses() -> None:
    assert finding_keys(replace(GOOD, virtual_ips=())) == {"virtual_ips.0.address": "virtual_ip_missing"}
    assert finding_keys(build_virtual_ip("10.0.0.2/24")) == {"virtual_ips.0.address": "virtual_ip_is_own"}
    assert finding_keys(build_virtual_ip("2001:db8::2/64")) == {"virtual_ips.0.address": "virtual_ip_is_own"}


def test_virtual_ip_must_be_in_its_ports_subnet_unless_off_subnet_is_set() -> None:
    assert finding_keys(build_virtual_ip("10.1.0.5/24")) == {"virtual_ips.0.address": "off_subnet"}
    assert finding_keys(build_virtual_ip("10.1.0.5/24", off_subnet=True)) == {}
    assert finding_keys(build_virtual_ip("2001:db8:1::5/64")) == {"virtual_ips.0.address": "off_subnet"}


def test_duplicate_virtual_ip_is_refused() -> None:
    twice = replace(GOOD, virtual_ips=(GOOD.virtual_ips[0], VirtualIP(ip_interface("10.0.0.100/32"), "lan0")))
    assert finding_keys(twice) == {"virtual_ips.1.address": "duplicate"}


def test_ports_must_exist_on_both_gateways() -> None:
    assert finding_keys(build_virtual_ip("10.0.0.5/24", "eth9"))["virtual_ips.0.port"] == "port_missing"
    assert finding_keys(build_virtual_ip("10.0.0.5/24", "")) == {"virtual_ips.0.port": "port_missing"}
    assert finding_keys(build_virtual_ip("10.0.0.5/24", "no/../port")) == {"virtual_ips.0.port": "port_missing"}
    gone = replace(GOOD, links=(build_link("sync", "eth9", "10.9.0.1/24", "10.9.0.2/24"), BACKUP))
    assert finding_keys(gone) == {f"links.sync.{A}.port": "port_missing", f"links.sync.{B}.port": "port_missing"}


def test_link_addresses_must_exist_on_their_ports() -> None:
    other = replace(GOOD, links=(build_link("sync", "sync0", "10.9.0.1/24", "10.9.0.9/24"),))
    assert finding_keys(other) == {f"links.sync.{B}.address": "address_missing"}
    assert "Network settings" in rules.check(other, PORTS)[0].remedy


def test_a_sync_link_is_required() -> None:
    assert finding_keys(replace(GOOD, links=(BACKUP,))) == {"links.sync": "sync_missing"}
    assert finding_keys(replace(GOOD, links=(SYNC, SYNC)))["links.sync"] == "duplicate"


def test_each_link_must_connect_exactly_the_two_cluster_gateways() -> None:
    assert finding_keys(replace(GOOD, links=(build_link("sync", "sync0", "10.9.0.1/24"),))) == {
        f"links.sync.{B}.port": "link_end_missing"
    }
    alone = replace(GOOD, nodes=GOOD.nodes[:1])
    assert finding_keys(alone)[f"links.sync.{B}"] == "link_end"


def test_two_links_must_not_share_a_port_or_a_subnet() -> None:
    same_port = replace(GOOD, links=(SYNC, build_link("backup", "sync0", "10.8.0.1/24", "10.8.0.2/24")))
    assert finding_keys(same_port)[f"links.backup.{A}.port"] == "same_port"
    same_net = replace(GOOD, links=(SYNC, build_link("backup", "bak0", "10.9.0.11/16", "10.9.0.12/16")))
    assert finding_keys(same_net)[f"links.backup.{B}.address"] in ("same_subnet", "address_missing")
    assert "same_subnet" in {finding.key for finding in rules.check(same_net)}


def test_link_whose_two_addresses_do_not_fit_together_is_reported() -> None:
    mixed = replace(GOOD, links=(build_link("sync", "sync0", "10.9.0.1/24", "2001:db8:9::2/64"),))
    assert "link_family" in {finding.key for finding in rules.check(mixed)}
    same = replace(GOOD, links=(build_link("sync", "sync0", "10.9.0.1/24", "10.9.0.1/24"),))
    assert "duplicate" in {finding.key for finding in rules.check(same)}
    routed = replace(GOOD, links=(build_link("sync", "sync0", "10.9.0.1/24", "10.7.0.2/24"),))
    assert {finding.key: finding.blocking for finding in rules.check(routed)} == {"link_routed": False}


def test_virtual_ip_on_a_link_port_gives_a_warning() -> None:
    settings = build_virtual_ip("10.9.0.100/24", "sync0")
    assert finding_keys(settings, blocking=False) == {"virtual_ips.0.port": "virtual_ip_on_cable"}


def test_same_network_on_two_ports_is_reported() -> None:
    settings = build_virtual_ip("10.9.0.100/24", off_subnet=True)
    assert finding_keys(settings) == {"virtual_ips.0.address": "subnet_overlap"}


@pytest.mark.parametrize(
    ("changed", "field", "key"),
    [
        (Advanced(heartbeat_ms=9), "advanced.heartbeat_ms", "bounds"),
        (Advanced(heartbeat_ms=5001, lease_s=30), "advanced.heartbeat_ms", "bounds"),
        (Advanced(ping_pongs=2), "advanced.ping_pongs", "bounds"),
        (Advanced(lease_s=31), "advanced.lease_s", "bounds"),
        (Advanced(boot_hold_s=0), "advanced.boot_hold_s", "bounds"),
        (Advanced(announce_refresh_s=101), "advanced.announce_refresh_s", "bounds"),
        (Advanced(stale_wait_s=-1), "advanced.stale_wait_s", "bounds"),
        (Advanced(stale_wait_s=86401), "advanced.stale_wait_s", "bounds"),
        (Advanced(heartbeat_ms=1000, lease_s=3), "advanced.lease_s", "lease_too_short"),
        (Advanced(heartbeat_ms=5000, lease_s=6), "advanced.lease_s", "lease_too_short"),
    ],
)
def test_timing_values_are_checked_against_their_bounds(changed: Advanced, field: str, key: str) -> None:
    assert finding_keys(replace(GOOD, advanced=changed)) == {field: key}


@pytest.mark.parametrize("wait_s", [None, 0, 86400])
def test_stale_data_wait_time_may_be_unlimited(wait_s: int | None) -> None:
    wanted = replace(GOOD, advanced=Advanced(stale_wait_s=wait_s))
    assert finding_keys(wanted) == {}
    assert from_dict(to_dict(wanted)) == wanted


def test_longest_heartbeat_interval_is_valid_if_the_address_lease_is_long_enough() -> None:
    assert finding_keys(replace(GOOD, advanced=Advanced(heartbeat_ms=1000, lease_s=4))) == {}
    assert rules.compute_failure_detection_ms(GOOD) == 175


@pytest.mark.parametrize(
    ("text", "key"),
    [
        ("10.0.0.100", "reference_is_own"),
        ("10.0.0.2", "reference_is_own"),
        ("10.8.0.2", "reference_is_own"),
        ("192.0.2.1", "reference_off_link"),
        ("127.0.0.1", "address"),
        ("::", "address"),
        ("224.0.0.1", "address"),
        ("2001:db8:5::1", "reference_off_link"),
    ],
)
def test_reference_addresses_are_validated(text: str, key: str) -> None:
    settings = replace(GOOD, advanced=Advanced(references=(ip_address(text),)))
    assert finding_keys(settings) == {"advanced.references.0": key}


def test_duplicate_reference_address_is_reported() -> None:
    settings = replace(GOOD, advanced=Advanced(references=(ip_address("10.0.0.9"),) * 2))
    assert finding_keys(settings) == {"advanced.references.1": "duplicate"}


def test_node_names_and_ids_are_validated() -> None:
    assert finding_keys(replace(GOOD, nodes=(Node(A, "gw"), Node(B, "GW ")))) == {"nodes.1.name": "node_name"}
    assert finding_keys(replace(GOOD, nodes=(Node(A, " "), Node(B, "B")))) == {"nodes.0.name": "node_name"}
    assert "nodes.1.node_id" in finding_keys(replace(GOOD, nodes=(Node(A, "A"), Node("x", "B"))))
    assert finding_keys(replace(GOOD, nodes=()))["nodes"] == "node_count"


def test_malformed_addresses_of_a_port_are_ignored() -> None:
    assert parse_own_addresses({"addresses": ["junk", "10.0.0.1/24"]}) == [ip_interface("10.0.0.1/24")]
    assert parse_own_addresses({"addresses": []}) == []


def test_link_address_of_a_joining_gateway_is_validated_on_its_own() -> None:
    def key(end: LinkEnd) -> list[tuple[str, str]]:
        return [
            (finding.key, finding.field) for finding in rules.check_link_end_before_joining(PORTS[B], "B", "sync", end)
        ]

    assert key(LinkEnd("sync0", ip_interface("10.9.0.2/24"))) == []
    assert key(LinkEnd("sync9", ip_interface("10.9.0.2/24"))) == [("port_missing", "ends.sync.port")]
    assert key(LinkEnd("", ip_interface("10.9.0.2/24"))) == [("port_missing", "ends.sync.port")]
    assert key(LinkEnd("sync0", ip_interface("10.9.0.0/24"))) == [("address", "ends.sync.address")]
    assert key(LinkEnd("sync0", ip_interface("10.9.0.3/24"))) == [("address_missing", "ends.sync.address")]


@pytest.mark.parametrize("name", ["heartbeat_ms", "ping_pongs", "lease_s", "boot_hold_s", "announce_refresh_s"])
@pytest.mark.parametrize("number", [10**400, -(10**400)])
def test_huge_numbers_in_settings_are_refused_with_a_message(name: str, number: int) -> None:
    data = to_dict(GOOD)
    data["advanced"][name] = number
    with pytest.raises(ChecksFailed):
        from_dict(data)


@pytest.mark.parametrize(
    ("address", "own", "is_warned"),
    [
        ("10.0.0.100/16", ["10.0.0.1/24"], True),
        ("10.0.0.100/28", ["10.0.0.1/24"], True),
        ("10.0.7.100/16", ["10.0.0.1/24"], True),
        ("fd00::100/48", ["10.0.0.1/24", "fd00::1/64"], True),
        ("10.0.0.100/24", ["10.0.0.1/24"], False),
        ("10.0.0.100/32", ["10.0.0.1/24"], False),
        ("fd00::100/128", ["fd00::1/64"], False),
        ("fd00::100/64", ["fd00::1/128"], False),
        ("10.0.0.100/24", ["10.0.0.1/16", "10.0.0.3/24"], False),
        ("10.5.0.1/16", ["10.0.0.1/24"], False),
    ],
)
def test_virtual_ip_with_another_prefix_than_its_network_gets_one_warning(address, own, is_warned) -> None:
    ports = {
        node: [port | {"addresses": own} if port["name"] == "lan0" else port for port in PORTS[node]] for node in PORTS
    }
    findings = rules.check(build_virtual_ip(address, off_subnet=True), ports)
    about_it = [(each.key, each.blocking) for each in findings if each.field.startswith("virtual_ips")]
    assert about_it == [("virtual_ip_prefix", False)] * is_warned


@pytest.mark.parametrize("new", ["virtual_ips", "networks"])
def test_a_clash_with_a_saved_alias_is_reported_at_the_new_entry(new: str) -> None:
    saved = to_dict(replace(GOOD, virtual_ips=GOOD.virtual_ips[:1]))
    saved["aliases"] = [{"address": "10.0.0.20/32", "port": "lan0"}]
    entries = [*saved.get(new, ()), {"address": "10.0.0.20/24", "port": "lan0"}]
    findings = rules.check(from_dict({**saved, new: entries}), None, from_dict(saved))
    [finding] = (finding for finding in findings if finding.key == "duplicate")
    assert (finding.field, "already an IP alias" in finding.text) == (f"{new}.{len(entries) - 1}.address", True)
