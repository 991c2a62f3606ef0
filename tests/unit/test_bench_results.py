"""Figures survive an interruption, and a run that failed is not forgotten."""

import subprocess
from pathlib import Path

import pytest

from tests.bench import results as module
from tests.bench.results import Results

UNITS = {"outage": "ms", "moves": "count", "never_run": "ms"}


def commit(repository: Path) -> None:
    somebody = ["-c", "user.name=a", "-c", "user.email=a@example.org"]
    subprocess.run(["git", *somebody, "commit", "-qm", "work", "--allow-empty"], cwd=repository, check=True)


@pytest.fixture(autouse=True)
def repository(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    monkeypatch.setattr(module, "REPOSITORY", tmp_path)
    subprocess.run(["git", "init", "-q"], cwd=tmp_path, check=True)
    commit(tmp_path)
    (tmp_path / ".gitignore").write_text("*\n")
    return tmp_path


def test_benchmark_summary_has_the_documented_format() -> None:
    results = Results.of_this_source("failover", UNITS)
    for outage in (12.0, 10.0, 17.5):
        results.add({"outage": outage})
    results.add({"moves": 0})
    summary = results.summary()
    assert summary["bench"] == "failover"
    assert summary["cases"] == [
        {"case": "outage", "unit": "ms", "n": 3, "min": 10.0, "median": 12.0, "max": 17.5},
        {"case": "moves", "unit": "count", "n": 1, "min": 0, "median": 0, "max": 0, "sum": 0},
    ]


def test_an_interrupted_benchmark_resumes() -> None:
    Results.of_this_source("failover", UNITS).add({"outage": 12.0})
    assert Results.of_this_source("failover", UNITS).count("outage") == 1
    assert Results.of_this_source("failover", UNITS, again=True).count("outage") == 0


def test_benchmark_results_of_another_commit_are_ignored(repository: Path) -> None:
    Results.of_this_source("failover", UNITS).add({"outage": 12.0})
    commit(repository)
    assert Results.of_this_source("failover", UNITS).count("outage") == 0


def test_benchmark_results_stay_valid_while_the_code_is_unchanged(repository: Path) -> None:
    Results.of_this_source("simulation", UNITS, source="as before").add({"outage": 12.0})
    commit(repository)
    assert Results.of_this_source("simulation", UNITS, source="as before").count("outage") == 1
    assert Results.of_this_source("simulation", UNITS, source="changed").count("outage") == 0


def test_small_benchmark_value_is_not_rounded_to_zero() -> None:
    results = Results.of_this_source("failover", UNITS)
    results.add({"outage": 0.026})
    assert "0.026" in results.table()


def test_failed_benchmark_run_is_shown_in_the_results_table() -> None:
    results = Results.of_this_source("failover", UNITS)
    results.add_failure("outage", "nobody answered")
    assert "FAILED outage: nobody answered" in results.table()
    assert Results.of_this_source("failover", UNITS).failures == ["outage: nobody answered"]
