"""Against a real kernel, without agents: sysctls, proxy ARP, the virtual MAC's rules, and IPv6 sources."""

import json
import socket
import subprocess
from collections.abc import Iterator
from contextlib import closing
from ipaddress import ip_interface
from types import SimpleNamespace

import pytest

from flask_hsmx_cluster.core.heartbeat.devices import (
    create_address_lease,
    describe_port,
    ensure_virtual_devices,
    ports_now,
    remove_virtual_devices,
)
from flask_hsmx_cluster.core.heartbeat.topology import Membership
from flask_hsmx_cluster.core.linux.netlink import RequestSocket
from flask_hsmx_cluster.core.linux.ports import prepare_port, read_sysctl
from flask_hsmx_cluster.core.settings.model import Node, Settings, VirtualIP
from flask_hsmx_cluster.core.settings.networks import Alias, Network
from flask_hsmx_cluster.network import manager, proxy_guard
from sample_app.lab import Lab
from tests.support.waiting import wait_until

OWN = "192.0.2.2"
VIRTUAL_IP = "192.0.2.1"
GUEST = "192.0.2.9"
ROUTER = "10.5.0.1"
FOREIGN = "172.16.0.1"
ROUTER6 = "2001:db8:5::1"
FOREIGN6 = "2001:db8:5::77"
ONLY_GUESTS = "table inet firmware { chain input { type filter hook input priority 0; policy drop; %s; }; }"


class Gateway:
    """The manager and the lease on a fresh port ``guests``, with one guest behind it and a default route."""

    def __init__(self, lab: Lab, requests: RequestSocket) -> None:
        self.namespace = lab.a.namespace
        self.guest = lab.client
        self.requests = requests
        self.events = []
        self.active = False
        self.applied = None
        self.namespace.ip(
            f"link add guests type veth peer name gateway netns {self.guest.path}",
            "link add uplink type veth peer name provider",
            *(f"link set {port} up" for port in ("guests", "uplink", "provider")),
            f"addr add {OWN}/24 dev guests",
            "addr add fe80::2/64 dev guests nodad",
            "addr add 198.18.0.2/24 dev uplink",
            "route replace default via 198.18.0.1",
        )
        self.namespace.sysctl({"net/ipv4/ip_forward": 1, "net/ipv6/conf/all/forwarding": 1})
        self.namespace.sysctl({f"net/ipv{version}/neigh/guests/proxy_delay": 0 for version in (4, 6)})
        self.guest.ip(
            "link set gateway up", f"addr add {GUEST}/24 dev gateway", "addr add 2001:db8:5::9/64 dev gateway nodad"
        )
        prepare_port("guests")
        cluster = SimpleNamespace(
            node_id="a" * 32,
            replaced=False,
            leased_port=None,
            settings=lambda: self.applied,
            role=lambda: "active" if self.active else "passive",
        )
        core = SimpleNamespace(
            cluster=cluster,
            store=SimpleNamespace(record=lambda *event: self.events.append(event)),
            heartbeat=SimpleNamespace(ports=lambda: [describe_port(port) for port in ports_now()], alarms=list),
            config=SimpleNamespace(node_name="A"),
            rpc=SimpleNamespace(),
            wake=lambda _job: None,
            managers=[],
        )
        self.manager = manager.NetworksManager(core)

    def share(self, *networks: str, **options) -> None:
        self.applied = settings_of(*networks, **options)
        membership = Membership("a" * 32, self.applied, 1, ())
        ports = {port.name: port for port in ports_now()}
        self.lease = create_address_lease(membership, self.requests, ports, ensure_virtual_devices(membership, ports))

    def claim(self) -> None:
        self.lease.resize(600)
        self.lease.hold()
        self.active = True

    def nft(self, script: str) -> None:
        self.namespace.run("nft", "-f", "-", stdin=script)

    def alarms(self) -> list[str]:
        self.manager.check()
        return [alarm.key for alarm in self.manager.alarms()]

    def answers_ping(self, address: str) -> bool:
        self.guest.ip("neigh flush dev gateway")
        ping = self.guest.command("ping", "-c1", "-W0.3", "-I", "gateway", address)
        return subprocess.run(ping, capture_output=True).returncode == 0

    def resolved(self, *addresses: str) -> set[str]:
        """Return the addresses for which the guest gets a MAC. The own address is asked last, and always answers."""
        self.guest.ip("neigh flush dev gateway")
        for address in (*addresses, OWN):
            with self.guest.socket(socket.AF_INET6 if ":" in address else socket.AF_INET, socket.SOCK_DGRAM) as sender:
                sender.setsockopt(socket.SOL_SOCKET, socket.SO_BINDTODEVICE, b"gateway")
                sender.setsockopt(socket.SOL_SOCKET, socket.SO_DONTROUTE, 1)
                sender.sendto(b"", (address, 9))
        wait_until(lambda: OWN in self._neighbours())
        return self._neighbours() & set(addresses)

    def _neighbours(self) -> set[str]:
        entries = json.loads(self.guest.run("ip", "-j", "neigh", "show", "dev", "gateway"))
        return {entry["dst"] for entry in entries if "lladdr" in entry}


def settings_of(*networks: str, virtual_mac: bool = False, aliases: tuple[str, ...] = ()) -> Settings:
    return Settings(
        "c" * 32,
        (Node("a" * 32, "A"),),
        (VirtualIP(ip_interface(f"{VIRTUAL_IP}/24"), "guests", virtual_mac=virtual_mac),),
        (),
        networks=tuple(Network(ip_interface(address), "guests") for address in networks),
        aliases=tuple(Alias(ip_interface(address), "guests") for address in aliases),
    )


@pytest.fixture(scope="module")
def lab() -> Iterator[Lab]:
    with Lab() as lab:
        yield lab


@pytest.fixture
def gateway(lab: Lab, monkeypatch: pytest.MonkeyPatch) -> Iterator[Gateway]:
    monkeypatch.setattr(manager, "CHECK_INTERVAL_S", 0)
    monkeypatch.setattr(manager, "FIRMWARE_INTERVAL_S", 0)
    with lab.a.namespace.entered(), closing(RequestSocket()) as requests:
        yield Gateway(lab, requests)
        remove_virtual_devices(keep=set())
    lab.a.namespace.ip("link del guests", "link del uplink")
    lab.a.namespace.run("nft", "flush ruleset")
    lab.a.namespace.sysctl({"net/ipv4/conf/all/proxy_arp": 0, "net/ipv4/conf/default/arp_filter": 0})


@pytest.mark.parametrize(
    "change",
    [
        "sysctl net.ipv4.conf.vm-guests.arp_ignore=8",
        "sysctl net.ipv4.conf.all.arp_ignore=8",
        "sysctl net.ipv4.conf.all.arp_filter=1",
        "sysctl net.ipv4.conf.vm-guests.rp_filter=1",
        "ip link set vm-guests arp off",
    ],
)
def test_sysctl_change_that_stops_a_shared_address_from_answering_is_reverted(gateway: Gateway, change: str) -> None:
    gateway.share(virtual_mac=True)
    gateway.claim()
    assert gateway.alarms() == []
    assert gateway.events == []
    gateway.namespace.run(*change.split())
    assert not gateway.answers_ping(VIRTUAL_IP)
    assert gateway.alarms() == []
    wait_until(lambda: gateway.answers_ping(VIRTUAL_IP))
    assert [event[0] for event in gateway.events] == ["sysctl_restored"]


def test_resetting_a_global_sysctl_keeps_its_effective_value_on_other_ports(gateway: Gateway) -> None:
    gateway.share()
    gateway.namespace.sysctl({"net/ipv4/conf/all/arp_filter": 1})
    gateway.manager.check()
    assert [read_sysctl(f"ipv4/conf/{name}/arp_filter") for name in ("all", "guests", "uplink")] == ["0", "0", "1"]


def test_disabled_ipv6_fails_the_readiness_check_only_if_an_ipv6_address_is_configured(gateway: Gateway) -> None:
    gateway.share()
    gateway.namespace.sysctl({"net/ipv6/conf/guests/disable_ipv6": 1})
    assert gateway.alarms() == []
    gateway.share(f"{ROUTER6}/64")
    assert gateway.alarms() == ["sysctl_guests"]
    assert [proof.holds for proof in gateway.manager.proofs()] == [False]
    gateway.namespace.sysctl({"net/ipv6/conf/guests/disable_ipv6": 0})
    assert gateway.alarms() == []
    assert [proof.holds for proof in gateway.manager.proofs()] == [True]


@pytest.mark.parametrize(
    "change",
    [
        "sysctl net.ipv4.conf.guests.proxy_arp=1",
        "sysctl net.ipv4.conf.all.proxy_arp=1",
        f"ip neigh add proxy {ROUTER} dev guests; ip neigh add proxy {FOREIGN} dev guests",
    ],
)
def test_only_the_active_gateway_proxies_arp(gateway: Gateway, change: str) -> None:
    gateway.share(f"{ROUTER}/16")
    gateway.manager.check()
    gateway.namespace.run("sh", "-c", change)
    assert gateway.resolved(ROUTER, FOREIGN) == {ROUTER, FOREIGN}
    assert gateway.alarms() == []
    assert gateway.resolved(ROUTER, FOREIGN) == set()
    gateway.claim()
    assert gateway.resolved(ROUTER) == {ROUTER}, "a takeover does not wait for the guard"
    gateway.manager.check()
    assert gateway.resolved(ROUTER, FOREIGN) == {ROUTER, FOREIGN}
    gateway.lease.release()
    assert gateway.resolved(ROUTER) == set(), "nor does the end of a lease"


def test_only_the_active_gateway_proxies_ndp(gateway: Gateway) -> None:
    gateway.share(f"{ROUTER6}/64")
    gateway.namespace.sysctl({"net/ipv6/conf/guests/proxy_ndp": 1})
    gateway.namespace.ip(*(f"neigh add proxy {address} dev guests" for address in (ROUTER6, FOREIGN6)))
    wait_until(lambda: gateway.resolved(ROUTER6, FOREIGN6) == {ROUTER6, FOREIGN6})
    assert gateway.alarms() == []
    assert gateway.resolved(ROUTER6, FOREIGN6, "fe80::2") == {"fe80::2"}
    gateway.claim()
    wait_until(lambda: gateway.resolved(ROUTER6, FOREIGN6) == {ROUTER6})
    gateway.manager.check()
    assert gateway.resolved(ROUTER6, FOREIGN6) == {ROUTER6, FOREIGN6}
    gateway.lease.release()
    assert gateway.resolved(ROUTER6) == set()


def test_gateway_stops_proxying_for_neighbours_after_its_agent_dies(
    gateway: Gateway, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(proxy_guard, "PERMIT_TIMEOUT_S", 1)
    gateway.share()
    gateway.namespace.sysctl({"net/ipv4/conf/guests/proxy_arp": 1})
    gateway.claim()
    assert gateway.alarms() == []
    wait_until(lambda: gateway.resolved(FOREIGN, VIRTUAL_IP) == {VIRTUAL_IP})


def test_proxy_arp_filter_is_restored_if_deleted_and_removed_on_leaving_the_cluster(gateway: Gateway) -> None:
    gateway.share(f"{ROUTER}/16")
    gateway.namespace.sysctl({"net/ipv4/conf/guests/proxy_arp": 1})
    gateway.manager.check()
    gateway.manager.check()
    assert gateway.events == []
    gateway.nft("flush ruleset")
    gateway.namespace.ip("rule del iif guests")
    gateway.manager.check()
    assert gateway.resolved(ROUTER) == set()
    assert [event[0] for event in gateway.events] == ["firewall_restored"]
    gateway.applied = None
    gateway.manager.check()
    assert gateway.namespace.run("nft", "list ruleset") == ""
    assert "guests" not in gateway.namespace.run("ip", "rule")


@pytest.mark.parametrize(
    "rule",
    [
        'iifname "guests" accept',
        'iif "guests" accept',
        'iifname "gue*" accept',
        'iifname vmap { "guests" : accept }',
        'iifname . ip protocol { "guests" . icmp } accept',
        'iifname != "guests" drop; accept',
    ],
)
def test_firewall_rule_for_a_port_also_matches_packets_sent_to_its_virtual_mac(gateway: Gateway, rule: str) -> None:
    gateway.nft(ONLY_GUESTS % rule)
    assert gateway.manager.preflight(settings_of(virtual_mac=True)) == []
    gateway.share(virtual_mac=True)
    assert gateway.alarms() == []
    gateway.claim()
    wait_until(lambda: gateway.answers_ping(VIRTUAL_IP))


def test_agent_does_not_interfere_if_the_firmware_refers_to_the_virtual_mac_device(gateway: Gateway) -> None:
    gateway.nft(ONLY_GUESTS % 'iifname "guests" udp dport 67 accept; iifname "vm-guests" accept')
    gateway.share(virtual_mac=True)
    gateway.claim()
    assert gateway.alarms() == []
    assert "hsmx" not in gateway.namespace.run("nft", "list tables")
    wait_until(lambda: gateway.answers_ping(VIRTUAL_IP))


def test_removing_a_virtual_mac_that_firewall_rules_need_is_reported_before_saving(gateway: Gateway) -> None:
    gateway.nft(ONLY_GUESTS % 'iifname "vm-guests" accept')
    gateway.share(virtual_mac=True)
    assert ["inet firmware input" in finding.text for finding in gateway.manager.preflight(settings_of())] == [True]


def test_nat_rule_that_misses_the_virtual_mac_device_is_reported_before_and_after_saving(gateway: Gateway) -> None:
    gateway.nft(
        'table ip nat { set uplinks { type ifname; elements = { "guests" }; }; '
        "chain out { type nat hook postrouting priority srcnat; oifname @uplinks masquerade; }; }"
    )
    assert gateway.manager.preflight(settings_of(virtual_mac=True)) == [], "replies leave beside the own address"
    (finding,) = gateway.manager.preflight(settings_of(f"{ROUTER}/16", virtual_mac=True))
    assert "ip nat out" in finding.text
    gateway.share(f"{ROUTER}/16", virtual_mac=True)
    assert gateway.alarms() == ["virtual_mac_guests"]
    gateway.nft('add element ip nat uplinks { "vm-guests" }')
    assert gateway.alarms() == []


def test_a_socket_on_the_port_receives_packets_for_the_virtual_mac(gateway: Gateway) -> None:
    with (
        gateway.namespace.socket(socket.AF_INET, socket.SOCK_DGRAM) as server,
        gateway.guest.socket(socket.AF_INET, socket.SOCK_DGRAM) as client,
    ):
        server.setsockopt(socket.SOL_SOCKET, socket.SO_BINDTODEVICE, b"guests")
        server.bind(("", 53))
        server.settimeout(5)
        gateway.share(virtual_mac=True)
        gateway.claim()
        assert gateway.alarms() == []
        client.sendto(b"query", (VIRTUAL_IP, 53))
        assert server.recv(99) == b"query"


@pytest.mark.parametrize(("options", "alarms"), [([], []), (["--bind-interfaces"], ["virtual_mac_guests"])])
def test_dnsmasq_bound_to_the_port_works_or_raises_an_alarm(
    gateway: Gateway, options: list[str], alarms: list[str]
) -> None:
    argv = ["dnsmasq", "-k", "-C", "/dev/null", "--pid-file=", "--no-resolv", "-i", "guests", *options]
    with subprocess.Popen(argv) as dnsmasq:
        try:
            wait_until(lambda: ":53 " in gateway.namespace.run("ss", "-lnu"))
            gateway.share(virtual_mac=True)
            assert gateway.alarms() == alarms
            assert ("hsmx_virtual_mac" in gateway.namespace.run("nft", "list tables")) == (not alarms)
        finally:
            dnsmasq.terminate()


@pytest.mark.parametrize(
    ("own", "source"),
    [("", ROUTER6), ("fd00:5::2/64", ROUTER6), ("2001:db8:5::2/64", "2001:db8:5::2")],
)
def test_ipv6_source_address_is_the_gateways_own_or_else_the_first_shared_address(
    gateway: Gateway, own: str, source: str
) -> None:
    gateway.namespace.ip("addr add 2001:db8:ffff::2/64 dev uplink nodad")
    if own:
        gateway.namespace.ip(f"addr add {own} dev guests nodad")
    gateway.share(f"{ROUTER6}/64", aliases=("2001:db8:5::8/64", "2001:db8:ffff:1::1/128"))
    gateway.claim()
    gateway.namespace.ip("route add 2001:db8:ffff:2::/64 via fe80::9 dev guests")
    assert f" src {source} " in gateway.namespace.run("ip", "route", "get", "2001:db8:ffff:2::1")
