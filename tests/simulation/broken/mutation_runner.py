"""Runs the simulation against many broken cores in parallel, and caches each verdict."""

import hashlib
import json
import os
from collections.abc import Iterator, Sequence
from concurrent.futures import Future, ThreadPoolExecutor, as_completed
from dataclasses import asdict
from pathlib import Path

from .cores import REPOSITORY, BrokenCore
from .judge import Judge, Verdict

HERE = Path(__file__).parent
#: The maximum number of runs per broken core, and the simulated minutes of each.
SEEDS = 20
MINUTES = 10.0


class MutationRunner:
    """Judges broken cores, and caches the verdicts while the source and the checks are unchanged.

    :param seeds: the maximum number of random runs per core.
    :param minutes: simulated time of each run.
    :param scenarios: whether the named scenarios are run on cores that pass all random runs.
    :param again: discard the cached verdicts.
    """

    def __init__(
        self, seeds: int = SEEDS, minutes: float = MINUTES, scenarios: bool = True, again: bool = False
    ) -> None:
        self._judge = Judge(seeds, minutes, scenarios)
        self._path = REPOSITORY / ".work" / "broken_cores" / f"{self._hash_checks()}.jsonl"
        self._path.parent.mkdir(parents=True, exist_ok=True)
        if again:
            self._path.unlink(missing_ok=True)
        self._known: dict[str, Verdict] = {}
        if self._path.exists():
            for line in self._path.read_text().splitlines():
                key, verdict = json.loads(line)
                self._known[key] = Verdict(**verdict)

    def judge(self, cores: Sequence[BrokenCore], jobs: int = 0) -> Iterator[Verdict]:
        """Yield the verdict of each broken core as it comes.

        :param jobs: so many at a time; 0 for one on each processor.
        """
        waiting: dict[Future[Verdict], str] = {}
        with ThreadPoolExecutor(jobs or os.cpu_count()) as pool:
            try:
                for core in cores:
                    key = _compute_hash(core.name.encode(), core.text.encode())
                    if key in self._known:
                        yield self._known[key]
                    else:
                        waiting[pool.submit(self._judge.judge, core)] = key
                for done in as_completed(waiting):
                    self._store_verdict(waiting[done], done.result())
                    yield done.result()
            finally:
                pool.shutdown(cancel_futures=True)

    def _store_verdict(self, key: str, verdict: Verdict) -> None:
        self._known[key] = verdict
        with self._path.open("a") as file:
            file.write(json.dumps([key, asdict(verdict)]) + "\n")

    def _hash_checks(self) -> str:
        """Return a hash of the simulated source and of the tests that judge it."""
        places = [REPOSITORY / "flask_hsmx_cluster", REPOSITORY / "tests" / "simulation"]
        files = sorted(file for place in places for ending in ("*.py", "corpus/*.json") for file in place.rglob(ending))
        rules = f"{self._judge.seeds} {self._judge.minutes} {self._judge.scenarios}"
        return _compute_hash(rules.encode(), *(file.read_bytes() for file in files if HERE not in file.parents))


def _compute_hash(*parts: bytes) -> str:
    digest = hashlib.sha256()
    for part in parts:
        digest.update(hashlib.sha256(part).digest())
    return digest.hexdigest()[:16]
