"""Long runs: seeds run in parallel, and each result is stored at once, so that a run can be resumed."""

import json
import os
import sys
from collections import Counter
from collections.abc import Iterator
from concurrent.futures import FIRST_COMPLETED, Future, ProcessPoolExecutor, wait
from itertools import count
from multiprocessing import get_context
from pathlib import Path
from typing import Any

from .run import Case, run_and_check_determinism
from .source import digest


def run_seed(seed: int, minutes: float, heartbeat_ms: int, arbiter: str = "none") -> dict[str, Any]:
    """Run a seed, and return its result as a row of the state file."""
    case = Case.from_seed(seed, minutes, heartbeat_ms, arbiter)
    how = {"minutes": minutes, "heartbeat_ms": case.heartbeat_ms, "arbiter": case.arbiter}
    return {**run_and_check_determinism(case).as_dict(), **how, "source": digest()}


def load_results(state: Path) -> list[dict[str, Any]]:
    """Return the stored results for the current source, without lines that an interruption has truncated."""
    rows = []
    for line in state.read_text().splitlines() if state.exists() else ():
        try:
            rows.append(json.loads(line))
        except ValueError:
            continue
    return [row for row in rows if row["source"] == digest()]


def run_seeds(
    seconds: float, minutes: float, heartbeat_ms: int, state: Path, jobs: int, arbiter: str = "none"
) -> list[dict[str, Any]]:
    """Run seeds until their simulated time, including stored results, reaches ``seconds``.

    :param seconds: simulated time; a run that ended early counts in full.
    """
    done = load_results(state)
    finished_seeds = {row["seed"] for row in done}
    seeds: Iterator[int] = (seed for seed in count(1) if seed not in finished_seeds)
    jobs = jobs or os.process_cpu_count()
    # The default, a fork server, would outlive the pool.
    with ProcessPoolExecutor(jobs, get_context("fork")) as pool, state.open("a") as file:
        if state.stat().st_size and not state.read_text().endswith("\n"):
            file.write("\n")  # an interruption has cut the last line short
        running: set[Future[dict[str, Any]]] = set()
        while True:
            left = seconds - sum(row["minutes"] for row in done) * 60
            while len(running) < jobs and len(running) * minutes * 60 < left:
                running.add(pool.submit(run_seed, next(seeds), minutes, heartbeat_ms, arbiter))
            if not running:
                return done
            ended, running = wait(running, return_when=FIRST_COMPLETED)
            for future in ended:
                row = future.result()
                done.append(row)
                file.write(json.dumps(row) + "\n")
                file.flush()
                for violation in row["violations"]:
                    print(f"seed {row['seed']}: VIOLATED {violation['name']}: {violation['text']}", file=sys.stderr)


def build_shrink_command(row: dict[str, Any]) -> str:
    """Return the command that reruns a row's seed and minimises its faults."""
    arbiter = row.get("arbiter", "none")
    return (
        f"python -m tests.simulation shrink --seed {row['seed']} --minutes {row['minutes']} "
        f"--heartbeat-ms {row['heartbeat_ms']}{'' if arbiter == 'none' else f' --arbiter {arbiter}'}"
    )


def summary(rows: list[dict[str, Any]]) -> dict[str, Any]:
    """Return the combined results of all seeds."""
    faults: Counter[str] = Counter()
    for row in rows:
        faults.update(row["faults"])
    return {
        "seeds": len(rows),
        "hours": round(sum(row["seconds"] for row in rows) / 3600, 2),
        "faults": sum(faults.values()),
        "by_kind": dict(sorted(faults.items())),
        "terms": sum(row["terms"] for row in rows),
        "violations": sum(len(row["violations"]) for row in rows),
        "violated_seeds": [row["seed"] for row in rows if row["violations"]],
        "shrinks": [build_shrink_command(row) for row in rows if row["violations"]],
        "longest": {
            name: max((row["longest"].get(name, 0.0) for row in rows), default=0.0)
            for name in ("two", "two_parted", "none")
        },
    }


def run_hours(
    wanted: float, minutes: float, heartbeat_ms: int, state: Path, jobs: int, as_json: bool, arbiter: str = "none"
) -> int:
    """Simulate this many hours, print the summary, and return the exit status."""
    try:
        rows = run_seeds(wanted * 3600, minutes, heartbeat_ms, state, jobs, arbiter)
    except KeyboardInterrupt:
        print("\ninterrupted; call it again to go on from here", file=sys.stderr)
        rows = load_results(state)
    totals = summary(rows)
    if as_json:
        print(json.dumps(totals))
    else:
        print(
            f"{totals['hours']} simulated hours, {totals['seeds']} seeds, {totals['faults']} faults, "
            f"{totals['terms']} terms, {totals['violations']} violations"
        )
        for line in totals["shrinks"]:
            print(line)
    return 1 if totals["violations"] else 0
