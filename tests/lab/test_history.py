"""The history of a running pair after a real power failure."""

import json
import time

from sample_app.lab import Gateway, Lab, Pinger, wait_for_roles
from sample_app.lab.namespace import TIMEOUT_S

from ..support.waiting import within


def test_both_gateways_list_a_power_failure_as_a_single_incident(lab: Lab) -> None:
    wait_for_roles(lab, lab.a)
    began = time.monotonic()
    received = lab.b.call("status")["counters"]["received"]
    assert within(TIMEOUT_S, lambda: lab.b.call("status")["counters"]["received"] > received + 10)
    with Pinger(lab.client, lab.virtual_ip) as pinger:
        pinger.wait_for_reply(0)
        at = lab.faults.power_off(lab.a)
        assert within(TIMEOUT_S, lambda: lab.b.call("history")["last_failover"] is not None), lab.b.log("agent")
        pinger.wait_for_reply(at + 1)
        pinged_ms = pinger.outage_ms(at)
    assert within(TIMEOUT_S, lambda: lab.b.call("history")["lanes"][0]["periods"][-1]["state"] == "off")
    alone = lab.b.call("incident")
    assert alone["node"] == lab.b.node_name
    assert "unreachable" in alone["problem"]
    assert alone["outage"]["until"] == "announcement"
    print(f"measured {alone['outage']['ms']} ms, a client saw {pinged_ms:.0f} ms")
    assert 0 < alone["outage"]["ms"] < 1000 * (time.monotonic() - began), "it began at the last heartbeat"

    lab.faults.power_on(lab.a)
    assert wait_for_roles(lab) is lab.b

    def told(gateway: Gateway) -> list[tuple[str, str]]:
        events = gateway.call("incident", id=alone["id"])["events"]
        return sorted((event["node"], event["kind"]) for event in events)

    assert within(TIMEOUT_S, lambda: (lab.a.node_name, "started") in told(lab.b) and told(lab.a) == told(lab.b))
    assert (lab.b.node_name, "active") in told(lab.a)

    def last_states(gateway: Gateway) -> list[str]:
        return [period["state"] for period in gateway.call("history")["lanes"][0]["periods"]][-3:]

    # Each gateway needs a copy of the other one's record that covers the restart.
    assert within(TIMEOUT_S, lambda: last_states(lab.a) == last_states(lab.b) == ["active", "off", "passive"])
    support = lab.a.cli("support")
    assert {entry["part"] for entry in support["missing"]} == {"systemd journal"}
    assert "Became active" in json.dumps(support["gateways"][1]["journal"])
