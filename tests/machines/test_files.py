"""Shared files work from within the agent's unit, over Debian's sshd."""

import subprocess
import time
from collections.abc import Callable, Iterator

import pytest

from tests.machines.pair import Gateway, Pair
from tests.machines.python import PYTHON
from tests.support.waiting import within

pytestmark = pytest.mark.thorough
PORTAL = "/srv/firmware/portal"
PACKAGES = "apt-get install -y rsync openssh-server openssh-client acl"
SHARE = f"""
set -e
echo 'HSMX_CLUSTER_FILES = [{{"name": "portal", "path": "{PORTAL}"}}]' >>/opt/firmware/settings.py
systemctl restart firmware
flask cluster files open {PORTAL}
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
STATE = "/var/lib/firmware"
SHARE_STATE = f"""
set -e
mkdir -p /etc/systemd/system/firmware.service.d
printf '[Service]\\nStateDirectory=firmware\\n' >/etc/systemd/system/firmware.service.d/state.conf
systemctl daemon-reload
{SHARE.replace(PORTAL, STATE)}
"""
MAKE_FOLDERS = f"""
import os, shutil, sys
os.chdir("{STATE}")
for mode in (0o755, 0o700):
    for folder in (f"{{mode:o}}", f"{{mode:o}}/inner"):
        os.makedirs(folder, mode, exist_ok=True)
        with open(f"{{folder}}/{{sys.argv[1]}}", "w") as file:
            file.write(folder)
shutil.copytree("/usr/share/doc/acl", "theme/" + sys.argv[1])
"""
UPLOAD = f"""
import os, sys, time
folder = os.open("{PORTAL}", os.O_RDONLY)
for number in range(int(sys.argv[2])):
    with open(f"{PORTAL}/{{sys.argv[1]}}-{{number}}", "w") as file:
        print("the same scan", file=file, flush=True)
        os.fsync(file)  # the power cut would erase it otherwise, on a single gateway too
    os.fsync(folder)
    print(f"{{sys.argv[1]}}-{{number}}", flush=True)
    time.sleep(0.03)
"""


@pytest.fixture
def sharing(pair: Pair, request: pytest.FixtureRequest) -> Iterator[Pair]:
    pair.wait_until_whole()
    gateways = (pair.passive, pair.active)
    try:
        for gateway in gateways:
            gateway.run(PACKAGES, timeout=600)
            gateway.run(getattr(request, "param", SHARE))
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


def as_app(gateway: Gateway, *arguments: str) -> list[str]:
    return gateway.shell("/usr/sbin/runuser", "-u", "firmware", "--", PYTHON, "-c", *arguments)


def list_files(gateway: Gateway) -> str:
    return gateway.run(f"cd {STATE}; find . -name '.hsmx-*' -prune -o -type f -exec md5sum {{}} + | sort").stdout


@pytest.mark.parametrize("sharing", [SHARE_STATE], ids=["StateDirectory"], indirect=True)
def test_the_apps_closed_folders_are_copied_through_failovers_and_reboots(
    sharing: Pair, report: Callable[[str], None]
) -> None:
    def upload(name: str) -> None:
        subprocess.run(as_app(sharing.active, MAKE_FOLDERS, name), check=True)
        assert within(20, lambda: list_files(sharing.passive) == list_files(sharing.active))
        sharing.wait_until_whole()

    first = sharing.active
    closed = (
        f"runuser -u firmware -- python -c 'import os; os.mkdir(\"{STATE}/755\", 0o755)' && getfacl -pa {STATE}/755"
    )
    report("before: " + " ".join(first.run(closed).stdout.split()))
    upload("first")
    report("after: " + " ".join(first.run(f"getfacl -pa {STATE}/755").stdout.split()))
    for name in ("second", "third"):
        sharing.active.run("flask cluster failover")
        sharing.wait_until_whole()
        upload(name)
    for gateway in (sharing.passive, sharing.active):
        gateway.shut_down()
        gateway.switch_on()
        gateway.wait_until_up()
        sharing.wait_until_whole()
        upload(f"after-{gateway.name}")
    assert list_files(first).count("700/inner/") == 5
    assert not [alarm for alarm in first.status()["alarms"] if "files" in alarm["key"]]


def test_each_upload_that_a_power_cut_leaves_behind_is_warned_of(sharing: Pair, report: Callable[[str], None]) -> None:
    for cut in range(5):
        former, new = sharing.active, sharing.passive
        with subprocess.Popen(as_app(former, UPLOAD, f"cut{cut}", "2000"), stdout=subprocess.PIPE, text=True) as app:
            time.sleep(2 + cut / 3)
            former.power_off()
            confirmed = set(app.communicate()[0].split())
        assert within(10, lambda new=new: new.status()["node"]["role"] == "active")
        subprocess.run(as_app(new, UPLOAD, f"again{cut}", "3"), check=True, capture_output=True)
        former.switch_on()
        former.wait_until_up()
        sharing.wait_until_whole()
        missing = confirmed - set(sharing.active.run(f"ls {PORTAL}").stdout.split())
        archives = "/var/lib/hsmx-cluster/files/aside/portal/*-unfetched"
        assert missing <= set(former.run(f"ls {archives}", check=False).stdout.split())
        is_warned = "files_unfetched_portal" in [alarm["key"] for alarm in former.status()["alarms"]]
        report(f"power cut {cut + 1}: {len(confirmed)} uploads, {len(missing)} missing, warning: {is_warned}")
        assert is_warned or not missing
        former.run(f"rm -rf {archives}")


def test_one_command_cures_a_directory_that_was_restored_by_mv_and_tar(sharing: Pair) -> None:
    former, new = sharing.active, sharing.passive
    save(former, "menu", "before")
    assert within(10, lambda: read(new, "menu") == "before")
    former.run(f"cd {PORTAL}/..; tar cf /root/portal.tar portal; mv portal $(mktemp -d -p .); tar xf /root/portal.tar")
    assert within(90, lambda: "files_unwritable_portal" in [alarm["key"] for alarm in former.status()["alarms"]])
    assert "restarted" in former.run(f"hsmx-cluster files open {PORTAL}").stdout
    sharing.wait_until_whole()
    former.run("flask cluster failover")
    sharing.wait_until_whole()
    save(new, "menu", "after")
    assert within(10, lambda: read(former, "menu") == "after")
