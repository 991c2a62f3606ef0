"""The page "Getting started", followed word for word on two bare systems."""

import json
import subprocess
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from tests.machines.guests import Guests
from tests.machines.pair import VALUES, VIRTUAL_IP, Pair
from tests.machines.site import PROVIDER
from tests.support.waiting import within

REDIRECT = """python -c '
import http.client
connection = http.client.HTTPConnection("10.0.0.100")
connection.request("GET", "/network/cluster/")
print(connection.getresponse().getheader("Location"))'"""
AGENT = "hsmx-cluster-agent"
DROP_IN = f"/run/systemd/system/{AGENT}.service.d/nice.conf"
RESTART_WITH_NICENESS_3 = f"""printf '[Service]\\nNice=3\\n' | install -D -m 644 /dev/stdin {DROP_IN}
systemctl daemon-reload
systemctl restart {AGENT}"""


def reaches_the_provider(pair: Pair) -> bool:
    ping = ["ip", "netns", "exec", pair.site.namespace, "ping", "-c1", "-W1", PROVIDER]
    return subprocess.run(ping, capture_output=True).returncode == 0


def test_getting_started_produces_a_pair_that_sells_and_routes(pair: Pair, report: Callable[[str], None]) -> None:
    pair.wait_until_whole()
    with Guests(pair.site, VIRTUAL_IP) as guests:
        guests.wait_until_served()
    assert not pair.missing({sale.name for sale in guests.sales})
    assert pair.active.run(REDIRECT).stdout == f"https://{VIRTUAL_IP}/network/cluster/\n"
    assert within(5, lambda: reaches_the_provider(pair))
    report(f"Debian {pair.debian}: two bare systems a pair after {sum(seconds for *_, seconds in pair.steps):.0f} s")
    for title, gateway, seconds in pair.steps:
        report(f"{seconds:8.1f} s  {title} {gateway and f'(gateway {gateway.upper()})'}".rstrip())


@pytest.mark.thorough
def test_guests_keep_their_login_and_the_internet_in_the_pages_failover(pair: Pair) -> None:
    pair.wait_until_whole()
    former = pair.active
    with Guests(pair.site, VIRTUAL_IP) as guests:
        for block in pair.page.blocks("Try a failover"):
            former.run(block.text)
        guests.wait_until_served()
    assert pair.active is not former
    assert within(5, lambda: reaches_the_provider(pair))


def test_the_support_file_has_both_logs_and_without_the_agent_its_journal(pair: Pair) -> None:
    def collect() -> dict[str, Any]:
        printed = passive.run("flask cluster support --json").stdout
        assert VALUES["SECRET_KEY"] not in printed
        return json.loads(printed)

    pair.wait_until_whole()
    passive = pair.passive
    support = collect()
    assert [" is up" in "".join(gateway["journal"]["agent"]) for gateway in support["gateways"]] == [True, True]
    assert {entry["part"] for entry in support["missing"]} == {"systemd journal"}, "the agent's user may not read it"
    try:
        passive.run(f"systemctl stop {AGENT}")
        support = collect()
    finally:
        passive.run(f"systemctl start {AGENT}")
        pair.wait_until_whole()
    journal = "\n".join(support["gateways"][0]["journal"]["systemd"])
    assert support["agent_error"]
    assert f"Agent of gateway-{passive.name} is up" in journal
    assert f"Stopped {AGENT}.service" in journal


@pytest.mark.skipif(not Path("/proc/self/autogroup").exists(), reason="this kernel has no autogroups")
def test_agents_session_gets_the_niceness_of_its_unit(pair: Pair) -> None:
    pair.wait_until_whole()
    passive = pair.passive
    try:  # a container may forbid a negative value
        passive.run(RESTART_WITH_NICENESS_3)
        assert passive.run(f"cat /proc/$(systemctl show -P MainPID {AGENT})/autogroup").stdout.endswith("nice 3\n")
    finally:
        passive.run(f"rm {DROP_IN}; systemctl daemon-reload; systemctl restart {AGENT}")
        pair.wait_until_whole()
