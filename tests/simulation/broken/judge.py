"""Judges a broken core: runs of the simulator one seed after the other, then the named scenarios."""

import json
import os
import re
import signal
import subprocess
import sys
import tempfile
import time
from dataclasses import dataclass
from pathlib import Path
from threading import Lock

from .cores import BrokenCore, copy_source_tree

#: Processor time limit of one run or of all scenarios, s. A broken core may loop forever.
MAX_RUN_S = 120
MAX_SCENARIOS_S = 600
#: Test files that are not scenarios, but only more random runs.
RUNS = ("--ignore=tests/simulation/test_simulator.py", "--ignore=tests/simulation/test_random_faults.py")


class NoVerdict(ValueError):
    """A run ended without saying which invariants held: the core raised an error, or it could not be run at all."""


@dataclass(frozen=True)
class Verdict:
    """Whether and how a broken core was caught.

    :param judge: who caught it: "seed", "scenario", or "" for nobody.
    :param by: the invariant that was broken, or the scenario that failed.
    :param runs: runs of the simulator until then, the one that caught it included.
    """

    name: str
    maker: str
    idea: str
    judge: str
    by: str
    runs: int
    seconds: float

    @property
    def caught(self) -> bool:
        return bool(self.judge)


class Judge:
    """Runs broken cores until they are caught. A run that also fails with the shipped core does not count.

    :param seeds: the maximum number of random runs per core, before the scenarios are run.
    :param minutes: simulated time of each run.
    :param scenarios: whether the named scenarios are run.
    """

    def __init__(self, seeds: int, minutes: float, scenarios: bool = True) -> None:
        self.seeds = seeds
        self.minutes = minutes
        self.scenarios = scenarios
        self._shipped: dict[int, str] = {}
        self._lock = Lock()

    def judge(self, core: BrokenCore) -> Verdict:
        """Return the verdict.

        :raises ValueError: the core does not apply to the shipped source any more, or the shipped core fails, too, or
            nothing can be run here.
        """
        began = time.monotonic()
        with tempfile.TemporaryDirectory(prefix="broken-core-") as directory:
            root = Path(directory)
            copy_source_tree(root)
            core.apply(root)
            who = ""
            by = ""
            runs = 0
            while runs < self.seeds and not by:
                runs += 1
                try:
                    by = run_seed(root, runs, self.minutes)
                except NoVerdict as failure:
                    by = str(failure)
                    # No cached result: an earlier run does not prove that the interpreter works now.
                    self._run_shipped(runs)
                if by and self.find_shipped_violation(runs):
                    by = ""
            if by:
                who = "seed"
            elif self.scenarios and (by := run_scenarios(root)):
                who = "scenario"
                self._must_pass(by if "::" in by else "")
        return Verdict(core.name, core.maker, core.idea, who, by, runs, round(time.monotonic() - began, 1))

    def find_shipped_violation(self, seed: int) -> str:
        """Return which invariant the shipped core breaks in a run, or "" if none."""
        with self._lock:
            if seed not in self._shipped:
                self._shipped[seed] = self._run_shipped(seed)
            return self._shipped[seed]

    def _run_shipped(self, seed: int) -> str:
        with tempfile.TemporaryDirectory(prefix="shipped-core-") as directory:
            copy_source_tree(Path(directory))
            return run_seed(Path(directory), seed, self.minutes)

    def _must_pass(self, scenario: str) -> None:
        with tempfile.TemporaryDirectory(prefix="shipped-core-") as directory:
            copy_source_tree(Path(directory))
            if failed := run_scenarios(Path(directory), scenario):
                raise ValueError(f"{failed} fails with the shipped core, too")


def run_seed(root: Path, seed: int, minutes: float) -> str:
    """Return which invariant a run of the copy below ``root`` breaks, or "" if none.

    :raises NoVerdict: it said nothing.
    """
    run = ("run", "--seed", str(seed), "--minutes", str(minutes), "--json")
    done = _run_python(root, MAX_RUN_S, "-m", "tests.simulation", *run)
    if not done.returncode:
        return ""
    if done.returncode == -signal.SIGXCPU:
        return f"it did not end within {MAX_RUN_S} s"
    try:
        return str(json.loads(done.stdout)["violations"][0]["name"])
    except ValueError:
        last = (done.stderr.strip().splitlines() or [f"it ended with {done.returncode}"])[-1]
        raise NoVerdict(last) from None


def run_scenarios(root: Path, which: str = "") -> str:
    """Return which named scenario of the copy below ``root`` fails first, or "" if none.

    :param which: this one only, as it was returned.
    :raises NoVerdict: none failed, but pytest did.
    """
    pytest = ("-m", "pytest", "-x", "-q", "-p", "no:cacheprovider", f"tests/simulation/{which}")
    done = _run_python(root, MAX_SCENARIOS_S, *pytest, *([] if which else RUNS))
    if not done.returncode:
        return ""
    if done.returncode == -signal.SIGXCPU:
        return f"they did not end within {MAX_SCENARIOS_S} s"
    failed = re.search(r"^(?:FAILED|ERROR) tests/simulation/(\S+)", done.stdout, re.MULTILINE)
    if not failed:
        raise NoVerdict(f"pytest ended with {done.returncode}: {(done.stderr or done.stdout).strip()[-500:]}")
    return failed[1]


def _run_python(root: Path, most_s: int, *arguments: str) -> subprocess.CompletedProcess[str]:
    environment = {**os.environ, "PYTHONPATH": os.pathsep.join([str(root), os.environ.get("PYTHONPATH", "")])}
    command = ["prlimit", f"--cpu={most_s}:{most_s + 5}", sys.executable, *arguments]
    return subprocess.run(command, cwd=root, env=environment, capture_output=True, text=True)
