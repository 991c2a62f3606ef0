"""The titles of this feature's events."""

from ..core.health.titles import EVENT_TITLES
from ..core.i18n.sentence import Sentence

EVENT_TITLES.update(
    certificate=Sentence("New certificate"),
    renewal_begun=Sentence("Renewal started"),
    renewal_ended=Sentence("Renewal ended"),
)
