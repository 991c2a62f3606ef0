"""Only for 0.12: a pair with a low version, and so with the rsync daemon, is upgraded and goes back."""

from __future__ import annotations

import os
import signal
import tempfile
from collections.abc import Iterator
from pathlib import Path

import pytest

from sample_app.lab import Lab, form, wait_for_roles
from sample_app.lab.privileges import REPOSITORY
from tests.support.waiting import wait_until

from ..compatibility.installation import Installation, extract_release, read_last_release, read_releases
from .hotel import CLOSE_SSH, put, tree

pytestmark = pytest.mark.thorough


@pytest.fixture
def released() -> Iterator[Path]:
    with tempfile.TemporaryDirectory(prefix="upgrade-") as directory:
        os.chmod(directory, 0o755)  # the gateways' users read it
        yield extract_release(read_releases()[read_last_release()], Path(directory, "released"))


@pytest.fixture
def lab(released: Path) -> Iterator[Lab]:
    lab = Lab(sync="switch")
    for gateway in lab.gateways:
        gateway.environment["PYTHONPATH"] = str(released.parent / gateway.name)
        gateway.environment["HSMX_CLUSTER_FIRMWARE_VERSION"] = "1.0"
        Installation(gateway).begin(released)
    with lab:
        for gateway in lab.gateways:
            gateway.declare_files(portal=[])
        lab.start()
        form(lab)
        yield lab


@pytest.mark.parametrize("ssh", ["open", "closed"])
def test_files_are_copied_at_each_step(lab: Lab, released: Path, ssh: str) -> None:
    for gateway in lab.gateways if ssh == "closed" else ():
        gateway.namespace.run("nft", CLOSE_SSH)
    saved: set[str] = set()

    def describe() -> str:
        return "\n".join(f"{each.call('status')['files']}\n{each.log('agent')[-1500:]}" for each in lab.gateways)

    def save_and_compare(way: str, is_warned: bool = False) -> None:
        saved.add(name := f"upload{len(saved)}")
        put(tree(wait_for_roles(lab)) / name, name.encode())

        def is_settled() -> bool:
            statuses = [each.call("status") for each in lab.gateways]
            return all(saved <= set(os.listdir(tree(each))) for each in lab.gateways) and {
                (each["files"]["way"], each["files"]["trees"][0]["state"], "files_unencrypted" in str(each["alarms"]))
                for each in statuses
            } == {(way, "synchronised", is_warned)}

        wait_until(is_settled, describe)

    save_and_compare("rsync")
    for source in (REPOSITORY, released):
        active = wait_for_roles(lab)
        for gateway in (lab.other(active), active):
            gateway.stop_web()
            gateway.signal_agent(signal.SIGTERM)
            Installation(gateway).install(source)
            gateway.start_web()
            gateway.start_agent()
            gateway.wait_until_ready()
            are_both_new = source == REPOSITORY and gateway is active
            save_and_compare("ssh" if are_both_new and ssh == "open" else "rsync", are_both_new and ssh == "closed")
