"""Base classes of the managers. A manager is the part of a feature that runs in the agent."""

from __future__ import annotations

import logging
import threading
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from functools import cached_property
from typing import Any, ClassVar, Generic, TypeVar

from ..alarms import Alarm, AlarmRegistry
from ..errors import ClusterError
from ..linux.clock import boot_time_s
from ..readiness import Proof
from .scheduler import Periodic
from .workers import WorkerProcess

log = logging.getLogger(__name__)
W = TypeVar("W", bound=WorkerProcess)
#: How long a starting agent waits for a worker, s. It must adopt its addresses before their lease ends.
START_TIMEOUT_S = 1.0
#: Period of a job that the configuration leaves without work, s. Waking a job costs more than most jobs do.
DORMANT_S = 60.0


class Manager:
    """The agent runs the jobs of each manager and shows its alarms and proofs."""

    @cached_property
    def registry(self) -> AlarmRegistry:
        """By default it records no events. A manager that sets a recording one updates it from its jobs."""
        return AlarmRegistry()

    def periodic_jobs(self) -> Periodic:
        """Return period (s) and function of each job, by name."""
        return {}

    def alarms(self) -> Iterable[Alarm]:
        """Return the alarm conditions that hold now."""
        return self.registry.raised()

    def proofs(self) -> Iterable[Proof]:
        """Return what this gateway last observed of each part that a failover depends on. It never waits.

        The passive gateway proves its own parts. Either gateway may prove what flows between the two. A fault that
        only the active gateway has is an alarm, because a failover would cure it.
        """
        return ()

    def update_alarms(self) -> None:
        self.registry.update(self.alarms(), boot_time_s())

    def alarm_status(self) -> list[dict[str, Any]]:
        """Return the alarms with their ages, as the verb ``status`` shows them. Never writes to the store."""
        if self.registry.record is None:
            self.update_alarms()
        return self.registry.as_dicts(boot_time_s())


class WorkerManager(Manager, Generic[W]):
    """Keeps a worker process running and configured.

    :param started: called after each start of the worker, so that its messages are read.
    """

    #: Log level and text if the worker cannot be set up when the agent starts.
    NOT_READY: ClassVar[tuple[int, str]] = logging.INFO, "A worker is not ready yet"

    def __init__(self, worker: W, started: Callable[[], None]) -> None:
        self._worker, self._started = worker, started
        self._lock = threading.Lock()  # held while the worker is started or configured
        self._in_force: dict[str, Any] | None = None  # the configuration that the worker has accepted
        self._problem: ClusterError | None = None
        self._shown: dict[str, Any] = {}  # the worker's last reply to ``look``

    def begin(self) -> None:
        """Set the worker up before the gateway can become active. After a failure the job tries again."""
        try:
            self._first_set_up()
        except (ClusterError, OSError) as error:
            level, text = self.NOT_READY
            log.log(level, "%s: %s", text, error)

    def stop(self) -> None:
        self._worker.stop()

    def _first_set_up(self) -> None:
        """Override this if a takeover needs the worker."""

    @contextmanager
    def _setting_up(self) -> Iterator[None]:
        """Hold the lock, and keep a failure as the problem to show."""
        with self._lock:
            try:
                yield
            except ClusterError as error:
                self._problem = error
                raise
            self._problem = None

    def _ensure_running(self) -> bool:
        """Start the worker unless it runs; return whether it was started."""
        if self._worker.alive():
            return False
        self._in_force = None
        self._worker.start()
        self._started()
        return True

    def _configure(self, setup: dict[str, Any], timeout_s: float, **options: Any) -> None:
        self._worker.ask("configure", timeout_s, setup=setup, **options)
        self._in_force = setup


def problem_status(problem: ClusterError | None) -> dict[str, str]:
    """Return a manager's problem as the verb ``status`` shows it."""
    return {"problem": problem.message if problem else "", "remedy": problem.remedy if problem else ""}
