"""Every broken core applies, and a few are caught here. ``./tests/bench/run simulation`` runs them all."""

import shutil
import sys
from collections import Counter
from pathlib import Path

import pytest

from . import judge as judging
from .cores import DECISION, REPOSITORY, BrokenCore, all_cores
from .judge import Judge, NoVerdict

CORES = all_cores()
#: The directories that broken cores may change.
BREAKABLE = (DECISION, Path("flask_hsmx_cluster/core/heartbeat"))
#: Broken cores that a short run catches, and the judge that runs them.
QUICK = ("no_burst", "both_passive_for_ever", "deaf_to_answers")
JUDGE = Judge(seeds=6, minutes=10, scenarios=False)


def test_half_of_the_deliberately_broken_decision_cores_are_generated_mutants() -> None:
    makers = Counter(core.maker for core in CORES)
    assert makers["hand"] >= 12
    assert makers["cosmic-ray"] >= 12
    assert len({core.name for core in CORES}) == len(CORES)
    assert all(core.idea for core in CORES)


@pytest.mark.parametrize("core", CORES, ids=lambda core: core.name)
def test_each_deliberate_bug_applies_to_the_decision_core_and_gives_valid_python(
    core: BrokenCore, tmp_path: Path
) -> None:
    for place in BREAKABLE:
        shutil.copytree(REPOSITORY / place, tmp_path / place)
    core.apply(tmp_path)
    changed = {}
    for place in BREAKABLE:
        for path in (tmp_path / place).glob("*.py"):
            if path.read_text() != (REPOSITORY / place / path.name).read_text():
                changed[path] = compile(path.read_text(), path, "exec")
    assert changed


@pytest.mark.parametrize("name", QUICK)
def test_simulation_detects_each_deliberate_bug_in_the_decision_core(name: str) -> None:
    core = next(core for core in CORES if core.name == name)
    assert JUDGE.judge(core).caught, core.idea


def test_mutation_run_with_an_unusable_python_interpreter_gives_no_verdict(monkeypatch: pytest.MonkeyPatch) -> None:
    """A deleted virtual environment must not make broken cores look caught."""
    judge = Judge(seeds=1, minutes=1, scenarios=False)
    assert not judge.find_shipped_violation(1)
    monkeypatch.setattr(sys, "executable", "/nonexistent/python")
    with pytest.raises(NoVerdict):
        judge.judge(CORES[0])


def test_timed_out_mutation_run_is_distinguished_from_a_killed_one(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    monkeypatch.setattr(judging, "MAX_RUN_S", 1)
    (tmp_path / "tests").mkdir()
    (tmp_path / "tests" / "__init__.py").touch()
    (tmp_path / "tests" / "simulation.py").write_text("while True: pass")
    assert judging.run_seed(tmp_path, 1, 1.0) == "it did not end within 1 s"
    (tmp_path / "tests" / "simulation.py").write_text("import os, signal; os.kill(os.getpid(), signal.SIGKILL)")
    with pytest.raises(NoVerdict):
        judging.run_seed(tmp_path, 1, 1.0)
