"""What the agent exchanges with the PPPoE participant in the services worker."""

from dataclasses import dataclass
from typing import Annotated, Literal

from ..core.rpc.request import WorkerRequest
from ..core.settings.pppoe import Connection
from ..services.worker_api import ParticipantReport, ParticipantReportKey
from .api import ConnectionStatus
from .peer_api import Session

#: An active gateway without a session raises an alarm after this many seconds, or as soon as the cause is known.
ALARM_DELAY_S = 15.0


@dataclass(frozen=True)
class PPPoESetup:
    """The configuration that the worker needs to dial the PPPoE connections.

    :param directory: the directory for pppd's options files.
    :param bound_s: for how many seconds the other gateway's worker may keep running after its agent has died.
    :param others: both gateways' last known sessions, which the provider may still hold.
    """

    connections: tuple[Annotated[Connection, Connection.read], ...] = ()
    program: str = "/usr/sbin/pppd"
    directory: str = ""
    bound_s: float = 1.5
    others: tuple[Session, ...] = ()


class PPPoEReport(ParticipantReport):
    connections: list[ConnectionStatus]
    sessions: list[dict[str, object]]  #: This gateway's latest sessions, also if they have ended here.
    others: list[dict[str, object]]  #: The sessions that the worker has got from the agent.
    routine_ends: list[str]  #: The connections whose session has just ended, for the first time in an hour.


PPPOE = ParticipantReportKey[PPPoEReport]("pppoe")


class WorkerSetConnection(WorkerRequest[None], name="command", timeout_s=3.0):
    """Dial a connection now, or disconnect it until the role moves."""

    participant: Literal["pppoe"]
    name: str
    connect: bool
