"""Debian's dhclient gets and confirms a lease from within the agent's unit."""

import contextlib
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.machines.pair import Pair
from tests.machines.site import ip
from tests.support.waiting import within

ADDRESS = "198.51.100.20"
PACKAGE = "apt-get install -y isc-dhcp-client"
CONFIGURE = """
ip link set eth2 up
echo 'HSMX_CLUSTER_DHCP_UPLINK = "eth2"' >>/opt/firmware/settings.py
flask cluster agent install
systemctl restart hsmx-cluster-agent
"""
UNDO = "sed -i /DHCP_UPLINK/d /opt/firmware/settings.py; systemctl restart hsmx-cluster-agent"


@pytest.mark.thorough
def test_dhclient_runs_in_the_unit_and_keeps_the_lease_at_a_failover(pair: Pair, tmp_path: Path) -> None:
    pair.wait_until_whole()
    gateways = (pair.passive, pair.active)
    log = tmp_path / "provider.log"
    try:
        with provider(pair, "backup", log):
            for gateway in gateways:
                gateway.run(PACKAGE)
                assert not gateway.run("grep -lsx dhclient /proc/[0-9]*/comm", check=False).stdout
                gateway.run(CONFIGURE)
            pair.wait_until_whole()
            assert within(20, lambda: all(ADDRESS in str(gateway.status()["dhcp_uplink"]) for gateway in gateways))
            pair.wait_until_whole()
            before = len(log.read_text())
            pair.active.run("flask cluster failover")
            assert within(20, lambda: "DHCPACK" in log.read_text()[before:])
            assert "DHCPDISCOVER" not in log.read_text()[before:]
            assert "dhclient" not in pair.active.run("flask cluster check", check=False).stdout
    finally:
        for gateway in gateways:
            gateway.run(UNDO)


@contextlib.contextmanager
def provider(pair: Pair, cable: str, log: Path) -> Iterator[None]:
    """Serve one lease without a router on a cable."""
    ip("-n", pair.site.namespace, "addr", "add", "198.51.100.1/24", "dev", cable)
    command = [
        "ip",
        "netns",
        "exec",
        pair.site.namespace,
        "dnsmasq",
        "--no-daemon",
        "--conf-file=/dev/null",
        "--port=0",
    ]
    options = [f"--interface={cable}", "--leasefile-ro", "--no-ping", "--dhcp-option=option:router"]
    with (
        log.open("wb") as output,
        subprocess.Popen([*command, *options, f"--dhcp-range={ADDRESS},{ADDRESS},1h"], stderr=output) as server,
    ):
        try:
            yield
        finally:
            server.kill()
            ip("-n", pair.site.namespace, "addr", "flush", "dev", cable)
