"""A DHCP uplink against a provider that grants one lease: ten failovers and ten power-offs.

The outage is that of a guest's ping to the internet. ``other_client`` counts the runs after which the provider's
address, MAC or client id had changed. ``macs_seen`` counts the source MACs of all frames that reached the provider.
"""

import sys
import time
from collections.abc import Sequence

from sample_app.lab import Lab, LabError, Pinger
from tests.lab.provider import Provider, pair_with_provider, power_on, wait_for_lease
from tests.support.waiting import wait_until

from .results import Results

RUNS = 10
WAYS = ("request", "power_off")
UNITS = {"request": "ms", "power_off": "ms", "other_client": "count", "macs_seen": "count", "releases": "count"}
#: How long the guest pings before and after each fault, s.
WATCH_S = 1.5


def measure(results: Results, cases: Sequence[str], runs: int, long_runs: int) -> None:
    """Run each way until it has ten results, or ``runs`` if that is less."""
    ways = [way for way in WAYS if way in cases for _ in range(results.count(way), min(runs, RUNS))]
    if not ways:
        return
    with pair_with_provider(heartbeat_ms=100) as (lab, provider):
        first = provider.get_client()
        for way in ways:
            try:
                outage_ms = _fail_over(lab, provider, way)
            except (LabError, AssertionError) as error:
                results.add_failure(way, str(error))
                break
            client = provider.get_client()
            results.add({way: outage_ms, "other_client": int(client != first)})
            print(f"{way}: {outage_ms:.0f} ms, {client.address} {client.mac} id {client.client_id}", file=sys.stderr)
        results.add({"macs_seen": len(provider.macs), "releases": provider.count("DHCPRELEASE")})


def _fail_over(lab: Lab, provider: Provider, way: str) -> float:
    """Move the role once, and wait until the provider has answered the new active gateway. Return the outage, ms."""
    active = wait_for_lease(lab, provider.get_client().address)
    with Pinger(lab.client, lab.outside) as pinger:
        pinger.wait_for_reply(time.monotonic())
        time.sleep(WATCH_S)
        granted = provider.count("DHCPACK")
        at = time.monotonic()
        if way == "request":
            active.call("failover")
        else:
            at = lab.faults.power_off(active)
        wait_until(lambda: provider.count("DHCPACK") > granted, lambda: "the new active gateway got no lease")
        pinger.wait_for_reply(time.monotonic() + WATCH_S)
        outage_ms = pinger.outage_ms(at)
    if way == "power_off":
        power_on(lab, active)
    return outage_ms
