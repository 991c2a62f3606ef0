"""Loads the app once more after a join, to find out before the next boot whether it starts on a passive gateway."""

from collections.abc import Callable, Iterator, Sequence

from ..core.health.alarms import Alarm
from ..core.linux.clock import boot_time_s
from ..core.node.manager import Manager
from ..core.node.part import AgentCore, AgentPart
from ..core.node.scheduler import Periodic
from ..replication.in_agent.manager import ReplicationManager
from .loader import AWAITS_COPY, JOIN_JOB, LOADING, Failure, Launch, Loader
from .manager import DONE_INTERVAL_S, MAX_RETRY_INTERVAL_S, POLL_INTERVAL_S, StartupManager, build_not_loaded_alarm

#: An app that has not loaded after this many seconds is not slow, but hangs.
LOAD_TIMEOUT_S = 600.0


class JoinCheck(AgentPart, Manager):
    """Repeats the load until it succeeds. The app's configuration is discarded, so nothing restarts.

    :param startup: loads the app already, if the agent had to start without it.
    :param watch_locks: gets the locks and addresses that the app has won as it loaded.
    """

    def __init__(
        self,
        core: AgentCore,
        launch: Launch,
        replication: ReplicationManager,
        startup: StartupManager | None,
        watch_locks: Callable[[Sequence[str]], None],
    ) -> None:
        super().__init__(core)
        self._launch = launch
        self._replication = replication
        self._startup = startup
        self._watch_locks = watch_locks
        self._is_due = False
        self._failure: Failure | None = None
        self._loader: Loader | None = None
        self._kill_at = 0.0
        self._is_result_void = False

    def periodic_jobs(self) -> Periodic:
        return {JOIN_JOB: (self._choose_interval_s, self.advance)}

    def on_join(self) -> None:
        self._is_due = True
        self._failure = None
        self._is_result_void = True
        self._replication.supervisor.when_shared(lambda: self._wake(JOIN_JOB))

    def on_role_change(self) -> None:
        self._is_result_void = True
        if self._is_due:
            self._wake(JOIN_JOB)

    def cancel(self) -> None:
        if (loader := self._loader) is not None:
            loader.kill()

    def advance(self) -> str:
        """Take the next step: wait for the initial copy, start a loader, or collect its report."""
        if self._loader is not None:
            return self._collect_report(self._loader)
        if not self._is_due or not self._replication.shared or self._cluster.role() == "standalone":
            return "nothing to test"
        if not self._can_test():
            return AWAITS_COPY
        self._is_result_void = False
        self._kill_at = boot_time_s() + LOAD_TIMEOUT_S
        self._loader = Loader.spawn(self._launch)
        return LOADING

    def alarms(self) -> Iterator[Alarm]:
        # In another role the app would load, so nothing could show that it has been repaired.
        if (failure := self._failure) and self._cluster.role() == "passive":
            yield build_not_loaded_alarm(failure)

    def _can_test(self) -> bool:
        if self._cluster.role() != "passive" or (self._startup and self._startup.is_pending()):
            return False
        # Before the copy is complete, an app that only fills empty tables would write.
        report = self._replication.last_report()
        return bool(report.get("follows")) and not report["following"]["under_way"]

    def _collect_report(self, loader: Loader) -> str:
        if (report := loader.poll()) is None:
            if boot_time_s() >= self._kill_at:
                self._failure = Failure(f"it takes more than {LOAD_TIMEOUT_S:.0f} s")
                self._is_result_void = True
                loader.kill()
            return LOADING
        self._loader = None
        self._watch_locks(report.config.seats if report.config else ())
        if self._is_result_void or not self._can_test():
            return AWAITS_COPY
        self._failure = report.failure
        self._is_due = report.config is None
        return "the app cannot start" if self._is_due else "the app can start"

    def _choose_interval_s(self) -> float:
        if self._loader is not None:
            return POLL_INTERVAL_S
        if not self._is_due or not self._replication.shared:
            return DONE_INTERVAL_S
        return MAX_RETRY_INTERVAL_S if self._failure or self._cluster.role() != "passive" else POLL_INTERVAL_S
