"""The services worker: follows the agent's stages, and stops active-only services if the agent is dead or silent.

The agent sends its stage on the fast socket at each change and each renewal of the address lease. After a silence of
``bound_s``, which is shorter than the lease, the peer may soon be active.
"""

import contextlib
import logging
import os
import select
import signal
import threading
import time
from collections.abc import Iterable

from ..core.linux.clock import boot_time_s
from ..core.rpc.dispatch import handles
from ..core.rpc.worker import AgentSocket, WorkerDispatcher, open_agent_sockets
from ..core.rpc.worker_api import WATCHDOG_LEASE_FRACTION, SetStage, StageReachedEvent, StepFailedEvent
from ..errors import ClusterError
from .interface import Participant, Stage, Transition
from .orchestrator import Orchestrator
from .worker_api import Configure, GetReport, WorkerReport

log = logging.getLogger(__name__)
#: The watchdog timeout that applies until the agent has sent a configuration, in seconds.
WATCHDOG_TIMEOUT_S = 1.5
#: When the agent of a passive gateway stops, running steps get this many seconds to finish.
SHUTDOWN_TIMEOUT_S = 1.0
#: A failing periodic task is reported at most once in this many seconds, even if its message changes.
REPORT_INTERVAL_S = 600.0


class ServicesWorker:
    """The worker process that starts and stops services on role changes. It runs until the agent disconnects."""

    def __init__(
        self,
        fast_socket: AgentSocket,
        slow_socket: AgentSocket,
        participants: Iterable[Participant],
        transition: Transition,
    ) -> None:
        ordered = sorted(participants, key=lambda participant: participant.order)
        self._fast_socket = fast_socket
        self._slow_socket = slow_socket
        self._transition = transition
        self._orchestrator = Orchestrator(ordered, self._report_failure, self._report_reached_stage)
        self._dispatcher = WorkerDispatcher(self, *ordered)
        self._watchdog_timeout_s = WATCHDOG_TIMEOUT_S
        self._heard_at = boot_time_s()
        # For each participant, its last error and the time when that error was reported.
        self._last_errors: dict[str, tuple[str, float]] = {}
        self._timeout_changed = threading.Event()
        self._ending = threading.RLock()

    def run(self) -> None:
        """Handle the agent's requests until the agent disconnects. Call :meth:`end` afterwards."""
        threading.Thread(target=self._serve_configuration_and_report_requests, name="slow socket", daemon=True).start()
        threading.Thread(target=self._run_watchdog, name="watch", daemon=True).start()
        turn = granted_turn = None
        while (message := self._fast_socket.read()) is not None:
            # The watchdog uses the time at which the agent sent the message, not the time at which it was read.
            self._heard_at = max(self._heard_at, message["at"])
            # Skip the usual validation of the message, to save time during a failover.
            request = SetStage(**message["arguments"])
            if request.lease_s:
                self._set_watchdog_timeout(WATCHDOG_LEASE_FRACTION * request.lease_s)
            if boot_time_s() - self._heard_at < self._watchdog_timeout_s:
                self._transition.reason = request.reason
                self._transition.term = request.term
                self._transition.released = request.released
                self._transition.drains = request.drains
                self._transition.needs_data = request.needs_data
                if Stage(request.stage) is Stage.ACTIVE:
                    self._transition.writes_wait = request.writes_wait
                    self._transition.commits_wait_until = request.commits_wait_until
                # A keep-alive repeats the number of the last request, so only a new number means a new request.
                if request.turn != turn:
                    turn = request.turn
                    self._transition.at = message["at"]
                self._orchestrator.request_stage(Stage(request.stage), request.turn)
                if request.granted and request.turn != granted_turn:
                    granted_turn = request.turn
                    self._orchestrator.report_grant()

    def _set_watchdog_timeout(self, timeout_s: float) -> None:
        if timeout_s != self._watchdog_timeout_s:
            self._watchdog_timeout_s = timeout_s
            self._timeout_changed.set()

    def _run_watchdog(self) -> None:
        """Stop active-only services when the agent has been silent for too long."""
        confirmed = False
        while True:
            silent_s = boot_time_s() - self._heard_at
            if silent_s < self._watchdog_timeout_s:
                confirmed = False
                self._timeout_changed.wait(self._watchdog_timeout_s - silent_s + 0.001)
                self._timeout_changed.clear()
            elif not confirmed or select.select([self._fast_socket], [], [], 0)[0]:
                confirmed = True  # Check once more, because this process may have been delayed rather than the agent.
                time.sleep(0.005)
            else:
                if self._orchestrator.stop_now():
                    log.warning("The agent is silent: active-only services were stopped after %.1f s", silent_s)
                time.sleep(0.1)

    def end(self) -> None:
        """Stop active-only services and exit."""
        with self._ending:  # The lock is needed because the threads of both sockets call this method.
            if not self._orchestrator.stop_now():
                # In an orderly shutdown, the last step of the role change may still be running.
                self._orchestrator.wait_until_idle(SHUTDOWN_TIMEOUT_S)
            os._exit(0)

    def _serve_configuration_and_report_requests(self) -> None:
        self._dispatcher.serve(self._slow_socket)
        self.end()

    @handles(Configure)
    def configure(self, request: Configure) -> None:
        self._set_watchdog_timeout(request.setup["bound_s"])
        self._orchestrator.configure(request.setup["participants"])

    @handles(GetReport)
    def get_report(self) -> WorkerReport:
        return self._orchestrator.status()

    def _report_failure(self, name: str, step: str, error: ClusterError) -> None:
        last_message, at = self._last_errors.get(name, ("", float("-inf")))
        now = boot_time_s()
        if step == "tick" and (last_message == error.message or now - at < REPORT_INTERVAL_S):
            return  # Treat the error as a repetition of the last one, even if its text differs.
        self._last_errors[name] = error.message, now
        self._send_event(StepFailedEvent(event="failed", participant=name, step=step, error=error.as_dict()))

    def _report_reached_stage(self, stage: Stage, turn: int) -> None:
        self._send_event(
            StageReachedEvent(event="reached", stage=stage.value, turn=turn, silenced=self._transition.silenced)
        )

    def _send_event(self, event: StepFailedEvent | StageReachedEvent) -> None:
        with contextlib.suppress(OSError):  # the agent has disconnected, which the reading thread will notice
            self._fast_socket.write(event)


def main(participants: Iterable[Participant], transition: Transition) -> None:
    worker = ServicesWorker(*open_agent_sockets(), participants, transition)
    # The agent stops this process with SIGTERM.
    signal.signal(signal.SIGTERM, lambda *_: worker.end())
    try:
        worker.run()
    finally:  # no active-only service may outlive this process
        worker.end()
