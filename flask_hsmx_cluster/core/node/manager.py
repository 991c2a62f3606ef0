"""Base classes of the managers. A manager is the part of a feature that runs in the agent."""

from __future__ import annotations

import logging
import threading
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from functools import cached_property
from typing import ClassVar, Generic, TypeVar

from ...errors import ClusterError
from ..health.alarms import Alarm, AlarmRegistry
from ..health.proofs import Proof
from ..health.snapshot import Snapshot
from ..health.status import AlarmStatus, Status
from ..linux.clock import boot_time_s
from ..rpc.worker_process import WorkerProcess
from .scheduler import Periodic

log = logging.getLogger(__name__)
W = TypeVar("W", bound=WorkerProcess)
#: How long a starting agent waits for a worker, s. It must adopt its addresses before their lease ends.
START_TIMEOUT_S = 1.0
#: Interval of a job that has no work in this configuration, s. Waking a job costs more than most jobs do.
DORMANT_INTERVAL_S = 60.0


class Manager:
    """The part of a feature that the agent runs. A feature overrides only the hooks that concern it."""

    #: The names of the jobs that must run while the others hang on a link or a database.
    URGENT_JOBS: ClassVar[tuple[str, ...]] = ()
    #: The names of the jobs that pause for :data:`DORMANT_INTERVAL_S` without work. See :meth:`wake_condition`.
    DORMANT_JOBS: ClassVar[tuple[str, ...]] = ()
    #: True if a fault here can leave guests unserved. Its alarms and proofs are then listed first.
    IS_LISTED_FIRST: ClassVar[bool] = False

    # -- life cycle and jobs ----------------------------------------------------------------------------------

    def start(self) -> None:
        """Initialise the feature before the gateway can become active."""

    def cancel(self) -> None:
        """Cancel work that would delay the agent's exit."""

    def periodic_jobs(self) -> Periodic:
        """Return period (s) and function of each job, by name."""
        return {}

    def schedule_jobs(self, schedule: Callable[[Periodic], None]) -> None:
        """Register the jobs with the scheduler. Override this for jobs that start later."""
        schedule(self.periodic_jobs())

    def wake_condition(self) -> object:
        """Return a value whose change wakes all dormant jobs, as a change of the settings does."""
        return None

    def on_role_change(self) -> None:
        """Called when this gateway has become active or passive."""

    def on_leave(self) -> None:
        """This gateway has left its cluster. Clean up at once: the agent may be stopped next."""

    # -- a failover on request --------------------------------------------------------------------------------

    def check_handover(self) -> None:
        """Raise :class:`.RequestRefused` to forbid a failover on request, even a forced one."""

    def await_delivery(self) -> bool:
        """Wait a moment until the peer has this gateway's latest changes, and return whether it has."""
        return True

    def require_replicated_data(self) -> None:
        """Raise :class:`.RequestRefused` if the peer lacks data. A forced failover skips this check."""

    def prepare_handover(self) -> None:
        """Do preparatory work that shortens the handover. Raise :class:`.RequestRefused` if data would be lost."""

    def find_failback_obstacle(self) -> str:
        """Return why the preferred gateway must not take over now; empty if it may."""
        return ""

    # -- health and status ------------------------------------------------------------------------------------

    def directories(self) -> list[str]:
        """Return the directories on whose disks this gateway depends."""
        return []

    def find_database_fault(self) -> str:
        """Return why the host's database cannot serve although it answers; empty if it can."""
        return ""

    def declarations(self) -> Iterable[str]:
        """Describe each item that the firmware declares.

        The passive gateway must declare all items of the active one.
        """
        return ()

    def amend_snapshot(self, snapshot: Snapshot) -> None:
        """Replace values of the heartbeat's snapshot. Change none of them in place: they are not copies."""

    def amend_status(self, status: Status) -> None:
        """Add to the core's part of the status. A section of a feature comes from :func:`.provides`."""

    def explain_alarms(self, alarms: list[AlarmStatus], snapshot: Snapshot) -> list[AlarmStatus]:
        """Return all alarms of this gateway, each with the cause that it follows from."""
        return alarms

    @cached_property
    def registry(self) -> AlarmRegistry:
        """The alarm registry, which by default records no events.

        A manager that sets a recording registry updates it from its jobs.
        """
        return AlarmRegistry()

    def alarms(self) -> Iterable[Alarm]:
        """Return the alarm conditions that are present now."""
        return self.registry.raised()

    def proofs(self) -> Iterable[Proof]:
        """Return the latest check result of each component that a failover needs, without waiting.

        The passive gateway checks its own components. Either gateway may check the replication between the two. A fault
        that only the active gateway has is an alarm instead, because a failover would cure it.
        """
        return ()

    def update_alarms(self) -> None:
        self.registry.update(self.alarms(), boot_time_s())

    def alarm_status(self) -> list[AlarmStatus]:
        """Return the alarms with their ages, as the verb ``status`` shows them. Never writes to the store."""
        if self.registry.record is None:
            self.update_alarms()
        return self.registry.as_dicts(boot_time_s())


def sort_for_listing(managers: Iterable[Manager]) -> list[Manager]:
    """Return the managers in the order of their alarms and proofs."""
    return sorted(managers, key=lambda manager: not manager.IS_LISTED_FIRST)


class WorkerManager(Manager, Generic[W]):
    """Keeps a worker process running and configured.

    :param started: called after each start of the worker, so that its messages are read.
    """

    #: Log level and text if the worker cannot be set up when the agent starts.
    NOT_READY: ClassVar[tuple[int, str]] = logging.INFO, "A worker is not ready yet"

    def __init__(self, worker: W, started: Callable[[], None]) -> None:
        self._worker = worker
        self._started = started
        self._lock = threading.Lock()  # held while the worker is started or configured
        self._problem: ClusterError | None = None

    def start(self) -> None:
        """Set the worker up before the gateway can become active. After a failure the job tries again."""
        try:
            self._set_up_at_start()
        except (ClusterError, OSError) as error:
            level, text = self.NOT_READY
            log.log(level, "%s: %s", text, error)

    def _set_up_at_start(self) -> None:
        """Override this if a takeover needs the worker."""

    @contextmanager
    def _lock_for_setup(self) -> Iterator[None]:
        """Hold the worker's lock, and record a failure for the status."""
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
        self._worker.start()
        self._started()
        return True
