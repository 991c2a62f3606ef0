"""Reapplies, discards, restores or deletes many quarantined transactions, in batches in the background.

The job runs in the agent of the gateway that holds the rows. Finished batches stay applied if the job is stopped,
fails, or the agent exits. It can be restarted for the remaining rows.
"""

import threading
import time
from collections.abc import Callable, Iterable, Iterator
from dataclasses import replace
from functools import partial
from typing import Any, Final

from ..core.decision.events import Severity
from ..core.i18n.sentence import Sentence, join_sentences
from ..core.rpc.request import WorkerRequest
from ..errors import ClusterError, RequestRefused
from ..replication.in_agent.process import ReplicatorProcess
from ..replication.storage.quarantine_filter import Filter
from ..replication.task import BackgroundTask
from . import worker_api
from .api import TRANSITIONS, Action, BulkActionState, ConflictCount
from .reapply_requests import BATCH_DELAY_S, ReapplyClient, require_result
from .worker_api import ReapplyResults

#: Rows per batch when changing states and when reapplying. A batch is extended so that no transaction is split.
MARK_BATCH_ROWS: Final = 2000
REAPPLY_BATCH_ROWS: Final = 1000
#: Attempts per batch, and the delay between them, in seconds.
MAX_ATTEMPTS = 5
RETRY_INTERVAL_S = 1.0
#: The caller gets the final state if the job ends within this time, in seconds.
RESULT_TIMEOUT_S: Final = 1.5
#: The maximum number of passes over conflicting changes. A later pass helps if a change depends on a later one.
MAX_PASSES: Final = 3
#: Conflicts that reapplying other rows can resolve.
_RESOLVABLE_CONFLICTS: Final = frozenset({"reference", "unique", "gone"})


class BulkJob(BackgroundTask[BulkActionState]):
    """Runs one bulk action at a time.

    :param record: a callback that receives the job's final state. If the job takes longer than
        :data:`RESULT_TIMEOUT_S`, the callback first receives its running state.
    """

    def __init__(
        self, worker: ReplicatorProcess, active_gateway: ReapplyClient, record: Callable[[BulkActionState], None]
    ) -> None:
        idle = BulkActionState(
            action="",
            table="",
            batch="",
            chosen=0,
            under_way=False,
            began_at="",
            ended_at="",
            error="",
            remedy="",
            stopped=False,
            total=0,
            done=0,
            unfit=0,
            reasons=[],
            left_s=None,
        )
        super().__init__("sweep", idle)
        self._worker = worker
        self._active_gateway = active_gateway
        self._record = record
        self._lock = threading.Lock()
        self._stopping = threading.Event()

    def begin(self, action: Action, only: Filter) -> BulkActionState:
        """Start the job and return its state.

        :raises RequestRefused: another job is running, or no row matches.
        """
        only = replace(only, decided=True) if action == "delete" else replace(only, state=TRANSITIONS[action].before)
        with self._lock:
            if self.under_way():
                raise RequestRefused(
                    Sentence("Another bulk action is already running on this quarantine."),
                    Sentence("Wait for it to finish, or stop it."),
                )
            total = self._worker.send(worker_api.CountChanges(**_build_worker_selection(only)))["rows"]
            if not total:
                raise RequestRefused(Sentence("There is no such change in quarantine."), Sentence("Reload the list."))
            self._stopping.clear()
            self._start(
                lambda: self._run_action(action, only),
                action=action,
                table=only.table,
                batch=only.batch,
                chosen=len(only.ids),
                total=total,
            )
        self._thread.join(RESULT_TIMEOUT_S)
        with self._lock:  # The lock keeps the job's start from being recorded after its end.
            state = self.state()
            if state["under_way"]:
                self._record(state)
        return state

    def stop(self) -> BulkActionState:
        """Stop after the current batch."""
        self._stopping.set()
        if self.under_way():
            self._thread.join(RESULT_TIMEOUT_S)
        return self.state()

    def _run_action(self, action: str, only: Filter) -> dict[str, Any]:
        if action == "reapply":
            for _ in range(MAX_PASSES):
                if not self._run_reapply_pass(only):
                    break
            self._active_gateway.end_reapply()
        else:
            batches: Iterable[list[int]] = map(list, self._read_batches(only, MARK_BATCH_ROWS))
            # All batches are read first, because the row filter refers to a change that is about to be deleted.
            if action == "delete" and only.row:
                batches = list(batches)
            for ids in batches:
                if not self._stopping.is_set():
                    self._report_progress(self._change_state_or_delete_transactions(action, ids, only.state))
        return {"stopped": self._stopping.is_set()}

    def _finish(self, **outcome: Any) -> None:
        with self._lock:
            super()._finish(**outcome)
            self._record(self.state())

    def _change_state_or_delete_transactions(self, action: str, ids: list[int], state: str) -> int:
        """Change the state of quarantined transactions, or delete them. Return the number of affected changes."""
        if action == "delete":
            return self._send(worker_api.DeleteTransactions(ids=ids, state=state))["deleted"]
        before, after = TRANSITIONS[action]
        return self._send(worker_api.SetTransactionStates(ids=ids, before=before, after=after))["marked"]

    def _run_reapply_pass(self, only: Filter) -> bool:
        """Try to reapply every transaction once. Return whether another pass could reapply more."""
        done_before = self._state["done"]
        reasons: dict[str, ConflictCount] = {}
        for sizes in self._read_batches(only, REAPPLY_BATCH_ROWS):
            while sizes and not self._stopping.is_set():
                reply = self._wait_for_reapply_results(list(sizes))
                if reply["made"]:
                    self._change_state_or_delete_transactions("reapply", reply["made"], "kept")
                reapplied = sum(sizes.pop(row_id, 0) for row_id in reply["made"])
                for rejection in reply["unfit"]:
                    first = ConflictCount(kind=rejection["kind"], rows=0, example=rejection["text"], id=rejection["id"])
                    reasons.setdefault(rejection["kind"], first)["rows"] += sizes.pop(rejection["id"], 0)
                unfit = sum(reason["rows"] for reason in reasons.values())
                self._report_progress(reapplied, unfit=unfit, reasons=[reason.copy() for reason in reasons.values()])
        progressed = self._state["done"] > done_before
        return bool(progressed and _RESOLVABLE_CONFLICTS & set(reasons) and not self._stopping.is_set())

    def _wait_for_reapply_results(self, ids: list[int]) -> ReapplyResults:
        """Wait for the active gateway's result even if the job was stopped, so that applied changes are recorded."""
        while (reply := self._retry(partial(self._active_gateway.reapply_changes, ids))).get("running"):
            time.sleep(BATCH_DELAY_S)
        return require_result(reply)

    def _read_batches(self, only: Filter, limit: int) -> Iterator[dict[int, int]]:
        """Yield batches of transactions in commit order, until the job is stopped.

        Each batch maps the id of one change in each transaction to the number of changes in that transaction.
        """
        position = None
        while not self._stopping.wait(BATCH_DELAY_S):
            page = self._send(
                worker_api.ListTransactions(position=position, limit=limit, **_build_worker_selection(only))
            )
            if not page["transactions"]:
                return
            yield dict(page["transactions"])
            position = page["position"]

    def _send[Reply](self, request: WorkerRequest[Reply]) -> Reply:
        return self._retry(lambda: self._worker.send(request))

    def _retry[Reply](self, step: Callable[[], Reply]) -> Reply:
        """Retry a failed step: the peer may be briefly unreachable, or a failover may be in progress."""
        for tries_left in reversed(range(MAX_ATTEMPTS)):
            try:
                return step()
            except ClusterError:
                if not tries_left or self._stopping.wait(RETRY_INTERVAL_S):
                    raise
        raise AssertionError("unreachable")

    def _report_progress(self, newly_done: int, unfit: int = 0, **fields: Any) -> None:
        done = self._state["done"] + newly_done
        self._update(
            **fields,
            done=done,
            unfit=unfit,
            left_s=self._estimate_remaining_seconds(done + unfit, self._state["total"]),
        )


def _build_worker_selection(only: Filter) -> dict[str, Any]:
    return {**only.selection(), "state": only.state, "decided": only.decided}


def build_bulk_event(state: BulkActionState) -> tuple[str, Severity, str, tuple[str, ...]]:
    """Return the kind, severity, text and details of the event for a bulk job's start or end, without row values."""
    n = f"{state['total'] if state['under_way'] else state['done']:,}"
    kind, started, ended = {
        "reapply": (
            "reapplied",
            Sentence("Started to apply quarantined changes again: %(n)s", n=n),
            Sentence("Quarantined changes applied again: %(n)s", n=n),
        ),
        "discard": (
            "discarded",
            Sentence("Started to discard quarantined changes: %(n)s", n=n),
            Sentence("Quarantined changes discarded: %(n)s", n=n),
        ),
        "restore": (
            "restored",
            Sentence("Started to restore discarded changes: %(n)s", n=n),
            Sentence("Discarded changes restored to quarantine: %(n)s", n=n),
        ),
        "delete": (
            "quarantine_deleted",
            Sentence("Started to delete changes from quarantine: %(n)s", n=n),
            Sentence("Changes deleted from quarantine: %(n)s", n=n),
        ),
    }[state["action"]]
    selection = [
        Sentence("selected: %(n)s", n=f"{state['chosen']:,}") if state["chosen"] else "",
        Sentence("table %(table)s", table=state["table"]) if state["table"] else "",
        Sentence("resync %(batch)s", batch=state["batch"][:8]) if state["batch"] else "",
    ]
    if state["under_way"]:
        return kind, "info", join_sentences([started, *selection], "; "), ()
    text = join_sentences(
        [
            ended,
            *selection,
            Sentence("still in quarantine because of conflicts: %(n)s", n=f"{state['unfit']:,}")
            if state["unfit"]
            else "",
            Sentence("the action was stopped") if state["stopped"] else "",
            Sentence("the action then failed") if state["error"] else "",
        ],
        "; ",
    )
    evidence = tuple(
        Sentence("Conflicts: %(n)s, for example change %(id)s", n=f"{reason['rows']:,}", id=reason["id"])
        for reason in state["reasons"]
    )
    return (kind, "warning", text, (state["error"], *evidence)) if state["error"] else (kind, "info", text, evidence)
