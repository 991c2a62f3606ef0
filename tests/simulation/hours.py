"""Many hours: seeds spread over the cores, each kept as it ends, so that an interruption costs one seed at most."""

from __future__ import annotations

import json
import os
import sys
from collections import Counter
from collections.abc import Iterator
from concurrent.futures import FIRST_COMPLETED, Future, ProcessPoolExecutor, wait
from itertools import count
from pathlib import Path
from typing import Any

from .run import Case, judged
from .source import digest


def one_seed(seed: int, minutes: float, heartbeat_ms: int, arbiter: str = "none") -> dict[str, Any]:
    """Run a seed; the form of a line in the state file."""
    case = Case.of_seed(seed, minutes, heartbeat_ms, arbiter)
    how = {"minutes": minutes, "heartbeat_ms": case.heartbeat_ms, "arbiter": case.arbiter}
    return {**judged(case).as_dict(), **how, "source": digest()}


def kept(state: Path) -> list[dict[str, Any]]:
    """Return what was run already of the source as it is; a line that an interruption has cut short does not count."""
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
    """Run seeds for so many simulated seconds, those of the state file included.

    :param seconds: simulated; a run that something has ended early counts as a whole one.
    """
    done = kept(state)
    finished_seeds = {row["seed"] for row in done}
    seeds: Iterator[int] = (seed for seed in count(1) if seed not in finished_seeds)
    with ProcessPoolExecutor(jobs or os.cpu_count() or 1) as pool, state.open("a") as file:
        if state.stat().st_size and not state.read_text().endswith("\n"):
            file.write("\n")  # an interruption has cut the last line short
        running: set[Future[dict[str, Any]]] = set()
        while True:
            left = seconds - sum(row["minutes"] for row in done) * 60
            while len(running) < (jobs or os.cpu_count() or 1) and len(running) * minutes * 60 < left:
                running.add(pool.submit(one_seed, next(seeds), minutes, heartbeat_ms, arbiter))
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


def shrinks(row: dict[str, Any]) -> str:
    """Return the command that runs a row's seed as it was run, and shrinks what failed."""
    arbiter = row.get("arbiter", "none")
    return (
        f"python -m tests.simulation shrink --seed {row['seed']} --minutes {row['minutes']} "
        f"--heartbeat-ms {row['heartbeat_ms']}{'' if arbiter == 'none' else f' --arbiter {arbiter}'}"
    )


def summary(rows: list[dict[str, Any]]) -> dict[str, Any]:
    """Return what all seeds came to."""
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
        "shrinks": [shrinks(row) for row in rows if row["violations"]],
        "longest": {
            name: max((row["longest"].get(name, 0.0) for row in rows), default=0.0)
            for name in ("two", "two_parted", "none")
        },
    }


def hours(
    wanted: float, minutes: float, heartbeat_ms: int, state: Path, jobs: int, as_json: bool, arbiter: str = "none"
) -> int:
    """Run so many simulated hours and print what they came to; return the exit status."""
    try:
        rows = run_seeds(wanted * 3600, minutes, heartbeat_ms, state, jobs, arbiter)
    except KeyboardInterrupt:
        print("\ninterrupted; call it again to go on from here", file=sys.stderr)
        rows = kept(state)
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
