"""Each hard case has existing scenarios, and a reason if the simulator or the judge omits it."""

import ast
import re
from functools import cache
from pathlib import Path

import pytest

from tests.simulation.hard_cases import HARD_CASES, HardCase
from tests.tools.judge.lab.faults import FAULTS

TESTS = Path(__file__).parents[2]


@cache
def list_functions(module: Path) -> set[str]:
    return {each.name for each in ast.parse(module.read_text()).body if isinstance(each, ast.FunctionDef)}


@pytest.mark.parametrize("case", HARD_CASES, ids=lambda case: case.key)
def test_every_test_scenario_named_by_a_hard_case_exists(case: HardCase) -> None:
    assert case.scenarios
    assert case.title
    assert case.rule
    for scenario in case.scenarios:
        module, _, name = scenario.partition("::")
        assert name.startswith("test_"), scenario
        assert name in list_functions(TESTS / module), scenario


@pytest.mark.parametrize("case", HARD_CASES, ids=lambda case: case.key)
def test_each_hard_case_has_simulation_and_lab_coverage_or_an_exemption(case: HardCase) -> None:
    simulated = any(scenario.startswith("simulation/") for scenario in case.scenarios)
    assert simulated is not bool(case.not_simulated), "a scenario of the simulator, or a reason, and not both"
    assert bool(case.faults) is not bool(case.not_judged), "a kind of fault, or a reason, and not both"


def test_hard_case_keys_are_unique() -> None:
    keys = [case.key for case in HARD_CASES]
    assert len(set(keys)) == len(keys)


@pytest.mark.slow
def test_every_hard_case_cited_in_the_source_code_exists() -> None:
    keys = {case.key for case in HARD_CASES}
    for path in (TESTS.parent / "flask_hsmx_cluster").rglob("*.py"):
        text = re.sub(r"\s*\n\s*(#:?|--)? *", " ", path.read_text())  # a citation may be wrapped
        for citation in re.findall(r"[Hh]ard cases? ((?:``\w+``(?:, | and )?)+)", text):
            assert set(re.findall(r"``(\w+)``", citation)) <= keys, path


def test_each_named_fault_exists_in_the_judges_lab() -> None:
    named = {kind for case in HARD_CASES for kind in case.faults}
    assert named <= FAULTS.keys()
