"""Starts and stops the firmware's services. Each runs either on the active gateway only or on both."""

import logging
import threading
from collections.abc import Iterable, Mapping, Sequence

from ..core.backoff import compute_delay_s
from ..core.health.alarms import Alarm
from ..core.health.proofs import MAX_AGE_S, Proof
from ..core.i18n.sentence import Sentence, join_sentences
from ..core.linux.clock import boot_time_s
from ..core.rpc.dispatch import handles
from ..core.values import read, write
from ..errors import ClusterError
from . import startable
from .api import ServiceStatus
from .config import Argv, Service
from .interface import Participant, Stage
from .refresh_socket import request_refresh
from .startable import INSPECT_INTERVAL_S, REINSPECT_INTERVAL_S, SYSTEMCTL
from .subprocesses import CommandFailed, Program, kill_leftovers, terminate_programs
from .worker_api import SERVICES, FirmwareSetup, RefreshDaemons, ServicesReport

log = logging.getLogger(__name__)
#: The interval between two runs of a service's status command, in seconds.
STATUS_INTERVAL_S = 3.0
#: The first and the maximum delay before a dead service is restarted, in seconds. Each failure doubles the delay.
MIN_RESTART_DELAY_S = 1.0
MAX_RESTART_DELAY_S = 60.0
#: Uptime after which earlier failures are forgotten, in seconds.
STABLE_UPTIME_S = 30.0
#: Seconds that a foreground program gets to stop: during a handover, and when the agent has stopped responding.
STOP_TIMEOUT_S = 0.4
EMERGENCY_STOP_TIMEOUT_S = 0.2
#: On the passive gateway, a daemon must answer on its refresh socket within this many seconds to count as ready.
READY_TIMEOUT_S = 1.0

UNKNOWN = float("-inf")
_RETRIED = Sentence("It is retried automatically.")


class ManagedService:
    """The run-time state of one declared service."""

    def __init__(self, service: Service, owner: str) -> None:
        self.service = service
        self.mark = f"{owner}:{service.name}"
        self.program: Program | None = None  #: the process of a foreground service
        self.runs = False
        self.problem: ClusterError | None = None
        self.since = boot_time_s()
        self.failures = 0
        self.retry_at = float("-inf")
        self.status_checked_at = UNKNOWN  #: when the service's status was last checked
        self.stale: ClusterError | None = None  #: why the refresh failed when this gateway became active
        self.refresh_at = float("-inf")
        self.obstacle = ""  #: Why the service could not be started if this gateway took over; empty if it could.
        #: When it was last checked that the service could be started; None while this gateway is active.
        self.inspected_at: float | None = None
        self.observed_at = UNKNOWN  #: when the service was last seen running or stopped
        #: Why the passive gateway's daemon did not catch up when it was last asked; empty if it did, None if not asked.
        self.lag: str | None = None

    def commands(self) -> tuple[Argv, Argv, Argv]:
        """Return the commands for start, stop and status."""
        unit = self.service.unit
        if unit:
            return (
                (SYSTEMCTL, "start", unit),
                (SYSTEMCTL, "stop", unit),
                (SYSTEMCTL, "is-active", "--quiet", unit),
            )
        return self.service.start, self.service.stop, self.service.status

    def set_running(self, runs: bool) -> None:
        """Record whether the service is running."""
        if runs is not self.runs:
            self.runs = runs
            self.since = boot_time_s()

    def record_failure(self, error: ClusterError, now_s: float | None = None) -> None:
        """Record a failure, and schedule a retry with back-off."""
        self.problem = error
        now_s = boot_time_s() if now_s is None else now_s
        self.failures = min(self.failures + 1, 10)
        self.retry_at = now_s + compute_delay_s(self.failures, MIN_RESTART_DELAY_S, MAX_RESTART_DELAY_S)

    def poll(self, now: float) -> None:
        """Check whether the service is running.

        :param now: the current time, in seconds on the boot clock.
        """
        if self.service.run:
            code = self.program.code() if self.program else None
            if self.program is not None and code is not None:
                self.program = None
                # Kill leftover processes, or a service that daemonises would gain a copy with each restart.
                kill_leftovers(self.mark)
                why = Sentence("it exited with status %(code)s.", code=code)
                self.record_failure(
                    CommandFailed(
                        why, Sentence("See its output in the agent's log (journalctl -u hsmx-cluster-agent).")
                    ),
                    now,
                )
            self.set_running(self.program is not None)
            self.observed_at = now
        elif now - self.status_checked_at >= STATUS_INTERVAL_S:
            self.status_checked_at = now
            ran = self.runs
            self.set_running(Program(self.commands()[2], self.mark).wait(self.service.limit_s) == 0)
            self.observed_at = now
            if ran and not self.runs:
                self.record_failure(CommandFailed(Sentence("it has stopped."), Sentence("See the service's log.")), now)
        if self.runs and now - self.since > STABLE_UPTIME_S:
            self.failures = 0
            self.problem = None

    def check_startable(self, now: float) -> None:
        """On the passive gateway: check periodically whether a takeover could start the service."""
        interval_s = REINSPECT_INTERVAL_S if self.obstacle else INSPECT_INTERVAL_S
        if self.inspected_at is not None and now - self.inspected_at < interval_s:
            return
        service = self.service
        commands = (service.run, service.start, service.stop, service.status, service.refresh)
        obstacle = next(filter(None, (startable.find_program_problem(argv) for argv in commands if argv)), "")
        if service.unit and not obstacle:
            obstacle = startable.find_unit_problem(service.unit, service.limit_s)
        self.obstacle = obstacle
        self.inspected_at = now

    def check_caught_up(self) -> None:
        """On the passive gateway: check that the service's daemon has caught up, so that a takeover need not wait."""
        try:
            request_refresh(self.service.refresh_socket, READY_TIMEOUT_S)
            self.lag = ""
        except CommandFailed as error:
            self.lag = error.message

    def proof(self, max_age_s: float) -> Proof:
        """Return evidence that the passive gateway could start the service if it took over."""
        name = self.service.name
        runs_on_both = self.service.runs_on == "both"
        key = f"service_{name}"
        subject = Sentence("Service %(name)s", name=name)
        is_unasked = self.service.refresh_socket and self.lag is None
        if self.inspected_at is None or self.observed_at == UNKNOWN or is_unasked:
            return Proof(key, subject, False, Sentence("Service %(name)s has not been checked yet.", name=name))
        if self.obstacle:
            text = self.describe_start_problem()
        elif self.runs and self.lag:
            text = Sentence(
                "Service %(name)s has not caught up on the passive gateway: %(why)s", name=name, why=self.lag
            )
        elif runs_on_both and self.runs:
            text = Sentence("Service %(name)s is running on the passive gateway.", name=name)
        elif runs_on_both:
            text = Sentence("Service %(name)s is not running on the passive gateway.", name=name)
        elif self.runs:
            text = Sentence("Service %(name)s has not stopped on the passive gateway.", name=name)
        else:
            text = Sentence("Service %(name)s is installed on the passive gateway.", name=name)
        holds = not self.obstacle and not self.lag and self.runs is runs_on_both
        return Proof(key, subject, holds, text, min(self.inspected_at, self.observed_at), max_age_s)

    def describe_start_problem(self) -> str:
        return Sentence("Service %(name)s would fail at a takeover: %(why)s", name=self.service.name, why=self.obstacle)

    def refresh(self) -> None:
        """Let the service update the kernel's state."""
        service = self.service
        try:
            if service.refresh_socket:
                request_refresh(service.refresh_socket, service.limit_s, may_be_starting=self.runs)
            else:
                Program(service.refresh, self.mark).wait_for_success(service.limit_s)
            self.stale = None
        except CommandFailed as error:
            self.stale = error
            self.refresh_at = boot_time_s() + MIN_RESTART_DELAY_S

    def status(self, wanted: bool) -> ServiceStatus:
        service = self.service
        state = "runs" if self.runs else "stopped"
        if self.runs is not wanted:
            state = "failed" if self.problem is not None else "changes"
        return {
            "name": service.name,
            "runs_on": service.runs_on,
            "when": service.when,
            "wanted": wanted,
            "runs": self.runs,
            "state": state,
            "since_s": round(boot_time_s() - self.since, 1),
            "restarts": self.failures,
            "problem": self.problem.message if self.problem else "",
            "stale": self.stale.message if self.stale else "",
        }


class FirmwareServices(Participant):
    """Starts, stops and restarts the declared services."""

    name = SERVICES.name
    order = 50

    def __init__(self) -> None:
        self._services: list[ManagedService] = []
        self._owner = ""
        #: Which active-only services may run now: those that start ``before`` or ``after`` the addresses are added.
        self._allowed: frozenset[str] = frozenset()
        self._detached: list[Program] = []  #: Programs that were started without waiting for them to exit.
        self._lock = threading.Lock()  # makes checking ``_allowed`` and starting atomic

    # -- steps ------------------------------------------------------------------------------------------------

    def configure(self, data: Mapping[str, object]) -> None:
        setup = read(FirmwareSetup, data)
        self._owner = setup.owner or self._owner
        declared = setup.services
        unchanged = {managed.service.name: managed for managed in self._services if managed.service in declared}
        gone = [managed for managed in self._services if managed.service.name not in unchanged]
        kill_leftovers(
            *(f"{self._owner}:{service.name}" for service in declared if service.run and service.name not in unchanged)
        )
        self._services = [unchanged.get(service.name) or ManagedService(service, self._owner) for service in declared]
        self._stop(gone)

    def is_awaited(self, stage: Stage) -> bool:
        return stage is not Stage.BEFORE_ACTIVE or any(managed.service.delays_activation for managed in self._services)

    def before_active(self) -> None:
        self._set_allowed_start_phases({"before"})
        try:
            self._start()
        finally:
            for managed in self._services:
                managed.lag = None
                if managed.service.has_refresh and self._allowed:
                    managed.refresh()

    def after_active(self) -> None:
        self._set_allowed_start_phases({"before", "after"})
        self._start()

    def before_passive(self) -> None:
        self._set_allowed_start_phases(())
        for managed in self._services:
            managed.stale = None
        self._stop(self._list_active_only_services())

    def after_passive(self) -> None:
        self.before_passive()

    def stop_now(self) -> None:
        self._set_allowed_start_phases(())
        for managed in self._list_active_only_services():
            # A stop command is started detached, so that it can finish after this process has exited.
            if not managed.service.run:
                managed.status_checked_at = UNKNOWN
                self._start_program_without_waiting(managed.commands()[1], managed.mark)
                if managed.service.unit:  # Kill the unit as well, because its normal stop may take too long.
                    self._start_program_without_waiting(
                        (SYSTEMCTL, "kill", "--signal=KILL", managed.service.unit), managed.mark
                    )
        terminate_programs(
            [program for managed in self._list_active_only_services() if (program := managed.program)],
            EMERGENCY_STOP_TIMEOUT_S,
        )
        kill_leftovers(*(managed.mark for managed in self._list_active_only_services() if managed.service.run))

    def tick(self, now_s: float) -> None:
        for managed in self._services:
            if self._allowed:
                managed.obstacle = ""
                managed.inspected_at = None
            else:
                managed.check_startable(now_s)
            try:
                managed.poll(now_s)
                wanted = self._should_run(managed)
                if managed.runs is not wanted and now_s >= managed.retry_at:
                    if wanted:
                        self._start_service(managed)
                    elif managed.service.runs_on == "active":
                        self._stop([managed])
                if managed.stale and managed.runs and now_s >= managed.refresh_at:
                    managed.refresh()
                if managed.service.refresh_socket and not self._allowed:
                    managed.check_caught_up()
            except ClusterError as error:
                managed.record_failure(error, now_s)

    @handles(RefreshDaemons)
    def refresh_daemons(self) -> None:
        """Let the daemons catch up before a planned failover. This runs beside the steps, so it changes no state."""
        for managed in self._services:
            if managed.service.refresh_socket:
                request_refresh(managed.service.refresh_socket, READY_TIMEOUT_S)

    def status(self) -> ServicesReport:
        services = [managed.status(self._should_run(managed)) for managed in list(self._services)]
        alarms = [alarm.as_dict() for managed in list(self._services) for alarm in self._build_alarms(managed)]
        # The services are checked one after another, so their timeouts add up.
        max_age_s = MAX_AGE_S + sum(managed.service.limit_s for managed in self._services)
        proofs = [] if self._allowed else [write(managed.proof(max_age_s)) for managed in list(self._services)]
        return {"services": services, "alarms": alarms, "proofs": proofs}

    # -- helpers ----------------------------------------------------------------------------------------------

    def _start_program_without_waiting(self, argv: Argv, mark: str) -> None:
        """Start a program without waiting for it to exit."""
        self._detached = [program for program in self._detached if program.code() is None]
        try:
            self._detached.append(Program(argv, mark, captured=False, tied=False))
        except CommandFailed as error:  # the other services must still be stopped
            log.warning("%s", error.message)

    def _set_allowed_start_phases(self, phases: Iterable[str]) -> None:
        with self._lock:
            self._allowed = frozenset(phases)

    def _should_run(self, managed: ManagedService) -> bool:
        return managed.service.runs_on == "both" or managed.service.when in self._allowed

    def _list_active_only_services(self) -> list[ManagedService]:
        return [managed for managed in reversed(self._services) if managed.service.runs_on == "active"]

    def _start(self) -> None:
        """Start the allowed services that are not running, in order.

        :raises CommandFailed: a service could not be started; the others were started.
        """
        failed: list[str] = []
        for managed in self._services:
            if self._should_run(managed) and not managed.runs:
                try:
                    self._start_service(managed)
                except ClusterError as error:
                    managed.record_failure(error)
                    failed.append(
                        Sentence("%(name)s could not be started: %(why)s", name=managed.service.name, why=error.message)
                    )
        if failed:
            raise CommandFailed(join_sentences(failed), _RETRIED)

    def _start_service(self, managed: ManagedService) -> None:
        with self._lock:  # so that a stop cannot come between the check and the start
            if not self._should_run(managed):
                return
            if managed.service.run:
                managed.program = Program(managed.service.run, managed.mark, captured=False)
                managed.set_running(True)
                return
            starting = managed.program = Program(managed.commands()[0], managed.mark)
        try:
            starting.wait_for_success(managed.service.limit_s)
        finally:
            managed.program = None
        managed.problem = None
        managed.set_running(True)
        managed.status_checked_at = managed.observed_at = boot_time_s()

    def _stop(self, services: Sequence[ManagedService]) -> None:
        """Stop services, all at the same time.

        :raises CommandFailed: a service could not be stopped; the others were stopped.
        """
        foreground = [managed for managed in services if managed.service.run and managed.program]
        stopping: list[tuple[ManagedService, Program]] = []
        failed: list[str] = []

        def record_stop_failure(managed: ManagedService, error: ClusterError) -> None:
            managed.record_failure(error)
            failed.append(
                Sentence("%(name)s could not be stopped: %(why)s", name=managed.service.name, why=error.message)
            )

        for managed in services:
            if not managed.service.run and (managed.runs or managed.status_checked_at == UNKNOWN):
                try:
                    stopping.append((managed, Program(managed.commands()[1], managed.mark)))
                except CommandFailed as error:
                    record_stop_failure(managed, error)
        terminate_programs([managed.program for managed in foreground if managed.program], STOP_TIMEOUT_S)
        kill_leftovers(*(managed.mark for managed in foreground))
        for managed in foreground:
            managed.program = None
            managed.problem = None
            managed.failures = 0
            managed.set_running(False)
        for managed, program in stopping:
            try:
                program.wait_for_success(managed.service.limit_s)
                managed.problem = None
                managed.failures = 0
                managed.status_checked_at = boot_time_s()
                managed.observed_at = managed.status_checked_at
                managed.set_running(False)
            except ClusterError as error:
                record_stop_failure(managed, error)
        if failed:
            raise CommandFailed(join_sentences(failed), _RETRIED)

    def _build_alarms(self, managed: ManagedService) -> list[Alarm]:
        wanted = self._should_run(managed)
        name = managed.service.name
        problem = managed.problem
        if (stale := managed.stale) and managed.runs:
            text = Sentence(
                "Service %(name)s could not be refreshed, so guests may have to log in again: %(why)s",
                name=name,
                why=stale.message,
            )
            remedy = join_sentences([stale.remedy, _RETRIED])
            return [Alarm("service_*", "critical", text, remedy, subject=name)]
        if managed.obstacle and managed.runs is wanted:
            return [Alarm("service_*", "warning", managed.describe_start_problem(), startable.REMEDY, subject=name)]
        if problem is None or not (managed.runs or wanted) or (managed.runs and wanted and managed.failures < 2):
            return []
        if managed.runs and wanted:
            text = Sentence(
                "Service %(name)s was restarted %(failures)s times: %(why)s",
                name=name,
                failures=managed.failures,
                why=problem.message,
            )
        elif wanted:
            text = Sentence("Service %(name)s is not running: %(why)s", name=name, why=problem.message)
        else:
            text = Sentence(
                "Service %(name)s is still running on the passive gateway: %(why)s", name=name, why=problem.message
            )
        severity = "warning" if managed.runs and wanted else "critical"
        return [Alarm("service_*", severity, text, join_sentences([problem.remedy, _RETRIED]), subject=name)]
