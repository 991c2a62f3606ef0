"""The judge's table of sites: the role ends where the guests are, and no site loses more than with the last release."""

import json
import subprocess
import sys
from fnmatch import fnmatch
from pathlib import Path

import pytest

from sample_app.lab.privileges import REPOSITORY
from tests.compatibility.installation import read_last_release, read_releases
from tests.support.repeats import SEED_SHIFT
from tests.tools.judge.sites.__main__ import FILE_NAME
from tests.tools.judge.sites.cells import OUTAGES
from tests.tools.judge.sites.report import fails, loses_more
from tests.tools.judge.sites.run import Table

SILENCES = ["lasting", "repair", "pause"]
#: The cells that continuous integration plays, by site. Each site meets all its faults, on every wiring.
SITES = [
    ("*/one_vlan/old_host_at_a/surfing/*", SILENCES),
    ("*/one_vlan/recent_host_at_[ab]/call/*", SILENCES),
    ("*/empty_vlan/no_idle_host/old_call/*", SILENCES),
    ("*/vacated_vlan/no_idle_host/old_call/*", SILENCES),
    ("*/idle_vlan/*/old_call/*", ["lasting"]),
    ("*/idle_vlan/*/unheard/*", ["lasting"]),
]
#: The cells that can still fail, as they do with the last release. In most, a dead trunk or cable parts an idle host
#: from the guests. Those are a single call, or guests whom the spare doesn't know.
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
VERSION_0_8, VERSION_0_9, VERSION_0_10, LAST_RELEASE = (
    read_releases()[version] for version in ("0.8.0", "0.9.0", "0.10.0", read_last_release())
)


def play(out: Path, *patterns: str, former: str = "") -> Table:
    """Run the judge as a program, because it forks."""
    options = ["--jobs=1", f"--seed={1 + SEED_SHIFT}", f"--former={former}", f"--out={out}", "--table", *patterns]
    judge = subprocess.run([sys.executable, "-m", "tests.tools.judge.sites", *options], cwd=REPOSITORY)
    table = json.loads((out / FILE_NAME).read_text())
    assert judge.returncode == any(map(fails, table.values()))
    return table


def check_misses(table: Table) -> None:
    """Whether a known miss shows depends on the site's history, which is drawn."""
    failed = [name for name, outcome in table.items() if fails(outcome)]
    assert not [name for name in failed if not any(fnmatch(name, miss) for miss in MISSES)]


@pytest.mark.parametrize(("site", "courses"), SITES, ids=[site for site, _ in SITES])
def test_role_ends_with_the_guests_who_lose_no_more_than_with_the_last_release(site, courses, tmp_path: Path) -> None:
    patterns = [f"{site}/{course}" for course in courses]
    new, old = play(tmp_path / "new", *patterns), play(tmp_path / "old", *patterns, former=LAST_RELEASE)
    check_misses(new)
    assert not [name for name in new if loses_more(new[name], old[name])]


def test_guests_are_served_soon_after_each_outage_of_a_switch_unlike_with_version_0_10(tmp_path: Path) -> None:
    patterns = [f"*/one_vlan/no_idle_host/long_caches/*/{course}" for course in OUTAGES]
    assert not any(map(fails, play(tmp_path / "new", *patterns).values()))
    stranded = [
        "one_switch/one_vlan/no_idle_host/long_caches/switch/pause_13_s",
        "one_switch/one_vlan/no_idle_host/long_caches/switch/restart_a_first",
        "guests_behind_trunk/one_vlan/no_idle_host/long_caches/switch/late_trunk",
    ]
    assert all(map(fails, play(tmp_path / "old", *stranded, former=VERSION_0_10).values()))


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
