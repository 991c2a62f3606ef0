"""A pair with NAT: a gateway that would not get guests to the internet hands over, or says so until it is mended."""

import socket
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

import pytest

from flask_hsmx_cluster.uplink.traffic import PERSISTENCE_S
from sample_app.lab import Gateway, Lab, form, wait_for_roles
from sample_app.lab.forming import connect_uplink
from tests.support.waiting import wait_until

from .queries import alarms, is_online, warnings
from .rulesets import changed, entry, rule

#: Timeout for a verdict, in seconds.
TIMEOUT_S = 90.0


@contextmanager
def hotel(shared_wan: bool) -> Iterator[Lab]:
    more = None if shared_wan else {"wan0": ["203.0.113.1{}/24"]}
    with Lab(sync="switch", backup="switch", wan=True, more=more) as lab:
        lab.router.ip(f"rule add from {lab.outside} to 10.0.0.0/8 blackhole")
        lab.start()
        lab.wan = shared_wan
        if not shared_wan:
            for gateway in lab.gateways:
                gateway.namespace.ip(f"route add default via {lab.wan_router}")
        form(lab, ipv6=False, heartbeat_ms=250)
        if shared_wan:
            connect_uplink(lab)
        wait_until(lambda: is_online(lab) and not warnings(lab), lambda: f"{warnings(lab)}")
        with lab.router.entered():
            server = socket.create_server((lab.outside, 443), backlog=1000)
        with server:
            yield lab


@pytest.fixture(scope="module")
def own_wan() -> Iterator[Lab]:
    with hotel(shared_wan=False) as lab:
        yield lab


def wait_until_calm(lab: Lab) -> None:
    wait_until(lambda: not warnings(lab) and is_online(lab), lambda: f"{warnings(lab)}", TIMEOUT_S)


def get_traffic_state(gateway: Gateway) -> str:
    return " ".join(network["state"] for network in gateway.call("status")["guest_traffic"])


def browse(lab: Lab) -> bool:
    with lab.client.socket(socket.AF_INET, socket.SOCK_STREAM) as line:
        line.settimeout(1)
        return line.connect_ex((lab.outside, 443)) == 0


def get_term(gateway: Gateway) -> int:
    return int(gateway.call("status")["node"]["term"])


def get_outage(gateway: Gateway) -> dict[str, Any]:
    incidents = gateway.call("history")["incidents"]
    return next((each["outage"] for each in incidents if each["kind"] == "guests_offline" and each["outage"]), {})


def test_the_role_returns_from_a_gateway_that_drops_a_served_guest(own_wan: Lab) -> None:
    lab = own_wan
    active = wait_for_roles(lab)
    wait_until(lambda: browse(lab) and get_traffic_state(active) == "served")
    # The sample names the guest once for its pings, and once for its connections.
    wait_until(lambda: is_online(lab) and "2 guests" in [job["result"] for job in active.call("status")["jobs"]])
    term = get_term(active)
    # The test packets use another port, so only the guest can show this fault.
    with changed(lab.other(active).namespace, rule("forward", "tcp dport 443 drop")):
        active.call("failover")
        wait_until(lambda: lab.other(active).holds(lab.virtual_ip))  # until then, the guest uses the former gateway
        wait_until(lambda: browse(lab), timeout_s=TIMEOUT_S)
    assert (active.role(), get_term(active)) == ("active", term + 2)
    wait_until(lambda: lab.other(active).call("status")["readiness"]["ready"])
    active.call("failover")
    wait_until_calm(lab)


@pytest.mark.thorough
def test_pulling_the_active_gateways_wan_cable_causes_a_failover(own_wan: Lab) -> None:
    lab = own_wan
    active = wait_for_roles(own_wan)
    lab.faults.pull(active, "wan")
    wait_until(lambda: active.role() == "passive" and is_online(lab), timeout_s=TIMEOUT_S)
    wait_until(lambda: "carrier_wan0" in alarms(active))
    lab.faults.plug(active, "wan")
    wait_until_calm(lab)


@pytest.mark.thorough
def test_a_router_that_is_dead_for_both_gateways_causes_no_failover(own_wan: Lab) -> None:
    lab = own_wan
    active = wait_for_roles(own_wan)
    term = get_term(active)
    with changed(lab.router, ("ip link set wan0 down", "ip link set wan0 up")):
        wait_until(lambda: not browse(lab) and get_traffic_state(active) == "not_served", timeout_s=TIMEOUT_S)
        wait_until(lambda: not browse(lab) and all("uplink_lan0" in alarms(gateway) for gateway in lab.gateways))
    wait_until(lambda: browse(lab))
    wait_until_calm(lab)
    assert (active.role(), get_term(active)) == ("active", term)


@pytest.mark.thorough
def test_the_table_comes_back_after_a_flush_and_goes_when_the_gateway_leaves() -> None:
    with hotel(shared_wan=True) as lab:
        active = wait_for_roles(lab)
        wait_until(lambda: "hsmx_traffic" in active.namespace.run("nft", "list tables"))
        active.namespace.run("nft", "delete table inet hsmx_traffic")
        wait_until(lambda: browse(lab) and get_traffic_state(active) == "served")
        lab.other(active).call("leave")
        assert "hsmx_traffic" not in lab.other(active).namespace.run("nft", "list tables")


@pytest.mark.thorough
@pytest.mark.parametrize("commands", [rule("forward", "policy drop"), entry("route {} blackhole default")])
def test_a_failed_test_and_a_pinging_guest_move_the_role_and_name_the_fault(commands: tuple[str, str]) -> None:
    with hotel(shared_wan=True) as lab:
        active = wait_for_roles(lab)
        with changed(active.namespace, commands):
            wait_until(lambda: is_online(lab) and active.role() == "passive", timeout_s=TIMEOUT_S)
            # Only a connection shows that a guest is served again.
            wait_until(
                lambda: browse(lab) and get_outage(active).get("until") == "served", lambda: f"{get_outage(active)}"
            )
            assert get_outage(active)["ms"] >= 1000 * PERSISTENCE_S, "it counts the time before the trial"
            wait_until(lambda: "could not serve" in alarms(active).get("uplink_lan0", ""))
        wait_until_calm(lab)
