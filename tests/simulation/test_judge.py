"""The judge's simulated stage: the shipped cores keep the limits, and those of version 0.3.0 do not."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.support.repeats import make_seed_params
from tests.tools.judge.__main__ import main
from tests.tools.judge.run import list_violations, play_episode, read_results
from tests.tools.judge.schedule import SCENARIOS, Episode, Pace, draw_episode
from tests.tools.judge.simulated import stage as simulated

SHORT = Pace(steps=6, repeats=4, longest_s=40.0)
#: The cores still accept writes on a gateway that is behind.
WHILE_BEHIND = {"sale out of service", "number given twice"}


@pytest.mark.parametrize("number", make_seed_params(6, range(1, 61)))
def test_guests_are_served_whenever_either_gateway_could_serve(number: int, tmp_path: Path) -> None:
    result = play_episode(simulated.open_pair, draw_episode(1, number, simulated.SITES, SHORT), tmp_path)
    assert result["faults"]
    assert {each["name"] for each in result["findings"] if not each["apart"]} <= WHILE_BEHIND, result


@pytest.mark.parametrize(("scenario", "failovers"), [("cable_pulls", [10]), ("forged_guest", [0, 1, 2])])
def test_scenario_causes_no_violation(scenario: str, failovers: list[int], tmp_path: Path) -> None:
    result = play_episode(simulated.open_pair, Episode(1, 1, simulated.SITES[1], SCENARIOS[scenario]), tmp_path)
    assert not result["findings"]
    assert len(result["moves"]) in failovers


@pytest.mark.thorough
def test_judge_catches_the_second_cable_pull_of_version_0_3(tmp_path: Path) -> None:
    assert main(["simulated", "--former", "367fc3c", "--scenario", "cable_pulls", "--out", str(tmp_path)]) == 1
    (result,) = read_results(tmp_path / "results.jsonl")
    assert "offline" in list_violations(result)[0]
    assert result["faults"][1] in list_violations(result)[0]
