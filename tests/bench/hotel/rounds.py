"""Measures hotels in rounds. They recover side by side, but each failover has the machine to itself."""

import contextlib
import sys
import time
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from functools import partial

from flask_hsmx_cluster.errors import ClusterError, RequestRefused
from sample_app.lab import LabError

from .cases import SILENT_CASES
from .contenders import open_hotel
from .report import Row, format_run, format_steps
from .run import RUNS_PER_HOTEL, Run, measure, prepare, undo, wait_for_calm

#: A contender is given up after this many failed runs with one number of guests.
_MAX_FAILURES = 3


class Series:
    """The runs of one contender, whose cases take turns. A broken hotel is rebuilt in the next round."""

    def __init__(self, rows: Sequence[Row], runs: int, prints_steps: bool) -> None:
        self._rows = rows
        self._runs = runs
        self._prints_steps = prints_steps
        self._stack = contextlib.ExitStack()
        self._runs_left_in_hotel = 0

    def is_complete(self) -> bool:
        given_up = sum(len(row.failures) for row in self._rows) >= _MAX_FAILURES
        return given_up or all(row.count_attempts() >= self._runs for row in self._rows)

    def close(self) -> None:
        self._stack.close()

    def close_if_broken(self) -> None:
        """A broken hotel may be busy, which would disturb the others. Only the main thread can close a lab."""
        if not self._runs_left_in_hotel:
            self.close()

    def attempt(self, step: Callable[[Series], None]) -> bool:
        """Take a step of this round's run, and return whether the run goes on."""
        try:
            step(self)
        except (LabError, ClusterError, OSError) as error:
            if step is Series.fail_over and isinstance(error, RequestRefused):  # the pair is as it was
                self._row.refusals.append(str(error))
                self._tell(f"REFUSED: {error}")
            else:
                self._row.failures.append(str(error))
                self._tell(f"FAILED: {error}")
                self._runs_left_in_hotel = 0
            return False
        return True

    def build(self) -> None:
        self._row = min(self._rows, key=Row.count_attempts)
        self._run = Run()
        if self._runs_left_in_hotel <= 1:
            self.close()
            self._hotel = self._stack.enter_context(open_hotel(self._row.contender, self._row.guests, self._row.case))
            self._runs_left_in_hotel = RUNS_PER_HOTEL
        self._runs_left_in_hotel -= 1

    def fill(self) -> None:
        self._active = prepare(self._hotel, self._run)

    def fail_over(self) -> None:
        measure(self._hotel, self._active, self._row.case, self._runs_left_in_hotel, self._row.rate, self._run)
        self._row.runs.append(self._run)
        self._tell(format_run(self._run))
        if self._prints_steps:
            print(format_steps(self._run), file=sys.stderr)
        if self._row.case in SILENT_CASES:  # gateways limit their trial failovers, so the next run would wait for that
            self._runs_left_in_hotel = 0
            self.close()
        else:
            wait_for_calm(self._hotel.lab)

    def repair(self) -> None:
        undo(self._hotel, self._row.case, self._active, self._run)

    def _tell(self, text: str) -> None:
        print(self._row.format_attempt(text), file=sys.stderr, flush=True)


def run_rounds(all_series: Sequence[Series]) -> None:
    with contextlib.ExitStack() as stack:
        for series in all_series:
            stack.callback(series.close)
        pool = stack.enter_context(ThreadPoolExecutor())
        while running := [series for series in all_series if not series.is_complete()]:
            durations = []
            for step in (Series.build, Series.fill, Series.fail_over, Series.repair):
                began = time.monotonic()
                results = (pool.map if step is Series.fill else map)(partial(Series.attempt, step=step), tuple(running))
                for series, goes_on in zip(tuple(running), results, strict=True):
                    if not goes_on:
                        series.close_if_broken()
                        running.remove(series)
                durations.append(f"{step.__name__} {time.monotonic() - began:.0f} s")
            print(f"  This round: {', '.join(durations)}", file=sys.stderr, flush=True)
