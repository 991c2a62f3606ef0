"""The time spans of the history, and the parts of the support file."""

from __future__ import annotations

from typing import NamedTuple


class Span(NamedTuple):
    """A time span that ends now, and the step of its graphs, s."""

    length_s: int
    step_s: int

    def window(self, now: float) -> tuple[int, int]:
        """Return the span's start and end, aligned to whole steps so that an open page reloads only once per step."""
        until = int(now // self.step_s + 1) * self.step_s
        return until - self.length_s, until


#: Each step covers at least two samples, so that a late sample leaves no hole in a graph.
SPANS = {
    "hour": Span(3600, 120),
    "day": Span(86400, 300),
    "week": Span(7 * 86400, 1800),
    "month": Span(30 * 86400, 7200),
}
#: The form of an event link: a prefix of the gateway's id, then the event id. Without a prefix it means this gateway.
INCIDENT_ID = "^(([0-9a-f]{8}-)?[0-9]{1,19})?$"
#: The parts that each gateway adds to the support file. Each one fits into a message.
SUPPORT_PARTS = ("versions", "status", "settings", "configuration", "journal", "events")
