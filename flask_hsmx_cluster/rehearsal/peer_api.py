"""The requests about rehearsals between the gateways."""

from dataclasses import dataclass
from typing import Annotated, TypedDict

from ..core.node.api import FAILOVER_TIMEOUT_S
from ..core.rpc.request import PeerRequest
from ..core.values import Count, Text, between, max_length
from .logbook import MAX_SHEETS, LogbookContent
from .outage import ProbeRecord, Seconds
from .sheet import MAX_ADDRESSES, MAX_SERVICES, LongText, Milliseconds, ServiceResult, SheetId

# -- the logbook ----------------------------------------------------------------------------------------------

SentBook = Annotated[LogbookContent, LogbookContent.from_json]
SheetRevisions = Annotated[dict[SheetId, Count], max_length(MAX_SHEETS)]


class LogbookMessage(TypedDict):
    """A logbook update for the peer.

    ``book`` holds only the rehearsal results that the receiver lacks. ``has`` lists all results that the sender has.
    ``wall_s`` is the sender's wall-clock time.
    """

    book: SentBook
    has: SheetRevisions
    wall_s: float


class ExchangeLogbooks(PeerRequest[LogbookMessage], name="rehearsals", direct=True):
    """Send this gateway's logbook update to the peer, and receive the peer's update in reply."""

    book: SentBook
    has: SheetRevisions
    wall_s: float


# -- to the gateway that conducts -----------------------------------------------------------------------------


class RehearsalIdReply(TypedDict):
    id: str


class PeerBeginRehearsal(PeerRequest[RehearsalIdReply], name="rehearsal_begin", timeout_s=20, repeatable=False):
    """Have the active gateway begin a rehearsal."""

    fail_back: bool | None


class PeerStopRehearsal(PeerRequest[None], name="rehearsal_stop"):
    """Ask the gateway that runs the rehearsal to stop it."""


# -- from the gateway that conducts, to both gateways ---------------------------------------------------------


@dataclass(frozen=True)
class GatewayState:
    """A gateway's state for a rehearsal. ``obstacle`` and ``remedy`` come from its first failed check."""

    role: Text
    obstacle: LongText = ""
    remedy: LongText = ""
    services: Annotated[tuple[ServiceResult, ...], max_length(MAX_SERVICES // 2)] = ()


class GetGatewayState(PeerRequest[GatewayState], name="rehearsal_look"):
    """Ask a gateway for its role, its service states, and anything that prevents a rehearsal."""


class StartOrStopProbing(PeerRequest[None], name="rehearsal_probe"):
    """Start probing the shared addresses, or stop if ``token`` is 0. ``unpinged`` lists addresses that ignore pings."""

    token: Annotated[int, between(0, 2**32 - 1)]
    unpinged: Annotated[tuple[Text, ...], max_length(MAX_ADDRESSES)]


@dataclass(frozen=True)
class ProbeReport:
    """A gateway's probe results, and the current time on its boot clock.

    ``delay_s`` is the smallest difference between arrival time and sending time of the peer's timestamp frames.
    """

    now: Seconds
    records: Annotated[tuple[ProbeRecord, ...], max_length(MAX_ADDRESSES)]
    delay_s: Seconds | None = None


class GetProbeReport(PeerRequest[ProbeReport], name="rehearsal_read"):
    """Ask what the running probe has recorded so far."""


class HandoverDuration(TypedDict):
    took_ms: Milliseconds


class HandOver(PeerRequest[HandoverDuration], name="rehearsal_move", timeout_s=FAILOVER_TIMEOUT_S, repeatable=False):
    """Have the active gateway fail over."""
