"""The facts of an event. Versions before 0.5 stored only sentences, so their wording is repeated here."""

import re

from ..core.decision import reasons
from ..core.health.events import EventFacts, EventJson
from .archive import ArchivedEvent, parse_time

#: The reasons on which the history depends.
_FORMER_REASONS = {
    "an operator requested a failover": reasons.REQUESTED.code,
    "its agent was restarted while its lease was still valid": reasons.RESUMED.code,
}


def get_facts(event: ArchivedEvent | EventJson) -> EventFacts:
    return event.get("facts") or _parse_former_event(event)


def measure_absence_s(end: ArchivedEvent) -> float:
    """Return for how long an alarm had stayed away when its end was recorded. One that came and went ends late."""
    number = re.match(r"It has not been seen for (\d{1,9}) s", " ".join(end["evidence"]))
    return int(number[1]) if number else 0.0


def _parse_former_event(event: ArchivedEvent | EventJson) -> EventFacts:
    text = event["text"]
    match event["kind"]:
        case "active" | "passive" if reason := _FORMER_REASONS.get(text.partition(": ")[2]):
            return {"reason": reason}
        case "active" if number := re.search(r"on all paths for (\d{1,12}) ms", text):  # version 0.1
            return {"gap_ms": int(number[1])}
        case "announced" if number := re.search(r"(\d{1,12}) ms", text):
            return {"gap_ms": int(number[1])}
        case "guests_offline" if number := re.search(r"(\d{1,9}) s", " ".join(event["evidence"])):
            return {"began_at": parse_time(event["at"]) - int(number[1])}
        case "guests_served" | "guests_unknown" if number := re.search(r"(\d{1,9}) s", text):
            ended_at = parse_time(event["at"])
            return {"began_at": ended_at - int(number[1]), "ended_at": ended_at}
    return {}
