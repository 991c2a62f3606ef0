"""Guests' connections through the gateways' address translation, and the passive gateway's own way out."""

import os
import shutil
import signal
import socket
import sys
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager

import pytest

from sample_app.lab import Conversation, Gateway, Lab, wait_for_roles
from tests.bench.connections import move, pair_with_wan, service_status, wait_for_conntrack_sync

from ..support.waiting import within

_PATH = "/usr/sbin:/sbin:/usr/bin"
pytestmark = pytest.mark.skipif(
    not all(shutil.which(program, path=_PATH) for program in ("conntrackd", "conntrack")),
    reason="connection tracking is not installed (Debian: conntrackd, conntrack)",
)
_UPDATES = 9443
_NETLINK_NETFILTER = "12"


@pytest.fixture(scope="module")
def lab() -> Iterator[Lab]:
    with pair_with_wan(HSMX_CLUSTER_PASSIVE_INTERNET=f"{Lab.outside}:{_UPDATES}") as lab:
        server = lab.router.socket(socket.AF_INET, socket.SOCK_STREAM)
        server.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        server.bind((lab.outside, _UPDATES))
        server.listen()
        threading.Thread(target=_update_server, args=(server,), daemon=True).start()
        yield lab
        server.shutdown(socket.SHUT_RDWR)
        server.close()


def _update_server(server: socket.socket) -> None:
    """Tell whoever connects from where it comes."""
    while True:
        try:
            connection, (address, _) = server.accept()
        except OSError:
            return
        with connection:
            connection.sendall(address.encode())


def seen_from_outside(gateway: Gateway, lab: Lab) -> str:
    """Return the address from which the host outside sees a gateway; empty if it cannot be reached."""
    with gateway.namespace.socket(socket.AF_INET, socket.SOCK_STREAM) as client:
        client.settimeout(3)
        try:
            client.connect((lab.outside, _UPDATES))
            return client.recv(64).decode()
        except OSError:
            return ""


@pytest.mark.parametrize("how", [pytest.param("request", marks=pytest.mark.thorough), "poweroff"])
def test_open_connections_survive_a_failover(lab: Lab, how: str) -> None:
    active = wait_for_conntrack_sync(lab)
    survived, _ = move(lab, active, how)
    assert survived


def list_translations(gateway: Gateway) -> set[str]:
    """Return guests' open TCP connections to the outside, without those that are about to expire."""
    listing = gateway.namespace.run("conntrack", "-L", "-p", "tcp", "--state", "ESTABLISHED", "-d", Lab.outside)
    entries = (line.split() for line in listing.splitlines() if f"dport={_UPDATES} " not in line)
    return {" ".join(fields[4:12]) for fields in entries if int(fields[2]) > 90}


def test_former_gateway_keeps_its_connections_without_the_peer_and_lets_closed_ones_expire(lab: Lab) -> None:
    """So a second move finds them, however soon it comes."""
    former = wait_for_conntrack_sync(lab)
    new = lab.other(former)
    earlier = list_translations(former)
    with Conversation(lab, silent=True), Conversation(lab, silent=True):
        kept, ended = both = list_translations(former) - earlier
        assert within(10, lambda: both <= list_translations(new))
        with closed(former, "sync0, backup0"):
            former.call("failover")
            assert within(10, lambda: not former.holds(lab.wan_ip))
            assert within(10, lambda: not service_status(former, "conntrack")["active"])
            assert within(10, lambda: both <= list_translations(former))
            new.namespace.run("conntrack", "-D", "-p", "tcp", "--sport", ended.split()[2].removeprefix("sport="))
        assert within(30, lambda: both & list_translations(former) == {kept})


def test_a_frozen_agents_guests_keep_their_connections(lab: Lab) -> None:
    """Its kernel ends the lease, and with the address all that was masqueraded: the other gateway must not hear it."""
    active = wait_for_conntrack_sync(lab)
    other = lab.other(active)
    with Conversation(lab) as busy, Conversation(lab, silent=True) as silent:
        lab.faults.freeze_agent(active)
        try:
            assert within(10, lambda: other.role() == "active" and other.holds(lab.wan_ip))
            at = time.monotonic()
            silent.speak_from_outside()
            assert silent.survived(at)
            assert busy.survived(at)
        finally:
            lab.faults.thaw_agent(active)


@pytest.mark.parametrize("unused_addresses", [1, 100])
def test_only_connections_translated_to_a_lost_address_are_deleted(lab: Lab, unused_addresses: int) -> None:
    """The guest's machine stands in for a gateway, because nothing else changes its table."""
    entries = (
        f"-I -p udp -s {guest} -d {server} -r {server} -q {public} --sport {port} --dport 500 "
        f"--reply-port-src 500 --reply-port-dst {port} -t 600\n"
        for guest, server, public in (
            ("10.0.0.7", "192.0.2.1", "203.0.113.11"),
            ("fd00::7", "2001:db8::1", "2001:db8:1::11"),
            ("10.0.0.7", "203.0.113.11", "203.0.113.100"),
        )
        for port in range(1000, 1500)
    )
    lab.client.run("conntrack", "--flush")
    lab.client.run("conntrack", "--load-file", "-", stdin="".join(entries))
    lost = [*(f"198.18.0.{last}" for last in range(unused_addresses)), "203.0.113.11", "2001:db8:1::11"]
    code = (
        "from ipaddress import ip_address; from flask_hsmx_cluster.services import conntrack_table;"
        f"conntrack_table.delete_connections_answered_at(list(map(ip_address, {lost})))"
    )
    lab.client.run(sys.executable, "-c", code)
    left = [line for line in lab.client.run("conntrack", "-L").splitlines() if "dport=500 " in line]
    assert len(left) == 500
    assert all("dst=203.0.113.100" in line for line in left)


def test_a_burst_of_connections_reaches_the_passive_gateway_without_an_overflow(lab: Lab) -> None:
    active = wait_for_conntrack_sync(lab)
    server = "198.51.100.200"
    entries = (f"-I -p udp -s 10.0.0.7 -d {server} --sport {port} --dport 500 -t 600\n" for port in range(1, 20_001))
    active.namespace.run("conntrack", "--load-file", "-", stdin="".join(entries))
    assert within(60, lambda: lab.other(active).namespace.run("conntrack", "-L", "-d", server).count("\n") == 20_000)
    sockets = [line.split() for line in active.namespace.run("cat", "/proc/net/netlink").splitlines()]
    assert {drops for _, protocol, *_, drops, _ in sockets if protocol == _NETLINK_NETFILTER} == {"0"}
    active.namespace.run("conntrack", "-D", "-d", server)


def test_a_conntrackd_that_was_killed_comes_back(lab: Lab) -> None:
    passive = lab.other(wait_for_conntrack_sync(lab))
    running = passive.namespace.processes()
    daemon = min(pid for pid, line in running.items() if "conntrackd" in line.split()[0])  # later ones ask it something
    os.kill(daemon, signal.SIGKILL)
    assert within(10, lambda: service_status(passive, "conntrack")["state"] == "down")
    assert within(10, lambda: service_status(passive, "conntrack")["state"] == "running")


def alarms_are(lab: Lab, *keys: str) -> bool:
    """Return whether these are the alarms about conntrackd, on both gateways."""
    raised = ({alarm["key"] for alarm in gateway.call("status")["alarms"]} for gateway in lab.gateways)
    return all({key for key in each if key.startswith("conntrack")} == set(keys) for each in raised)


@contextmanager
def closed(gateway: Gateway, ports: str) -> Iterator[None]:
    """Let a gateway's own firewall drop what comes for conntrackd on some ports."""
    chain = f"type filter hook input priority 0; iifname {{ {ports} }} udp dport 3780 drop;"
    gateway.namespace.run("nft", f"table inet hotel {{ chain input {{ {chain} }}; }}")
    try:
        yield
    finally:
        gateway.namespace.run("nft", "delete table inet hotel")


@pytest.mark.thorough
def test_blocked_conntrackd_port_raises_an_alarm_on_both_gateways(lab: Lab) -> None:
    with closed(wait_for_conntrack_sync(lab), "sync0, backup0"):
        assert within(35, lambda: alarms_are(lab, "conntrack_sync"))
    assert within(15, lambda: alarms_are(lab))


@pytest.mark.thorough
@pytest.mark.parametrize("port", ["sync0", "backup0"])
def test_conntrackd_uses_the_other_link_if_one_is_blocked_and_raises_an_alarm(lab: Lab, port: str) -> None:
    active = wait_for_conntrack_sync(lab)
    with closed(lab.other(active), port):
        assert within(50, lambda: alarms_are(lab, "conntrack_link"))
        assert move(lab, active, "request")[0]
    assert within(15, lambda: alarms_are(lab))


def test_only_the_peer_can_reach_the_conntrackd_port(lab: Lab) -> None:
    passive = lab.other(wait_for_conntrack_sync(lab))
    own = passive.address("sync0").partition("/")[0]
    lab.client.ip(f"route replace {own}/32 via {passive.address('lan0').partition('/')[0]}")
    with lab.client.socket(socket.AF_INET, socket.SOCK_DGRAM) as stranger:
        stranger.settimeout(0.5)
        stranger.connect((own, 3780))
        stranger.send(b"\0" * 64)
        with pytest.raises(TimeoutError):  # a closed port would be answered
            stranger.recv(64)
    assert service_status(passive, "conntrack")["state"] == "running"


def test_the_passive_gateway_reaches_the_outside_through_the_active_one(lab: Lab) -> None:
    active = wait_for_roles(lab)
    passive = lab.other(active)
    assert within(15, lambda: service_status(passive, "passive_internet").get("state") == "reachable")
    assert service_status(passive, "passive_internet")["through_peer"]
    assert within(3, lambda: seen_from_outside(passive, lab) == lab.wan_ip)
    assert service_status(active, "passive_internet")["state"] == "lending"


def test_guests_cannot_use_the_passive_gateways_internet_route(lab: Lab) -> None:
    passive = lab.other(wait_for_roles(lab))
    lan = passive.address("lan0").partition("/")[0]
    lab.client.ip(f"route replace {lab.outside}/32 via {lan}")
    try:
        with lab.client.socket(socket.AF_INET, socket.SOCK_STREAM) as guest:
            guest.settimeout(2)
            with pytest.raises(OSError):
                guest.connect((lab.outside, _UPDATES))
    finally:
        lab.client.ip(f"route del {lab.outside}/32 via {lan}")


def test_internet_route_for_the_passive_gateway_switches_sides_after_a_failover(lab: Lab) -> None:
    active = wait_for_roles(lab)
    passive = lab.other(active)
    active.call("failover")
    assert wait_for_roles(lab) is passive
    routes = "proto 73"
    assert within(5, lambda: routes in active.namespace.run("ip", "route"))
    assert within(5, lambda: routes not in passive.namespace.run("ip", "route"))
    assert within(5, lambda: seen_from_outside(active, lab) == lab.wan_ip)
    assert within(3, lambda: seen_from_outside(passive, lab) == lab.wan_ip)

    def lends(gateway: Gateway) -> bool:
        return "chain translated" in gateway.namespace.run("nft", "list", "ruleset")

    assert within(5, lambda: lends(passive) and not lends(active))
