"""A planned failover loses no packet, and only one gateway ever answers for an address."""

import contextlib
import json
import re
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from string import Template
from typing import Any

import pytest

from flask_hsmx_cluster.core.linux.virtual_mac import virtual_mac
from sample_app.lab import ArpWatch, Call, Gateway, Lab, form
from tests.bench.connections import wait_for_conntrack_sync

from ..support.waiting import within

WAN_IP6 = "fd00:0:0:2::2"
WAN_ROUTER6 = "fd00:0:0:2::1"
#: It keeps the new gateway from its addresses for many packets.
_SLOW_HOOK = {"name": "slow", "step": "before_active", "command": ["/bin/sleep", "0.05"]}
#: They are set before the routes, so that the new gateway is half ready for several packets.
_ALIASES = [{"address": f"10.50.{at // 250}.{at % 250 + 1}/32", "port": "lan0"} for at in range(500)]
#: Counts the frames that draw a shared address or a virtual MAC to this gateway.
_CLAIMS = Template("""
add table netdev watch
add counter netdev watch claims
add chain netdev watch $port { type filter hook egress device $port priority 500; }
add rule netdev watch $port arp saddr ip { $ipv4 } counter name claims
add rule netdev watch $port ip6 saddr { $ipv6 } icmpv6 type 135-136 counter name claims
add rule netdev watch $port ether saddr { $mac } counter name claims
""")


@contextlib.contextmanager
def open_site(options: str, heartbeat_ms: int = 100, change: Callable[[Any], object] = id) -> Iterator[Lab]:
    """Give a pair that translates IPv4 and routes IPv6, and has no address of its own on the WAN."""
    with Lab(sync="switch", backup="switch", wan=True) as lab:
        lab.router.ip(f"addr add {WAN_ROUTER6}/64 dev wan0 nodad", f"route add fd00:0:0:1::50 via {WAN_IP6}")
        lab.client.ip(f"route add {WAN_ROUTER6} via {lab.virtual_ip6}")
        for gateway in lab.gateways:
            gateway.namespace.sysctl({"net/ipv6/conf/all/forwarding": 1})
            gateway.environment["HSMX_CLUSTER_HOOKS"] = json.dumps([_SLOW_HOOK])
        lab.virtual_ip_options = options
        lab.start()
        form(lab, ipv6=False, heartbeat_ms=heartbeat_ms)
        current = lab.a.call("settings")
        settings = current["settings"]
        wan = next(each for each in settings["virtual_ips"] if each["port"] == "wan0")
        wan["virtual_mac"] = bool(options)
        settings["networks"] = [
            {"address": f"{lab.virtual_ip6}/64", "port": "lan0"},
            {"address": f"{WAN_IP6}/64", "port": "wan0"},
        ]
        settings["routes"] = [{"destination": "0.0.0.0/0", "via": lab.wan_router}]
        change(settings)
        lab.a.call("propose", settings=settings, base_revision=current["revision"])
        assert within(30, lambda: lab.a.holds(WAN_IP6) and "default" in lab.a.namespace.run("ip", "route"))
        for port, ipv4, ipv6 in (("lan0", lab.virtual_ip, lab.virtual_ip6), ("wan0", lab.wan_ip, WAN_IP6)):
            rules = _CLAIMS.substitute(port=port, ipv4=ipv4, ipv6=ipv6, mac=virtual_mac(settings["cluster_id"], port))
            for gateway in lab.gateways:
                gateway.namespace.run("nft", "-f", "-", stdin=rules)
        yield lab


@pytest.fixture(scope="module", params=[",virtual-mac", pytest.param("", marks=pytest.mark.thorough)])
def lab(request: pytest.FixtureRequest) -> Iterator[Lab]:
    with open_site(request.param) as lab:
        yield lab


def count_claims(gateway: Gateway) -> int:
    return int(gateway.namespace.run("nft", "list counter netdev watch claims").partition("packets")[2].split()[0])


def list_facts(gateway: Gateway) -> list[object]:
    return [event.get("facts") for event in gateway.call("events")["events"]]


def list_call_ports(gateway: Gateway) -> set[str]:
    table = gateway.namespace.run("conntrack", "-L", "-f", "ipv4", "-p", "udp", "-d", Lab.outside)
    return set(re.findall(r"sport=(\d+)", table))


def assert_lossless_failover(lab: Lab, translation: str) -> None:
    for gateway in lab.gateways:
        rule = f"add rule ip firmware postrouting ip daddr {lab.outside} {translation}"
        gateway.namespace.run("nft", f"flush chain ip firmware postrouting; {rule}")
    former = wait_for_conntrack_sync(lab)
    new = lab.other(former)
    known = list_call_ports(new)
    with contextlib.ExitStack() as stack:
        calls = [stack.enter_context(Call(lab.client, lab.router, far, 200)) for far in (lab.outside, WAN_ROUTER6)]
        stack.enter_context(ArpWatch(lab.client, lab.virtual_ip))
        assert all(call.survived(time.monotonic()) for call in calls)
        assert within(30, lambda: list_call_ports(new) - known)
        began = time.monotonic()
        failover = stack.enter_context(ThreadPoolExecutor(1)).submit(former.call, "failover")
        assert within(30, lambda: new.holds(lab.wan_ip) or failover.done())
        claims = count_claims(former)
        failover.result()
        assert new.holds(lab.wan_ip) and not former.holds(lab.wan_ip)
        assert within(10, lambda: "hsmx_drain" not in former.namespace.run("nft", "list", "tables"))
        ended = time.monotonic()
        assert all(call.survived(ended) for call in calls)
        assert [call.count_lost(began, ended) for call in calls] == [(0, 0), (0, 0)]
        assert count_claims(former) == claims > 0
    assert within(10, lambda: {"reason": "request", "drained": True} in list_facts(former))
    assert within(10, lambda: "hsmx_drain" not in new.namespace.run("nft", "list", "tables"))


@pytest.mark.thorough
def test_planned_failover_loses_no_packet_with_many_aliases_and_no_ipv6_network_on_the_wan() -> None:
    def change(settings: Any) -> None:
        settings["aliases"] = [*_ALIASES, settings["networks"].pop()]

    with open_site(",virtual-mac", 250, change) as lab:
        assert_lossless_failover(lab, "masquerade")


@pytest.mark.parametrize("translation", ["masquerade", f"snat to {Lab.wan_ip}"])
def test_planned_failover_loses_no_packet(lab: Lab, translation: str) -> None:
    assert_lossless_failover(lab, translation)


def test_addresses_stay_silent_if_the_agent_hangs_during_the_drain(lab: Lab) -> None:
    former = wait_for_conntrack_sync(lab)
    with ArpWatch(lab.client, lab.virtual_ip), ThreadPoolExecutor(1) as pool:
        pool.submit(former.call, "failover")
        assert within(30, lambda: lab.other(former).holds(lab.wan_ip))
        lab.faults.freeze_agent(former)
        try:
            claims = count_claims(former)
            assert within(30, lambda: not former.holds(lab.virtual_ip))
            assert count_claims(former) == claims
        finally:
            lab.faults.thaw_agent(former)


def test_stopping_agent_ends_its_drain_first(lab: Lab) -> None:
    former = wait_for_conntrack_sync(lab)
    assert former.agent is not None
    former.agent.terminate()
    assert former.agent.wait(60) == 0
    assert lab.other(former).holds(lab.wan_ip) and not former.holds(lab.wan_ip)
