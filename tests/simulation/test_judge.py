"""The judge's simulated stage: the shipped cores keep the limits, and those of earlier versions do not."""

from dataclasses import replace
from fnmatch import fnmatch
from pathlib import Path
from typing import NamedTuple

import pytest

from tests.support.repeats import SEED_SHIFT, make_seed_params
from tests.tools.judge.__main__ import main
from tests.tools.judge.run import list_violations, play_episode, read_results
from tests.tools.judge.schedule import SCENARIOS, Episode, Pace, draw_episode
from tests.tools.judge.simulated import stage as simulated
from tests.tools.judge.table import list_cells

SHORT = Pace(steps=6, repeats=4, longest_s=40.0)
CELLS = list_cells(1 + SEED_SHIFT, simulated.TABLE_SITE, simulated.PACE)


class Miss(NamedTuple):
    """The one violation of a cell, and the most that it may cost."""

    finding: str
    outage_s: float
    failovers: int
    is_certain: bool = True  #: otherwise it depends on the order of two frames


#: The cells in which the cores still miss a limit. A cell that is cured fails until its entry is deleted.
MISSES = {
    # A gateway that is behind gets a trial only after a failed test. Here the test passes.
    **{
        f"{state}/answers_dropped/active": Miss("offline", outage_s=40.5, failovers=0)
        for state in ("sync_cable_out", "held_by_lock", "joined_without_copy", "one_migrated", "slow_portal")
    },
    # The gateway that is behind wins the split-brain if it hears a guest first, and gives the role back at once.
    "sync_cable_out/dead_lan_port/passive": Miss("moved for nothing", outage_s=0.5, failovers=2, is_certain=False),
}
#: These cells are more of the kind of ``after_provider_outage`` and ``in_step``.
THOROUGH = ("after_modem_restart/*/passive", "after_hung_switch/*/passive", "empty_night/*/passive")


def list_marks(episode: Episode) -> list[pytest.MarkDecorator]:
    return [pytest.mark.thorough for pattern in THOROUGH if fnmatch(episode.cell, pattern)]


@pytest.mark.parametrize("number", make_seed_params(4, range(1, 61)))
def test_guests_are_served_whenever_either_gateway_could_serve(number: int, tmp_path: Path) -> None:
    result = play_episode(simulated.open_pair, draw_episode(1 + SEED_SHIFT, number, simulated.SITES, SHORT), tmp_path)
    assert result["faults"]
    assert not list_violations(result)


@pytest.mark.parametrize("episode", [pytest.param(each, id=each.cell, marks=list_marks(each)) for each in CELLS])
def test_pair_is_never_worse_than_one_gateway(episode: Episode, tmp_path: Path) -> None:
    result = play_episode(simulated.open_pair, episode, tmp_path)
    assert result["figures"]["sales"]
    if (miss := MISSES.get(episode.cell)) and (miss.is_certain or list_violations(result)):
        assert [each["name"] for each in result["findings"] if not each["apart"]] == [miss.finding]
        assert result["figures"]["outage_s"] <= miss.outage_s
        assert len(result["moves"]) <= miss.failovers
    else:
        assert not list_violations(result)


def test_each_miss_is_a_cell_that_continuous_integration_plays() -> None:
    assert MISSES.keys() <= {episode.cell for episode in CELLS if not list_marks(episode)}


@pytest.mark.parametrize("number", make_seed_params(3, range(1, 41)))
def test_no_order_of_repairs_loses_a_sale(number: int, tmp_path: Path) -> None:
    episode = draw_episode(1 + SEED_SHIFT, number, [simulated.TABLE_SITE], replace(SHORT, steps=4, waits=1.0))
    result = play_episode(simulated.open_pair, episode, tmp_path)
    assert result["books"]["sales"]
    assert not list_violations(result)


def test_table_catches_the_reboot_while_behind_of_version_0_4(tmp_path: Path) -> None:
    cell = "sync_cable_out/reboot/active"
    assert main(["simulated", "--former", "4d563ea6", "--table", cell, "--jobs", "1", "--out", str(tmp_path)]) == 1
    (result,) = read_results(tmp_path / "results.jsonl")
    assert {each["name"] for each in result["findings"]} == {"sale out of service", "number given twice"}


@pytest.mark.parametrize(("scenario", "failovers"), [("cable_pulls", 10), ("forged_guest", 0)])
def test_scenario_causes_no_violation(scenario: str, failovers: int, tmp_path: Path) -> None:
    result = play_episode(simulated.open_pair, Episode(1, 1, simulated.SITES[1], SCENARIOS[scenario]), tmp_path)
    assert not result["findings"]
    assert len(result["moves"]) == failovers


@pytest.mark.thorough
def test_judge_catches_the_second_cable_pull_of_version_0_3(tmp_path: Path) -> None:
    assert main(["simulated", "--former", "367fc3c", "--scenario", "cable_pulls", "--out", str(tmp_path)]) == 1
    (result,) = read_results(tmp_path / "results.jsonl")
    assert "offline" in list_violations(result)[0]
    assert result["faults"][1] in list_violations(result)[0]
