"""What the agent reads of a real kernel's rules, routes and connections, and what it leaves unread."""

import errno
import os
import shutil
import struct
from collections.abc import Iterator
from contextlib import closing
from ipaddress import ip_address
from pathlib import Path
from unittest.mock import Mock

import pytest

from flask_hsmx_cluster.core.linux import netlink, nftables, routes
from flask_hsmx_cluster.core.linux.nftables import run
from flask_hsmx_cluster.errors import NetworkError
from flask_hsmx_cluster.firewall import check, kernel_rules
from flask_hsmx_cluster.firewall.kernel_rules import read_port_matches
from flask_hsmx_cluster.services import conntrack_keeper, conntrack_nat, conntrack_table
from flask_hsmx_cluster.uplink.kernel import Kernel
from tests.support.marks import needs_a_kernel
from tests.support.waiting import wait_until

pytestmark = needs_a_kernel
SETS = """
set blocked { type ipv4_addr; elements = { 192.0.2.66 }; }
set lans { type ifname; elements = { "lan0", "lan1" }; }
set wild { type ifname; flags interval; elements = { "lan*", "wan0" }; }
set pairs { type ipv4_addr . ifname; flags interval; elements = { 10.0.0.0/8 . "lan*", 192.0.2.1 . "wan0" }; }
set seen { type ifname; flags dynamic; }
map zones { type ifname : verdict; elements = { "lan1" : accept }; }
counter packets_in { }
"""


@pytest.fixture(autouse=True)
def namespace() -> Iterator[None]:
    """Put this thread into a new network namespace, which has the port ``lan0``."""
    with open("/proc/thread-self/ns/net") as home:
        os.unshare(os.CLONE_NEWNET)
        try:
            ip("link set lo up", "link add lan0 up type veth peer name far0", "link set far0 up")
            yield
        finally:
            os.setns(home, os.CLONE_NEWNET)


def ip(*lines: str) -> None:
    run("ip", "-batch", "-", stdin="\n".join(lines))


def load(rules: str, table: str = "inet site", policy: str = "drop") -> None:
    chain = f"chain through {{ type filter hook forward priority 0; policy {policy}; {rules}; }}"
    run("nft", "-f", "-", stdin=f"table {table} {{ {SETS}{chain}\n}}")


def list_matches() -> list[str]:
    return sorted(" ".join([match.selector, *sorted(match.names)]) for match in read_port_matches())


@pytest.mark.parametrize(
    ("rule", "matches"),
    [
        ('iifname "lan0" oifname != "wan*" accept', ["iifname lan0", "oifname wan*"]),
        ("iif lan0 oif { lan0, lo } reject", ["iif lan0", "oif lan0 lo"]),
        ("iifname @lans ct mark set 1", ["iifname lan0 lan1"]),
        ("iifname @wild accept", ["iifname lan* wan0"]),
        ('iifname { "lan1*", "lan3*", "wan0" } accept', ["iifname lan1* lan3* wan0"]),
        ("ip saddr . iifname @pairs accept", ["iifname lan* wan0"]),
        ('iifname . tcp dport . oifname { "lan0" . 80 . "wan0" } accept', ["iifname lan0", "oifname wan0"]),
        ("iifname vmap @zones", ["iifname lan1"]),
        ('meta mark set iifname map { "lan0" : 1 }', ["iifname lan0"]),
        ('iifname "lan0" ct state new limit rate 1/second counter counter name packets_in', []),
        ("add @seen { iifname } ip saddr @blocked drop", []),
    ],
)
def test_ports_of_a_rule_are_found(rule: str, matches: list[str]) -> None:
    load(rule)
    assert list_matches() == matches


@pytest.mark.skipif(not shutil.which("iptables-nft"), reason="needs Debian's iptables")
def test_ports_of_iptables_rules_are_found() -> None:
    run("iptables-nft", "-A", "FORWARD", "-i", "lan+", "-o", "wan0", "-j", "DROP")
    assert list_matches() == ["iifname lan*", "oifname wan0"]


def test_only_tables_of_the_firmware_that_affect_ip_packets_count() -> None:
    load('iifname "lan0" drop', "inet strict", "accept")
    load('iifname "lan0" accept', "inet open", "accept")
    load('iifname "lan0" accept', "inet hsmx_conntrack")
    run("nft", 'table netdev early { chain in { iifname "lan0" drop; }; }')
    assert [(match.family, match.table, match.chain) for match in read_port_matches()] == [
        ("inet", "strict", "through")
    ]


def test_block_lists_are_not_read(monkeypatch: pytest.MonkeyPatch) -> None:
    load('iifname "lan0" ip daddr { 192.0.2.1, 192.0.2.3 } drop; ip saddr @blocked oifname "lan0" drop')
    monkeypatch.delattr(nftables.KernelTable, "list_elements")
    assert list_matches() == ["iifname lan0", "oifname lan0"]


def test_rules_that_differ_only_in_an_address_are_parsed_once(monkeypatch: pytest.MonkeyPatch) -> None:
    forms = ('iifname "lan0" {} drop', 'iifname "lan0" {} accept', 'iifname "lan1" {} drop', "oifname @lans {} drop")
    load(";".join(form.format(f"ip saddr 192.0.2.{n} counter packets {n} bytes 0") for n in range(9) for form in forms))
    monkeypatch.setattr(kernel_rules, "_describe_action", describe := Mock(wraps=kernel_rules._describe_action))
    assert list_matches() == ["iifname lan0", "iifname lan0", "iifname lan1", "oifname lan0 lan1"]
    assert describe.call_count == len(forms)


def test_long_listing_is_shortened_but_keeps_its_last_drop(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(nftables, "MAX_RULES", 3)
    load("".join(f"ip saddr 192.0.2.{n} accept;" for n in range(9)) + "drop", policy="accept")
    listing = nftables.ruleset()
    assert sum("rule" in entry for entry in listing["nftables"]) == 4
    assert check.closes(listing)


@pytest.mark.parametrize("end", [netlink.NLMSG_ERROR, netlink.NLMSG_DONE])
def test_dump_that_lacked_memory_is_not_empty(monkeypatch: pytest.MonkeyPatch, end: int) -> None:
    monkeypatch.setattr(netlink, "split_messages", lambda _data: [(end, 1, struct.pack("=i", -errno.ENOMEM))])
    with pytest.raises(NetworkError):
        next(routes.read_default_routes())


@pytest.mark.parametrize(("route", "pauses"), [("blackhole {}", 0), ("{} dev lo", 3)])
def test_long_routing_table_is_filtered_or_read_in_steps(monkeypatch, route: str, pauses: int) -> None:
    monkeypatch.setattr(routes, "_ROUTES_PER_STEP", 10)
    ip("route add default dev lan0 table 7", *("route add " + route.format(f"192.0.2.{n}") for n in range(30)))
    *steps, [default] = routes.read_default_routes()
    assert (steps, default.table) == ([None] * pauses, 7)


@pytest.mark.parametrize(
    ("address", "lines", "has_priority", "is_read_whole"),
    [
        ("192.0.2.1", [], False, False),
        ("192.0.2.1", ["route add default dev lan0"], False, False),
        ("192.0.2.1", ["route add 192.0.2.0/24 dev lan0 metric 5"], True, False),
        ("192.0.2.1", ["route add 192.0.2.0/24 dev lan0 metric 6"], False, False),
        ("192.0.2.1", ["route add blackhole 192.0.2.0/25 metric 9"], True, True),
        ("192.0.2.1", ["route add unreachable default", "route add 192.0.2.2 dev lan0"], False, True),
        ("192.0.2.1", ["route add 192.0.2.1 dev lan0 table 7", "rule add table 7"], False, True),
        ("2001:db8::1", [], False, False),
        ("2001:db8::1", ["route add ::/0 dev lan0"], False, False),
        ("2001:db8::1", ["route add 2001:db8::/64 dev lan0"], True, False),
        ("2001:db8::1", ["route add unreachable 2001:db8::/64"], True, True),
    ],
)
def test_route_with_priority_is_looked_up(monkeypatch, address, lines, has_priority, is_read_whole) -> None:
    ip("route add blackhole 198.51.100.1", *lines)
    monkeypatch.setattr(routes, "_leads_to", leads_to := Mock(wraps=routes._leads_to))
    with closing(netlink.RequestSocket()) as requests:
        found = Kernel(requests).has_higher_priority_route(ip_address(address).packed, 24, 5)
    assert (found, leads_to.called) == (has_priority, is_read_whole)


@pytest.mark.parametrize("hops", ["dev lan0", "table 7 nexthop dev lan0 nexthop dev far0"])
def test_default_route_counts_while_a_next_hop_lives(hops: str) -> None:
    Path("/proc/sys/net/ipv4/conf/lan0/ignore_routes_with_linkdown").write_text("1")
    ip("route add blackhole default metric 9", "route add local default dev lo table 8", "route add 192.0.2.1 dev lo")
    assert not conntrack_nat.has_default_route()
    ip(f"route add default {hops}")
    wait_until(conntrack_nat.has_default_route)
    ip("link set far0 down")
    wait_until(lambda: not conntrack_nat.has_default_route())


@pytest.mark.skipif(not shutil.which("conntrack"), reason="needs Debian's conntrack")
def test_many_connections_are_read_by_another_process(monkeypatch: pytest.MonkeyPatch) -> None:
    run("conntrack", "-I", "-pudp", "-s192.0.2.1", "-d192.0.2.2", "--sport=1", "--dport=2", "-t90000")
    list_connections = conntrack_table.list_connections
    monkeypatch.delattr(conntrack_table, "list_connections")
    monkeypatch.setattr(conntrack_keeper, "_MANY_CONNECTIONS", 1)
    expiry = conntrack_keeper.Expiry()
    expiry.begin(900, ())
    assert [entry.timeout_s > 900 for entry in list_connections()] == [False]
    expiry.cancel()
    assert [entry.timeout_s > 900 for entry in list_connections()] == [True]
