"""Synchronises files at a role change, so that a service finds them as the peer's service left them.

:mod:`.worker` does the work. This participant gives it a place in the order of steps.
"""

from __future__ import annotations

import socket
from collections.abc import Mapping
from contextlib import suppress

from ..linux.clock import boot_time_s
from ..services.interface import Participant, Transition
from ..services.orchestrator import MAX_BEFORE_S
from ..values import read
from .worker_api import FILE_SYNC, FileSyncSetup

#: Timeout of a step, s; less than the orchestrator allows.
WAITED_S = 0.45
#: Timeout before the addresses are set, s. Guests are offline, and their logins are loaded next.
BRIEFLY_S = 0.1
#: So much of a handover's time is left for conntrackd, s. If the addresses go before its step, connections break.
LEFT_S = 0.25


class DeclaredFiles(Participant):
    """Passes the steps of a role change to the files worker, and waits for them."""

    name = FILE_SYNC.name
    order = 40

    def __init__(self, situation: Transition) -> None:
        self._situation = situation
        self._socket = ""

    def configure(self, data: Mapping[str, object]) -> None:
        self._socket = read(FileSyncSetup, data).socket

    def before_active(self) -> None:
        """End all copying: a file that is replaced after a service has opened it would get none of its writes."""
        self._step(b"before_active", BRIEFLY_S)

    def before_passive(self) -> None:
        """The services have ended: let their last writes reach the other gateway."""
        left_s = self._situation.at + MAX_BEFORE_S - LEFT_S - boot_time_s()
        self._step(b"before_passive", max(0.0, min(WAITED_S, left_s)))

    def after_active(self) -> None:
        """The addresses wait no more: make sure that copying has ended before most services start."""
        self._step(b"before_active", WAITED_S)

    def _step(self, step: bytes, limit_s: float) -> None:
        if self._socket:  # a dead or hanging files worker has its own alarm
            with suppress(OSError), socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET) as line:
                line.settimeout(limit_s)
                line.connect(self._socket)
                line.send(step)
                line.recv(1)


def create_participants(transition: Transition) -> list[Participant]:
    return [DeclaredFiles(transition)]
