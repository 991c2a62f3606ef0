"""Runs the agent's heartbeat loop and its managers' periodic jobs on the threads of one APScheduler.

APScheduler's interval trigger follows the wall clock: a step back would pause a job, and a step forward would keep the
scheduler busy. So each job schedules its own next run when it ends, and all are rescheduled after a step of the clock.

That next run may be due before APScheduler counts the previous one as ended, and ``max_instances`` would then drop it.
So that limit is lifted, and this module itself keeps a job from running twice at once.
"""

import logging
import sys
import threading
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, field
from datetime import UTC, datetime, timedelta

from apscheduler.executors.pool import ThreadPoolExecutor
from apscheduler.schedulers.background import BackgroundScheduler
from apscheduler.triggers.interval import IntervalTrigger

from ...errors import ClusterError, cause_of
from ..health.status import JobStatus
from ..linux.clock import boot_time_s
from ..logs import FailureLog
from ..quiet_period import QuietPeriod

log = logging.getLogger(__name__)
#: The number of threads for ordinary jobs. The heartbeat loop has a thread of its own.
THREADS = 4
#: The number of threads reserved for urgent jobs, in case all other threads wait for a stalled database.
URGENT_THREADS = 6
#: Seconds until a job runs again if its interval cannot be read, for example from a failing disk.
FALLBACK_INTERVAL_S = 5.0
#: Jobs whose interval is a multiple of this many seconds run together, so that the process wakes less often.
TICK_INTERVAL_S = 5.0
HEARTBEAT = "heartbeat"


#: A job's function, which returns a description of its result.
Work = Callable[[], str | None]
#: The seconds between two runs of a job, or a function that returns them.
Period = float | Callable[[], float]
#: Interval and function of each job, by name.
Periodic = dict[str, tuple[Period, Work]]


@dataclass
class JobState:
    """The state of one job, as the status page shows it. Times are seconds on the boot clock.

    :ivar next_run: when the job runs next, or None while the job is running.
    :ivar again: True if the job must run again as soon as the current run has ended.
    :ivar trouble: logs the job's failure and its recovery, once each.
    """

    name: str
    period_s: Period
    work: Work
    last_run: float | None = None
    next_run: float | None = None
    took_s: float | None = None
    result: str = "has not run yet"
    again: bool = False
    trouble: FailureLog = field(init=False)

    def __post_init__(self) -> None:
        self.trouble = FailureLog(log, f"Job {self.name} succeeds again")


class Jobs:
    """Runs the agent's jobs, and tracks each job's last run, next run and result.

    :param quiet_period: the moment in which the addresses move. Only urgent jobs start during it.
    """

    def __init__(self, quiet_period: QuietPeriod) -> None:
        self._quiet_period = quiet_period
        self._scheduler = BackgroundScheduler(
            executors={"default": ThreadPoolExecutor(THREADS), "urgent": ThreadPoolExecutor(URGENT_THREADS)},
            timezone=UTC,
            job_defaults={"misfire_grace_time": None, "coalesce": True, "max_instances": sys.maxsize},
        )
        self._states: dict[str, JobState] = {}
        self._lock = threading.Lock()  # guards the scheduling of jobs; never locked while a job runs
        self._stopping = False
        self._scheduler.start()

    def start_heartbeat(self, run: Callable[[], None], failed: Callable[[], None]) -> None:
        """Start the heartbeat job, which has its own loop. ``failed`` is called if it raises."""
        state = self._states[HEARTBEAT] = JobState(
            HEARTBEAT, 0.0, lambda: None, last_run=boot_time_s(), result="running"
        )

        def run_heartbeat() -> None:
            try:
                run()
                state.result = "stopped"
            except BaseException:
                log.exception("The heartbeat has failed; the kernel removes the virtual IPs when their lease expires")
                state.result = "failed"
                failed()

        self._scheduler.add_job(run_heartbeat, id=HEARTBEAT, name=HEARTBEAT)

    def add_periodic(self, name: str, period_s: Period, work: Work, urgent: bool = False) -> None:
        """Run ``work`` now, and again ``period_s`` after each run. ``work`` returns a description of its result.

        :param urgent: True runs the job on a reserved thread, so that blocked jobs cannot delay it.
        """
        with self._lock:
            state = self._states[name] = JobState(name, period_s, work)
            # The trigger only keeps the job registered, because rescheduling is cheaper than adding a job per run.
            self._scheduler.add_job(
                self._run if urgent else self._run_after_quiet_period,
                IntervalTrigger(days=365, timezone=UTC),
                args=(state,),
                id=name,
                name=name,
                replace_existing=True,
                executor="urgent" if urgent else "default",
            )
            self._schedule_next_run(state, 0.0)

    def wake(self, name: str) -> None:
        """Run a periodic job now. If it is running, run it again afterwards."""
        with self._lock:
            state = self._states.get(name)
            if state is None:
                return
            if state.next_run is None:
                state.again = True
            elif state.next_run > boot_time_s():
                # A job that is already due needs no rescheduling, because it is waiting for a thread.
                self._schedule_next_run(state, 0.0)

    def rearm(self) -> None:
        """Reschedule the waiting jobs after the wall clock has jumped, so that their remaining delays stay the same."""
        with self._lock:
            for state in self._states.values():
                if state.next_run is not None:
                    self._schedule_next_run(state, max(0.0, state.next_run - boot_time_s()))

    def as_dicts(self) -> list[JobStatus]:
        """Return the state of each job, for the status reply."""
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

    def begin_shutdown(self) -> None:
        """Stop scheduling jobs and stop logging their failures, because the agent is shutting down."""
        with self._lock:
            self._stopping = True

    def stop(self) -> None:
        """Stop the scheduler, without waiting for the jobs that are running."""
        self.begin_shutdown()
        # Pause the scheduler first, because shutting down while it starts a job would lose that job.
        # The call to get_jobs() waits until the scheduler has finished starting jobs.
        self._scheduler.pause()
        self._scheduler.get_jobs()
        self._scheduler.shutdown(wait=False)

    def _schedule_next_run(self, state: JobState, delay_s: float) -> None:
        if self._stopping:
            return
        state.next_run = boot_time_s() + delay_s
        self._scheduler.modify_job(state.name, next_run_time=datetime.now(UTC) + timedelta(seconds=delay_s))

    def _run_after_quiet_period(self, state: JobState) -> None:
        self._quiet_period.wait_for_job()
        self._run(state)

    def _run(self, state: JobState) -> None:
        with self._lock:
            if state.next_run is None:  # the job was re-armed while it waited for a thread, so this run is a duplicate
                return
            state.last_run = boot_time_s()
            state.next_run = None
            state.again = False
        pause_s = FALLBACK_INTERVAL_S
        try:
            state.result = state.work() or "done"
            pause_s = _get_interval(state)
            state.trouble.over()
        except Exception as error:
            state.result = f"failed: {cause_of(error)}"
            if not self._stopping:
                state.trouble.failed(f"Job {state.name} {state.result}", unexpected=not isinstance(error, ClusterError))
            with suppress(Exception):
                pause_s = _get_interval(state)
        finally:
            state.took_s = boot_time_s() - state.last_run
            with self._lock:
                self._schedule_next_run(
                    state, 0.0 if state.again else _round_delay_to_shared_tick(pause_s, boot_time_s())
                )


def _round_delay_to_shared_tick(pause_s: float, now: float) -> float:
    """Round a delay in seconds, so that periodic jobs become due at the same moments."""
    if pause_s < TICK_INTERVAL_S or pause_s % TICK_INTERVAL_S:
        return pause_s
    return round((now + pause_s) / TICK_INTERVAL_S) * TICK_INTERVAL_S - now


def _get_interval(state: JobState) -> float:
    """Return the current interval of a job, in seconds."""
    return state.period_s() if callable(state.period_s) else state.period_s
