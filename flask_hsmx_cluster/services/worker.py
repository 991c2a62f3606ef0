"""The services worker: follows the agent's stages, and stops active-only services if the agent is dead or silent.

The agent sends its stage on the prompt socket at each change and each renewal of the address lease. After a silence of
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
from collections.abc import Mapping
from typing import Any

from ..errors import ClusterError, cause_of
from ..files.participant import DeclaredFiles
from ..linux.clock import boot_time_s
from ..pppoe.participant import PPPoE
from ..sentence import Sentence
from ..worker import AgentSocket, sockets_to_agent
from .conntrack import ConnectionTracking
from .guest_checks import GuestChecks
from .health_checks import Checks
from .hooks import Hooks, Runner
from .managed_services import FirmwareServices
from .orchestrator import Orchestrator
from .participant import Participant, Stage, Transition
from .passive_internet import PassiveInternet

log = logging.getLogger(__name__)
#: Without a set-up the agent may be silent this long, s.
BOUND_S = 1.5
#: Time for running steps when a passive agent stops, s; less than the agent waits.
SETTLE_S = 1.0
#: Shortest time between two reports of a failing tick, s. A program's message may differ each time.
SAY_INTERVAL_S = 600.0


def participants(situation: Transition) -> list[Participant]:
    """Return the participants in activation order. A handover stops them in reverse.

    The agent sends each one its set-up, made by the function of the same name in ``participant_config.PARTS``.
    """
    runner = Runner()
    return [
        PPPoE(situation),
        ConnectionTracking(),
        PassiveInternet(),
        DeclaredFiles(situation),
        FirmwareServices(),
        Hooks(situation, runner),
        Checks(runner),
        GuestChecks(),
    ]


class ServicesWorker:
    """Serves the agent until it goes."""

    def __init__(self, prompt: AgentSocket, patient: AgentSocket) -> None:
        self._prompt = prompt
        self._patient = patient
        self._situation = Transition()
        self._orchestrator = Orchestrator(participants(self._situation), self._failed, self._reached)
        self._bound_s = BOUND_S
        self._heard_at = boot_time_s()
        self._said: dict[str, tuple[str, float]] = {}  # by participant: the last error, and when it was reported
        self._bound_changed = threading.Event()
        self._ending = threading.RLock()

    def run(self) -> None:
        """Serve both sockets until the agent closes the prompt one. Call :meth:`end` afterwards."""
        threading.Thread(target=self._serve_patient, name="patient", daemon=True).start()
        threading.Thread(target=self._watch, name="watch", daemon=True).start()
        turn = None
        while (message := self._prompt.read()) is not None:
            # When the agent sent it counts, not when this process came to read it.
            self._heard_at = max(self._heard_at, message["at"])
            if boot_time_s() - self._heard_at < self._bound_s:
                request = message["arguments"]
                self._situation.reason = request["reason"]
                self._situation.term = request["term"]
                self._situation.released = request["released"]
                if request["turn"] != turn:  # each keep-alive repeats the turn
                    turn = request["turn"]
                    self._situation.at = message["at"]
                self._orchestrator.want(Stage(request["stage"]), request["turn"])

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
        while (message := self._patient.read()) is not None:
            self._patient.write({"id": message["id"], "verb": message["verb"], **self._carry_out(message)})
        self.end()

    def _carry_out(self, message: Mapping[str, Any]) -> dict[str, Any]:
        try:
            match message["verb"]:
                case "configure":
                    setup = message["arguments"]["setup"]
                    self._bound_s = float(setup["bound_s"])
                    self._bound_changed.set()
                    self._orchestrator.configure(setup["participants"])
                    return {"ok": True, "result": {}}
                case "look":
                    return {"ok": True, "result": self._orchestrator.status()}
                case "command":
                    self._orchestrator.command(**message["arguments"])
                    return {"ok": True, "result": {}}
                case verb:
                    raise ClusterError(Sentence("Unknown request: %(verb)s.", verb=verb))
        except ClusterError as error:
            return {"ok": False, "error": error.as_dict()}
        except Exception as error:
            log.exception("%s failed", message["verb"])
            return {"ok": False, "error": ClusterError(cause_of(error)[:300]).as_dict()}

    def _failed(self, name: str, step: str, error: ClusterError) -> None:
        said, at = self._said.get(name, ("", float("-inf")))
        now = boot_time_s()
        if step == "tick" and (said == error.message or now - at < SAY_INTERVAL_S):
            return  # again, perhaps in other words
        self._said[name] = error.message, now
        self._tell(event="failed", participant=name, step=step, error=error.as_dict())

    def _reached(self, stage: Stage, turn: int) -> None:
        self._tell(event="reached", stage=stage.value, turn=turn)

    def _tell(self, **message: Any) -> None:
        with contextlib.suppress(OSError):  # the agent has gone; the reading thread notices
            self._prompt.write(message)


def main() -> None:
    process = ServicesWorker(*sockets_to_agent())
    # The agent stops this process with SIGTERM.
    signal.signal(signal.SIGTERM, lambda *_: process.end())
    try:
        process.run()
    finally:  # no active-only service may outlive this process
        process.end()
