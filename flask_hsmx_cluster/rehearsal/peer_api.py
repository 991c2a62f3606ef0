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
    """A logbook update for the peer.

    ``book`` holds only the sheets that the receiver lacks. ``has`` lists all of the sender's sheets, and ``wall_s`` is
    the sender's clock.
    """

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
    """A gateway's state for a rehearsal. ``obstacle`` and ``remedy`` come from its first failed check."""

    role: Text
    obstacle: LongText = ""
    remedy: LongText = ""
    services: Annotated[tuple[ServiceResult, ...], max_length(MAX_SERVICES // 2)] = ()


class GetGatewayState(PeerRequest[GatewayState], name="rehearsal_look"):
    """Ask for a gateway's role, its obstacles and its services."""


class SetProbe(PeerRequest[None], name="rehearsal_probe"):
    """Start probing the shared addresses, or stop with token 0. ``unpinged`` lists those that ignore pings."""

    token: Annotated[int, between(0, 2**32 - 1)]
    unpinged: Annotated[tuple[Text, ...], max_length(MAX_ADDRESSES)]


@dataclass(frozen=True)
class ProbeReport:
    """A gateway's probe records and boot time. ``delay_s`` is the least delay of the clock frames it received."""

    now: Seconds
    records: Annotated[tuple[ProbeRecord, ...], max_length(MAX_ADDRESSES)]
    delay_s: Seconds | None = None


class GetProbeReport(PeerRequest[ProbeReport], name="rehearsal_read"):
    """Ask what the running probe has recorded so far."""


class HandoverTime(TypedDict):
    took_ms: Milliseconds


class HandOver(PeerRequest[HandoverTime], name="rehearsal_move", timeout_s=18, repeatable=False):
    """Have the active gateway fail over."""
