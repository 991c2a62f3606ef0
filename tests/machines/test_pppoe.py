"""PPPoE is dialled from the agent's unit, in which a program must become root.

The machines' kernel has no PPP: `pppd` ends as soon as it has looked for that, which it does as root. So on the other
gateway Debian's `pppoe-discovery`, installed with the rights of `pppd`, looks for an access concentrator in its place.
"""

import contextlib
import socket
from collections.abc import Iterator

import pytest
from pyroute2 import netns

from tests.machines.pair import Pair
from tests.support.waiting import within

FRAMES = 0x8863
PADI = 0x09
INSTALL = """
apt-get install -y ppp
flask cluster agent install --pppoe
ip link set eth2 up
"""
DISCOVERY_ALONE = r"""
install --mode 4750 --group dip /usr/sbin/pppoe-discovery /usr/local/sbin/discovery
cat >/usr/local/sbin/dial <<'END'
#!/bin/sh
exec /usr/local/sbin/discovery -I $(sed -n 's/^nic-//p' "$4")
END
chmod 755 /usr/local/sbin/dial
echo 'HSMX_CLUSTER_PPPD = "/usr/local/sbin/dial"' >>/opt/firmware/settings.py
"""
RESTART = "systemctl restart hsmx-cluster-agent"


@pytest.mark.thorough
def test_pppd_runs_as_root_and_sends_pppoe_discovery_packets(pair: Pair) -> None:
    pair.wait_until_whole()
    first = pair.passive
    second = pair.active
    try:
        first.run(INSTALL + DISCOVERY_ALONE + RESTART)
        pair.wait_until_whole()
        second.run(INSTALL + RESTART)  # the first one takes over
        pair.wait_until_whole()
        with frames(pair, "backup") as wire:
            first.run("flask cluster pppoe add provider --port eth2 --user hotel --password-stdin <<<secret")
            assert wire.recv(64)[15] == PADI

        first.run("flask cluster failover")
        listed = "flask cluster pppoe list"
        assert within(20, lambda: "kernel has no PPP" in second.run(listed).stdout)
    finally:
        second.run("flask cluster pppoe remove provider")
        first.run("sed -i /PPPD/d /opt/firmware/settings.py")


@contextlib.contextmanager
def frames(pair: Pair, cable: str) -> Iterator[socket.socket]:
    """Take the frames of PPPoE's discovery from a cable."""
    netns.pushns(pair.site.namespace)
    wire = socket.socket(socket.AF_PACKET, socket.SOCK_RAW, socket.htons(FRAMES))
    netns.popns()
    with wire:
        wire.bind((cable, FRAMES))
        wire.settimeout(60)
        yield wire
