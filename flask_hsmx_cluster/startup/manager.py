"""Keeps trying to load the app while the agent runs with its last good configuration."""

import os
from collections.abc import Callable, Iterator, Sequence

from ..core.health.alarms import Alarm
from ..core.health.snapshot import Summary
from ..core.health.verdict import APP_IS_LOADING
from ..core.i18n.sentence import Sentence
from ..core.linux.clock import boot_time_s
from ..core.node.manager import Manager
from ..core.node.scheduler import Periodic
from ..errors import ClusterError, PeerUnavailable, cause_of
from ..replication.in_agent.local_tables import LocalTables
from .config import NEXT, AppConfig
from .loader import JOB, LOADING, REFUSED_WRITE_REMEDY, RESTARTING, Failure, Launch, Loader, LoadReport

POLL_INTERVAL_S = 1.0
#: The retry interval doubles from the minimum to the maximum, in seconds.
MIN_RETRY_INTERVAL_S = 2.0
MAX_RETRY_INTERVAL_S = 30.0
#: A loader is killed after this many seconds.
#: The limit doubles with each attempt, because the app may be running a long migration.
MIN_LOAD_TIMEOUT_S = 90.0
MAX_LOAD_TIMEOUT_S = 3600.0
#: Period of the job once the app has loaded, in seconds.
DONE_INTERVAL_S = 86400.0


class StartupManager(Manager):
    """Retries loading the host's app, in an agent that had to start without it.

    :param running: the configuration that this agent is running with.
    :param restart: restarts the agent without a failover; raises :class:`ClusterError` if that is not possible now.
    :param get_summary: returns this gateway and its peer, as the status has them.
    :param watch_locks: gets the locks and addresses that the app has won as it loaded.
    :param clock: the current time, in seconds on the boot clock.
    """

    def __init__(
        self,
        launch: Launch,
        running: AppConfig,
        restart: Callable[[], object],
        get_summary: Callable[[], Summary],
        watch_locks: Callable[[Sequence[str]], None],
        local_tables: LocalTables,
        clock: Callable[[], float] = boot_time_s,
    ) -> None:
        self._launch = launch
        self._running = running
        self._restart = restart
        self._get_summary = get_summary
        self._watch_locks = watch_locks
        self._local_tables = local_tables
        self._clock = clock
        self._failure = launch.failure
        self._loader = launch.loader
        self._loaded: AppConfig | None = None
        self._restart_refusal: ClusterError | None = None
        self._restarting = False
        self._load_timeout_s = MIN_LOAD_TIMEOUT_S
        self._retry_interval_s = MIN_RETRY_INTERVAL_S
        self._retry_at = clock()
        self._kill_at = clock() + MIN_LOAD_TIMEOUT_S
        self._killed = False

    def is_pending(self) -> bool:
        """Return whether the app has yet to load."""
        return self._loaded is None

    def periodic_jobs(self) -> Periodic:
        return {JOB: (self._interval_s, self.advance)}

    def advance(self) -> str:
        """Take the next step: start a loader, collect its report, or restart with the new configuration."""
        if is_watching := self._is_watching_fence():
            self._local_tables.assume_those_of_peer()
        if self._loader is not None:
            self._collect_loader_report(self._loader)
        elif self._loaded is None and (not is_watching or self._clock() >= self._retry_at):
            self._start_loader()
        if self._loaded is None:
            return LOADING if self._loader else "the app cannot be loaded"
        if self._loaded == self._running:
            return "the app has loaded, and its configuration is unchanged"
        try:
            self._restart_agent_once()
        except ClusterError as error:
            self._restart_refusal = error
            self._increase_retry_interval()
            return f"waits: {error.message}"
        return RESTARTING

    def stop(self) -> None:
        """Stop the loader.

        If the agent is restarting to use a new configuration, save that configuration for the next agent.
        """
        if (loader := self._loader) is not None:
            loader.kill()
        if self._restarting and self._loaded is not None:
            # Save the configuration, because a slow app would not load in time for the next start either.
            self._loaded.save(NEXT)
            # Without systemd, no service manager may be there to start the next agent.
            if "NOTIFY_SOCKET" not in os.environ:
                self._launch.repeat()

    def alarms(self) -> Iterator[Alarm]:
        if self._loaded is None:
            yield build_not_loaded_alarm(self._failure)
        elif (refusal := self._restart_refusal) is not None:
            yield Alarm(
                "app_changed",
                "warning",
                Sentence(
                    "The app's configuration has changed, and the agent waits to restart: %(why)s", why=refusal.message
                ),
                Sentence(
                    "The agent retries automatically. "
                    "To restart it now, run `flask cluster agent restart --within-s 60`."
                ),
            )

    def _restart_agent_once(self) -> None:
        if self._restarting:
            return
        summary = self._get_summary()
        if summary["node"]["role"] == "active" and summary["peer"] and summary["peer"]["role"] == "unknown":
            # While the peer is unreachable, the addresses could expire before the restart has finished.
            raise PeerUnavailable(Sentence("The other gateway is unreachable."))
        self._restart()
        self._restarting = True

    def _is_watching_fence(self) -> bool:
        """Return whether a fence is lifted only on the word of the active gateway, which may share the table again."""
        return self._loaded is None and self._local_tables.is_fence_lifted

    def _interval_s(self) -> float:
        if self._loader is not None or self._is_watching_fence():
            return POLL_INTERVAL_S
        return DONE_INTERVAL_S if self._loaded == self._running else self._retry_interval_s

    def _start_loader(self) -> None:
        # Whatever the failure: an app may hide the refusal of its write, or repeat the write without end.
        self._local_tables.assume_those_of_peer()
        self._increase_retry_interval()
        self._kill_at = self._clock() + self._load_timeout_s
        self._killed = False
        try:
            self._loader = Loader.spawn(self._launch)
        except OSError as error:
            self._failure = Failure(f"{self._launch.command[0]}: {cause_of(error)}")

    def _increase_retry_interval(self) -> None:
        self._retry_interval_s = min(2 * self._retry_interval_s, MAX_RETRY_INTERVAL_S)

    def _collect_loader_report(self, loader: Loader) -> None:
        if (report := loader.poll()) is not None:
            self._loader = None
            self._retry_at = self._clock() + self._retry_interval_s
            self._store_loader_result(report)
        elif not self._killed and self._clock() >= self._kill_at:
            loader.kill()
            self._killed = True
            self._load_timeout_s = min(2 * self._load_timeout_s, MAX_LOAD_TIMEOUT_S)

    def _store_loader_result(self, report: LoadReport) -> None:
        self._watch_locks(report.config.seats if report.config else ())
        if report.config and not self._local_tables.confirm(report.config.agent.scope):
            return  # it may have loaded only because a fence was lifted
        self._loaded = report.config
        self._failure = None if self._killed else report.failure


def build_not_loaded_alarm(failure: Failure | None) -> Alarm:
    """Return the alarm for an app that failed to load. A failure of None means that the app is slow or hangs."""
    if failure is None:
        return Alarm(
            "app_not_loaded",
            "warning",
            APP_IS_LOADING,
            Sentence("If this lasts, find out what the app waits for as it starts. The agent retries automatically."),
        )
    if failure.refused_write:
        return Alarm(
            "app_writes_at_start",
            "warning",
            Sentence(
                "The app writes shared data as it starts, so it cannot start on a passive gateway: %(why)s.",
                why=failure.cause,
            ),
            REFUSED_WRITE_REMEDY,
        )
    return Alarm(
        "app_not_loaded",
        "warning",
        Sentence(
            "The app cannot be loaded: %(why)s. The agent runs with its last good configuration.", why=failure.cause
        ),
        Sentence("Repair the app, or what it needs as it starts. The agent retries automatically."),
    )
