"""The titles of this feature's events."""

from ..core.health.titles import EVENT_TITLES
from ..core.i18n.sentence import Sentence

EVENT_TITLES.update(
    replaced=Sentence("Other gateway replaced"),
    was_replaced=Sentence("Replaced by another gateway"),
    created=Sentence("Cluster created"),
    joined=Sentence("Gateway joined"),
    left=Sentence("Gateway left"),
    pairing_attempt=Sentence("Pairing failed"),
    preflight=Sentence("Check reported a problem"),
)
