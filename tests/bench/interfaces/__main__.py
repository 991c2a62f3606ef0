"""Times each feature through the command, the page and REST, on a usual site and at ten times its size.

Each case gets a new pair at each size. The exit status is 1 if a step of this tree failed.
"""

import argparse
import dataclasses
import json
import sys
from itertools import product
from pathlib import Path

from .cases import CASES, SCALES, Case
from .meter import Meter
from .report import HEADING
from .site import build_site
from .sizes import Size
from .steps import pair

THIS_TREE = "this"


def parse_options() -> argparse.Namespace:
    cases = "\n".join(f"  {name:<12}{case.large.describe()}" for name, case in CASES.items())
    parser = argparse.ArgumentParser(
        prog="tests/bench/run interfaces",
        description=__doc__,
        epilog=f"The cases at their large size:\n{cases}",
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument("--cases", default=",".join(CASES), help="separated by commas (default: all)")
    parser.add_argument("--sizes", default="usual,large", help=f"of {', '.join(SCALES)} (default: %(default)s)")
    parser.add_argument("--steps", default="", help="only these of each case, such as migrate (default: all)")
    parser.add_argument("--runs", type=int, default=1, help="of each case and size (default: %(default)s)")
    parser.add_argument("--former", metavar="COMMIT", help="this commit, too, in turn")
    parser.add_argument("--only-former", action="store_true", help="leave this tree out")
    parser.add_argument("--timeout", type=float, default=300, help="for each step, s (default: %(default)s)")
    parser.add_argument("--json", type=Path, metavar="FILE", help="write all lines here, too")
    options = parser.parse_args()
    options.cases = options.cases.split(",")
    options.sizes = options.sizes.split(",")
    if set(options.cases) - set(CASES):
        parser.error(f"the cases are {', '.join(CASES)}")
    if set(options.sizes) - set(SCALES):
        parser.error(f"the sizes are {', '.join(SCALES)}")
    steps = dict.fromkeys(step.__name__ for name in options.cases for step in CASES[name].steps)
    options.steps = options.steps.split(",") if options.steps else list(steps)
    if set(options.steps) - set(steps):
        parser.error(f"the steps of these cases are {', '.join(steps)}")
    if options.runs < 1:
        parser.error("--runs must be at least 1")
    if options.only_former and not options.former:
        parser.error("--only-former needs --former")
    if not options.timeout > 0:
        parser.error("--timeout must be more than 0")
    return options


def run_case(case: Case, size: Size, commit: str, timeout_s: float, meter: Meter) -> None:
    """Run a case's steps on a new pair. A step that fails ends the case only if the pair does not recover."""
    with build_site(size, commit, timeout_s) as site:
        pair.form(site, meter)
        with site.selling() as meter.seller:
            pair.idle(site, meter)
            for step in case.steps:
                site.wait_until_protected()
                with meter.attempt(step.__name__):
                    step(site, meter)


def main() -> int:
    options = parse_options()
    runs = []
    commits = [options.former] if options.only_former else filter(None, (THIS_TREE, options.former))
    for name, scale, _run, commit in product(options.cases, options.sizes, range(options.runs), commits):
        case = Case(CASES[name].large, tuple(step for step in CASES[name].steps if step.__name__ in options.steps))
        size = case.large.divide(SCALES[scale])
        print(f"\n{name}, {scale}, {commit}: {size.describe()}\n{HEADING}", flush=True)
        meter = Meter(options.timeout)
        with meter.attempt("the rest of the case"):
            run_case(case, size, "" if commit == THIS_TREE else commit, options.timeout, meter)
        lines = [dataclasses.asdict(line) for line in meter.lines]
        runs.append({"case": name, "size": scale, "commit": commit, **dataclasses.asdict(size), "lines": lines})
        if options.json:
            options.json.write_text(json.dumps(runs, indent=1) + "\n")
    return int(any(line["failure"] for run in runs if run["commit"] == THIS_TREE for line in run["lines"]))


if __name__ == "__main__":
    sys.exit(main())
