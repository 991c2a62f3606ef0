"""Against a real kernel, without agents: which step of a trace each change to a gateway breaks."""

import json
import socket
import threading
from collections.abc import Iterator
from contextlib import closing
from dataclasses import replace
from ipaddress import ip_address, ip_interface

import pytest

from flask_hsmx_cluster.core.linux.packets import Filter, open_capture
from flask_hsmx_cluster.uplink import packets, tracer
from flask_hsmx_cluster.uplink.model import GuestInternetPath, Step, UplinkTestResult
from flask_hsmx_cluster.uplink.packets import ProbePacketCapture
from flask_hsmx_cluster.uplink.tracer import Tracer
from sample_app.lab import Lab
from sample_app.lab.namespace import Namespace
from tests.support.waiting import wait_until

from .rulesets import NAT, ROUTERS, SHARED_ADDRESSES, WAN_ADDRESSES, changed, entry, rule

PORTAL = """table inet test {
    chain capture { type nat hook prerouting priority dstnat; iifname "lan1" tcp dport 80 redirect; }
    chain gate { type filter hook forward priority 0; iifname "lan1" reject; }
}"""


def sysctl(name: str, value: int, former: int) -> tuple[str, str]:
    return f"echo {value} > /proc/sys/net/{name}", f"echo {former} > /proc/sys/net/{name}"


def shaping(port: str, way: str) -> tuple[str, str]:
    redirect = f"tc filter add dev {port} {way} protocol ip u32 match u32 0 0 action mirred egress redirect dev ifb0"
    return (
        f"ip link add ifb0 up type ifb; tc qdisc add dev {port} clsact; {redirect}",
        f"tc qdisc del dev {port} clsact; ip link del ifb0",
    )


#: By name: IP version, the commands that make and undo the change, and the first step that fails.
CHANGES = {
    "nothing": (4, ("true", "true"), None),
    "unrelated route": (4, entry("route {} blackhole 192.0.2.0/24"), None),
    "last resort route": (4, entry("route {} blackhole default metric 9999"), None),
    "empty table": (4, entry("rule {} iif lan1 lookup 100"), None),
    "counter": (4, rule("forward", "counter"), None),
    "strict rp_filter": (4, sysctl("ipv4/conf/all/rp_filter", 1, 0), None),
    "upload shaping": (4, shaping("lan1", "ingress"), None),
    "upload shaping on the uplink": (4, shaping("wan0", "egress"), None),
    "download shaping": (4, shaping("wan0", "ingress"), None),
    "no forwarding": (4, sysctl("ipv4/conf/lan1/forwarding", 0, 1), Step.ROUTE),
    "no forwarding on the uplink": (4, sysctl("ipv4/conf/wan0/forwarding", 0, 1), Step.REPLY),
    "no ARP": (4, sysctl("ipv4/conf/lan1/arp_ignore", 8, 0), Step.ARP),
    "no ARP on the uplink": (4, sysctl("ipv4/conf/wan0/arp_ignore", 8, 0), Step.UPLINK_ARP),
    "rule by source": (4, entry("rule {} from 10.5.0.0/16 blackhole"), Step.ROUTE),
    "rule by port": (4, entry("rule {} iif lan1 prohibit"), Step.ROUTE),
    "rule for replies": (4, entry("rule {} iif wan0 blackhole"), Step.REPLY),
    "rule for the gateway": (4, entry("rule {} from 10.5.0.1 blackhole"), Step.LOCAL_ROUTE),
    "blackhole": (4, entry("route {} blackhole default"), Step.ROUTE),
    "route back to the guests": (4, entry("route {} default dev lan1"), Step.ROUTE),
    "wrong neighbour": (
        4,
        ("ip neighbour replace 203.0.113.1 lladdr 2:0:0:0:0:9 dev wan0", "ip neighbour del 203.0.113.1 dev wan0"),
        Step.ROUTER,
    ),
    "NAT to a foreign address": (
        4,
        rule("postrouting", "snat ip to 203.0.113.77", kind="nat", priority=90),
        Step.UPLINK_ARP,
    ),
    "forward drop": (4, rule("forward", "policy drop"), Step.FORWARD),
    "only pings are forwarded": (4, rule("forward", "policy drop; meta l4proto icmp accept"), Step.TCP),
    "rule by protocol": (4, entry("rule {} iif lan1 ipproto tcp blackhole"), Step.TCP),
    "uplink ingress drop": (4, rule("ingress device wan0", "meta protocol ip drop"), Step.REPLY),
    "notrack": (4, rule("prerouting", "notrack"), Step.NAT),
    "no rules": (4, ("nft flush ruleset", f"nft '{NAT}'"), Step.NAT),
    "IPv6, nothing": (6, ("true", "true"), None),
    "IPv6, rule by source": (6, entry("-6 rule {} from fd00:5::/64 blackhole"), Step.ROUTE),
    "IPv6, forward drop": (6, rule("forward", "drop"), Step.FORWARD),
    "IPv6, TCP drop": (6, rule("forward", "meta l4proto tcp drop"), Step.TCP),
    "IPv6, reply drop": (6, rule("forward", 'iifname "wan0" drop'), Step.REPLY),
    # Last, because it removes the port's IPv6 addresses.
    "small MTU": (4, ("ip link set wan0 mtu 576", "ip link set wan0 mtu 1500"), Step.FORWARD),
}


@pytest.fixture(scope="module")
def lab() -> Iterator[Lab]:
    """Gateway a has the shared addresses and routes. Gateway b has neither, and no own address on these ports."""
    with Lab(wan=True, lans=2) as lab:
        lab.router.ip(f"addr add {ROUTERS[6]}/64 dev wan0 nodad")
        for gateway in lab.gateways:
            gateway.namespace.sysctl({"net/ipv6/conf/all/forwarding": 1})
            gateway.namespace.run("nft", "-f", "-", stdin=NAT)
        for version, flags in ((4, ""), (6, "nodad")):
            lab.a.namespace.ip(
                f"addr add {SHARED_ADDRESSES[version]} dev lan1 {flags}",
                f"addr add {WAN_ADDRESSES[version]} dev wan0 {flags}",
                f"route add default via {ROUTERS[version]} metric 50",
            )
        wait_until(lambda: not trace(lab.a.namespace, 6, active=True).failed)  # link-local addresses take a second
        yield lab


def trace(namespace: Namespace, version: int, active: bool, **differences) -> UplinkTestResult:
    shared = frozenset({ip_interface(WAN_ADDRESSES[version]).ip.packed})
    router = ip_address(ROUTERS[version]).packed
    path = GuestInternetPath(
        "lan1", ip_interface(SHARED_ADDRESSES[version]), uplink="wan0", router=router, shared=shared
    )
    with namespace.entered(), closing(Tracer()) as instrument:
        return instrument.trace(replace(path, **differences), active)


@pytest.fixture
def requests(monkeypatch: pytest.MonkeyPatch) -> list[bytes]:
    """The neighbour requests that go onto the wire."""
    sent = []
    send = ProbePacketCapture.send

    def record(capture: ProbePacketCapture, port: str, mac: bytes, packet: bytes) -> None:
        sent.append(packet)
        send(capture, port, mac, packet)

    monkeypatch.setattr(ProbePacketCapture, "send", record)
    return sent


@pytest.mark.parametrize("active", [True, False], ids=["active", "passive"])
def test_trace_sends_ipv6_neighbour_solicitations_from_a_link_local_address(
    lab: Lab, requests: list[bytes], active: bool
) -> None:
    namespace = (lab.a if active else lab.b).namespace
    steps = {Step.ROUTER} if active else {Step.ROUTER, Step.PEER}
    wait_until(lambda: trace(namespace, 6, active, has_heartbeats=False).passed >= steps)
    assert {ip_address(packet[8:24]).is_link_local for packet in requests} == {True}


@pytest.mark.parametrize("active", [True, False], ids=["active", "passive"])
@pytest.mark.parametrize("name", CHANGES)
def test_each_broken_setting_fails_its_step_of_the_trace(
    lab: Lab, monkeypatch: pytest.MonkeyPatch, name: str, active: bool
) -> None:
    version, commands, broken = CHANGES[name]
    namespace = (lab.a if active else lab.b).namespace
    monkeypatch.setattr(tracer, "ATTEMPT_TIMEOUT_S", 0.01)

    def first_failure() -> Step | None:
        result = trace(namespace, version, active)
        assert result.failed or result.passed >= {Step.ROUTER, Step.FORWARD, Step.NAT, Step.REPLY, Step.TCP}
        return next((step for step in Step if step in result.failed), None)

    with changed(namespace, commands):
        wait_until(lambda: first_failure() == broken, lambda: f"{trace(namespace, version, active)}")
    wait_until(lambda: first_failure() is None)


def test_guest_path_trace_does_not_report_a_captive_portal_as_a_failure(lab: Lab) -> None:
    with changed(lab.a.namespace, (f"nft '{PORTAL}'", "nft delete table inet test")):
        result = trace(lab.a.namespace, 4, active=True)
    assert result.portal
    assert not result.failed
    assert Step.FORWARD not in result.passed


def test_guest_path_trace_passes_with_a_portal_that_lets_pings_through(lab: Lab) -> None:
    with changed(lab.a.namespace, rule("prerouting", "tcp dport 80 redirect", kind="nat", priority=-100)):
        result = trace(lab.a.namespace, 4, active=True)
    assert result.captures_web
    assert Step.FORWARD in result.passed
    assert Step.TCP not in result.results


@pytest.mark.parametrize("active", [True, False], ids=["active", "passive"])
def test_guest_path_trace_detects_nat_behind_a_captive_portal(lab: Lab, active: bool) -> None:
    namespace = (lab.a if active else lab.b).namespace
    with changed(namespace, (f"nft '{PORTAL}'", f"nft '{NAT}'")):
        assert trace(namespace, 4, active).results[Step.NAT]
        namespace.run("nft", "delete table inet firmware")
        assert not trace(namespace, 4, active).results[Step.NAT]


def test_guest_path_trace_leaves_no_temporary_route_or_filter_behind(lab: Lab) -> None:
    assert trace(lab.b.namespace, 4, active=False).results[Step.REPLY]
    assert lab.b.namespace.run("ip", "route", "show", "proto", "75") == ""
    assert lab.b.namespace.run("tc", "filter", "show", "dev", "lo", "egress") == ""


def test_trace_closes_its_capture_without_waiting_for_the_kernel(lab: Lab, monkeypatch: pytest.MonkeyPatch) -> None:
    captures = []
    may_close = threading.Event()

    class SlowSocket(socket.socket):
        def close(self) -> None:
            may_close.wait(10)
            super().close()

    def open_slow_capture(program: Filter) -> socket.socket:
        captures.append(SlowSocket(fileno=open_capture(program).detach()))
        return captures[-1]

    monkeypatch.setattr(packets, "open_capture", open_slow_capture)
    assert Step.FORWARD in trace(lab.a.namespace, 4, True).passed
    [capture] = captures
    assert capture.fileno() != -1
    may_close.set()
    wait_until(lambda: capture.fileno() == -1)


@pytest.mark.parametrize("active", [True, False], ids=["active", "passive"])
def test_trace_probes_the_router_from_the_gateways_own_address_rather_than_a_shared_one(
    lab: Lab, requests: list[bytes], active: bool
) -> None:
    namespace = (lab.a if active else lab.b).namespace
    with changed(namespace, entry("addr {} 203.0.113.12/24 dev wan0")):
        assert trace(namespace, 4, active).results[Step.ROUTER]
    assert {str(ip_address(packet[14:18])) for packet in requests} == {"203.0.113.12"}


def test_passive_gateway_passes_with_nat_to_a_shared_address_beside_its_own(lab: Lab) -> None:
    namespace = lab.b.namespace
    with (
        changed(namespace, entry("addr {} 203.0.113.12/24 dev wan0")),
        changed(namespace, entry(f"route {{}} default via {ROUTERS[4]}")),
        changed(namespace, rule("postrouting", "snat ip to 203.0.113.2", kind="nat", priority=90)),
    ):
        result = trace(namespace, 4, active=False, uplink="", router=b"")
    assert result.passed >= {Step.UPLINK_ARP, Step.REPLY}


#: The main table's default route leads to a port without a carrier. Table 100 leads to the router.
DEAD_MAIN_UPLINK = (
    "ip link add dead0 up type veth peer name dead1; ip route add default dev dead0 metric 1;"
    f"ip route add default via {ROUTERS[4]} table 100; ip route add throw 10.5.0.0/16 table 100",
    "ip link del dead0; ip route flush table 100",
)
VIRTUAL_MAC = "02:00:00:00:05:01"


def test_trace_finds_the_uplink_that_fwmark_policy_routing_selects(lab: Lab) -> None:
    namespace = lab.a.namespace
    with (
        changed(namespace, DEAD_MAIN_UPLINK),
        changed(namespace, entry("rule {} fwmark 7 lookup 100")),
        changed(namespace, rule("prerouting", "meta mark set 7")),
    ):
        wait_until(lambda: Step.REPLY in trace(namespace, 4, True, uplink="", router=b"").passed)
        result = trace(namespace, 4, True, uplink="", router=b"")
    assert (result.uplink, result.failed) == ("wan0", set())


@pytest.mark.parametrize("steered", [True, False], ids=["steered", "not steered"])
def test_the_route_lookup_uses_the_virtual_macs_device(lab: Lab, steered: bool) -> None:
    namespace = lab.a.namespace
    mac = json.loads(namespace.run("ip", "-j", "link", "show", "lan1"))[0]["address"]
    macvlan = f"ip link add vm-lan1 link lan1 address {VIRTUAL_MAC} up type macvlan", "ip link del vm-lan1"
    steering = f"ether daddr {VIRTUAL_MAC} meta protocol ip ether daddr set {mac} meta pkttype set host"
    with (
        changed(namespace, DEAD_MAIN_UPLINK),
        changed(namespace, macvlan),
        changed(namespace, entry(f"rule {{}} iif {'lan1' if steered else 'vm-lan1'} lookup 100")),
        changed(namespace, rule("ingress device lan1", steering if steered else "counter")),
    ):
        result = trace(namespace, 4, True, uplink="", router=b"", virtual_mac=True)
    assert result.uplink == "wan0"
    assert result.passed >= {Step.CARRIER, Step.ROUTER, Step.FORWARD}
