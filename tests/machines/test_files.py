"""Shared files work from within the agent's unit, over Debian's sshd."""

from collections.abc import Iterator

import pytest

from tests.machines.pair import Pair
from tests.support.waiting import within

pytestmark = pytest.mark.thorough
PORTAL = "/srv/firmware/portal"
PACKAGES = "apt-get install -y rsync openssh-server openssh-client acl"
SHARE = f"""
set -e
install -d -o firmware -g hsmx-cluster -m 2775 {PORTAL}
setfacl -R -m u:firmware:rwX,u:hsmx-cluster:rwX,d:u:firmware:rwX,d:u:hsmx-cluster:rwX {PORTAL}
echo 'HSMX_CLUSTER_FILES = [{{"name": "portal", "path": "{PORTAL}"}}]' >>/opt/firmware/settings.py
flask cluster agent install
flask cluster agent restart --within-s 60
"""
UNDO = """
systemctl stop lease-server
sed -i /CLUSTER_FILES/d /opt/firmware/settings.py
flask cluster agent install
systemctl restart hsmx-cluster-agent
"""
HOLD_COPYING = """
nft 'table ip closed { chain input { type filter hook input priority 0; tcp dport 22 reject with tcp reset; }; }'
"""
OPEN_AS_ROOT = f"""
chown root {PORTAL}/leases
systemd-run --unit=lease-server -p Type=exec -p StandardOutput=append:{PORTAL}/leases sleep 600
"""


@pytest.fixture
def sharing(pair: Pair) -> Iterator[Pair]:
    pair.wait_until_whole()
    gateways = (pair.passive, pair.active)
    try:
        for gateway in gateways:
            gateway.run(PACKAGES, timeout=600)
            gateway.run(SHARE)
        pair.wait_until_whole()
        yield pair
    finally:
        for gateway in gateways:
            gateway.run(UNDO)


def save(gateway, name: str, text: str) -> None:
    gateway.run(f"printf {text} | runuser -u firmware -- tee {PORTAL}/{name}")


def read(gateway, name: str) -> str:
    return gateway.run(f"cat {PORTAL}/{name}", check=False).stdout


def test_a_failover_keeps_the_last_upload_and_the_open_file_of_another_users_server(sharing: Pair) -> None:
    former, new = sharing.active, sharing.passive
    save(former, "leases", "served")
    assert within(10, lambda: read(new, "leases") == "served")
    # A fetch needs a common state, which a directory has only after its first complete copy.
    assert within(10, lambda: "1 file, 6 B, identical" in former.run("flask cluster files status", check=False).stdout)
    new.run(OPEN_AS_ROOT)
    sharing.wait_until_whole()
    former.run(HOLD_COPYING)
    try:
        save(former, "leases", "outdated")
        save(former, "menu", "last")
        former.run("flask cluster failover --force")
    finally:
        former.run("nft delete table ip closed")
    assert within(10, lambda: read(new, "menu") == "last")
    assert within(10, lambda: read(former, "leases") == read(new, "leases"))
    assert read(new, "leases") == "served"
    sharing.wait_until_whole()
