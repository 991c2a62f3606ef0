"""Every target for a moment, with the same inputs each time; and that a target can fail at all."""

import json
import logging
import os
import random
import subprocess
import sys
import time
import tracemalloc
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.marks import first_and_thorough

from . import targets
from .corpus import corpus
from .mutate import _serialise, mutate_input
from .target import InvariantViolated, Runner, Target

REPOSITORY = Path(__file__).resolve().parents[2]
#: Inputs of each target beside its seeds and the kept ones.
INPUTS = {"pairing_answer": 3, "peer_answer": 20, "peer_request": 30, "control_line": 40, "settings": 20}
DEFAULT_INPUTS = 150


@pytest.mark.parametrize("name", targets.NAMES)
def test_hostile_input_is_refused_with_typed_errors_and_changes_nothing(name: str) -> None:
    runner = Runner(targets.load(name))
    try:
        seeds = [*corpus(name), *runner.target.seeds()]
        for data in seeds:
            runner.run(data)
        for number in range(INPUTS.get(name, DEFAULT_INPUTS)):
            seed = random.Random(f"{name} {number}").choice(seeds)
            runner.run(mutate_input(seed, runner.target.words, runner.target.is_json, runner.target.longest, number))
        assert runner.executions > len(seeds)
    finally:
        runner.close()


class _Faulty(Target):
    """Keeps no promise, each with another input."""

    name = "faulty"
    max_time_s = 0.05

    def __init__(self) -> None:
        self._changed = 0

    def seeds(self) -> list[bytes]:
        return [b""]

    def take(self, data: bytes) -> bool:
        match data:
            case b"raise":
                raise KeyError("x")
            case b"apologise":
                try:
                    raise KeyError("x")
                except KeyError:
                    logging.getLogger("flask_hsmx_cluster.x").exception("The verb failed")
            case b"change":
                self._changed += 1
            case b"slow":
                end = time.thread_time() + 2 * self.max_time_s
                while time.thread_time() < end:
                    sum(range(1000))
        return False

    def state(self) -> int:
        return self._changed


@pytest.fixture
def faulty() -> Iterator[Runner]:
    runner = Runner(_Faulty())
    yield runner
    runner.close()


def test_fuzzer_detects_an_unexpected_failure_even_if_nothing_is_logged(monkeypatch: pytest.MonkeyPatch) -> None:
    """As where the engine runs, which shows nothing but its own lines."""
    monkeypatch.setattr(logging.getLogger(), "level", logging.CRITICAL)
    logging.getLogger("flask_hsmx_cluster").manager._clear_cache()  # type: ignore[attr-defined]
    runner = Runner(_Faulty())
    with pytest.raises(InvariantViolated):
        runner.run(b"apologise")
    runner.close()


@pytest.mark.parametrize("data", [b"raise", b"apologise", b"change", b"slow"])
def test_a_broken_fuzz_invariant_is_detected(faulty: Runner, data: bytes) -> None:
    with pytest.raises((InvariantViolated, KeyError)):
        faulty.run(data)
    faulty.run(b"harmless")


def test_a_fuzz_input_can_be_timed_on_a_fresh_target() -> None:
    given = targets.load("peer_message")
    new = Runner(targets.load("peer_message"))
    try:
        for data in given.seeds()[:3]:
            new.run(data)
    finally:
        new.close()
        given.close()


@pytest.mark.parametrize("name", first_and_thorough("datagram", "router_message"))
def test_atheris_fuzzing_engine_runs_on_a_fuzz_target(name: str, tmp_path: Path) -> None:
    pytest.importorskip("atheris", reason="has wheels only for Python 3.14 on x86_64")
    report = tmp_path / "report.json"
    done = subprocess.run(
        [sys.executable, "-m", "tests.fuzz", name, "--seconds", "1", "--seed", "1", "--report", report],
        cwd=REPOSITORY,
        env={**os.environ, "PYTHONPATH": str(REPOSITORY)},
        capture_output=True,
        text=True,
    )
    assert done.returncode == 0, done.stderr[-2000:]
    summary = json.loads(report.read_text())
    assert summary["executions"] > 0
    assert summary["crashes"] == {}
    assert summary["longest_ms"] > 0  # the runner itself limits the processor time of each input


def test_serialising_a_repeated_long_list_stops_at_the_size_limit() -> None:
    row: list[object] = ["10.0.0.9"] * 3000
    assert len(_serialise([[row] * 3000] * 3000, 1000)) < 2000


def test_same_seed_generates_the_same_fuzz_input() -> None:
    message = b'{"verb": "hello", "arguments": {"a": [1, "x"]}}'
    mutants = [mutate_input(message, (b"word",), True, 4096, seed) for seed in range(200)]
    assert mutants == [mutate_input(message, (b"word",), True, 4096, seed) for seed in range(200)]
    assert len(set(mutants)) > 100


def test_mutating_a_long_list_stays_within_the_size_limit() -> None:
    message = json.dumps([0] * 20_000).encode()
    tracemalloc.start()
    mutate_input(message, (), True, 65_536, seed=1888)  # which does just that
    _, most = tracemalloc.get_traced_memory()
    tracemalloc.stop()
    assert most < 20 * 2**20
