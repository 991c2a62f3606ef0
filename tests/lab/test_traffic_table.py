"""Against a real kernel, without agents: what the table notes of guests' packets."""

import socket
import subprocess
from collections.abc import Iterator
from contextlib import closing, suppress
from ipaddress import ip_address, ip_interface

import pytest

from flask_hsmx_cluster.core.linux import nftables
from flask_hsmx_cluster.core.linux.packets import build_ip_packet
from flask_hsmx_cluster.firewall.check import allowed, closes
from flask_hsmx_cluster.services.guest_checks import GuestProbeFailed, probe_dns
from flask_hsmx_cluster.uplink.flows import Destination, Flow, Guest, Kind
from flask_hsmx_cluster.uplink.model import GuestInternetPath
from flask_hsmx_cluster.uplink.tracer import Tracer
from flask_hsmx_cluster.uplink.traffic_table import TABLE, TrafficTable
from sample_app.lab import Lab, Namespace
from tests.support.waiting import wait_until

from .rulesets import NAT, ROUTERS, SHARED_ADDRESSES, WAN_ADDRESSES, changed, entry, rule

PATHS = [GuestInternetPath("lan1", ip_interface(address)) for address in SHARED_ADDRESSES.values()]
GUESTS = {4: "10.5.255.50", 6: "fd00:5::50"}
SERVERS = {4: Lab.outside, 6: "2001:db8:100::1"}
#: By name: the change to the gateway, and the sets that have the guest after a connection.
SITES = {
    "healthy": (("true", "true"), {"left", "answered"}),
    "no NAT": (rule("prerouting", "notrack"), {"tried", "left"}),
    "replies dropped": (rule("forward", 'iifname "wan0" drop'), {"tried", "left"}),
    "guests' port cannot send": (rule("egress device lan1", "meta l4proto tcp drop"), {"tried", "left"}),
    "not logged in": (rule("forward", "reject"), {"tried"}),
    "portal or proxy answers": (rule("prerouting", "tcp dport 443 redirect to 3128", "nat", -100), {"relayed"}),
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
    lab.a.namespace.run("conntrack", "-F")  # The server still repeats the answers that an earlier test has dropped.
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


def list_sets_with_guest(table: TrafficTable, version: int, kind: Kind = Kind.CONNECTION) -> set[str]:
    guest = Guest(ip_address(GUESTS[version]).packed, kind)
    names = ("tried", "left", "answered", "relayed")
    return {name for name in names if any(flow.guest == guest for flow in table.read_flows(name, int(version == 6)))}


@pytest.mark.parametrize("version", [4, 6])
@pytest.mark.parametrize("site", SITES)
def test_only_an_answer_from_outside_that_reaches_the_guest_is_good_news(
    lab: Lab, table: TrafficTable, site: str, version: int
) -> None:
    change, sets = SITES[site]
    with changed(lab.a.namespace, change):
        connect(lab, version)
        wait_until(lambda: list_sets_with_guest(table, version) == sets, timeout_s=2)
        changes = table.read_changes()  # without the fault, an answer that the server repeats would get through
    number = {4: 0, 6: 1}[version]
    assert changes == {number: {Kind.CONNECTION} if site == "healthy" else set()}


def open_udp(machine: Namespace, address: str, port: int = 0) -> socket.socket:
    end = machine.socket(socket.AF_INET6 if ":" in address else socket.AF_INET, socket.SOCK_DGRAM)
    end.settimeout(5)
    end.bind((address, port))
    return end


def answer(server: socket.socket, client: socket.socket, reply: bytes = bytes(12)) -> None:
    server.sendto(reply, server.recvfrom(100)[1])
    client.recv(100)


@pytest.mark.parametrize("version", [4, 6])
@pytest.mark.parametrize(("port", "kind"), [(53, Kind.LOOKUP), (443, Kind.DATAGRAM)])
def test_udp_is_new_until_its_first_answer_and_dns_always(
    lab: Lab, table: TrafficTable, version: int, port: int, kind: Kind
) -> None:
    number = int(version == 6)
    with open_udp(lab.router, SERVERS[version], port) as server, open_udp(lab.client, GUESTS[version]) as guest:
        guest.sendto(b"?", server.getsockname())
        wait_until(lambda: list_sets_with_guest(table, version, kind) == {"tried", "left"})
        answer(server, guest)
        destination = Destination(ip_address(SERVERS[version]).packed, kind, port)
        assert list(table.read_flows("answered", number)) == [Flow(ip_address(GUESTS[version]).packed, destination)]
        assert (table.read_changes(), table.read_flows("tried", number)) == ({number: {kind}}, {})
        guest.sendto(b"?", server.getsockname())
        answer(server, guest)
    assert table.read_changes() == ({number: {kind}} if kind is Kind.LOOKUP else {})
    assert (table.delivered_at > 0) == (kind is Kind.DATAGRAM)


def test_servfail_is_no_good_news(lab: Lab, table: TrafficTable) -> None:
    with open_udp(lab.router, SERVERS[4], 53) as server, open_udp(lab.client, GUESTS[4]) as guest:
        guest.sendto(b"?", server.getsockname())
        answer(server, guest, b"id\x81\x82" + bytes(8))
    assert table.read_changes() == {0: set()}


@pytest.mark.parametrize("version", [4, 6])
@pytest.mark.parametrize("is_redirected", [False, True])
def test_the_gateways_resolver_is_noted_apart_from_its_upstream(
    lab: Lab, table: TrafficTable, version: int, is_redirected: bool
) -> None:
    gateway = str(ip_interface(SHARED_ADDRESSES[version]).ip)
    redirect = f"udp dport 53 dnat {'ip' if version == 4 else 'ip6'} to {gateway}"
    with (
        changed(lab.a.namespace, rule("prerouting", redirect, "nat", -100)),
        open_udp(lab.router, SERVERS[version], 53) as server,
        open_udp(lab.a.namespace, gateway, 53) as resolver,
        open_udp(lab.a.namespace, str(ip_interface(WAN_ADDRESSES[version]).ip)) as upstream,
        open_udp(lab.client, GUESTS[version]) as guest,
    ):
        guest.sendto(b"?", (SERVERS[version] if is_redirected else gateway, 53))
        answer(resolver, guest)
        upstream.sendto(b"?", server.getsockname())
        (flow,) = table.read_flows("tried", f"resolver{version}")
        answer(server, upstream)
    assert [list(table.read_flows(name, f"resolver{version}")) for name in ("tried", "answered")] == [[], [flow]]
    assert list_sets_with_guest(table, version, Kind.LOOKUP) == {"relayed"}
    assert table.read_changes() == {int(version == 6): set()}


@pytest.mark.parametrize("version", [4, 6])
def test_the_gateways_connections_and_the_peers_check_belong_to_no_guest(
    lab: Lab, table: TrafficTable, version: int
) -> None:
    with lab.a.namespace.entered():
        socket.create_connection((SERVERS[version], 443), 5).close()
    with lab.client.entered(), suppress(GuestProbeFailed):
        probe_dns(str(ip_interface(SHARED_ADDRESSES[version]).ip), "example.org", 0.1)
    assert [len(table.read_flows(name, f"proxy{version}")) for name in ("tried", "answered")] == [0, 1]
    assert not table.read_changes()


def test_one_busy_guest_does_not_fill_the_sets(lab: Lab, table: TrafficTable) -> None:
    with open_udp(lab.client, GUESTS[4]) as guest:
        for port in range(2000, 4000):
            guest.sendto(b"?", (SERVERS[4], port))
    assert all(0 < len(table.read_flows(name, 0)) < 200 for name in ("tried", "left"))


def test_guests_who_are_served_through_a_bridge_are_good_news(lab: Lab, table: TrafficTable) -> None:
    bridge = "ip link add br0 up type bridge; ip link set lan1 master br0", "ip link del br0"
    with changed(lab.a.namespace, bridge):
        wait_until(lambda: connect(lab, 4))
        wait_until(lambda: table.read_changes() == {0: {Kind.CONNECTION}}, timeout_s=2)
    wait_until(lambda: connect(lab, 4) and connect(lab, 6))


@pytest.mark.parametrize("version", [4, 6])
def test_a_refusal_from_outside_proves_the_line_but_serves_nobody(lab: Lab, table: TrafficTable, version: int) -> None:
    with open_line(lab, version) as line:
        line.connect_ex((SERVERS[version], 444))
    wait_until(lambda: list_sets_with_guest(table, version) == {"left"}, timeout_s=2)
    assert table.read_changes() == {int(version == 6): {Kind.PING}}
    assert table.delivered_at > 0


def test_an_old_connection_is_no_good_news(lab: Lab, table: TrafficTable) -> None:
    with open_line(lab, 4) as line:
        line.connect((SERVERS[4], 443))
        wait_until(lambda: table.read_changes() == {0: {Kind.CONNECTION}}, timeout_s=2)
        line.sendall(bytes(10_000))
    assert table.read_changes() == {}


@pytest.mark.parametrize("version", [4, 6])
def test_a_ping_can_be_bad_news_but_serves_nobody(lab: Lab, table: TrafficTable, version: int) -> None:
    with changed(lab.a.namespace, SITES["replies dropped"][0]):
        ping(lab, version)
    assert list_sets_with_guest(table, version, Kind.PING) == {"tried", "left"}
    ping(lab, version)
    assert list_sets_with_guest(table, version, Kind.PING) == {"left", "answered"}
    assert table.read_changes() == {int(version == 6): {Kind.PING}}


@pytest.mark.parametrize("version", [4, 6])
def test_a_guest_who_gets_no_answer_from_the_gateway_itself_is_noted(
    lab: Lab, table: TrafficTable, version: int
) -> None:
    gateway = str(ip_interface(SHARED_ADDRESSES[version]).ip)
    command = lab.client.command("ping", "-c1", "-W0.3", gateway)
    astray = f"-{version} rule {{}} from {gateway} lookup 100", f"route {{}} default via {ROUTERS[version]} table 100"
    with changed(lab.a.namespace, entry(astray[0])), changed(lab.a.namespace, entry(astray[1])):
        subprocess.run(command, capture_output=True)
    assert list_sets_with_guest(table, version, Kind.LOCAL) == {"tried"}
    subprocess.run(command, capture_output=True)
    assert not list_sets_with_guest(table, version, Kind.LOCAL)
    assert table.read_changes() == {int(version == 6): set()}


def test_test_packets_are_not_noted(lab: Lab, table: TrafficTable) -> None:
    with lab.a.namespace.entered(), closing(Tracer()) as tracer:
        assert all(tracer.trace(path, active=True).passed for path in PATHS)
    assert table.read_changes() == {}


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
    assert 100 < len(table.read_flows("tried", 0)) <= 1024
    assert table.read_changes() == {0: {Kind.CONNECTION}}


def test_a_saved_rule_set_can_be_loaded_again(lab: Lab, table: TrafficTable) -> None:
    assert connect(lab, 4)
    ping(lab, 6)
    gateway = lab.a.namespace
    gateway.run("nft", "-f", "-", stdin="flush ruleset\n" + gateway.run("nft", "list", "ruleset"))
    assert table.maintain(PATHS)
    table.read_changes()
    assert connect(lab, 6)
    wait_until(lambda: list_sets_with_guest(table, 6) == {"left", "answered"})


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
