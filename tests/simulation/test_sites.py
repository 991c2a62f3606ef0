"""The judge's table of sites: the role ends where the guests are, and no site loses more than with the last release."""

from __future__ import annotations

import json
import subprocess
import sys
from fnmatch import fnmatch
from pathlib import Path

import pytest

from sample_app.lab.privileges import REPOSITORY
from tests.tools.judge.sites.__main__ import FILE_NAME
from tests.tools.judge.sites.report import fails, loses_more
from tests.tools.judge.sites.run import Table

#: The cells that continuous integration plays, by site. Each site meets all its faults, on every wiring.
SITES = [
    "*/one_vlan/old_host_at_a/surfing/*",
    "*/one_vlan/recent_host_at_[ab]/call/*",
    "*/empty_vlan/no_idle_host/old_call/*",
    "*/vacated_vlan/no_idle_host/old_call/*",
    "*/idle_vlan/*/old_call/*/lasting",
    "*/idle_vlan/*/unheard/*/lasting",
]
#: The cells that still fail, as they do with version 0.9.0. In each, a dead trunk or cable parts an idle host from the
#: guests. Those are a single call, or guests whom the spare doesn't know.
MISSES = (
    "trunk_guests_at_b/one_vlan/*_host_at_a/unheard/trunk*/lasting",
    "virtual_machines/one_vlan/*_host_at_a/unheard/cable_a/lasting",
    "trunk_guests_at_b/one_vlan/recent_host_at_a/*call/trunk/lasting",
    "virtual_machines/one_vlan/recent_host_at_a/*call/cable_a/lasting",
    "trunk_guests_at_b/empty_vlan/old_host_at_ab/old_call/trunk/lasting",
    "virtual_machines/empty_vlan/old_host_at_ab/old_call/cable_a/lasting",
    "trunk_guests_at_a/idle_vlan/old_host_at_b/*call/trunk/lasting",
    "virtual_machines/idle_vlan/old_host_at_b/*call/cable_b/lasting",
)
VERSION_0_8, VERSION_0_9 = "ae959a1f", "fba5f8f8"


def play(out: Path, *patterns: str, former: str = "") -> Table:
    """Run the judge as a program, because it forks."""
    options = ["--jobs=1", f"--former={former}", f"--out={out}", "--table", *patterns]
    judge = subprocess.run([sys.executable, "-m", "tests.tools.judge.sites", *options], cwd=REPOSITORY)
    table = json.loads((out / FILE_NAME).read_text())
    assert judge.returncode == any(map(fails, table.values()))
    return table


def check_misses(table: Table) -> None:
    misses = [name for name in table if any(fnmatch(name, miss) for miss in MISSES)]
    assert [name for name, outcome in table.items() if fails(outcome)] == misses


@pytest.mark.parametrize("site", SITES)
def test_role_ends_with_the_guests_who_lose_no_more_than_with_version_0_9(site: str, tmp_path: Path) -> None:
    new, old = play(tmp_path / "new", site), play(tmp_path / "old", site, former=VERSION_0_9)
    check_misses(new)
    assert not [name for name in new if loses_more(new[name], old[name])]


@pytest.mark.thorough
def test_role_ends_with_the_guests_of_every_site(tmp_path: Path) -> None:
    check_misses(play(tmp_path, "*"))


def test_table_catches_the_idle_host_and_the_empty_vlan_of_version_0_9(tmp_path: Path) -> None:
    idle_host = "virtual_machines/one_vlan/old_host_at_a/surfing/cable_a/lasting"
    empty_vlan = "one_switch/empty_vlan/no_idle_host/old_call/port_a/lasting"
    table = play(tmp_path / "0.9", idle_host, empty_vlan, former=VERSION_0_9)
    assert fails(table[idle_host])
    assert fails(table[empty_vlan])
    assert loses_more(table[idle_host], play(tmp_path / "0.8", idle_host, former=VERSION_0_8)[idle_host])
