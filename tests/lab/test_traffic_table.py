"""Against a real kernel, without agents: what the table notes of guests' packets."""

from __future__ import annotations

import socket
import subprocess
from collections.abc import Iterator
from contextlib import closing, suppress
from ipaddress import ip_address, ip_interface

import pytest

from flask_hsmx_cluster.core.linux import nftables
from flask_hsmx_cluster.core.linux.packets import build_ip_packet
from flask_hsmx_cluster.firewall.check import allowed, closes
from flask_hsmx_cluster.uplink.model import GuestInternetPath
from flask_hsmx_cluster.uplink.tracer import Tracer
from flask_hsmx_cluster.uplink.traffic_table import TABLE, Guest, TrafficTable
from sample_app.lab import Lab
from tests.support.waiting import wait_until

from .rulesets import NAT, ROUTERS, SHARED_ADDRESSES, WAN_ADDRESSES, changed, entry, rule

PATHS = [GuestInternetPath("lan1", ip_interface(address)) for address in SHARED_ADDRESSES.values()]
GUESTS = {4: "10.5.255.50", 6: "fd00:5::50"}
SERVERS = {4: Lab.outside, 6: "2001:db8:100::1"}
#: By name: the change to the gateway, and the sets that have the guest after a connection.
SITES = {
    "healthy": (("true", "true"), {"answered"}),
    "no NAT": (rule("prerouting", "notrack"), {"tried", "owed"}),
    "replies dropped": (rule("forward", 'iifname "wan0" drop'), {"tried", "owed"}),
    "guests' port cannot send": (rule("egress device lan1", "meta l4proto tcp drop"), {"tried", "owed"}),
    "not logged in": (rule("forward", "reject"), {"tried"}),
    "portal or proxy answers": (rule("prerouting", "tcp dport 443 redirect to 3128", "nat", -100), set()),
    "dead proxy": (rule("prerouting", "tcp dport 443 redirect to 3129", "nat", -100), {"tried"}),
}


@pytest.fixture(scope="module")
def lab() -> Iterator[Lab]:
    with Lab(wan=True, lans=2) as lab:
        gateway = lab.a.namespace
        gateway.sysctl({"net/ipv6/conf/all/forwarding": 1})
        gateway.run("nft", "-f", "-", stdin=NAT)
        lab.router.ip(
            f"addr add {ROUTERS[6]}/64 dev wan0 nodad",
            f"addr add {SERVERS[6]}/128 dev lo",
            f"rule add from {lab.outside} to 10.0.0.0/8 blackhole",
        )
        lab.client.ip(f"addr add {GUESTS[6]}/64 dev lan1 nodad")
        for version, flags in ((4, ""), (6, "nodad")):
            gateway.ip(
                f"addr add {SHARED_ADDRESSES[version]} dev lan1 {flags}",
                f"addr add {WAN_ADDRESSES[version]} dev wan0 {flags}",
                f"route add default via {ROUTERS[version]} metric 50",
            )
            lab.client.ip(f"route add {SERVERS[version]} via {ip_interface(SHARED_ADDRESSES[version]).ip}")
        with lab.router.entered():
            server = socket.create_server(("", 443), family=socket.AF_INET6, dualstack_ipv6=True, backlog=1000)
        with gateway.entered():
            proxy = socket.create_server(("", 3128), family=socket.AF_INET6, dualstack_ipv6=True)
        with server, proxy:
            wait_until(lambda: connect(lab, 4) and connect(lab, 6))
            yield lab


@pytest.fixture
def table(lab: Lab) -> Iterator[TrafficTable]:
    with closing(TrafficTable()) as table:
        with lab.a.namespace.entered():
            table.maintain(PATHS)
        assert table.maintain(PATHS)
        table.read_changes()
        yield table


def open_line(lab: Lab, version: int) -> socket.socket:
    line = lab.client.socket(socket.AF_INET if version == 4 else socket.AF_INET6, socket.SOCK_STREAM)
    line.settimeout(0.3)
    line.bind((GUESTS[version], 0))
    return line


def connect(lab: Lab, version: int) -> bool:
    with open_line(lab, version) as line:
        return line.connect_ex((SERVERS[version], 443)) == 0


def ping(lab: Lab, version: int) -> None:
    subprocess.run(lab.client.command("ping", "-c1", "-W0.3", SERVERS[version]), capture_output=True)


def list_sets_with_guest(table: TrafficTable, version: int, pings: bool = False) -> set[str]:
    guest = Guest(ip_address(GUESTS[version]).packed, pings)
    return {name for name in ("tried", "owed", "answered") if guest in table.read_guests(name, int(version == 6))}


@pytest.mark.parametrize("version", [4, 6])
@pytest.mark.parametrize("site", SITES)
def test_only_an_answer_from_outside_that_reaches_the_guest_is_good_news(
    lab: Lab, table: TrafficTable, site: str, version: int
) -> None:
    change, sets = SITES[site]
    with changed(lab.a.namespace, change):
        connect(lab, version)
        wait_until(lambda: list_sets_with_guest(table, version) == sets, timeout_s=2)
    number = {4: 0, 6: 1}[version]
    assert table.read_changes() == ({number} if site == "healthy" else set(), {number})


def test_a_guest_who_was_served_is_owed_an_answer_although_nothing_leaves(lab: Lab, table: TrafficTable) -> None:
    assert connect(lab, 4)
    with changed(lab.a.namespace, rule("forward", "drop")):
        connect(lab, 4)
    assert list_sets_with_guest(table, 4) == {"answered", "tried", "owed"}


def test_guests_who_are_served_through_a_bridge_are_good_news(lab: Lab, table: TrafficTable) -> None:
    bridge = "ip link add br0 up type bridge; ip link set lan1 master br0", "ip link del br0"
    with changed(lab.a.namespace, bridge):
        wait_until(lambda: connect(lab, 4))
        wait_until(lambda: table.read_changes()[0] == {0}, timeout_s=2)
    wait_until(lambda: connect(lab, 4) and connect(lab, 6))


def test_an_old_connection_is_no_good_news(lab: Lab, table: TrafficTable) -> None:
    with open_line(lab, 4) as line:
        line.connect((SERVERS[4], 443))
        wait_until(lambda: table.read_changes()[0] == {0}, timeout_s=2)
        line.sendall(bytes(10_000))
    assert table.read_changes() == (set(), set())


@pytest.mark.parametrize("version", [4, 6])
def test_a_ping_can_be_bad_news_but_serves_nobody(lab: Lab, table: TrafficTable, version: int) -> None:
    with changed(lab.a.namespace, SITES["replies dropped"][0]):
        ping(lab, version)
    assert list_sets_with_guest(table, version, pings=True) == {"tried", "owed"}
    ping(lab, version)
    assert list_sets_with_guest(table, version, pings=True) == {"answered"}
    assert not table.read_changes()[0]


@pytest.mark.parametrize("version", [4, 6])
def test_a_guest_who_gets_no_answer_from_the_gateway_itself_is_noted(
    lab: Lab, table: TrafficTable, version: int
) -> None:
    gateway = str(ip_interface(SHARED_ADDRESSES[version]).ip)
    command = lab.client.command("ping", "-c1", "-W0.3", gateway)
    astray = f"-{version} rule {{}} from {gateway} lookup 100", f"route {{}} default via {ROUTERS[version]} table 100"
    with changed(lab.a.namespace, entry(astray[0])), changed(lab.a.namespace, entry(astray[1])):
        subprocess.run(command, capture_output=True)
    assert list(table.read_guests("asked", int(version == 6))) == [
        Guest(ip_address(GUESTS[version]).packed, False, True)
    ]
    subprocess.run(command, capture_output=True)
    assert not table.read_guests("asked", int(version == 6))
    assert table.read_changes() == (set(), {int(version == 6)})


def test_test_packets_are_not_noted(lab: Lab, table: TrafficTable) -> None:
    with lab.a.namespace.entered(), closing(Tracer()) as tracer:
        assert all(tracer.trace(path, active=True).passed for path in PATHS)
    assert table.read_changes() == (set(), set())


def test_forged_addresses_fill_the_sets_but_hide_no_good_news(lab: Lab, table: TrafficTable) -> None:
    syn = bytes.fromhex("8000 01bb 00000001 00000000 5002 0400 0000 0000")
    server = ip_address(SERVERS[4]).packed
    with (
        changed(lab.a.namespace, rule("forward", f'iifname "lan1" ip saddr != {GUESTS[4]} drop')),
        lab.client.socket(socket.AF_INET, socket.SOCK_RAW, socket.IPPROTO_RAW) as forger,
    ):
        for number in range(1, 5000):
            source = (ip_address("10.5.1.0") + number).packed
            with suppress(BlockingIOError):
                forger.sendto(build_ip_packet(source, server, socket.IPPROTO_TCP, syn, 64), (SERVERS[4], 0))
        assert connect(lab, 4)
    assert 100 < len(table.read_guests("tried", 0)) <= 1024
    assert table.read_changes()[0] == {0}


def test_a_saved_rule_set_can_be_loaded_again(lab: Lab, table: TrafficTable) -> None:
    assert connect(lab, 4)
    ping(lab, 6)
    gateway = lab.a.namespace
    gateway.run("nft", "-f", "-", stdin="flush ruleset\n" + gateway.run("nft", "list", "ruleset"))
    assert table.maintain(PATHS)


def test_the_firewall_check_finds_nothing_in_the_table(lab: Lab, table: TrafficTable) -> None:
    with lab.a.namespace.entered():
        listing = nftables.ruleset()
    assert (allowed(listing), closes(listing)) == ([], False)


@pytest.mark.parametrize("verb", ["delete", "flush"])
def test_the_table_is_restored_and_finally_removed(lab: Lab, table: TrafficTable, verb: str) -> None:
    lab.a.namespace.run("nft", verb, "table", "inet", TABLE)
    with lab.a.namespace.entered():
        assert [table.maintain(PATHS), table.maintain(PATHS), table.maintain([])] == [False, True, False]
    assert TABLE not in lab.a.namespace.run("nft", "list", "tables")


def test_the_log_says_why_the_table_is_missing(lab: Lab, caplog: pytest.LogCaptureFixture) -> None:
    with lab.a.namespace.entered(), closing(TrafficTable()) as table:
        assert not table.maintain([GuestInternetPath('lan"1', PATHS[0].address)])
    assert "Guests' traffic cannot be observed" in caplog.text
    assert 'lan"1' in caplog.text
