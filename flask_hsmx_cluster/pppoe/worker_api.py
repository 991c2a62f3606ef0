"""What the agent exchanges with the PPPoE participant in the services worker."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Annotated, Literal

from ..core.rpc.request import WorkerRequest
from ..core.settings.pppoe import Connection
from ..services.worker_api import ParticipantKey, ParticipantReport
from .api import ConnectionStatus
from .peer_api import Session


@dataclass(frozen=True)
class PPPoESetup:
    """
    :param directory: for pppd's options files.
    :param bound_s: how long the other gateway's worker may outlive its agent.
    :param others: the other gateway's last known sessions.
    """

    connections: tuple[Annotated[Connection, Connection.read], ...] = ()
    program: str = "/usr/sbin/pppd"
    directory: str = ""
    bound_s: float = 1.5
    others: tuple[Session, ...] = ()


class PPPoEReport(ParticipantReport):
    connections: list[ConnectionStatus]
    others: list[dict[str, object]]  #: the peer's sessions from the worker's current set-up


PPPOE = ParticipantKey[PPPoEReport]("pppoe")


class WorkerSetConnection(WorkerRequest[None], name="command", timeout_s=3.0):
    """Dial a connection now, or disconnect it until the role moves."""

    participant: Literal["pppoe"]
    name: str
    connect: bool
