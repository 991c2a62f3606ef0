"""Files at the turning points of a pair: a join, a failover on request, and a stop."""

import shutil
import subprocess
import sys
from collections.abc import Iterator

import pytest

from sample_app.lab import Gateway, Lab, form
from sample_app.lab.privileges import NO_CAPABILITIES, WEB_UID
from sample_app.lab.sshd import PROGRAM
from tests.support.waiting import wait_until

from .hotel import put, tree

pytestmark = pytest.mark.skipif(
    not PROGRAM.exists() or shutil.which("rsync") is None, reason="not installed: openssh-server, rsync"
)
#: The pause lets the agent notice the file, and hold it back.
SAVE = "import os, sys, time; os.write(os.open(sys.argv[1], os.O_CREAT | os.O_WRONLY, 0o600), b'scan'); time.sleep(0.5)"


@pytest.fixture(scope="module")
def lab() -> Iterator[Lab]:
    with Lab(sync="switch", backup="switch") as lab:
        for gateway in lab.gateways:
            gateway.declare_files(portal=[])
        put(tree(lab.a) / "page.html", b"the hotel's")
        for name in ("one", "two"):
            put(tree(lab.b) / name, b"from before the join")
        lab.start()
        form(lab)
        yield lab


def wait_until_protected(lab: Lab) -> Gateway:
    """Return the active gateway."""

    def list_states() -> set[str]:
        statuses = [gateway.call("status") for gateway in lab.gateways]
        return {state for each in statuses for state in (each["verdict"]["state"], each["files"]["trees"][0]["state"])}

    wait_until(lambda: list_states() == {"protected", "synchronised"}, lambda: str(list_states()), 60)
    return next(gateway for gateway in lab.gateways if gateway.role() == "active")


def test_join_archives_the_own_files_without_approval(lab: Lab) -> None:
    wait_until_protected(lab)
    assert {path.name for path in lab.b.state.glob("files/aside/portal/*/*")} == {"one", "two"}


@pytest.mark.parametrize("how", ["failover", "stop"])
def test_private_file_that_was_just_saved_reaches_the_other_gateway(lab: Lab, how: str) -> None:
    active = wait_until_protected(lab)
    command = active._command(WEB_UID, NO_CAPABILITIES, sys.executable, "-c", SAVE, str(tree(active) / how))
    subprocess.run(command, check=True)
    if how == "failover":
        active.call("failover")
    else:
        lab.faults.stop_agent(active)
    assert (tree(lab.other(active)) / how).read_bytes() == b"scan"
