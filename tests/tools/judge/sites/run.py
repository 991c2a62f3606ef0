"""Plays cells of the table of sites. Those with the same history run it once, and go on in copies of the process."""

import gc
import multiprocessing
from collections import defaultdict
from collections.abc import Hashable, Iterable
from concurrent.futures import ProcessPoolExecutor
from functools import partial

from tests.simulation.run import suppress_logging

from .cells import Cell, Course, History
from .site import Outcome, Site

#: Each cell's outcome, by its name.
Table = dict[str, Outcome]
_FORK = multiprocessing.get_context("fork")


def play_cells(cells: Iterable[Cell], seed: int, jobs: int) -> Table:
    by_history: dict[History, list[Cell]] = defaultdict(list)
    for cell in cells:
        by_history[cell.history].append(cell)
    with suppress_logging(), ProcessPoolExecutor(jobs, _FORK) as pool:
        parts = pool.map(partial(_play_history, seed), by_history.values())
        return dict(sorted(item for part in parts for item in part.items()))


def _play_history(seed: int, cells: list[Cell]) -> Table:
    site = Site(cells[0].history, seed)
    gc.freeze()  # otherwise each copy's first collection copies all memory
    known: dict[Hashable, dict[Course, Outcome]] = {}
    table = {}
    for cell in cells:
        if (key := site.strike(cell)) not in known:
            known[key] = _play_in_copy(site, cell.course)
        table[cell.name] = known[key][cell.course]
    return table


def _play_in_copy(site: Site, course: Course) -> dict[Course, Outcome]:
    reader, writer = _FORK.Pipe(duplex=False)
    copy = _FORK.Process(target=lambda: writer.send(site.play(course)))
    with writer:
        copy.start()
    with reader:
        outcomes = reader.recv()
    copy.join()
    return outcomes
