"""Bulk actions on quarantined transactions, applied in batches in the background.

The job runs in the agent of the gateway that holds the rows. Finished batches stay applied if the job is stopped,
fails, or the agent exits. It can be restarted for the remaining rows.
"""

from __future__ import annotations

import threading
import time
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass, replace
from functools import partial
from typing import Any, Final

from ...decision.events import Severity
from ...errors import ClusterError, RequestRefused
from ...sentence import Sentence, joined
from ..task import BackgroundTask
from .filter import Filter

#: The state of a change before and after each action. Applied and discarded changes can be deleted.
ACTIONS: Final[dict[str, tuple[str, str]]] = {
    "reapply": ("kept", "reapplied"),
    "discard": ("kept", "discarded"),
    "restore": ("discarded", "kept"),
    "delete": ("", ""),
}
#: Batch sizes for marking rows and for reapplying them. A batch grows to the end of its last transaction.
MARK_ROWS: Final = 2000
MAKE_ROWS: Final = 1000
#: Pause between batches, so that other requests reach the database, s.
PAUSE_S: Final = 0.02
#: Attempts per batch, and the delay between them, s.
TRIES = 5
RETRY_S = 1.0
#: The caller gets the final state if the job ends within this time, s.
PROMPT_S: Final = 1.5
#: Conflicting rows get further passes, because a row may depend on a later one.
MAX_PASSES: Final = 3
#: Conflicts that reapplying other rows can resolve.
_MAY_FIT_LATER: Final = frozenset({"reference", "unique", "gone"})

Ask = Callable[..., dict[str, Any]]


@dataclass(frozen=True)
class BulkActions:
    """The job's callbacks.

    :param ask: calls this gateway's replicator.
    :param make: reapplies transactions on the active gateway, see :meth:`.applying.Applying.make_some`. It may
        answer for the first ones only.
    :param record: receives the final state, and before that the state of a job that outlasts :data:`PROMPT_S`.
    :param release: tells the active gateway that reapplying has ended.
    """

    ask: Ask
    make: Callable[[list[int]], dict[str, Any]]
    record: Callable[[dict[str, Any]], None]
    release: Callable[[], None]


class BulkJob(BackgroundTask):
    """Runs one bulk action at a time."""

    def __init__(self, actions: BulkActions) -> None:
        super().__init__(
            "sweep",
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
        self._actions = actions
        self._lock = threading.Lock()
        self._stopping = threading.Event()

    def begin(self, action: str, only: Filter) -> dict[str, Any]:
        """Start the job and return its state.

        :raises RequestRefused: another job is running, or no row matches.
        """
        only = replace(only, state=ACTIONS[action][0] or only.state, decided=action == "delete")
        with self._lock:
            if self.under_way():
                raise RequestRefused(
                    Sentence("Another bulk action is already running on this quarantine."),
                    Sentence("Wait for it to finish, or stop it."),
                )
            total = int(self._actions.ask("quarantine_count", state=only.state, **only.bulk_arguments())["rows"])
            if not total:
                raise RequestRefused(Sentence("There is no such change in quarantine."), Sentence("Reload the list."))
            self._stopping.clear()
            self._start(
                lambda: self._work(action, only),
                action=action,
                table=only.table,
                batch=only.batch,
                chosen=len(only.ids),
                total=total,
            )
        self._thread.join(PROMPT_S)
        with self._lock:  # so that the start is never recorded after the end
            state = self.state()
            if state["under_way"]:
                self._actions.record(state)
        return state

    def stop(self) -> dict[str, Any]:
        """Stop after the current batch."""
        self._stopping.set()
        if self.under_way():
            self._thread.join(PROMPT_S)
        return self.state()

    def _work(self, action: str, only: Filter) -> dict[str, Any]:
        if action == "reapply":
            for _turn in range(MAX_PASSES):
                if not self._pass(only):
                    break
            self._actions.release()
        else:
            batches: Iterable[list[int]] = map(list, self._batches(only, MARK_ROWS))
            if action == "delete" and only.row:  # the filter needs the change that names the row
                batches = list(batches)
            for ids in batches:
                if not self._stopping.is_set():
                    self._report(self._conclude(action, ids, only.state))
        return {"stopped": self._stopping.is_set()}

    def _finish(self, **outcome: Any) -> None:
        with self._lock:
            super()._finish(**outcome)
            self._actions.record(self.state())

    def _conclude(self, action: str, ids: list[int], state: str) -> int:
        """Mark or delete transactions, and return the number of their changes."""
        if action == "delete":
            return int(self._ask("delete_transactions", ids=ids, state=state)["deleted"])
        return int(self._ask("mark_transactions", ids=ids, before=state, after=ACTIONS[action][1])["marked"])

    def _pass(self, only: Filter) -> bool:
        """Try to reapply every transaction once. Return whether another pass could reapply more."""
        done_before = self._state["done"]
        reasons: dict[str, dict[str, Any]] = {}
        for sizes in self._batches(only, MAKE_ROWS):
            while sizes and not self._stopping.is_set():
                reply = self._make(list(sizes))
                if reply["made"]:
                    self._conclude("reapply", reply["made"], "kept")
                made = sum(sizes.pop(row_id, 0) for row_id in reply["made"])
                for row in reply["unfit"]:
                    reason = {"kind": row["kind"], "rows": 0, "example": row["text"], "id": row["id"]}
                    reasons.setdefault(row["kind"], reason)["rows"] += sizes.pop(row["id"], 0)
                unfit = sum(reason["rows"] for reason in reasons.values())
                self._report(made, unfit=unfit, reasons=[dict(reason) for reason in reasons.values()])
        progressed = self._state["done"] > done_before
        return bool(progressed and _MAY_FIT_LATER & set(reasons) and not self._stopping.is_set())

    def _make(self, ids: list[int]) -> dict[str, Any]:
        """Wait for the active gateway's result, even if the job is stopped: what it applies must be marked."""
        while (reply := self._retry(partial(self._actions.make, ids))).get("running"):
            time.sleep(PAUSE_S)
        if not reply["made"] and not reply["unfit"]:
            raise unanswered()
        return reply

    def _batches(self, only: Filter, limit: int) -> Iterator[dict[int, int]]:
        """Yield the sizes of transactions by their ids, in the order of their commits, until the job is stopped."""
        position = None
        while not self._stopping.wait(PAUSE_S):
            page = self._ask(
                "quarantine_transactions", position=position, limit=limit, state=only.state, **only.bulk_arguments()
            )
            if not page["transactions"]:
                return
            yield dict(page["transactions"])
            position = page["position"]

    def _ask(self, verb: str, **arguments: Any) -> dict[str, Any]:
        return self._retry(partial(self._actions.ask, verb, **arguments))

    def _retry(self, step: Callable[[], dict[str, Any]]) -> dict[str, Any]:
        """Retry a failed step: the peer may be briefly unreachable, or a failover may be in progress."""
        for tries_left in reversed(range(TRIES)):
            try:
                return step()
            except ClusterError:
                if not tries_left or self._stopping.wait(RETRY_S):
                    raise
        raise AssertionError("unreachable")

    def _report(self, more: int, unfit: int = 0, **fields: Any) -> None:
        done = self._state["done"] + more
        self._update(**fields, done=done, unfit=unfit, left_s=self._left_s(done + unfit, self._state["total"]))


def unanswered() -> RequestRefused:
    return RequestRefused(
        Sentence("The active gateway did not report the result of the changes."), Sentence("Try again.")
    )


def event(state: dict[str, Any]) -> tuple[str, Severity, str, tuple[str, ...]]:
    """Return the event for the start or end of a job: kind, severity, text, evidence. It has no row's values."""
    n = f"{state['total' if state['under_way'] else 'done']:,}"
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
        return kind, "info", joined([started, *selection], "; "), ()
    text = joined(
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
