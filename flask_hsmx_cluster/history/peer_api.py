"""The requests for the other gateway's history and its parts of the support file."""

from typing import Annotated, TypedDict

from ..core.health.events import MAX_TIME
from ..core.rpc.request import PeerRequest
from ..core.values import between, max_length
from .api import SupportPart
from .archive import MAX_ROWS, ArchivedEvent, NewestHistoryRowIds, RowId

MAX_PAGE_SAMPLES = 1000

_Time = Annotated[float, between(0, MAX_TIME)]
_Metric = Annotated[float, between(0, 2**62)] | None
_Role = Annotated[str, max_length(16)]
_Flag = Annotated[int, between(0, 1)]
#: The fields of a :class:`.Sample`.
_SampleRow = tuple[RowId, _Time, _Role, _Role, _Time | None, _Flag, _Metric, _Metric, _Metric, _Metric]


class HistoryPage(TypedDict):
    """A page of a gateway's events and samples.

    ``received`` is when that gateway received the request, and ``sent`` is when it replied, both on its own clock.
    """

    newest: NewestHistoryRowIds
    events: Annotated[list[ArchivedEvent], max_length(MAX_ROWS["event"])]
    samples: Annotated[list[_SampleRow], max_length(MAX_PAGE_SAMPLES)]
    received: _Time
    sent: _Time


class GetHistoryPage(PeerRequest[HistoryPage], name="history", timeout_s=2.0):
    """Ask for the other gateway's own events and samples after these ids."""

    event: RowId
    sample: RowId


class GetOwnSupportPart(PeerRequest[SupportPart], name="support", timeout_s=8.0):
    """Ask for one of the other gateway's own parts of the support file."""

    part: str
