"""The requests about rehearsals between the gateways."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Annotated, TypedDict

from ..core.rpc.request import PeerRequest
from ..core.values import Count, Text, between, max_length
from .logbook import MAX_SHEETS, Book
from .outage import ProbeRecord, Seconds
from .sheet import MAX_ADDRESSES, MAX_SERVICES, LongText, Milliseconds, ServiceResult, SheetId

# -- the logbook ----------------------------------------------------------------------------------------------

SentBook = Annotated[Book, Book.from_json]
SheetRevisions = Annotated[dict[SheetId, Count], max_length(MAX_SHEETS)]


class LogbookMessage(TypedDict):
    """``book`` holds only sheets that the receiver lacks. ``has`` names all of the sender, ``wall_s`` is its clock."""

    book: SentBook
    has: SheetRevisions
    wall_s: float


class ExchangeLogbooks(PeerRequest[LogbookMessage], name="rehearsals"):
    """Send a :class:`LogbookMessage`, and get the other gateway's."""

    book: SentBook
    has: SheetRevisions
    wall_s: float


# -- to the gateway that conducts -----------------------------------------------------------------------------


class SheetReference(TypedDict):
    id: str


class BeginForPeer(PeerRequest[SheetReference], name="rehearsal_begin", timeout_s=20, repeatable=False):
    """Have the active gateway begin a rehearsal."""

    fail_back: bool | None


class StopForPeer(PeerRequest[None], name="rehearsal_stop"):
    """Have the conducting gateway stop its rehearsal."""


# -- from the gateway that conducts, to both gateways ---------------------------------------------------------


@dataclass(frozen=True)
class GatewayState:
    """``obstacle`` and ``remedy`` are those of the first check that forbids a rehearsal."""

    role: Text
    obstacle: LongText = ""
    remedy: LongText = ""
    services: Annotated[tuple[ServiceResult, ...], max_length(MAX_SERVICES // 2)] = ()


class GetGatewayState(PeerRequest[GatewayState], name="rehearsal_look"):
    """Ask for a gateway's role, its obstacles and its services."""


class SetProbe(PeerRequest[None], name="rehearsal_probe"):
    """Begin to probe the shared addresses; token 0 ends it. Those in ``unpinged`` do not answer pings."""

    token: Annotated[int, between(0, 2**32 - 1)]
    unpinged: Annotated[tuple[Text, ...], max_length(MAX_ADDRESSES)]


@dataclass(frozen=True)
class ProbeReport:
    """A gateway's records, with its boot time. ``delay_s`` is that of the clock frames it has received."""

    now: Seconds
    records: Annotated[tuple[ProbeRecord, ...], max_length(MAX_ADDRESSES)]
    delay_s: Seconds | None = None


class GetProbeReport(PeerRequest[ProbeReport], name="rehearsal_read"):
    """Ask what the running probe has recorded so far."""


class HandoverTime(TypedDict):
    took_ms: Milliseconds


class HandOver(PeerRequest[HandoverTime], name="rehearsal_move", timeout_s=18, repeatable=False):
    """Have the active gateway fail over."""
