"""Measures what a guest of a full hotel sees of a failover.

The exit status is 1 if a run of this tree failed, or lost a login, a limit or a connection.
"""

from __future__ import annotations

import argparse
import dataclasses
import json
import re
import sys
import time
from collections.abc import Iterator
from itertools import chain, zip_longest
from pathlib import Path

from flask_hsmx_cluster.errors import ClusterError, RequestRefused
from sample_app.lab import LabError

from .busy import count_false_failovers
from .contenders import KEEPALIVED, THIS_TREE, Hotel, open_hotel, split_contender
from .crowd import MAX_GUESTS
from .report import BUSY, HEADING, Row, format_run, format_shares, format_steps
from .run import CASES, RUNS_PER_HOTEL, measure, wait_for_calm

#: A contender is given up after this many failed runs with one number of guests.
_MAX_FAILURES = 3
_ALL_CASES = (*CASES, BUSY)


def parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="tests/bench/run hotel", description=__doc__)
    parser.add_argument("--guests", default="1,2000,20000", help="default: %(default)s")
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
    if options.runs < 1:
        parser.error("--runs must be at least 1")
    options.guests = [int(each) for each in options.guests.split(",")]
    return options


def fill(rows: list[Row], options: argparse.Namespace) -> Iterator[None]:
    """Measure the cases of one hotel in turn, and print each row when it is complete. A broken hotel is rebuilt.

    With ``--in-turn``, yield between two runs, while the hotel is calm.
    """
    runs = options.runs

    def find_next() -> Row | None:
        row = min(rows, key=Row.count_attempts)
        given_up = sum(len(each.failures) for each in rows) >= _MAX_FAILURES
        return None if given_up or row.count_attempts() >= runs else row

    while row := find_next():
        try:
            with open_hotel(row.contender, row.guests) as hotel:
                for number in range(RUNS_PER_HOTEL):
                    _add_run(row, hotel, number, options.steps)
                    if row.count_attempts() == runs:
                        print(row.format(), flush=True)
                    if not (following := find_next()):
                        break
                    row = following
                    if options.in_turn:
                        hotel.wait_until_ready()
                        wait_for_calm(hotel.lab)
                        yield
        except (LabError, ClusterError, OSError) as error:
            _add_failure(row, error)


def _add_run(row: Row, hotel: Hotel, number: int, steps: bool) -> None:
    began = time.monotonic()
    try:
        run = measure(hotel, row.case, number)
    except RequestRefused as error:  # the pair is as it was
        _add_failure(row, error)
        return
    row.runs.append(run)
    _tell(row, f"{format_run(run)} [{time.monotonic() - began:.0f} s]")
    if steps:
        print(format_steps(run), file=sys.stderr)


def _add_failure(row: Row, error: Exception) -> None:
    row.failures.append(str(error))
    _tell(row, f"FAILED: {error}")


def _tell(row: Row, text: str) -> None:
    print(f"  {row.guests} {row.contender} {row.case} {row.count_attempts()}: {text}", file=sys.stderr, flush=True)


def main() -> int:
    options = parse_options()
    table: list[Row] = []
    print(HEADING, flush=True)
    try:
        for guests in options.guests:
            hotels = []
            for contender in options.contenders:
                if rows := [Row(guests, contender, case) for case in options.cases if case != BUSY]:
                    table += rows
                    hotels.append(fill(rows, options))
            for _turn in zip_longest(*hotels) if options.in_turn else chain(*hotels):
                pass
        if BUSY in options.cases:
            rows = [Row(min(options.guests), contender, BUSY) for contender in options.contenders]
            table += rows
            count_false_failovers(rows, options.minutes)
            for row in rows:
                for failure in row.failures:
                    _tell(row, f"FAILED: {failure}")
    except KeyboardInterrupt:
        print("\ninterrupted", file=sys.stderr)
    if options.json:
        options.json.write_text(json.dumps([dataclasses.asdict(row) for row in table], indent=1) + "\n")
    print("\nSteps: ms since the fault, and since the step before.")
    print(*(row.format_profile() for row in table if row.runs and row.case != BUSY), sep="\n\n")
    print(f"\n{HEADING}", *(row.format() for row in table), sep="\n")
    if shares := list(format_shares(table)):
        print("\nThe median gap in the ping, as a share of keepalived's.", *shares, sep="\n")
    return int(not all(row.is_sound() for row in table if split_contender(row.contender)[0] == THIS_TREE))


if __name__ == "__main__":
    sys.exit(main())
