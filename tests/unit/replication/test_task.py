"""Background tasks report their outcome, and a new run clears the last error."""

from contextlib import nullcontext
from unittest.mock import MagicMock

import pytest

from flask_hsmx_cluster.replication.postgres.catalog import SchemaMismatch
from flask_hsmx_cluster.replication.postgres.failures import DatabaseFailure
from flask_hsmx_cluster.replication.resync import follow
from flask_hsmx_cluster.replication.verify import comparison, verify_task
from tests.support.waiting import within


def connect(_name):
    return MagicMock()


def outcome(task, *arguments):
    task.begin(*arguments)
    assert within(10, lambda: not task.under_way())
    return task.state()


def test_a_comparison_reports_its_error_or_its_result(monkeypatch):
    monkeypatch.setattr(
        verify_task, "verify", MagicMock(side_effect=[KeyError("gone"), comparison.VerifyResult((), 1.0)])
    )
    task = verify_task.ComparisonTask()
    failed, done = (outcome(task, connect, connect, None, "") for _ in range(2))
    assert failed["error"] == "The database task failed: an internal error occurred (KeyError)."
    assert (failed["result"], failed["under_way"]) == (None, False)
    assert done["result"]["equal"]
    assert done["began_at"]
    assert done["ended_at"]
    assert not done["error"]
    assert set(failed) == set(done) >= {"under_way", "error", "began_at", "ended_at", "progress", "result"}
    assert done["ended_s"] > failed["ended_s"]


@pytest.mark.parametrize("role", ["active", "passive"])
@pytest.mark.parametrize("breaks_later", [False, True])
def test_a_comparison_names_the_database_that_failed(monkeypatch, role, breaks_later):
    failure = DatabaseFailure("It is gone.")
    monkeypatch.setattr(verify_task, "verify", MagicMock(side_effect=failure))
    openers = {name: lambda _name: nullcontext(MagicMock(broken=False)) for name in ("active", "passive")}
    openers[role] = MagicMock(side_effect=[nullcontext(MagicMock(broken=True)) if breaks_later else failure])
    state = outcome(verify_task.ComparisonTask(), *openers.values(), None, "")
    assert state["error"] == f"Database of the {role} gateway: It is gone."
    assert f"PostgreSQL on the {role} gateway" in state["remedy"]


def test_operator_request_restarts_a_running_scheduled_comparison_at_full_speed(monkeypatch):
    runs = []
    step = {"table": "voucher", "tables_done": 0, "tables": 1, "rows": 1, "all_rows": 1, "all_expected": 2}

    def compare(*_, progress, all_keys):
        runs.append(task.state()["mode"])
        progress(step)
        return comparison.VerifyResult((), float(len(runs)))

    monkeypatch.setattr(verify_task, "verify", compare)
    monkeypatch.setattr(verify_task, "REST_FACTOR", 1e9)
    task = verify_task.ComparisonTask()
    task.begin(connect, connect, None, "", "scheduled")
    assert within(10, lambda: task.state()["progress"])
    assert task.begin(connect, connect, None, "", "scheduled")["progress"]
    assert outcome(task, connect, connect, None, "")["result"]["seconds"] == 2.0
    assert runs == ["scheduled", "requested"]


@pytest.mark.parametrize(
    ("error", "stalled", "expected"),
    [
        (SchemaMismatch("Missing.", "Migrate."), (), ("Missing.", "Migrate.")),
        (SchemaMismatch("Missing.", "Migrate."), ("hsmx_cluster",), ("", "")),
        (
            TimeoutError(),
            (),
            (
                "The database task failed: the operation timed out.",
                "Check the agent's log: journalctl -u hsmx-cluster-agent",
            ),
        ),
    ],
)
def test_failure_to_start_replication_is_reported_until_the_next_attempt(monkeypatch, error, stalled, expected):
    monkeypatch.setattr(follow, "first_copy", MagicMock(side_effect=[error, None]))
    follows = MagicMock()
    task = follow.CopyOrRejoinTask(MagicMock, MagicMock(), MagicMock(), follows)
    failed, done = (outcome(task, MagicMock(stalled=stalled)) for _ in range(2))
    assert (failed["error"], failed["remedy"]) == expected
    assert (done["error"], done["remedy"], done["step"], follows.call_count) == ("", "", "", 1)
