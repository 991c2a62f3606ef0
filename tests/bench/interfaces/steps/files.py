"""The shared files. Their first copy is part of forming, as the share of the processes ``files``."""

import os
import shutil

from sample_app.lab.privileges import AGENT_UID, GROUP, WEB_UID

from ..meter import Meter
from ..site import TREE, Site, locate_file, write_file
from .timing import time_commands, time_pages

_CHANGES = 5
_POLL_INTERVAL_S = 0.01


def copy_with_rsync(site: Site, meter: Meter) -> None:
    """Pull the tree over the same sshd. As in the cluster, each file is flushed, and renamed when all are there."""
    active, passive = site.find_roles()
    keys = passive.state / "files"
    shell = f"ssh -F none -i {keys}/key -o UserKnownHostsFile={keys}/known_hosts -o BatchMode=yes"
    source = f"{active.address('sync0').partition('/')[0]}::{TREE}/"
    copy = site.scratch / "copy"
    for title in ("= rsync over SSH, first copy", "= rsync over SSH, no change"):
        with meter.measure(title):
            site.require(passive, "rsync -rt --fsync --delay-updates -e", shell, source, copy, uid=AGENT_UID)
    shutil.rmtree(copy)


def change_one(site: Site, meter: Meter) -> None:
    active, passive = site.find_roles()
    with meter.measure("one changed file", _CHANGES):
        for number in range(_CHANGES):
            content = os.urandom(900)
            copy = locate_file(passive, number)
            write_file(locate_file(active, number), content)
            site.wait(lambda copy=copy, content=content: copy.read_bytes() == content, _POLL_INTERVAL_S)
        site.wait_until_protected()
    with meter.measure("one deleted file", _CHANGES):
        for number in range(_CHANGES):
            copy = locate_file(passive, number)
            locate_file(active, number).unlink()
            site.wait(lambda copy=copy: not copy.exists(), _POLL_INTERVAL_S)
        site.wait_until_protected()


def show(site: Site, meter: Meter) -> None:
    active, _ = site.find_roles()
    time_commands(site, meter, active, "hsmx-cluster files status")
    time_pages(site, meter, active, "files")


def add_big_file(site: Site, meter: Meter) -> None:
    active, passive = site.find_roles()
    upload = site.scratch / "film.mp4"
    with upload.open("wb") as file:
        for _ in range(site.size.file_mb):
            file.write(os.urandom(1_000_000))
        os.fsync(file.fileno())
    os.chown(upload, WEB_UID, GROUP)
    with meter.measure("one new file, until both gateways have hashed it"):
        upload.rename(active.files / TREE / upload.name)
        site.wait(lambda: all(_has_the_file(gateway.call("status")) for gateway in (active, passive)), 0.1)
    copy_with_rsync(site, meter)


def _has_the_file(status: dict) -> bool:
    (tree,) = status["files"]["trees"]
    return tree["files"] == 1 and tree["state"] == "synchronised"
