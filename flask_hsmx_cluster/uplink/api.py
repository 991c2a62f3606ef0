"""The guests' traffic in the status."""

from __future__ import annotations

from typing import Literal, TypedDict

from ..core.health.status import Section

TrafficState = Literal["served", "not_served", "unknown"]


class GuestTrafficStatus(TypedDict):
    """What the guests of one network get. Only the active gateway sees that."""

    port: str
    network: str
    state: TrafficState
    served_s: float | None  #: the time since a guest's new connection was last answered
    unanswered: int  #: the guests who should get an answer, and get none


STATUS = Section[list[GuestTrafficStatus]]("guest_traffic", [])
