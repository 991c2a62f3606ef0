"""A provider gives one address, and its router is outside that address's network."""

import pytest

from sample_app.lab import Gateway, Lab, form, wait_for_roles
from tests.support.waiting import wait_until

from .queries import is_online, warnings

ROUTER = "192.0.2.1"
ADDRESS6 = "2001:db8:9::2"
OUTSIDE6 = "2001:db8:77::1"


def describe_uplink_test(gateway: Gateway) -> str:
    return " ".join(line["text"] for line in gateway.call("status")["readiness"]["proofs"] if line["key"] == "uplink")


@pytest.mark.thorough
def test_guests_and_the_passive_gateway_reach_the_internet_through_a_single_address() -> None:
    with Lab(sync="switch", backup="switch", wan=True) as lab:
        lab.router.ip(
            f"rule add from {lab.outside} to 10.0.0.0/8 blackhole",
            f"addr del {lab.wan_router}/24 dev wan0",
            f"addr add {ROUTER}/32 dev wan0",
            f"route add {lab.wan_ip}/32 dev wan0",
            "addr add fe80::1/64 dev wan0 nodad",
            f"addr add {OUTSIDE6}/128 dev lo",
            f"route add {ADDRESS6}/128 dev wan0",
        )
        for gateway in lab.gateways:
            gateway.environment["HSMX_CLUSTER_PASSIVE_INTERNET"] = f"{lab.outside}:80"
        lab.start()
        lab.wan = False
        form(lab, "--virtual-ip", f"{lab.wan_ip}/32@wan0,off-subnet", ipv6=False, heartbeat_ms=250)
        lab.a.cli("network", "add-route", "0.0.0.0/0", ROUTER)
        lab.a.cli("network", "add-alias", f"{ADDRESS6}/128@wan0")
        lab.a.cli("network", "add-route", "::/0", "fe80::1", "--port", "wan0")
        for active in lab.gateways:
            if active.role() == "passive":
                lab.other(active).call("failover")
            wait_for_roles(lab, active)
            passive = lab.other(active)
            wait_until(lambda: is_online(lab))
            active.namespace.run("ping", "-c1", "-w30", OUTSIDE6)
            wait_until(lambda: "proto 73" in passive.namespace.run("ip", "route"))  # noqa: B023
            passive.namespace.run("ping", "-c1", "-w30", lab.outside)
            assert "proto 72" not in passive.namespace.run("ip", "route", "show", "table", "all")
            wait_until(lambda: "a test reply came back" in describe_uplink_test(passive))  # noqa: B023
            wait_until(lambda: not warnings(lab), lambda: f"{warnings(lab)}")
