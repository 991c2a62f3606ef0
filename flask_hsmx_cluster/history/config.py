"""The time spans of the history, and the parts of the support file."""

from typing import NamedTuple


class Span(NamedTuple):
    """A selectable time span that ends now: its length, and the interval between its graph points, in seconds."""

    length_s: int
    step_s: int

    def window(self, now: float) -> tuple[int, int]:
        """Return the span's start and end, rounded to the graph interval so that an open page rarely has to reload."""
        until = int(now // self.step_s + 1) * self.step_s
        return until - self.length_s, until


#: The selectable time spans. Each graph point covers at least two samples, so a late sample leaves no hole.
SPANS = {
    "hour": Span(3600, 120),
    "day": Span(86400, 300),
    "week": Span(7 * 86400, 1800),
    "month": Span(30 * 86400, 7200),
}
#: Matches an incident id: the start of a gateway's node id (omitted for this gateway), a hyphen, and an event id.
INCIDENT_ID = "^(([0-9a-f]{8}-)?[0-9]{1,19})?$"
#: The parts that each gateway adds to the support file. Each part fits into one message between the agents.
SUPPORT_PARTS = ("versions", "status", "settings", "configuration", "journal", "events")
