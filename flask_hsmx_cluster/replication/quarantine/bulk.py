"""Bulk actions on quarantined rows, applied in batches in the background.

The job runs in the agent of the gateway that holds the rows. Finished batches stay applied if the job is stopped,
fails, or the agent exits. It can be restarted for the remaining rows.
"""

from __future__ import annotations

import threading
from collections.abc import Callable
from dataclasses import dataclass, replace
from typing import Any, Final

from ...decision.events import Severity
from ...errors import ClusterError, RequestRefused
from ...sentence import Sentence, joined
from ..task import BackgroundTask
from .filter import Filter

#: The state of a row before and after each action.
ACTIONS: Final[dict[str, tuple[str, str]]] = {
    "reapply": ("kept", "reapplied"),
    "discard": ("kept", "discarded"),
    "restore": ("discarded", "kept"),
}
#: Batch sizes for marking rows and for reapplying them.
MARK_ROWS: Final = 2000
MAKE_ROWS: Final = 100
#: Pause between batches, so that other requests reach the database, s.
PAUSE_S: Final = 0.02
#: Attempts per batch, and the delay between them, s.
TRIES, RETRY_S = 5, 1.0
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
    :param make: reapplies rows on the active gateway, see :meth:`.view.QuarantineView.make_some`.
    :param record: receives the final state, and before that the state of a job that outlasts :data:`PROMPT_S`.
    """

    ask: Ask
    make: Callable[[list[int]], dict[str, Any]]
    record: Callable[[dict[str, Any]], None]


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
        only = replace(only, state=ACTIONS[action][0])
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
        else:
            self._mark_all(action, only)
        return {"stopped": self._stopping.is_set()}

    def _finish(self, **outcome: Any) -> None:
        with self._lock:
            super()._finish(**outcome)
            self._actions.record(self.state())

    def _mark_all(self, action: str, only: Filter) -> None:
        last = 0
        while ids := self._next(only, last, MARK_ROWS):
            found = self._retry(
                lambda ids=ids: self._actions.ask(  # type: ignore[misc]
                    "mark", ids=ids, before=ACTIONS[action][0], after=ACTIONS[action][1]
                )
            )
            self._report(int(found["marked"]))
            last = ids[-1]

    def _pass(self, only: Filter) -> bool:
        """Try to reapply every row once. Return whether another pass could reapply more."""
        last, made, unfit = 0, 0, 0
        reasons: dict[str, dict[str, Any]] = {}
        while ids := self._next(only, last, MAKE_ROWS):
            found = self._retry(lambda ids=ids: self._actions.make(ids))  # type: ignore[misc]
            # If a reply is lost, the retry finds the rows already applied and reports them as made.
            if not found["made"] and not found["unfit"]:
                raise RequestRefused(
                    Sentence("The active gateway did not report the result of the changes."), Sentence("Try again.")
                )
            if found["made"]:
                self._retry(
                    lambda found=found: self._actions.ask(  # type: ignore[misc]
                        "mark", ids=found["made"], before="kept", after="reapplied"
                    )
                )
            for row in found["unfit"]:
                seen = reasons.setdefault(
                    row["kind"], {"kind": row["kind"], "rows": 0, "example": row["text"], "id": row["id"]}
                )
                seen["rows"] += 1
            made, unfit = made + len(found["made"]), unfit + len(found["unfit"])
            last = max([last, *found["made"], *(row["id"] for row in found["unfit"])])
            self._report(len(found["made"]), unfit=unfit, reasons=list(reasons.values()))
        return bool(made and _MAY_FIT_LATER & set(reasons) and not self._stopping.is_set())

    def _next(self, only: Filter, after: int, limit: int) -> list[int]:
        if self._stopping.wait(PAUSE_S):
            return []
        found = self._retry(
            lambda: self._actions.ask(
                "quarantine_ids", after=after, limit=limit, state=only.state, **only.bulk_arguments()
            )
        )
        return [int(row_id) for row_id in found["ids"]]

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


def event(state: dict[str, Any]) -> tuple[str, Severity, str, tuple[str, ...]]:
    """Return the event for the start or end of a job: kind, severity, text, evidence."""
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
        Sentence("Conflicts: %(n)s, for example: %(example)s", n=f"{reason['rows']:,}", example=reason["example"])
        for reason in state["reasons"]
    )
    return (kind, "warning", text, (state["error"], *evidence)) if state["error"] else (kind, "info", text, evidence)
