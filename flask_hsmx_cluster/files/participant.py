"""Synchronises files at a role change, so that a service finds them as the peer's service left them.

This runs in the services worker, which calls its *participants* in order at each stage of a role change. This one only
passes the steps on to the files worker (:mod:`.worker`), which does the work.
"""

from collections.abc import Mapping

from ..core.linux.clock import boot_time_s
from ..core.values import read
from ..services.interface import Participant, Stage, Transition
from ..services.orchestrator import BEFORE_STAGE_TIMEOUT_S
from .steps import request_step
from .worker_api import FILE_SYNC, FileSyncSetup

#: The timeout of one role change step, in seconds. It is shorter than the orchestrator's own timeout.
STEP_TIMEOUT_S = 0.45
#: Activation waits only this many seconds for copying to stop, because guests are offline meanwhile.
ACTIVATION_TIMEOUT_S = 0.1
#: This many seconds of a handover are reserved for conntrackd, whose step comes later.
CONNTRACK_RESERVE_S = 0.25


class FileSync(Participant):
    """Passes the steps of a role change to the files worker, and waits for them."""

    name = FILE_SYNC.name
    order = 40

    def __init__(self, transition: Transition) -> None:
        self._transition = transition
        self._socket = ""

    def configure(self, data: Mapping[str, object]) -> None:
        self._socket = read(FileSyncSetup, data).socket

    def is_awaited(self, stage: Stage) -> bool:
        # Activation waits for this step only if a service or hook that runs before it may use the files.
        return stage is not Stage.BEFORE_ACTIVE or self._transition.needs_data

    def before_active(self) -> None:
        """Stop all copying. Replacing a file that a service has already opened would lose that service's writes."""
        self._request_step(b"before_active", ACTIVATION_TIMEOUT_S)

    def before_passive(self) -> None:
        """Wait for the last writes of the stopped services to reach the peer."""
        left_s = self._transition.at + BEFORE_STAGE_TIMEOUT_S - CONNTRACK_RESERVE_S - boot_time_s()
        self._request_step(b"before_passive", max(0.0, min(STEP_TIMEOUT_S, left_s)))

    def after_active(self) -> None:
        """Make sure that copying has stopped before most services start. The shared addresses are already up."""
        self._request_step(b"before_active", STEP_TIMEOUT_S)

    def _request_step(self, step: bytes, limit_s: float) -> None:
        if self._socket:
            request_step(self._socket, step, limit_s)


def create_participants(transition: Transition) -> list[Participant]:
    return [FileSync(transition)]
