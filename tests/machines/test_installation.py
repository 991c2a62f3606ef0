"""The page "Getting started", followed word for word on two bare systems."""

import subprocess
from collections.abc import Callable

from tests.machines.guests import Guests
from tests.machines.pair import VIRTUAL_IP, Pair
from tests.machines.site import PROVIDER
from tests.support.waiting import within

REDIRECT = """python -c '
import http.client
connection = http.client.HTTPConnection("10.0.0.100")
connection.request("GET", "/network/cluster/")
print(connection.getresponse().getheader("Location"))'"""


def reaches_the_provider(pair: Pair) -> bool:
    ping = ["ip", "netns", "exec", pair.site.namespace, "ping", "-c1", "-W1", PROVIDER]
    return subprocess.run(ping, capture_output=True).returncode == 0


def test_getting_started_produces_a_pair_that_sells_and_routes_across_a_failover(
    pair: Pair, report: Callable[[str], None]
) -> None:
    report(f"Debian {pair.debian}: two bare systems a pair after {sum(seconds for *_, seconds in pair.steps):.0f} s")
    for title, gateway, seconds in pair.steps:
        report(f"{seconds:8.1f} s  {title} {gateway and f'(gateway {gateway.upper()})'}".rstrip())
    pair.wait_until_whole()
    former = pair.active
    assert former.run(REDIRECT).stdout == f"https://{VIRTUAL_IP}/network/cluster/\n"
    assert within(5, lambda: reaches_the_provider(pair))
    [failover] = pair.page.blocks("Try a failover")
    with Guests(pair.site, VIRTUAL_IP) as guests:
        former.run(failover.text)
        guests.wait_until_served()
    assert pair.active is not former
    assert within(5, lambda: reaches_the_provider(pair))
    pair.wait_until_whole()
    assert not pair.missing({sale.name for sale in guests.sales})
