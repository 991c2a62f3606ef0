"""A pair with NAT: a gateway that would not get guests to the internet hands over, or says so until it is mended."""

from __future__ import annotations

import subprocess
from collections.abc import Iterator
from contextlib import contextmanager

import pytest

from sample_app.lab import Gateway, Lab, form, wait_for_roles
from sample_app.lab.forming import connect_uplink

from .hotel import wait_until
from .test_tracer import changed, entry, rule, sysctl

#: Timeout for a verdict, s. A second failover for health waits a minute.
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
        for gateway in lab.gateways:
            wait_for_trace(gateway)
        yield lab


@pytest.fixture(scope="module")
def own_wan() -> Iterator[Lab]:
    with hotel(shared_wan=False) as lab:
        yield lab


def is_online(lab: Lab) -> bool:
    ping = lab.client.command("ping", "-c1", "-W1", lab.outside)
    return subprocess.run(ping, capture_output=True).returncode == 0


def alarms(gateway: Gateway) -> dict[str, str]:
    """Return the alarms' texts by key. Lost heartbeats come from the machine's load."""
    raised = gateway.call("status")["alarms"]
    return {alarm["key"]: alarm["text"] for alarm in raised if not alarm["key"].startswith("loss_")}


def warnings(lab: Lab) -> list[str]:
    reasons = [reason for gateway in lab.gateways for reason in gateway.call("status")["readiness"]["reasons"]]
    return [*reasons, *alarms(lab.a).values(), *alarms(lab.b).values()]


def wait_for_trace(gateway: Gateway) -> None:
    def age_s() -> float:
        return float(next(job for job in gateway.call("status")["jobs"] if job["name"] == "uplink")["last_run_s"])

    before = age_s()
    wait_until(lambda: age_s() > before + 0.2 or before > 1)
    wait_until(lambda: age_s() < 1)


def wait_until_calm(lab: Lab) -> None:
    wait_until(lambda: not warnings(lab) and is_online(lab), lambda: f"{warnings(lab)}", TIMEOUT_S)


def test_pulling_the_active_gateways_wan_cable_causes_a_failover(own_wan: Lab) -> None:
    lab = own_wan
    active = wait_for_roles(own_wan)
    lab.faults.pull(active, "wan")
    wait_until(lambda: active.role() == "passive" and is_online(lab), timeout_s=TIMEOUT_S)
    assert "wan0 has no carrier" in alarms(active)["uplink_lan0"]
    lab.faults.plug(active, "wan")
    wait_until_calm(lab)


@pytest.mark.thorough
def test_a_router_that_is_dead_for_both_gateways_causes_no_failover(own_wan: Lab) -> None:
    lab = own_wan
    active = wait_for_roles(own_wan)
    active.call("failover")  # lifts the damping, which would hide a failover
    active = wait_for_roles(lab, lab.other(active))
    term = active.call("status")["node"]["term"]
    with changed(lab.router, ("ip link set wan0 down", "ip link set wan0 up")):
        wait_until(lambda: all("uplink_lan0" in alarms(gateway) for gateway in lab.gateways), timeout_s=TIMEOUT_S)
        for gateway in lab.gateways * 2:
            wait_for_trace(gateway)
    wait_until_calm(lab)
    assert (active.role(), active.call("status")["node"]["term"]) == ("active", term)


@pytest.mark.thorough
def test_faults_with_a_shared_wan_address_are_repaired_or_raise_an_alarm() -> None:
    changes = (
        rule("forward", "policy drop"),
        sysctl("ipv4/ip_forward", 0, 1),
        entry("route {} blackhole default"),
    )
    with hotel(shared_wan=True) as lab:
        for commands in changes:
            active = wait_for_roles(lab)
            with changed(active.namespace, commands):
                wait_until(lambda: active.role() == "passive" and is_online(lab), timeout_s=TIMEOUT_S)  # noqa: B023
                wait_until(lambda: "could not serve" in alarms(active).get("uplink_lan0", ""))  # noqa: B023
            wait_until_calm(lab)
            lab.other(active).call("failover")  # lifts the damping
        passive = lab.other(wait_for_roles(lab))
        with changed(passive.namespace, rule("prerouting", "notrack")):
            wait_until(lambda: "without NAT" in alarms(passive).get("uplink_lan0", ""), timeout_s=TIMEOUT_S)
        wait_until_calm(lab)
