"""Breaks and repairs a pair, and judges what guests got. The exit status is 1 after a violation."""

import argparse
import importlib
import itertools
import os
import signal
import sys
from collections.abc import Sequence
from dataclasses import replace
from fnmatch import fnmatch
from functools import partial
from pathlib import Path

from tests.bench.results import REPOSITORY, describe_commit

from .former import run_in_former_tree
from .report import format_scenario, format_table
from .run import Result, list_violations, play_episode, play_episodes, read_results, summarise
from .schedule import SCENARIOS, Episode, draw_episode, try_kinds
from .table import list_cells

_STAGES = {"simulated": ".simulated.stage", "lab": ".lab.stage"}
#: The guests' traffic, which an earlier commit's simulator gets from this one.
_TRAFFIC_FILES = ("tests/simulation/traffic.py",)


def main(arguments: Sequence[str]) -> int:
    options = _parse(arguments)
    what = f"table-{options.seed}" if options.table else options.scenario or options.seed
    name = f"judge-{options.stage}-{options.former or describe_commit()}-{what}"
    name += "".join(f"-{key}{value}" for key, value in _read_pace(options).items())
    options.out = (
        options.out or REPOSITORY / ".work" / "bench" / "-".join([name, *options.sites, *options.kinds[:3]])
    ).resolve()
    if options.former and options.stage == "simulated":
        beside = [f"--beside={options.beside.resolve()}"] if options.beside else []
        arguments = [*arguments, "--former=", f"--out={options.out}", *beside]
        return run_in_former_tree(options.former, __package__, arguments, _TRAFFIC_FILES)
    earlier = read_results(options.beside / "results.jsonl") if options.beside else []
    if options.beside and not (earlier and all("cell" in result for result in earlier)):
        sys.exit(f"{options.beside} has no results of the table. Name the directory of a run with --table.")
    options.out.mkdir(parents=True, exist_ok=True)
    path = options.out / "results.jsonl"
    if options.again:
        path.unlink(missing_ok=True)
    numbers = options.only or (itertools.count(1) if options.hours else range(1, options.episodes + 1))
    if options.table:
        numbers = list(_choose_cells(options))
    results = []
    try:
        for result in play_episodes(partial(_play, options), numbers, options.hours or 1e9, options.jobs, path):
            results.append(result)
            for line in list_violations(result):
                print(line, flush=True)
    except KeyboardInterrupt:
        print("\ninterrupted; call it again to go on from here", file=sys.stderr)
    if options.table:
        print(f"\n{format_table(results, earlier)}\n")
    elif options.scenario:
        print(*(format_scenario(result) for result in results if "error" not in result), sep="\n")
    print(f"{summarise(results)}\nThe results are in {path}.")
    return int(any(map(list_violations, results)))


def _play(options: argparse.Namespace, number: int) -> Result:
    stage = importlib.import_module(_STAGES[options.stage], __package__)
    if options.former:
        importlib.import_module("tests.bench.former").COMMIT = options.former
    if options.table:
        return play_episode(stage.open_pair, _choose_cells(options)[number], options.out)
    known = [*stage.SITES, *stage.SPECIAL_SITES]
    sites = [site for site in known if site.name in options.sites]
    if len(sites) < len(options.sites):
        sys.exit(f"No such site. There are {', '.join(site.name for site in known)}.")
    episode = draw_episode(options.seed, number, sites or stage.SITES, replace(stage.PACE, **_read_pace(options)))
    if options.scenario:
        steps = SCENARIOS[options.scenario]
        kinds = {fault.kind for step in steps for fault in step.faults}
        fitting = [site for site in (episode.site, *(sites or known)) if kinds <= site.kinds.keys()]
        if not fitting:
            sys.exit(f"No such site has the scenario {options.scenario}. Play it in the lab, without --sites.")
        episode = Episode(options.seed, number, fitting[0], steps)
    if options.kinds:
        if unknown := set(options.kinds) - episode.site.kinds.keys():
            sys.exit(f"The site {episode.site.name} has no {', '.join(unknown)}, but {', '.join(episode.site.kinds)}.")
        episode = Episode(options.seed, number, episode.site, try_kinds(episode.site, options.kinds))
    return play_episode(stage.open_pair, episode, options.out)


def _read_pace(options: argparse.Namespace) -> dict[str, float]:
    return {key: value for key in ("steps", "waits") if (value := getattr(options, key)) is not None}


def _choose_cells(options: argparse.Namespace) -> dict[int, Episode]:
    stage = importlib.import_module(_STAGES[options.stage], __package__)
    cells = list_cells(options.seed, stage.TABLE_SITE, stage.PACE)
    chosen = {}
    for pattern in options.table:
        matches = {episode.number: episode for episode in cells if fnmatch(episode.cell, pattern)}
        if not matches:
            sys.exit(f"No cell of this stage matches {pattern}. Cells have names such as {cells[0].cell}.")
        chosen |= matches
    return chosen


def _parse(arguments: Sequence[str]) -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="tests/bench/run judge", description=__doc__)
    parser.add_argument("stage", choices=_STAGES)
    parser.add_argument("--seed", type=int, default=1, help="what the episodes are drawn from (default: 1)")
    length = parser.add_mutually_exclusive_group()
    length.add_argument("--episodes", type=int, default=1, help="play this many (default: 1)")
    length.add_argument("--hours", type=float, help="play until the episodes add up to this time")
    length.add_argument("--only", type=int, nargs="+", metavar="EPISODE", help="play these episodes")
    length.add_argument("--table", nargs="+", metavar="STATE/EVENT/ROLE", help="play these cells; '*' is a wildcard")
    parser.add_argument("--beside", type=Path, metavar="DIR", help="compare the table with that of an earlier run")
    parser.add_argument("--scenario", choices=SCENARIOS, help="play these faults instead of drawn ones")
    parser.add_argument("--kinds", nargs="+", default=[], metavar="KIND", help="or each of these faults once")
    parser.add_argument("--sites", nargs="+", default=[], metavar="SITE", help="only these kinds of site")
    parser.add_argument("--steps", type=int, help="the most steps of a drawn episode")
    parser.add_argument("--waits", type=float, metavar="SHARE", help="of the steps that make writes wait, from 0 to 1")
    parser.add_argument("--jobs", type=int, default=os.cpu_count(), help="pairs side by side (default: the cores)")
    parser.add_argument("--former", default="", metavar="COMMIT", help="judge this commit instead")
    parser.add_argument("--out", type=Path, metavar="DIR", help="for results and logs (default: below .work/bench)")
    parser.add_argument("--again", action="store_true", help="start anew; else the stored episodes count")
    return parser.parse_args(arguments)


if __name__ == "__main__":
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # else the pool's workers would outlive this process
    sys.exit(main(sys.argv[1:]))
