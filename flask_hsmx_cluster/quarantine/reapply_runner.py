"""The replicator's handlers that apply quarantined transactions, on the active gateway.

A large transaction takes longer than the replicator may keep other requests waiting. So the work runs on a thread with
its own connections, and the agent repeats its request until it gets the result.
"""

import threading
from collections.abc import Callable, Iterator
from concurrent.futures import Future, wait
from contextlib import contextmanager
from typing import NamedTuple

from ..core.rpc.dispatch import handles
from ..errors import DataConflict
from ..replication.config import ReplicatorConfig
from ..replication.postgres.connections import Connection
from . import worker_api
from .reapply import Outcomes, Reapplier
from .receipts import AppliedChangeReceipts
from .source import CHUNK_ROWS, IndexCache, QuarantineReader


class _Job(NamedTuple):
    ids: tuple[int, ...]
    on_peer: bool
    overwrite: bool = False
    seen: str = ""


class ReapplyRunner:
    """Applies quarantined changes, one request at a time.

    In its methods, ``on_peer`` means that the changes are in the peer's quarantine.

    :param open_own: opens a connection to this gateway's database.
    :param open_peer: opens a connection to the peer's database.
    """

    def __init__(
        self,
        open_own: Callable[[], Connection],
        setup: Callable[[], ReplicatorConfig],
        open_peer: Callable[[], Connection],
    ) -> None:
        self._open_own = open_own
        self._setup = setup
        self._open_peer = open_peer
        self._running: tuple[_Job, Future[Outcomes]] | None = None
        self._indexes = IndexCache()

    @handles(worker_api.WorkerReapplyChange)
    def reapply_change(self, request: worker_api.WorkerReapplyChange) -> worker_api.ReapplyProgress:
        job = _Job((request.row_id,), request.there, request.overwrite, request.seen)
        outcomes = self._await_outcomes(job, request.wait_s)
        if outcomes is None:
            return {"made": False}
        if error := outcomes[request.row_id]:
            raise error
        return {"made": True}

    @handles(worker_api.WorkerReapplyChanges)
    def reapply_changes(self, request: worker_api.WorkerReapplyChanges) -> worker_api.ReapplyResults:
        outcomes = self._await_outcomes(_Job(tuple(request.ids), request.there), request.wait_s)
        if outcomes is None:
            return {"made": [], "unfit": [], "running": True}
        unfit: list[worker_api.RejectedTransaction] = []
        kinds = set()
        for row_id, error in outcomes.items():
            if error:
                kind = error.kind if isinstance(error, DataConflict) else "refused"
                unfit.append({"id": row_id, "kind": kind, "text": "" if kind in kinds else error.message})
                kinds.add(kind)
        return {"made": [row_id for row_id, error in outcomes.items() if error is None], "unfit": unfit}

    @handles(worker_api.WorkerListUnrecordedAppliedChanges)
    def list_unmarked(self, request: worker_api.WorkerListUnrecordedAppliedChanges) -> worker_api.IdList:
        with self._open_own() as active:
            return {"ids": sorted(self._reconcile_receipts_with_quarantine(active, request.there))[:CHUNK_ROWS]}

    @handles(worker_api.WorkerEndReapply)
    def end_reapply(self) -> None:
        if self._running is None or self._running[1].done():
            self._running = None
            self._indexes = IndexCache()
            with self._open_own() as active:
                for on_peer in (False, True):
                    self._reconcile_receipts_with_quarantine(active, on_peer)

    def _reconcile_receipts_with_quarantine(self, active: Connection, on_peer: bool) -> set[int]:
        receipts = AppliedChangeReceipts(active, self._setup().peer_id if on_peer else self._setup().node_id)
        if not receipts.exist():
            return set()
        with self._open_quarantine_reader(on_peer) as source:
            return receipts.reconcile(source.connection)

    def _await_outcomes(self, job: _Job, wait_s: float | None) -> Outcomes | None:
        """Return the result of a job, or None if it is still running. The job starts once no other job is running."""
        if self._running and self._running[0] != job:
            if not wait([self._running[1]], wait_s).done:
                return None
            self._running = None
        if self._running is None:
            self._running = (job, Future())
            threading.Thread(target=self._run_job, args=self._running, name="reapply", daemon=True).start()
        result = self._running[1]
        if not wait([result], wait_s).done:
            return None
        self._running = None
        return result.result()

    def _run_job(self, job: _Job, result: Future[Outcomes]) -> None:
        try:
            setup = self._setup()
            with self._open_own() as active, self._open_quarantine_reader(job.on_peer) as source:
                receipts = AppliedChangeReceipts(active, setup.peer_id if job.on_peer else setup.node_id)
                reapplier = Reapplier(source, receipts, setup.scope, setup.node_id)
                outcomes = reapplier.apply(job.ids, overwrite=job.overwrite, seen=job.seen)
            result.set_result(outcomes)
        except Exception as error:
            result.set_exception(error)

    @contextmanager
    def _open_quarantine_reader(self, on_peer: bool) -> Iterator[QuarantineReader]:
        """Open a quarantine on its own connection, because the connection that writes runs the host app's code."""
        with self._open_peer() if on_peer else self._open_own() as connection:
            yield QuarantineReader(connection, self._indexes)
