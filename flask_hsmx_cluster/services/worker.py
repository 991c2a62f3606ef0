"""The services worker: follows the agent's stages, and stops active-only services if the agent is dead or silent.

The agent sends its stage on the fast socket at each change and each renewal of the address lease. After a silence of
``bound_s``, which is shorter than the lease, the peer may soon be active.
"""

from __future__ import annotations

import contextlib
import logging
import os
import select
import signal
import threading
import time
from collections.abc import Iterable

from ..core.rpc.dispatch import handles
from ..core.rpc.worker_api import SetStage, StageReachedEvent, StepFailedEvent
from ..errors import ClusterError
from ..linux.clock import boot_time_s
from ..worker import AgentSocket, WorkerDispatcher, sockets_to_agent
from .interface import Participant, Stage, Transition
from .orchestrator import Orchestrator
from .worker_api import Configure, GetReport, WorkerReport

log = logging.getLogger(__name__)
#: Without a set-up the agent may be silent this long, s.
BOUND_S = 1.5
#: Time for running steps when a passive agent stops, s; less than the agent waits.
SETTLE_S = 1.0
#: Shortest time between two reports of a failing tick, s. A program's message may differ each time.
SAY_INTERVAL_S = 600.0


class ServicesWorker:
    """Serves the agent until it goes."""

    def __init__(
        self, prompt: AgentSocket, patient: AgentSocket, participants: Iterable[Participant], transition: Transition
    ) -> None:
        ordered = sorted(participants, key=lambda participant: participant.order)
        self._prompt = prompt
        self._patient = patient
        self._situation = transition
        self._orchestrator = Orchestrator(ordered, self._failed, self._reached)
        self._dispatcher = WorkerDispatcher(self, *ordered)
        self._bound_s = BOUND_S
        self._heard_at = boot_time_s()
        self._said: dict[str, tuple[str, float]] = {}  # by participant: the last error, and when it was reported
        self._bound_changed = threading.Event()
        self._ending = threading.RLock()

    def run(self) -> None:
        """Serve both sockets until the agent closes the fast one. Call :meth:`end` afterwards."""
        threading.Thread(target=self._serve_patient, name="slow socket", daemon=True).start()
        threading.Thread(target=self._watch, name="watch", daemon=True).start()
        turn = None
        while (message := self._prompt.read()) is not None:
            # When the agent sent it counts, not when this process came to read it.
            self._heard_at = max(self._heard_at, message["at"])
            if boot_time_s() - self._heard_at < self._bound_s:
                request = SetStage(**message["arguments"])  # unchecked, because a failover waits for it
                self._situation.reason = request.reason
                self._situation.term = request.term
                self._situation.released = request.released
                if request.turn != turn:  # each keep-alive repeats the turn
                    turn = request.turn
                    self._situation.at = message["at"]
                self._orchestrator.want(Stage(request.stage), request.turn)

    def _watch(self) -> None:
        """Stop active-only services when the agent has been silent for too long."""
        sure = False
        while True:
            silent_s = boot_time_s() - self._heard_at
            if silent_s < self._bound_s:
                sure = False
                self._bound_changed.wait(self._bound_s - silent_s + 0.001)
                self._bound_changed.clear()
            elif not sure or select.select([self._prompt], [], [], 0)[0]:
                sure = True  # unless this process was late, and not the agent
                time.sleep(0.005)
            else:
                if self._orchestrator.stop_now():
                    log.warning("The agent is silent: active-only services were stopped after %.1f s", silent_s)
                time.sleep(0.1)

    def end(self) -> None:
        """Stop active-only services and exit."""
        with self._ending:  # the threads of both sockets call this
            if not self._orchestrator.stop_now():
                self._orchestrator.settle(SETTLE_S)  # orderly shutdown: the last step is still running
            os._exit(0)

    def _serve_patient(self) -> None:
        self._dispatcher.serve(self._patient)
        self.end()

    @handles(Configure)
    def configure(self, request: Configure) -> None:
        self._bound_s = request.setup["bound_s"]
        self._bound_changed.set()
        self._orchestrator.configure(request.setup["participants"])

    @handles(GetReport)
    def get_report(self) -> WorkerReport:
        return self._orchestrator.status()

    def _failed(self, name: str, step: str, error: ClusterError) -> None:
        said, at = self._said.get(name, ("", float("-inf")))
        now = boot_time_s()
        if step == "tick" and (said == error.message or now - at < SAY_INTERVAL_S):
            return  # again, perhaps in other words
        self._said[name] = error.message, now
        self._tell(StepFailedEvent(event="failed", participant=name, step=step, error=error.as_dict()))

    def _reached(self, stage: Stage, turn: int) -> None:
        self._tell(StageReachedEvent(event="reached", stage=stage.value, turn=turn))

    def _tell(self, event: StepFailedEvent | StageReachedEvent) -> None:
        with contextlib.suppress(OSError):  # the agent has gone; the reading thread notices
            self._prompt.write(event)


def main(participants: Iterable[Participant], transition: Transition) -> None:
    process = ServicesWorker(*sockets_to_agent(), participants, transition)
    # The agent stops this process with SIGTERM.
    signal.signal(signal.SIGTERM, lambda *_: process.end())
    try:
        process.run()
    finally:  # no active-only service may outlive this process
        process.end()
