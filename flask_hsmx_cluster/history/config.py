"""The time spans of the history, and the parts of the support file."""

from __future__ import annotations

from typing import NamedTuple


class Span(NamedTuple):
    """A time span that ends now, and the step of its graphs, s."""

    length_s: int
    step_s: int

    def window(self, now: float) -> tuple[int, int]:
        """Return start and end. They move by whole steps, so an open page has nothing new to load in between."""
        until = int(now // self.step_s + 1) * self.step_s
        return until - self.length_s, until


#: A step holds two samples at least, so that a late sample leaves no hole in a graph.
SPANS = {
    "hour": Span(3600, 120),
    "day": Span(86400, 300),
    "week": Span(7 * 86400, 1800),
    "month": Span(30 * 86400, 7200),
}
#: An event's name on both gateways: the start of its gateway's id, and its own id. A bare id is one of this gateway.
INCIDENT_ID = "^(([0-9a-f]{8}-)?[0-9]{1,19})?$"
#: The parts that each gateway adds to the support file. Each one fits into a message.
SUPPORT_PARTS = ("versions", "status", "settings", "configuration", "journal", "events")
