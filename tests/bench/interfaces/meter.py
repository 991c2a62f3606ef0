"""Measures what a block of code costs the pair, and prints a line for it."""

import contextlib
import os
import subprocess
import threading
import time
from collections import Counter
from collections.abc import Iterator
from http.client import HTTPException
from itertools import pairwise

import psycopg

from flask_hsmx_cluster.errors import ClusterError
from sample_app.lab import LabError

from ..seller import Seller
from . import processes
from .report import Line

#: What a step raises if the product fails, or takes too long.
_FAILURES = (LabError, ClusterError, psycopg.Error, subprocess.TimeoutExpired, HTTPException, OSError, AssertionError)


class _LineFailed(Exception):
    """Ends a step whose failure already has its line."""


class Meter:
    """The lines of one pair.

    :param timeout_s: what the site allows each command, request and wait.
    """

    def __init__(self, timeout_s: float) -> None:
        processes.adopt_orphans()
        self._timeout_s = timeout_s
        self.lines: list[Line] = []
        self.seller: Seller | None = None
        #: The processor time that the pair needs in each second anyway, by kind of process.
        self.idle_s: dict[str, float] = {}

    @contextlib.contextmanager
    def measure(self, title: str, times: float = 1) -> Iterator[None]:
        """Add a line for the block. A failure ends the enclosing :meth:`attempt`.

        :param times: how often the block does what the title says.
        """
        with _watching_memory() as peak_mb:
            before_s = processes.read_cpu_s()
            began = time.monotonic()
            try:
                yield
            except _FAILURES as error:
                self._add_failure(title, error, time.monotonic() - began)
                raise _LineFailed from error
            ended = time.monotonic()
            after_s = processes.read_cpu_s()
        cpu_s = {
            kind: max(0, after_s[kind] - before_s[kind] - self.idle_s.get(kind, 0) * (ended - began)) / times
            for kind in {*before_s, *after_s}
        }
        wait_s = self._find_longest_wait_s(began, ended)
        self._add(Line(title, (ended - began) / times, cpu_s, dict(peak_mb), wait_s, os.getloadavg()[0]))

    @contextlib.contextmanager
    def attempt(self, title: str) -> Iterator[None]:
        """Go on after a block that fails. The title is for a failure between its lines."""
        try:
            with contextlib.suppress(_LineFailed):
                yield
        except _FAILURES as error:
            self._add_failure(title, error)

    def _add_failure(self, title: str, error: BaseException, took_s: float = 0) -> None:
        verdict = f"over {self._timeout_s:g} s" if took_s >= self._timeout_s else "failed"
        cause = "" if isinstance(error, subprocess.TimeoutExpired) else " ".join(str(error).split())[:1000]
        self._add(Line(title, took_s, failure=f"{verdict}: {cause}" if cause else verdict))

    def _add(self, line: Line) -> None:
        self.lines.append(line)
        print(line.format(), flush=True)

    def _find_longest_wait_s(self, began: float, ended: float) -> float | None:
        """A sale that still waits at the end counts until it is done."""
        if self.seller is None:
            return None
        self.seller.wait_for_write()
        times = [began, *(at for at in self.seller.list_write_times() if at > began)]
        return max(later - at for at, later in pairwise(times) if at <= ended)


@contextlib.contextmanager
def _watching_memory() -> Iterator[Counter[str]]:
    """Sample often at first, because most commands end within a second."""
    peak_mb = Counter[str]()
    over = threading.Event()

    def watch() -> None:
        nonlocal peak_mb
        began = time.monotonic()
        while not over.wait(min(0.02 + (time.monotonic() - began) / 10, 0.5)):
            peak_mb |= processes.read_largest_mb()
        peak_mb |= processes.read_largest_mb()

    watcher = threading.Thread(target=watch)
    watcher.start()
    try:
        yield peak_mb
    finally:
        over.set()
        watcher.join()
