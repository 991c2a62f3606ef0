"""What two gateways' data cost and keep: how long a take-over of the database takes, and what writers notice.

*Promotion*: from the call until shared data may be written; everything else of a take-over is not in it.
"""

import contextlib
import random
import sys
import time
from collections.abc import Callable, Iterator, Sequence

from flask_hsmx_cluster.replication.failover import promotion
from sample_app.lab import LabError
from tests.replication.gateway_database import GatewayDatabase

from . import backup, data_lab, data_large, former, quarantine
from .results import Results
from .servers import numbered_tables, two_servers, two_sides
from .stages import Figures, Run, Stage
from .writers import Writers

BULK_ROWS = 500_000


# Promotion


class _AlternatingPair:
    """Two gateways that take turns at being active."""

    def __init__(self, a: GatewayDatabase, b: GatewayDatabase, tables: Sequence[str]) -> None:
        self.active = a
        self.passive = b
        self._tables = tables
        self._term = 1

    def prepare(self) -> None:
        """Let every sequence be used, and the passive gateway be tended as its agent does, until some moment."""
        with self.active.server.connect() as connection:
            for name in self._tables:
                connection.execute(f"INSERT INTO {name} (v) VALUES ('x')".encode())
        self.active.maintain_active()
        self.passive.wait_for(self.active)
        for _ in range(3):
            self.passive.maintain_passive()
            time.sleep(random.uniform(0.5, 1))

    def promote(self) -> float:
        """Promote the passive gateway and return how long it took, ms."""
        self._term += 1
        began = time.perf_counter()
        self.passive.promote(self._term)
        took_ms = (time.perf_counter() - began) * 1000
        with self.passive.server.connect() as connection:
            connection.execute(f"INSERT INTO {self._tables[-1]} (v) VALUES ('first')".encode())
        return took_ms

    def turn(self) -> None:
        """Let the former active gateway follow the present one."""
        former = self.active
        self.active = self.passive
        self.passive = former
        promotion.demote(former.connection, 0)
        self.active.maintain_active()
        former.follow(self.active)
        self.active.enable_synchronous_commits()


def _promotion(
    sequences: int, fault: Callable[[_AlternatingPair], contextlib.AbstractContextManager[object]], case: str
) -> Stage:
    @contextlib.contextmanager
    def ready() -> Iterator[Run]:
        tables = [f"t{number}" for number in range(sequences)]
        with two_servers() as servers, two_sides(servers, *numbered_tables(tables, bulk=["bulk"])) as sides:
            turns = _AlternatingPair(*sides, tables)

            def run() -> Figures:
                turns.prepare()
                with fault(turns):
                    took_ms = turns.promote()
                turns.turn()
                return {case: took_ms}

            yield run

    return Stage({case: "ms"}, ready)


@contextlib.contextmanager
def _frozen_peer(turns: _AlternatingPair) -> Iterator[None]:
    turns.active.server.freeze()
    try:
        yield
    finally:
        turns.active.server.thaw()


@contextlib.contextmanager
def _open_transaction(turns: _AlternatingPair) -> Iterator[None]:
    with turns.passive.server.connect(autocommit=False) as connection:
        connection.execute("INSERT INTO own (v) VALUES ('open')")
        yield
        connection.commit()


# Stalls


@contextlib.contextmanager
def _bulk_update() -> Iterator[Run]:
    scope, tables = numbered_tables(["t"], bulk=["bulk"])
    tables += f"INSERT INTO bulk (v) SELECT 'x' || n FROM generate_series(1, {BULK_ROWS}) n"
    with two_servers() as servers, two_sides(servers, scope, tables) as (active, _):

        def run() -> Figures:
            with Writers(active.server.connect, "INSERT INTO t (v) VALUES (%s)") as writers:
                at = time.monotonic()
                with active.server.connect() as connection:
                    connection.execute("UPDATE bulk SET v = v || 'y'")
                time.sleep(2)  # What the walsender has still to leave out, it leaves out within this time.
                stall_ms = writers.longest_ms(at)
            active.connection.execute("VACUUM bulk")
            return {"stall_bulk_update": stall_ms}

        yield run


def _no_fault(_turns: _AlternatingPair) -> contextlib.AbstractContextManager[object]:
    return contextlib.nullcontext()


STAGES = (
    _promotion(1, _no_fault, "promotion_1seq"),
    _promotion(200, _no_fault, "promotion_200seq"),
    _promotion(1, _frozen_peer, "promotion_frozen_peer"),
    _promotion(1, _open_transaction, "promotion_open_transaction"),
    Stage({"stall_bulk_update": "ms"}, _bulk_update, takes_long=True),
    *data_lab.STAGES,
    *data_large.STAGES,
    *quarantine.STAGES,
    *backup.STAGES,
)

#: Every case with its unit.
UNITS = {case: unit for stage in STAGES for case, unit in stage.units.items()}
UNITS |= {former.case(case): unit for stage in STAGES if stage.former for case, unit in stage.units.items()}


def measure(results: Results, cases: Sequence[str], runs: int, long_runs: int) -> None:
    """Run what is missing of the wanted cases, this commit and a former one in turn."""
    for stage in STAGES:
        wanted = [case for case in stage.units if case in cases]
        missing = (min(runs, long_runs) if stage.takes_long else runs) - min(map(results.count, wanted), default=runs)
        if not wanted or missing <= 0:
            continue
        try:
            with contextlib.ExitStack() as stack:
                contenders = [stack.enter_context(stage.ready())]
                if stage.former and former.case(wanted[0]) in cases:
                    contenders.append(_with_former_case_names(stack.enter_context(stage.former())))
                for _ in range(missing):
                    for run in contenders:
                        figures = run()
                        results.add(figures)
                        summary = ", ".join(f"{case} {figure:.2f} {UNITS[case]}" for case, figure in figures.items())
                        print(summary, file=sys.stderr, flush=True)
                    contenders.reverse()
        except (LabError, TimeoutError) as error:
            results.add_failure(wanted[0], str(error))
            print(f"{wanted[0]}: FAILED: {error}", file=sys.stderr)


def _with_former_case_names(run: Run) -> Run:
    return lambda: {former.case(case): figure for case, figure in run().items()}
