"""Measures what a guest of a full hotel sees of a failover.

The exit status is 1 if a run of this tree failed, was refused, or lost a sale, a login, a limit or a connection,
or left the guests offline. On request and at the spare's port, a lost packet, a failed request or a sale on one
gateway alone counts too.
"""

import argparse
import dataclasses
import json
import re
import sys
from itertools import product
from pathlib import Path

from .busy import count_false_failovers
from .cases import CASES, GROUPS
from .contenders import KEEPALIVED, THIS_TREE, split_contender
from .crowd import MAX_GUESTS
from .desk import MAX_RATE
from .report import BUSY, HEADING, Row, format_shares
from .rounds import Series, run_rounds

_ALL_CASES = (*CASES, BUSY)


def parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="tests/bench/run hotel", description=__doc__)
    parser.add_argument("--guests", default="1,2000,20000", help="default: %(default)s")
    parser.add_argument("--rate", type=int, default=10, help="sales a second (default: %(default)s)")
    parser.add_argument("--cases", default=",".join(_ALL_CASES), help="default: %(default)s")
    parser.add_argument(
        "--contenders",
        default=f"{THIS_TREE},{KEEPALIVED},{THIS_TREE}@10,{KEEPALIVED}@10",
        help="default: %(default)s; also commits. The number after @ is the heartbeat interval, ms.",
    )
    parser.add_argument("--former", metavar="COMMIT", help="add this commit, with its own sample firmware")
    parser.add_argument("--runs", type=int, default=9, help="of each case (default: %(default)s)")
    parser.add_argument("--minutes", type=float, default=10, help="of the case busy (default: %(default)s)")
    parser.add_argument("--in-turn", action="store_true", help="build all hotels, and alternate between their runs")
    parser.add_argument("--steps", action="store_true", help="print the steps of every run, not only the median one's")
    parser.add_argument("--json", type=Path, metavar="FILE", help="write all runs here, too")
    options = parser.parse_args()
    options.cases = options.cases.split(",")
    options.contenders = [name for name in (*options.contenders.split(","), options.former) if name]
    if set(options.cases) - set(_ALL_CASES):
        parser.error(f"the cases are {', '.join(_ALL_CASES)}")
    if not all(re.fullmatch(r"[^@]+(@[1-9][0-9]*)?", name) for name in options.contenders):
        parser.error("a contender's heartbeat interval is a number of ms, as in keepalived@10")
    if not options.minutes > 0:
        parser.error("--minutes must be more than 0")
    if not all(each.isdecimal() and 1 <= int(each) <= MAX_GUESTS for each in options.guests.split(",")):
        parser.error(f"--guests takes numbers from 1 to {MAX_GUESTS}, separated by commas")
    if not 1 <= options.rate <= MAX_RATE:
        parser.error(f"--rate takes a number from 1 to {MAX_RATE}")
    if options.runs < 1:
        parser.error("--runs must be at least 1")
    options.guests = [int(each) for each in options.guests.split(",")]
    return options


def main() -> int:
    options = parse_options()
    table: list[Row] = []
    try:
        for guests, group in product(options.guests, GROUPS):
            all_series = []
            for contender in options.contenders:
                if rows := [Row(guests, contender, case, options.rate) for case in options.cases if case in group]:
                    table += rows
                    all_series.append(Series(rows, options.runs, options.steps))
            for together in [all_series] if options.in_turn else [[series] for series in all_series]:
                run_rounds(together)
        if BUSY in options.cases:
            rows = [Row(min(options.guests), contender, BUSY) for contender in options.contenders]
            table += rows
            count_false_failovers(rows, options.minutes)
            for row in rows:
                for failure in row.failures:
                    print(row.format_attempt(f"FAILED: {failure}"), file=sys.stderr)
    except KeyboardInterrupt:
        print("\ninterrupted", file=sys.stderr)
    if options.json:
        options.json.write_text(json.dumps([dataclasses.asdict(row) for row in table], indent=1) + "\n")
    print("\nSteps: ms since the fault, and since the step before.")
    print(*(row.format_profile() for row in table if row.runs and row.case != BUSY), sep="\n\n")
    print(f"\nSales a second: {options.rate}.\n{HEADING}", *(row.format() for row in table), sep="\n")
    if shares := list(format_shares(table)):
        print("\nThe median gap in the ping, as a share of keepalived's.", *shares, sep="\n")
    return int(not all(row.is_sound() for row in table if split_contender(row.contender)[0] == THIS_TREE))


if __name__ == "__main__":
    sys.exit(main())
