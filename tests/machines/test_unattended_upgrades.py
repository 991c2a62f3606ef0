"""The manual's line keeps unattended upgrades away from PostgreSQL, and the upgrade by hand still works."""

from collections.abc import Iterator

import pytest

from tests.machines.debian import bare_system
from tests.machines.machine import Machine, clear
from tests.machines.page import Page
from tests.machines.site import REPOSITORY, Site

TIMEOUT_S = 600
#: dpkg takes two of the packages for old, so that the archive has upgrades for them.
INSTALL = r"""
set -e
apt-get update
apt-get install -y --no-install-recommends postgresql ssl-cert unattended-upgrades
sed -i -E '/^Package: (postgresql-[0-9]+|ssl-cert)$/,/^$/ s/^(Version: .*)/\1~old/' /var/lib/dpkg/status
"""


@pytest.fixture
def machine() -> Iterator[Machine]:
    site = Site("unattended")
    clear(site)  # what a run that was killed has left
    try:
        site.open()
        machine = Machine(site, "a")
        machine.start(bare_system("12"))
        yield machine
    finally:
        clear(site)


def list_outdated(machine: Machine) -> list[str]:
    names = machine.run("dpkg-query --show | awk '/~old$/ {print $1}'").stdout.split()
    return [name.rstrip("-0123456789") for name in names]


@pytest.mark.thorough
def test_postgresql_is_upgraded_only_by_hand(machine: Machine) -> None:
    [hold] = Page(REPOSITORY / "docs/operating.md").blocks("Unattended upgrades")
    machine.run(INSTALL, timeout=TIMEOUT_S)
    assert list_outdated(machine) == ["postgresql", "ssl-cert"]

    machine.run(f"set -e\n{hold.text}unattended-upgrade", timeout=TIMEOUT_S)
    assert list_outdated(machine) == ["postgresql"]
    assert "postgresql-" in machine.run("apt list --upgradable").stdout

    machine.run("apt-get upgrade -y", timeout=TIMEOUT_S)
    assert list_outdated(machine) == []
