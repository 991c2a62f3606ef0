"""A short run of the judge in the lab. Continuous integration has only its simulated stage."""

from pathlib import Path

import pytest

from tests.tools.judge.lab import stage
from tests.tools.judge.run import play_episode
from tests.tools.judge.schedule import SCENARIOS, Episode, Fault, Site, Step

from .hotel import needs_postgres

pytestmark = needs_postgres

#: Two cables in a row, and a power cut.
STEPS = (
    Step((Fault("pull_lan", "active", 0, 5), Fault("pull_wan", "active", 8, 5))),
    Step((Fault("power_cut", "active", 0, 5),)),
)
#: The violations that a busy machine can cause. So can a cut just after an upload: files are copied afterwards.
BY_LOAD = {"offline", "moved for nothing", "swings", "false alarm", "wrong headline", "file out of service"}
BY_LOAD |= {"outage not in the history", "history invents an outage"}


@pytest.mark.parametrize("site", stage.SITES, ids=lambda site: site.name)
@pytest.mark.thorough
def test_pair_becomes_whole_after_each_step_and_loses_no_write(site: Site, tmp_path: Path) -> None:
    result = play_episode(stage.open_pair, Episode(1, 1, site, STEPS), tmp_path)
    assert "error" not in result, result
    assert len(result["faults"]) == 3, result
    assert result["moves"], result
    assert {each["name"] for each in result["findings"] if not each["apart"]} <= BY_LOAD, result


@pytest.mark.thorough
def test_no_end_of_a_wait_harms_the_books(tmp_path: Path) -> None:
    result = play_episode(stage.open_pair, Episode(1, 1, stage.SITES[1], SCENARIOS["ends_of_waits"]), tmp_path)
    assert "error" not in result, result
    assert {name for name, count in result["books"].items() if count} == {"sales"}, result
