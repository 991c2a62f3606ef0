"""Crosses sites with faults of the guests' network, on the simulated clock. The exit status is 1 if a cell fails."""

import argparse
import json
import os
import sys
from collections.abc import Sequence
from fnmatch import fnmatch
from pathlib import Path

from tests.bench.results import REPOSITORY, describe_commit

from ..former import run_in_former_tree
from .cells import list_cells
from .report import fails, format_report
from .run import play_cells

#: The model of the guests' network, which an earlier commit gets from this one.
_NETWORK_FILES = ("tests/simulation/lan.py", "tests/simulation/wiring.py")
FILE_NAME = "sites.json"


def main(arguments: Sequence[str]) -> int:
    options = _parse(arguments)
    name = f"judge-sites-{options.former or describe_commit()}-{options.seed}"
    out = (options.out or REPOSITORY / ".work" / "bench" / name).resolve()
    if options.beside and not (options.beside / FILE_NAME).exists():
        sys.exit(f"{options.beside} has no table of sites. Name the directory of an earlier run.")
    if options.former:
        beside = [f"--beside={options.beside.resolve()}"] if options.beside else []
        arguments = [*arguments, "--former=", f"--out={out}", *beside]
        return run_in_former_tree(options.former, __package__, arguments, _NETWORK_FILES)
    earlier = json.loads((options.beside / FILE_NAME).read_text()) if options.beside else {}
    known = list(list_cells())
    for pattern in options.table:
        if not any(fnmatch(cell.name, pattern) for cell in known):
            sys.exit(f"No cell matches {pattern}. Cells have names such as {known[0].name}.")
    cells = [cell for cell in known if any(fnmatch(cell.name, pattern) for pattern in options.table)]
    table = play_cells(cells, options.seed, options.jobs)
    out.mkdir(parents=True, exist_ok=True)
    (out / FILE_NAME).write_text(json.dumps(table, indent=1))
    print(f"{format_report(table, earlier)}\nEach cell's events are in {out / FILE_NAME}.")
    return int(any(map(fails, table.values())))


def _parse(arguments: Sequence[str]) -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="tests/bench/run judge sites", description=__doc__)
    parser.add_argument(
        "--table",
        nargs="+",
        default=["*"],
        metavar="WIRING/VLANS/IDLE/GUESTS/FAULT/COURSE",
        help="play only these cells; '*' is a wildcard",
    )
    parser.add_argument("--beside", type=Path, metavar="DIR", help="compare the table with that of an earlier run")
    parser.add_argument("--former", default="", metavar="COMMIT", help="judge this commit instead, from 0.8.0 on")
    parser.add_argument("--seed", type=int, default=1, help="what the sites' histories are drawn from (default: 1)")
    parser.add_argument("--jobs", type=int, default=os.cpu_count(), help="sites side by side (default: the cores)")
    parser.add_argument("--out", type=Path, metavar="DIR", help="for the table (default: below .work/bench)")
    return parser.parse_args(arguments)


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
