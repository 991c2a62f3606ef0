"""A passive gateway that cannot replicate retries every second. The event log says so once."""

from itertools import pairwise
from threading import Semaphore
from typing import Any
from unittest.mock import MagicMock

import pytest

from flask_hsmx_cluster.replication.events import derive_events
from flask_hsmx_cluster.replication.postgres.failures import DatabaseFailure
from flask_hsmx_cluster.replication.resync import follow
from tests.support.waiting import within

FAILED = ["copy_begun", "follow_failed"]


@pytest.mark.parametrize(
    ("attempts", "expected"),
    [
        ([(1, "Session 7 locks."), (1, "Session 7 locks."), (1, "Session 8 locks.")], FAILED),
        ([(1, "No route."), (1, ""), (1, "No route.")], [*FAILED, "copy_begun", "copy_done", *FAILED]),
        ([(1, "No route."), (3, "No route.")], FAILED * 2),
    ],
    ids=["retried", "after a success", "in a later term"],
)
def test_consecutive_failures_to_start_replication_yield_only_one_event(
    monkeypatch: pytest.MonkeyPatch, attempts: list[tuple[int, str]], expected: list[str]
) -> None:
    may_end = Semaphore(0)
    errors = (error for _term, error in attempts)

    def first_copy(*_: Any) -> None:
        may_end.acquire()
        if error := next(errors):
            raise DatabaseFailure(error)

    monkeypatch.setattr(follow, "first_copy", first_copy)
    task = follow.CopyOrRejoinTask(MagicMock, MagicMock(), MagicMock(), MagicMock())
    states = [task.state()]
    for term, _error in attempts:
        task.begin(MagicMock(fork={"term": term, "system": "1"}))
        assert within(1, lambda: task.state()["copying"])
        states.append(task.state())
        may_end.release()
        assert within(1, lambda: not task.under_way())
        states.append(task.state())
    reports = [{"following": state} for state in states]
    assert [event.kind for pair in pairwise(reports) for event in derive_events(*pair, "gw-b")] == expected
