"""The agent's jobs: what must not wait for others does not, and each runs again."""

import threading
from collections.abc import Iterator
from datetime import datetime, timedelta
from types import SimpleNamespace
from typing import Any

import pytest
from apscheduler.executors.pool import ThreadPoolExecutor

from flask_hsmx_cluster.core.node.scheduler import THREADS, Jobs
from flask_hsmx_cluster.core.quiet_period import QuietPeriod
from flask_hsmx_cluster.core.store.sqlite import StoreError
from tests.support.waiting import within


@pytest.fixture
def jobs() -> Iterator[Jobs]:
    scheduler = Jobs(QuietPeriod())
    yield scheduler
    scheduler.stop()


def test_an_urgent_job_runs_while_all_others_are_blocked() -> None:
    """The health check must still run when a stalled database blocks all other jobs."""
    jobs = Jobs(QuietPeriod())
    answered = threading.Event()
    looked = threading.Event()
    waiting = threading.Barrier(THREADS + 1)

    def wait() -> str:
        waiting.wait(30)
        answered.wait(60)
        return "answered"

    try:
        for number in range(THREADS):
            jobs.add_periodic(f"data {number}", 3600, wait)
        waiting.wait(30)
        jobs.add_periodic("health", 3600, lambda: looked.set() or "looked", urgent=True)
        assert looked.wait(30)
        assert not answered.is_set()
    finally:
        answered.set()
        jobs.stop()


class CountingJob:
    """A fake job function that counts its runs, and can run a callback first."""

    def __init__(self, *acts: Any) -> None:
        self.acts = list(acts)
        self.done = threading.Semaphore(0)

    def __call__(self) -> str:
        if self.acts:
            self.acts.pop(0)()
        self.done.release()
        return "done"

    def next(self) -> bool:
        """Wait for a run; return whether there was one."""
        return self.done.acquire(timeout=10)


def test_a_job_woken_while_it_runs_runs_again(jobs: Jobs, monkeypatch: pytest.MonkeyPatch) -> None:
    """The scheduler must not drop that run, or the job would never be scheduled again."""
    run = CountingJob(lambda: jobs.wake("x"))
    counted = threading.Event()
    count = ThreadPoolExecutor._run_job_success

    def count_late(*arguments: Any) -> None:
        counted.wait(30)
        count(*arguments)

    monkeypatch.setattr(ThreadPoolExecutor, "_run_job_success", count_late)
    jobs.add_periodic("x", 3600, run)
    try:
        assert run.next()
        assert run.next()
    finally:
        counted.set()


def test_job_woken_just_as_it_ends_runs_again(jobs: Jobs) -> None:
    run = CountingJob()
    jobs.add_periodic("x", lambda: jobs.wake("x") or 3600.0, run)
    assert run.next()
    assert run.next()


def test_a_job_whose_interval_cannot_be_read_runs_again(jobs: Jobs, monkeypatch: pytest.MonkeyPatch) -> None:
    """The renewal job, for example, reads its interval from the node store."""
    monkeypatch.setattr("flask_hsmx_cluster.core.node.scheduler.FALLBACK_INTERVAL_S", 0.0)

    def period_s() -> float:
        raise StoreError("The node store cannot be used: disk I/O error")

    run = CountingJob()
    jobs.add_periodic("x", period_s, run)
    assert run.next()
    assert run.next()


def test_a_job_that_fails_during_shutdown_is_not_logged(jobs: Jobs, caplog: pytest.LogCaptureFixture) -> None:
    begun = threading.Event()
    ended = threading.Event()

    def work() -> str:
        begun.set()
        ended.wait(30)
        raise OSError("the heartbeat has ended")

    jobs.add_periodic("data", 3600, work)
    assert begun.wait(30)
    jobs.begin_shutdown()
    ended.set()
    assert within(30, lambda: jobs.as_dicts()[0]["took_ms"] is not None)
    assert caplog.records == []


def test_job_never_runs_concurrently_with_itself(jobs: Jobs) -> None:
    """A job that is re-armed while it waits for a thread is submitted twice."""
    ran: list[bool] = []

    def second_thread() -> None:
        jobs._run(jobs._states["x"])
        ran.append(run.done.acquire(blocking=False))

    run = CountingJob(second_thread)
    jobs.add_periodic("x", 3600, run)
    assert run.next()
    assert ran == [False]


def test_clock_step_reschedules_jobs_without_reading_their_intervals(
    jobs: Jobs, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The heartbeat thread reports the clock step, and must not wait for an interval that is read from disk."""
    reader_threads: list[threading.Thread] = []
    run = CountingJob()
    clock = SimpleNamespace(now=lambda zone: datetime.now(zone) + timedelta(hours=1))
    monkeypatch.setattr("flask_hsmx_cluster.core.node.scheduler.datetime", clock)
    jobs.add_periodic("x", lambda: reader_threads.append(threading.current_thread()) or 3600.0, run)
    monkeypatch.undo()
    jobs.rearm()
    assert run.next()
    assert threading.current_thread() not in reader_threads
