"""An event, as the control socket and the REST API carry it."""

from __future__ import annotations

from typing import Annotated, TypedDict

from ..values import named, one_of


@named("Event")
class EventJson(TypedDict):
    """An event as JSON. ``at`` is in ISO 8601, ``node`` is the gateway's name, and ``user`` caused the event."""

    id: int
    at: str
    kind: str
    severity: Annotated[str, one_of("info", "warning", "critical")]
    text: str
    evidence: list[str]
    node: str
    user: str
