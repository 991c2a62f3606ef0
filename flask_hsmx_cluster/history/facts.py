"""The facts of an event. Earlier versions stored some only as sentences, which this module alone converts."""

import re
from datetime import datetime
from typing import TYPE_CHECKING

from ..core.decision import reasons
from ..core.health.events import MAX_TIME, EventFacts, EventJson
from ..core.health.verdict import HEADLINES

if TYPE_CHECKING:  # the web app uses this module, and must not load the node store
    from .archive import ArchivedEvent

#: The reasons on which the history depends.
_FORMER_REASONS = {
    "an operator requested a failover": reasons.REQUESTED.code,
    "its agent was restarted while its lease was still valid": reasons.RESUMED.code,
}


def parse_time(at: str) -> float:
    """Return a time in ISO 8601 as seconds since the epoch; 0 if it cannot be read."""
    try:
        return min(max(datetime.fromisoformat(at).timestamp(), 0.0), MAX_TIME)
    except ValueError, OverflowError:
        return 0.0


def get_facts(event: ArchivedEvent | EventJson) -> EventFacts:
    return _parse_former_event(event) | event.get("facts", {})


def _parse_former_event(event: ArchivedEvent | EventJson) -> EventFacts:
    text = event["text"]
    evidence = " ".join(event.get("evidence", ()))  # a host's template may pass an incident
    match event["kind"]:
        case "passive" if text.startswith("Became passive: both gateways were active"):
            return {"cause": reasons.SPLIT_BRAIN}
        case "active" | "passive" if reason := _FORMER_REASONS.get(text.partition(": ")[2]):
            return {"reason": reason}
        case "active" if number := re.search(r"on all paths for (\d{1,12}) ms", text):  # version 0.1
            return {"gap_ms": int(number[1])}
        case "announced" if number := re.search(r"(\d{1,12}) ms", text):
            return {"gap_ms": int(number[1])}
        case "guests_offline":
            facts = EventFacts(total=text.startswith(HEADLINES["offline"]))
            number = re.search(r"(\d{1,9}) s", evidence)
            return facts | {"began_at": parse_time(event["at"]) - int(number[1])} if number else facts
        case "guests_served" | "guests_unknown" if number := re.search(r"(\d{1,9}) s", text):
            ended_at = parse_time(event["at"])
            return {"began_at": ended_at - int(number[1]), "ended_at": ended_at}
        case _ if number := re.match(r"It has not been seen for (\d{1,9}) s", evidence):  # an alarm's late end
            return {"ended_at": parse_time(event["at"]) - int(number[1])}
    return {}
