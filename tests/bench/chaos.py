"""Seeded faults on a real pair, for as many minutes as are asked for, and both nodes booting together.

Each episode gives the figures of its fault's cases, or of ``overlapping`` where there were several. Pairs with an
arbiter have cases of their own, which begin with how it is used. The table of bounds is
``tests/tools/chaos/bounds.py``; a figure beyond its bound is a failure. Records and pictures are beside the figures, in
``.work/bench/chaos-...``. See ``tests/README.md``.
"""

from __future__ import annotations

import sys
from collections.abc import Sequence

from flask_hsmx_cluster.core.decision.model import ArbiterUse
from sample_app.lab import LabError
from tests.tools.chaos.__main__ import format_episode
from tests.tools.chaos.bounds import AFTER_STALL, bound
from tests.tools.chaos.driver import Run
from tests.tools.chaos.kinds import possible
from tests.tools.chaos.record import FAULT, Record
from tests.tools.chaos.verdict import Verdict

from . import booting
from .results import Results

#: Cases of several faults at once, each with two that have its bounds.
SEVERAL = {"overlapping": ["reboot", "failover"], "parted": ["cut_lan", "cut_links"]}
#: What a figure is of: the longest time in ms, and its bound's name.
TIMES = {"two_holders": "two_ms", "none": "none_ms", "no_write": "no_write_ms"}
#: What is drawn from it, for pairs without an arbiter and for those that ask one, or require it.
SEED = 1
PREFIXES = {ArbiterUse.NONE: "", ArbiterUse.ASKED: "asked_", ArbiterUse.REQUIRED: "required_"}


def _cases(arbiter: ArbiterUse) -> tuple[str, ...]:
    return (*possible(arbiter), *AFTER_STALL.values(), *SEVERAL)


def _units(arbiter: ArbiterUse) -> dict[str, str]:
    units = {
        "faults": "count",
        "lost_acknowledged": "count",
        "unconverged": "count",
        "converged_s": "s",
        "episode_s": "s",
        **{f"{time}_{case}": "ms" for time in TIMES for case in _cases(arbiter)},
    }
    return {PREFIXES[arbiter] + name: unit for name, unit in units.items()}


UNITS = {name: unit for arbiter in PREFIXES for name, unit in _units(arbiter).items()} | booting.UNITS


def measure(results: Results, cases: Sequence[str], runs: int, long_runs: int, minutes: float = 0) -> None:
    """Run what is missing of the wanted cases.

    :param runs: of both nodes booting together.
    :param minutes: of chaos, those that this commit has had already included. Pairs with and without an arbiter share
        them.
    """
    wanted = [arbiter for arbiter in PREFIXES if set(cases) & set(_units(arbiter))]
    for arbiter in wanted:
        _run_chaos(results, minutes / len(wanted), arbiter)
        print(beside_bounds(results, arbiter))
    if set(cases) & set(booting.UNITS):
        booting.measure(results, runs)


def _run_chaos(results: Results, minutes: float, arbiter: ArbiterUse) -> None:
    def add(figures: dict[str, float]) -> None:
        results.add({PREFIXES[arbiter] + name: value for name, value in figures.items()})

    def record_episode(verdict: Verdict, record: Record, took_s: float) -> None:
        print(format_episode(verdict, record), file=sys.stderr, flush=True)
        for violation in verdict.violations:
            results.add_failure(PREFIXES[arbiter] + verdict.case, f"{violation.invariant}: {violation.text}")
        if not record.of(FAULT):
            add({"lost_acknowledged": verdict.lost})
            return
        cost = {f"{time}_{verdict.case}": float(getattr(verdict, measure_time)) for time, measure_time in TIMES.items()}
        add(
            {
                "faults": verdict.faults,
                "lost_acknowledged": verdict.lost,
                "episode_s": took_s,
                "unconverged": float(verdict.converged_s is None),
                "converged_s": verdict.converged_s or 0.0,
                **(cost if verdict.faults else {}),  # what was refused has cost nothing, and shows nothing
            }
        )

    run = Run(SEED + arbiter, results.path.with_suffix(""), on_episode=record_episode, arbiter=arbiter)
    left_s = minutes * 60 - sum(results.values.get(f"{PREFIXES[arbiter]}episode_s", ()))
    try:
        run.go_on(results.count(f"{PREFIXES[arbiter]}faults"), left_s)
    except LabError as error:
        results.add_failure(f"{PREFIXES[arbiter]}faults", str(error))
        print(f"FAILED: {error}", file=sys.stderr)


def beside_bounds(results: Results, arbiter: ArbiterUse = ArbiterUse.NONE) -> str:
    """Return the longest times of each kind of fault beside their bounds, for people."""
    heads = (f"{time.replace('_', ' ') + ', ms':>16}{'bound':>8}" for time in TIMES)
    lines = [f"{'fault':<34}{'episodes':>9}{''.join(heads)}"]
    of_stalls = {name: kind for kind, name in AFTER_STALL.items()}
    for case in _cases(arbiter):
        figures = [results.values.get(f"{PREFIXES[arbiter]}{time}_{case}", ()) for time in TIMES]
        if any(figures):
            kinds = SEVERAL.get(case, [of_stalls.get(case, case)])
            allowed = bound(kinds, stalled=case in of_stalls, arbiter=arbiter)
            lines.append(
                f"{PREFIXES[arbiter] + case:<34}{len(figures[0]):>9}"
                + "".join(
                    f"{max(values, default=0):>16.0f}{getattr(allowed, name):>8.0f}"
                    for values, name in zip(figures, TIMES.values(), strict=True)
                )
            )
    return "\n".join(lines)
