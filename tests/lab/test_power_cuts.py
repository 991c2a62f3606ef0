"""A few of the benchmark's true power cuts."""

from pathlib import Path

import pytest

from tests.bench import cuts
from tests.bench.results import Results

from .hotel import needs_postgres

pytestmark = needs_postgres


@pytest.mark.parametrize("phases", [1, pytest.param(len(cuts.PHASES), marks=pytest.mark.thorough)])
def test_nothing_is_lost_and_the_pair_becomes_whole_after_a_cut_in_each_phase(tmp_path: Path, phases: int) -> None:
    results = Results("cuts", cuts.UNITS, tmp_path / "cuts.jsonl")
    cuts.measure(results, (), phases, 0)
    assert (results.failures, results.count("not_whole")) == ([], phases)
