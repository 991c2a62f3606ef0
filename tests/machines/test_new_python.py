"""The upgrade notes take a pair from Debian's Python to the tests' own and back, while guests buy vouchers."""

import re
import sys
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from tests.compatibility.installation import extract_last_release
from tests.machines.machine import clear
from tests.machines.observation import no_sale_lost
from tests.machines.page import Block, Page, with_values
from tests.machines.pair import Gateway, Pair
from tests.machines.python import PREFIX, PYTHON, VERSION
from tests.machines.site import REPOSITORY, Site
from tests.support.waiting import within

pytestmark = pytest.mark.thorough

TIMEOUT_S = 600
NOTES = Page(REPOSITORY / "docs/upgrade-notes.md")
PROCESSES = "cat /sys/fs/cgroup/system.slice/{hsmx-cluster-agent,firmware}.service/cgroup.procs"
INSTALLATION = "systemctl show -P InvocationID hsmx-cluster-agent firmware; pip freeze"
HOME = "/home/firmware"
#: As uv does it, in a home that only the app's user may enter.
INSTALL_IN_HOME = f"""set -e
install -d -m 700 -o firmware {HOME}
mkdir -p {HOME}/.local/bin {HOME}/.local/share
cp -a {PREFIX} {HOME}/.local/share/python
ln -s {HOME}/.local/share/python/bin/python{VERSION} {HOME}/.local/bin
"""


@pytest.fixture
def released(tmp_path: Path) -> Iterator[Pair]:
    """Only for 0.13: a pair of the last release, on Debian's Python."""
    site = Site("released")
    clear(site)  # what a run that was killed has left
    try:
        pair = Pair(site, "12")
        packages, *others = pair.boot(pair.page.read_program())
        values = f"WHEEL={pair.put_wheel(source=extract_last_release(tmp_path))} PYTHON=python3"
        pair.follow([packages, Block("Debian's Python", "", f"apt-get install -y python3-venv; {values}"), *others])
        pair.follow(pair.page.blocks("Form the pair"))
        pair.log_out()
        yield pair
    finally:
        clear(site)


def list_pythons(gateway: Gateway) -> set[str]:
    """Return the interpreters of the agent, its workers and the web server."""
    programs = gateway.run(f"for pid in $({PROCESSES}); do readlink /proc/$pid/exe; done; true").stdout
    return set(re.findall(r".*/python3.*", programs))


def switch(pair: Pair, command: str, python: str) -> None:
    """Run the command on both gateways. Only a new version moves the role by itself."""
    for gateway in (pair.passive, pair.active):
        if gateway is pair.active:
            pair.wait_until_whole()
            gateway.run("hsmx-cluster failover")
        last_line = gateway.run(command, timeout=TIMEOUT_S).stdout
        assert list_pythons(gateway) == {python}
    assert "The upgrade is complete" in last_line
    for gateway in pair.gateways.values():
        gateway.run("flask cluster check")


def test_no_sale_is_lost_while_a_pair_changes_its_python(released: Pair, report: Callable[[str], None]) -> None:
    pair = released
    values, build, forth, former = NOTES.blocks("Changing the Python")
    wheel = pair.put_wheel()

    def prepare(python: str, environment: str) -> str:
        """Build an environment on both gateways, and return the command that switches to it."""
        given = with_values(values, {"PYTHON": python, "WHEEL": wheel, "NEW": f"/opt/firmware/{environment}"})
        pair.follow([Block(build.title, "", given + build.text)])
        pair.log_out()
        return given + forth.text

    with no_sale_lost(pair, f"to Python {VERSION}, after pip's refusal", report):
        active = pair.active
        before = active.run(INSTALLATION).stdout
        refusal = pair.passive.run(pair.build_upgrade_command(wheel, migrates=False), check=False, timeout=TIMEOUT_S)
        assert (refusal.returncode, pair.active) == (1, active)
        assert "requires a different Python" in refusal.stderr
        assert active.run(INSTALLATION).stdout == before
        command = prepare(PYTHON, "venv-new")
        switch(pair, command, PYTHON)
    with no_sale_lost(pair, "back to Debian's Python", report):
        switch(pair, f"{former.text}\n{forth.text}", "/usr/bin/python3.11")
    with no_sale_lost(pair, f"to Python {VERSION} again", report):
        switch(pair, command, PYTHON)

    pair.run_in_turn(INSTALL_IN_HOME)
    program = f"{HOME}/.local/share/python/bin/python{VERSION}"
    # On 3.14, a build that was moved can't make an environment through a link: python/cpython#127440.
    command = prepare(f"{HOME}/.local/bin/python{VERSION}" if sys.version_info >= (3, 15) else program, "venv-home")
    with no_sale_lost(pair, "only the Python moves, into a home", report):
        switch(pair, command, program)
        spare = pair.passive
        before_boot = spare.first_process
        spare.run("systemctl reboot")
        assert within(30, lambda: spare.first_process not in (before_boot, None))
        spare.wait_until_up()
        spare.run("systemctl is-active hsmx-cluster-agent")
        pair.wait_until_whole()
