"""The reasons for a change of role on which log, history and rehearsals depend. Each is known by its key.

Reasons are shown long after the event, so they are in the past tense.
"""

from __future__ import annotations

from ..i18n.sentence import Sentence
from .model import HandoverReason

CREATED = Sentence("it created the cluster")
ALONE = Sentence("it was the only gateway in the cluster")
#: The reason shown when only the agent was down, and the kernel kept the virtual IPs meanwhile.
RESUMED = Sentence("its agent was restarted while its lease was still valid")
REQUESTED = Sentence("an operator requested a failover")
RETURNED = Sentence("guests got no answer from it after the failover")
#: Why a gateway handed its role over.
GRANTED = {
    HandoverReason.REQUEST: REQUESTED,
    HandoverReason.HEALTH: Sentence("the other gateway was healthier"),
    HandoverReason.STOP: Sentence("its agent was stopped"),
    HandoverReason.MAINTENANCE: Sentence("it went into maintenance"),
    HandoverReason.PREFERRED: Sentence("the preferred gateway had been healthy for long enough"),
    HandoverReason.RESTART: Sentence("its agent was restarted"),
    HandoverReason.DATA: Sentence("the other gateway had newer data"),
}


def received(peer: str) -> dict[HandoverReason, Sentence]:
    """Return why a gateway was handed the role."""
    return {
        HandoverReason.REQUEST: REQUESTED,
        HandoverReason.HEALTH: Sentence("it was healthier than %(peer)s", peer=peer),
        HandoverReason.STOP: Sentence("%(peer)s's agent was stopped", peer=peer),
        HandoverReason.MAINTENANCE: Sentence("%(peer)s went into maintenance", peer=peer),
        HandoverReason.PREFERRED: Sentence("it was the preferred gateway and had been healthy for long enough"),
        HandoverReason.RESTART: Sentence("%(peer)s's agent was restarted", peer=peer),
        HandoverReason.DATA: Sentence("it had newer data than %(peer)s", peer=peer),
    }


#: The reasons for becoming active that are no sign of a fault.
PLANNED = (
    CREATED,
    ALONE,
    RESUMED,
    *(why for motive, why in received("").items() if motive is not HandoverReason.HEALTH),
)


def role_change_has_reason(event_text: str, *reasons: Sentence) -> bool:
    """Return whether the event of a change of role has one of these reasons."""
    why = event_text.values.get("why") if isinstance(event_text, Sentence) else None
    if isinstance(why, Sentence):
        return any(why.key == reason.key for reason in reasons)
    return event_text.endswith(reasons)  # events of version 0.1.0 have only a text, so compare the text
