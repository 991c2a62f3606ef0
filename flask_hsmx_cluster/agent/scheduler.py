"""The agent's jobs, under one APScheduler: the heartbeat without a trigger, periodic ones that re-arm themselves.

An interval trigger follows the wall clock: a step of -5 s gave 5.1 s of silence, one of +10 days kept it busy
for more than 10 s (measured with APScheduler 3.11). So a periodic job asks for its next run when it ends, and all
are armed anew after a step of the clock.

APScheduler counts a run as ended a moment after the job has asked for the next one. If it were to see to it that a job
runs once at a time, it would drop that next run, and the job with it; so that is seen to here.
"""

from __future__ import annotations

import logging
import sys
import threading
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, field
from datetime import UTC, datetime, timedelta
from typing import Any

from apscheduler.executors.pool import ThreadPoolExecutor
from apscheduler.schedulers.background import BackgroundScheduler
from apscheduler.triggers.date import DateTrigger

from ..errors import ClusterError
from ..linux.clock import boot_time_s
from ..logs import Trouble

log = logging.getLogger(__name__)
#: Threads for jobs: the heartbeat has one for itself.
THREADS = 4
#: Threads for what must not wait for the others: they may all be waiting for a database that stands still.
THREADS_APART = 2
#: A job whose period cannot be read, as on a disk that fails, runs again after this time, s.
PERIOD_UNKNOWN_S = 5.0
HEARTBEAT = "heartbeat"


#: What a job does; it returns its result in words.
Work = Callable[[], str | None]
#: Between the end of a run and the next, s; a function where that depends on whether there is anything to do.
Period = float | Callable[[], float]
#: By name.
Periodic = dict[str, tuple[Period, Work]]


@dataclass
class JobState:
    """What the status page shows of a job; times are boot time in s.

    :ivar next_run: None while it runs.
    :ivar again: it runs once more as soon as it has ended.
    :ivar trouble: says in the log that it fails, and that it does no more.
    """

    name: str
    period_s: Period
    work: Work
    last_run: float | None = None
    next_run: float | None = None
    took_s: float | None = None
    result: str = "has not run yet"
    executor: str = "default"
    again: bool = False
    trouble: Trouble = field(init=False)

    def __post_init__(self) -> None:
        self.trouble = Trouble(log, f"Job {self.name} succeeds again")


class Jobs:
    """Runs the agent's jobs and knows when each ran, runs next, and how it went."""

    def __init__(self) -> None:
        self._scheduler = BackgroundScheduler(
            executors={"default": ThreadPoolExecutor(THREADS), "apart": ThreadPoolExecutor(THREADS_APART)},
            timezone=UTC,
            job_defaults={"misfire_grace_time": None, "coalesce": True, "max_instances": sys.maxsize},
        )
        self._states: dict[str, JobState] = {}
        self._lock = threading.Lock()  # held while it is settled when a job runs next, never while one runs
        self._stopping = False
        self._scheduler.start()

    def start_heartbeat(self, run: Callable[[], None], failed: Callable[[], None]) -> None:
        """Start the one job that paces itself; ``failed`` is called if it ends by an error."""
        state = self._states[HEARTBEAT] = JobState(HEARTBEAT, 0.0, lambda: None, result="running")
        state.last_run = boot_time_s()

        def keep() -> None:
            try:
                run()
                state.result = "stopped"
            except BaseException:
                log.exception("The heartbeat has failed; the kernel drops the addresses when their lease ends")
                state.result = "failed"
                failed()

        self._scheduler.add_job(keep, id=HEARTBEAT, name=HEARTBEAT)

    def every(self, name: str, period_s: Period, work: Work, apart: bool = False) -> None:
        """Run ``work`` now and then each ``period_s`` after it has ended; it returns its result in words.

        :param apart: it does not wait for a thread that other jobs use.
        """
        with self._lock:
            state = self._states[name] = JobState(name, period_s, work, executor="apart" if apart else "default")
            self._arm(state, 0.0)

    def soon(self, name: str) -> None:
        """Run a periodic job now rather than at its time; once more if it is running."""
        with self._lock:
            state = self._states.get(name)
            if state is None:
                return
            if state.next_run is None:
                state.again = True
            elif state.next_run > boot_time_s():  # else it waits for a thread already
                self._arm(state, 0.0)

    def rearm(self) -> None:
        """Arm every job that waits for its time anew, for the same time: the wall clock, by which the scheduler waits,
        was set.
        """
        with self._lock:
            for state in self._states.values():
                if state.next_run is not None:
                    self._arm(state, max(0.0, state.next_run - boot_time_s()))

    def as_dicts(self) -> list[dict[str, Any]]:
        """Return the jobs as the control verb ``status`` shows them."""
        now = boot_time_s()
        return [
            {
                "name": state.name,
                "result": state.result,
                "last_run_s": None if state.last_run is None else round(now - state.last_run, 1),
                "took_ms": None if state.took_s is None else round(state.took_s * 1000, 1),
                "next_run_s": None if state.next_run is None else round(max(0.0, state.next_run - now), 1),
            }
            for state in list(self._states.values())
        ]

    def let_end(self) -> None:
        """Stop arming jobs: what they work with ends, and that those that still run fail is not said."""
        with self._lock:
            self._stopping = True

    def stop(self) -> None:
        """Stop arming jobs and end the scheduler; running ones are not waited for."""
        self.let_end()
        # A scheduler that is shut down amid its round does not find the job any more that it has just begun. Paused it
        # begins no other round, and the question waits for the end of this one.
        self._scheduler.pause()
        self._scheduler.get_jobs()
        self._scheduler.shutdown(wait=False)

    def _arm(self, state: JobState, delay_s: float) -> None:
        if self._stopping:
            return
        state.next_run = boot_time_s() + delay_s
        at = datetime.now(UTC) + timedelta(seconds=delay_s)
        self._scheduler.add_job(
            self._run, DateTrigger(at), args=(state,), id=state.name, name=state.name, replace_existing=True,
            executor=state.executor,
        )  # fmt: skip

    def _run(self, state: JobState) -> None:
        with self._lock:
            if state.next_run is None:  # it was armed anew while it waited for a thread, and has got two
                return
            state.last_run, state.next_run, state.again = boot_time_s(), None, False
        pause_s = PERIOD_UNKNOWN_S
        try:
            state.result = state.work() or "done"
            pause_s = _seconds(state)
            state.trouble.over()
        except Exception as error:
            state.result = f"failed: {error}"
            if not self._stopping:
                state.trouble.failed(f"Job {state.name} {state.result}", unexpected=not isinstance(error, ClusterError))
            with suppress(Exception):
                pause_s = _seconds(state)
        finally:
            state.took_s = boot_time_s() - state.last_run
            with self._lock:
                self._arm(state, 0.0 if state.again else pause_s)


def _seconds(state: JobState) -> float:
    """Return how long a job pauses now, s."""
    return state.period_s() if callable(state.period_s) else state.period_s
