"""What the lab page shows of a pair."""

import contextlib

from flask_hsmx_cluster.testing.lab_page.bench import Bench
from flask_hsmx_cluster.testing.lab_page.simulated_rig import SimulatedRig

from ..support.waiting import wait_until
from .real_agent import RealAgent


def test_the_lab_page_shows_the_address_that_the_client_pings(editable: RealAgent) -> None:
    uplink = {"address": "203.0.113.100/24", "port": "wan0", "off_subnet": True}
    editable.save(virtual_ips=[uplink, *editable.settings["virtual_ips"]])
    rig = SimulatedRig(editable.pair)
    assert editable.pair.a.status()["virtual_ips"][0]["port"] == "wan0"
    with contextlib.closing(Bench(rig)) as bench:
        wait_until(lambda: bench.snapshot()["gateways"]["a"]["role"] == "active")
        assert bench.snapshot()["virtual_ip"] == rig.virtual_ip
