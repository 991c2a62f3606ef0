"""The one place where figures come from: ``./tests/bench/run NAME``."""

import argparse
import json
import sys
from pathlib import Path

from tests.simulation.source import digest

from . import (
    booting,
    cuts,
    data,
    dhcp,
    failover,
    files,
    former,
    fuzz,
    guests,
    history,
    machines,
    network,
    pages,
    patroni,
    simulation,
    upkeep,
    wear,
    writes,
)
from .results import Results

BENCHES = {
    "failover": failover,
    "data": data,
    "network": network,
    "dhcp": dhcp,
    "files": files,
    "simulation": simulation,
    "booting": booting,
    "cuts": cuts,
    "fuzz": fuzz,
    "guests": guests,
    "history": history,
    "machines": machines,
    "pages": pages,
    "patroni": patroni,
    "upkeep": upkeep,
    "wear": wear,
    "writes": writes,
}
_OTHERS = "hotel, interfaces and judge have their own options: ./tests/bench/run NAME --help"


def main() -> int:
    parser = argparse.ArgumentParser(prog="tests/bench/run", description=__doc__, epilog=_OTHERS)
    parser.add_argument("name", choices=BENCHES, help="what to measure")
    parser.add_argument("--runs", type=int, default=15, help="runs of each case (default: 15)")
    parser.add_argument("--long-runs", type=int, default=3, help="runs of cases of a minute each (default: 3)")
    parser.add_argument("--minutes", type=float, default=10, help="machines, upkeep, wear: each state (default: 10)")
    parser.add_argument("--cases", default="", help="only these, separated by commas (default: all)")
    parser.add_argument("--json", type=Path, metavar="FILE", help="write the summary here, too")
    parser.add_argument(
        "--again",
        action="store_true",
        help="measure anew; else the runs that this commit, or what is simulated, has had already count",
    )
    parser.add_argument("--seconds", type=float, default=fuzz.SECONDS, help="fuzz: time of each run (default: 300)")
    parser.add_argument("--former", default="", metavar="COMMIT", help="failover, data, patroni, writes: that, too")
    options = parser.parse_args()
    fuzz.SECONDS = options.seconds
    bench = BENCHES[options.name]
    cases = [case for case in options.cases.split(",") if case]
    if unknown := set(cases) - set(bench.UNITS):
        parser.error(f"no such case: {', '.join(sorted(unknown))}; there are {', '.join(bench.UNITS)}")
    cases = cases or [case for case in bench.UNITS if not case.startswith("former_")]
    if options.former:
        former.COMMIT = options.former
        cases += [former.case(case) for case in cases if former.case(case) in bench.UNITS]
    source = digest() if bench is simulation else ""
    results = Results.of_this_source(options.name, bench.UNITS, options.again, source)
    try:
        more = {"minutes": options.minutes} if bench in (machines, upkeep, wear) else {}
        bench.measure(results, cases, options.runs, options.long_runs, **more)
    except KeyboardInterrupt:
        print("\ninterrupted; call it again to go on from here", file=sys.stderr)
    print(results.table())
    if options.json:
        options.json.write_text(json.dumps(results.summary(), indent=2) + "\n")
    return 1 if results.failures else 0


if __name__ == "__main__":
    sys.exit(main())
