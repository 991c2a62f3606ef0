"""Real packet rules: what the generated ones let in and what not, and a pair for which nothing else is open."""

import contextlib
import socket
from collections.abc import Iterator
from ipaddress import ip_address
from typing import Any

import psycopg
import pytest

from flask_hsmx_cluster.firewall.rules import TABLE, Peer, nftables, rules, services
from sample_app.lab import Gateway, Lab, LabError, Namespace, form, wait_for_roles
from sample_app.machines import APP, Machines
from tests.support.waiting import wait_until

from .hotel import connect, needs_postgres, same, sell, vouchers, wait_for_ready_pair

#: Refuses at once what no rule lets in, so that nothing has to be waited for.
CLOSED = """
table inet filter {
    chain input {
        type filter hook input priority 0; policy drop;
        iifname "lo" accept
        ct state established,related accept
        icmpv6 type { nd-neighbor-solicit, nd-neighbor-advert } accept
        reject with icmpx admin-prohibited
    }
}
"""
TCP = (22, 80, 443, 873, 5432)
UDP = (5555, 3780)
NEEDED = {
    "5.2.02": {80, 22, 873, 5432, 5555, 3780},
    "5.2.03": {80, 22, 5432, 5555, 3780},
    "mixed": {80, 22, 873, 5432, 5555, 3780},
}
FIRMWARES = {"5.2.02": ["5.2.02", "5.2.02"], "5.2.03": ["5.2.03", "5.2.03"], "mixed": ["5.2.02", "5.2.03"]}


# The rules, on two machines on which nothing runs


class Listening:
    """Something listens on every port of a gateway."""

    def __init__(self, gateway: Gateway) -> None:
        self._tcp = [gateway.namespace.socket(socket.AF_INET6, socket.SOCK_STREAM) for _ in TCP]
        self._udp = {port: gateway.namespace.socket(socket.AF_INET6, socket.SOCK_DGRAM) for port in UDP}
        for each, port in zip(self._tcp, TCP, strict=True):
            each.bind(("::", port))
            each.listen()
        for port, udp_socket in self._udp.items():
            udp_socket.bind(("::", port))

    def close(self) -> None:
        for each in (*self._tcp, *self._udp.values()):
            each.close()

    def lets_in(self, machine: Namespace, source: str, target: str) -> set[int]:
        """Return the ports that a machine reaches from one of its addresses."""
        return {port for port in TCP if self._reaches(machine, source, target, port, socket.SOCK_STREAM)} | {
            port for port in UDP if self._reaches(machine, source, target, port, socket.SOCK_DGRAM)
        }

    def _reaches(self, machine: Namespace, source: str, target: str, port: int, kind: socket.SocketKind) -> bool:
        family = socket.AF_INET6 if ":" in source else socket.AF_INET
        with machine.socket(family, kind) as sender:
            sender.settimeout(20)
            sender.bind((source, 0))
            try:
                sender.connect((target, port))
                if kind == socket.SOCK_DGRAM:
                    own = sender.getsockname()
                    receiver = self._udp[port]
                    sender.send(b"are you there")
                    receiver.settimeout(0.05)
                    while True:  # the datagram arrives, or the answer that it was refused
                        with contextlib.suppress(TimeoutError):
                            if receiver.recvfrom(100)[1][1] == own[1]:
                                return True
                        sender.send(b"are you there")
            except OSError as error:
                assert not isinstance(error, TimeoutError), f"{source} to {target} port {port}: no answer at all"
                return False
        return True


@pytest.fixture(scope="module")
def bare() -> Iterator[tuple[Lab, Listening]]:
    with Lab(sync="switch", backup="switch", more={"sync0": ["fd00:99::{}/64"]}) as lab:
        lab.a.namespace.ip("addr add 10.99.0.77/24 dev sync0", "addr add fd00:99::77/64 dev sync0 nodad")
        lab.b.namespace.sysctl({"net/ipv4/icmp_ratelimit": 0, "net/ipv6/icmp/ratelimit": 0})
        with contextlib.closing(Listening(lab.b)) as listening:
            yield lab, listening


@pytest.mark.parametrize("version", FIRMWARES)
def test_firewall_admits_the_peer_and_blocks_other_hosts(bare: tuple[Lab, Listening], version: str) -> None:
    lab, b = bare
    peers = [
        Peer(ip_address("10.99.0.1"), "sync"),
        Peer(ip_address("fd00:99::1"), "sync"),
        Peer(ip_address("10.98.0.1"), "backup"),
        Peer(ip_address("10.0.0.1"), "service"),
    ]
    text = nftables(rules(services(FIRMWARES[version], connections=True), peers))
    lab.b.namespace.run("nft", "flush", "ruleset")
    lab.b.namespace.run("nft", "-f", "-", stdin=CLOSED + text)
    gateway = lab.a.namespace
    for source, target in (("10.99.0.1", "10.99.0.2"), ("fd00:99::1", "fd00:99::2"), ("10.98.0.1", "10.98.0.2")):
        assert b.lets_in(gateway, source, target) == NEEDED[version], source
    assert b.lets_in(gateway, "10.0.0.1", "10.0.0.2") == {80, 5555}  # nothing is copied over the guests' network
    client = lab.client.run("ip", "-4", "-o", "addr", "show", "dev", "lan0").split()[3].split("/")[0]
    assert b.lets_in(lab.client, client, "10.0.0.2") == set()
    for source, target in (("10.99.0.77", "10.99.0.2"), ("fd00:99::77", "fd00:99::2")):
        assert b.lets_in(gateway, source, target) == set(), source


# A pair with nothing else open


def table(gateway: Gateway, name: str) -> str:
    with contextlib.suppress(LabError):
        return gateway.namespace.run("nft", "list", "table", "inet", name)
    return ""


@pytest.fixture(scope="module")
def pair() -> Iterator[Lab]:
    with (
        Lab(sync="switch", backup="switch", app=APP, postgres=True) as lab,
        contextlib.closing(Machines(lab)) as machines,
    ):
        for gateway in lab.gateways:
            gateway.environment["HSMX_CLUSTER_FIREWALL"] = "table"
        machines.start()
        for gateway in lab.gateways:  # before anything is formed
            wait_until(lambda: "policy drop" in table(gateway, "firmware_firewall"))  # noqa: B023
        form(lab)
        yield lab


def closed(gateway: Gateway) -> list[str]:
    report = gateway.call("preflight")
    assert {check["key"] for check in report["checked"]} >= {"firewall", "ports"}
    return [finding["text"] for finding in report["findings"] if finding["key"] in ("port_closed", "ports_untried")]


@pytest.mark.thorough
@needs_postgres
def test_pair_works_with_only_the_required_firewall_ports_open(pair: Lab) -> None:
    active = wait_for_ready_pair(pair)
    passive = pair.other(active)
    with connect(active) as connection:
        number = sell(connection)
    wait_until(lambda: number in vouchers(passive))
    for gateway in pair.gateways:
        wait_until(lambda: closed(gateway) == [], lambda: str(closed(gateway)))  # noqa: B023
        assert TABLE in table(gateway, TABLE)
    active.call("failover")
    assert wait_for_ready_pair(pair) is passive
    pair.faults.power_off(passive)
    wait_until(lambda: active.role() == "active")
    with connect(active) as connection:
        wait_until(lambda: sells(connection))
    pair.faults.power_on(passive)
    same(wait_for_ready_pair(pair), passive)


def sells(connection: psycopg.Connection[tuple[Any, ...]]) -> bool:
    try:
        sell(connection)
    except psycopg.Error:
        return False
    return True


@pytest.mark.thorough
@needs_postgres
def test_blocked_firewall_port_is_reported_with_the_blocked_direction(pair: Lab) -> None:
    wait_for_roles(pair)
    shut = (
        "add table inet shut; add chain inet shut i { type filter hook input priority 0; };"
        'add rule inet shut i iifname "sync0" tcp dport 5432 reject with tcp reset'
    )
    pair.b.namespace.run("nft", shut)
    try:
        closed_ports = {gateway.name: closed(gateway) for gateway in pair.gateways}
    finally:
        pair.b.namespace.run("nft", "delete", "table", "inet", "shut")
    expected = [
        "Gateway A cannot reach Gateway B at 10.99.0.2, TCP port 5432 (database), over the sync link: "
        "connection refused."
    ]
    assert closed_ports == {"a": expected, "b": expected}


@pytest.mark.thorough
@needs_postgres
def test_firewall_rules_that_admit_more_than_the_peer_are_reported(pair: Lab) -> None:
    assert pair.a.call("firewall")["findings"] == []
    pair.a.namespace.run(
        "nft",
        "add table inet wide; add chain inet wide i { type filter hook input priority 0; };"
        "add rule inet wide i ip saddr 10.99.0.0/24 tcp dport 22 accept",
    )
    try:
        (finding,) = pair.a.call("firewall")["findings"]
    finally:
        pair.a.namespace.run("nft", "delete", "table", "inet", "wide")
    assert finding["key"] == "firewall_range"
    assert "22/tcp (files)" in finding["text"]
    assert "10.99.0.0/24" in finding["text"]
    assert "10.99.0.2, 10.98.0.2, 10.0.0.2" in finding["remedy"]


@pytest.mark.thorough
@needs_postgres
def test_the_nftables_table_is_restored_and_removed_on_leaving(pair: Lab) -> None:
    wait_for_roles(pair)
    for gateway in pair.gateways:
        mine = table(gateway, TABLE)
        other = pair.other(gateway).address("sync0").partition("/")[0]
        assert other in mine
        assert "tcp dport 5432 drop" in mine
        assert "udp dport 5555 drop" in mine
    pair.a.namespace.run("nft", "delete", "table", "inet", TABLE)
    wait_until(lambda: bool(table(pair.a, TABLE)))
    wait_until(lambda: "firewall_restored" in {event["kind"] for event in pair.a.call("events", limit=20)["events"]})
    active = wait_for_roles(pair)
    passive = pair.other(active)
    passive.call("leave")
    assert not table(passive, TABLE)
    wait_until(lambda: not table(active, TABLE))
