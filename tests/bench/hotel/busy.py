"""Counts failovers without a fault while all processors are busy."""

import contextlib
import os
import time
from collections.abc import Iterator, Sequence

from flask_hsmx_cluster.errors import ClusterError
from sample_app.lab import AddressWatch, Lab, LabError
from sample_app.lab.guest import until

from .contenders import Hotel, open_hotel
from .report import Row
from .run import Run, prepare

_LOOPS_PER_PROCESSOR = 2


def count_false_failovers(rows: Sequence[Row], minutes: float) -> None:
    """Let the hotels of all rows stand side by side through the same busy minutes, and give each row its run."""
    with contextlib.ExitStack() as stack:
        watched: list[tuple[Row, Run, Hotel, AddressWatch]] = []
        for row in rows:
            with _noting_failure(row), contextlib.ExitStack() as opened:
                hotel = opened.enter_context(open_hotel(row.contender, row.guests, row.case))
                run = Run()
                prepare(hotel, run)
                watched.append((row, run, hotel, _watch(hotel, opened)))
                stack.enter_context(opened.pop_all())
        if not watched:
            return
        _, _, any_hotel, _ = watched[0]
        with any_hotel.lab.faults.busy_for(_LOOPS_PER_PROCESSOR * len(os.sched_getaffinity(0))) as since:
            time.sleep(60 * minutes)
        for row, run, hotel, addresses in watched:
            with _noting_failure(row):
                hotel.wait_until_ready()  # a pair that cannot fail over has no false failovers either
                addresses.stop()
                moves = addresses.moves(Lab.virtual_ip, since, *(each.namespace for each in hotel.lab.gateways))
                run.figures = {"false_failovers": moves, "minutes": minutes}
                row.runs.append(run)


def _watch(hotel: Hotel, stack: contextlib.ExitStack) -> AddressWatch:
    addresses = stack.enter_context(AddressWatch(*(gateway.namespace for gateway in hotel.lab.gateways)))
    until(addresses.records, "the gateways' addresses are not listed")
    return addresses


@contextlib.contextmanager
def _noting_failure(row: Row) -> Iterator[None]:
    try:
        yield
    except (LabError, ClusterError, OSError) as error:
        row.failures.append(str(error))
