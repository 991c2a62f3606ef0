"""Runs a comparison of both databases' rows on a thread of the passive gateway's replicator, and reports on it.

:mod:`.comparison` compares. A repair compares, replaces the differing rows (:mod:`.repair`), and compares again.
"""

import json
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Final, get_args

from ...core.i18n.sentence import Sentence, join_sentences
from ...core.linux.clock import boot_time_s
from ..api import Comparison, ComparisonMode, ComparisonProgress, ComparisonResult, TableComparison
from ..postgres.connections import Connection
from ..postgres.failures import DatabaseFailure, translate_errors
from ..postgres.names import FOLLOWING
from ..resync.preservation import MAX_QUARANTINED_ROWS
from ..scope.scope import Scope
from ..storage import local_data
from ..task import BackgroundTask, Fields
from . import repair
from .comparison import ComparedDatabases, VerifyResult, verify
from .verdict import get_overall_verdict, get_table_verdict

#: The comparison modes, from lowest to highest priority.
MODES: Final = get_args(ComparisonMode)
#: A function that opens a database connection with the given application name.
Opener = Callable[[str], Connection]
SESSION_NAME: Final = "hsmx_cluster verify"

#: A scheduled comparison pauses for this multiple of its working time, to limit the load.
REST_FACTOR: Final = 3.0
#: Maximum number of keys shown for each differing table.
MAX_KEYS_SHOWN: Final = 20
#: Size limits of the differing keys in a status reply: characters per key part, and JSON bytes for all keys.
MAX_KEY_CHARACTERS: Final = 80
MAX_KEYS_BYTES: Final = 100_000
#: The subject and the remedy of the error that is shown when a comparison cannot connect to a database.
_ACTIVE: Final = (
    Sentence("Database of the active gateway"),
    Sentence("Check the sync and backup links, then PostgreSQL on the active gateway."),
)
_PASSIVE: Final = (Sentence("Database of the passive gateway"), Sentence("Check PostgreSQL on the passive gateway."))


class _ComparisonSuperseded(Exception):
    """Raised to abort a running data comparison when a newer request replaces it."""


class ComparisonTask(BackgroundTask[Comparison]):
    """Runs one data comparison at a time. A manual request replaces a scheduled run, whose results may be outdated."""

    def __init__(self) -> None:
        idle = Comparison(
            under_way=False,
            mode="requested",
            error="",
            remedy="",
            began_at="",
            ended_at="",
            ended_s=None,
            progress=None,
            result=None,
            repaired=None,
        )
        super().__init__("verify", idle)
        # The lock is reentrant, because a new request updates the state while holding it.
        self._lock = threading.RLock()
        self._superseded = threading.Event()
        self._working_since = 0.0

    def begin(
        self, active: Opener, passive: Opener, scope: Scope, passive_id: str, mode: ComparisonMode = "requested"
    ) -> Comparison:
        """Start a comparison.

        A running comparison restarts if the new mode has a higher priority, and otherwise continues.
        """

        def run_comparison() -> Fields:
            with self._lock:
                repairs = self._state["mode"] == "repair"
                self._superseded.clear()
            # A repair writes rows, so its session gets the name of the sessions that a promotion terminates.
            name = FOLLOWING if repairs else SESSION_NAME
            with (
                _open_session(active, SESSION_NAME, *_ACTIVE) as source,
                _open_session(passive, name, *_PASSIVE) as copy,
            ):
                replicas = ComparedDatabases(source, copy, scope, passive_id)
                return {
                    "result": serialize_result(self._repair(replicas) if repairs else self._compare_tables(replicas))
                }

        with self._lock:
            if not self._state["under_way"]:
                if self.under_way():  # the thread has reported its end, and is about to exit
                    self._thread.join()
                self._start(run_comparison, mode=mode)
            elif MODES.index(mode) > MODES.index(self._state["mode"]):
                self._update(mode=mode, progress=None)
                self._superseded.set()
            return self.state()

    def _run(self, work: Callable[[], Fields | None]) -> None:
        while True:
            try:
                outcome = work() or {}
            except _ComparisonSuperseded:
                outcome = {}
            except Exception as error:
                outcome = self._failed(error)
            with self._lock:
                if not self._superseded.is_set():
                    return self._finish(**outcome, ended_s=boot_time_s())

    def _update(self, **fields: object) -> None:
        with self._lock:
            super()._update(**fields)

    def _compare_tables(self, replicas: ComparedDatabases, all_keys: int = 0) -> VerifyResult:
        self._began = self._working_since = time.monotonic()
        if self._state["mode"] == "scheduled":
            for connection in (replicas.active, replicas.passive):
                connection.execute("SET max_parallel_workers_per_gather = 0")
        with translate_errors(Sentence("The data cannot be compared")):
            recorded = [(server, local_data.read_parts(server)) for server in (replicas.active, replicas.passive)]
            result = verify(
                replicas.active,
                replicas.passive,
                replicas.scope,
                replicas.passive_id,
                progress=self._report,
                all_keys=all_keys,
            )
            equal = {table.table for table in result.tables if table.equal}
            for server, parts in recorded:  # what was local is on both gateways now
                local_data.forget_shared_parts(server, (part for part in parts if part.table_name in equal))
        return result

    def _repair(self, replicas: ComparedDatabases) -> VerifyResult:
        result = self._compare_tables(replicas, all_keys=MAX_QUARANTINED_ROWS + 1)  # or they must be searched again
        if not any(table.differing for table in result.tables):
            return result
        # The comparison result counts even if the repair fails.
        self._update(progress=None, result=serialize_result(result))
        repaired = repair.quarantine_differences(replicas, result)
        repair.wait_for_resync(replicas.passive)
        self._update(repaired=repaired, result=None)
        return self._compare_tables(replicas)

    def _report(self, progress: ComparisonProgress) -> None:
        now = time.monotonic()
        left_s = self._estimate_remaining_seconds(progress["all_rows"], progress["all_expected"])
        self._update(progress={**progress, "took_s": round(now - self._began, 1), "left_s": left_s})
        rest_s = REST_FACTOR * (now - self._working_since) if self._state["mode"] == "scheduled" else 0
        if self._superseded.wait(rest_s):
            raise _ComparisonSuperseded
        self._working_since = time.monotonic()


@contextmanager
def _open_session(open_database: Opener, name: str, subject: str, remedy: str) -> Iterator[Connection]:
    """Connect to one gateway's database. A connection error names that gateway."""
    connection = None
    try:
        with open_database(name) as connection:
            yield connection
    except DatabaseFailure as error:
        if connection is not None and not connection.broken:
            raise
        raise DatabaseFailure(join_sentences([subject, error.message], ": "), remedy) from None


def serialize_result(result: VerifyResult) -> ComparisonResult:
    """Return a comparison result in a form that fits into a message between the gateways."""
    tables: list[TableComparison] = []
    bytes_left = MAX_KEYS_BYTES
    for table in result.tables:
        keys = [[str(part)[:MAX_KEY_CHARACTERS] for part in key] for key in table.differing[:MAX_KEYS_SHOWN]]
        while keys and len(json.dumps(keys)) > bytes_left:
            keys.pop()
        bytes_left -= len(json.dumps(keys)) if keys else 0
        entry: TableComparison = {
            "table": table.table,
            "rows": table.rows,
            "equal": table.equal,
            "key_columns": list(table.key_columns),
            "differing": keys,
            "differing_rows": len(table.differing),
            "unsettled": table.unsettled,
            "incomplete": table.incomplete,
            "problem": table.problem,
        }
        tables.append({**entry, "verdict": get_table_verdict(entry)})
    summary: ComparisonResult = {"equal": result.equal, "seconds": round(result.seconds, 3), "tables": tables}
    return {**summary, "verdict": get_overall_verdict(summary)}
