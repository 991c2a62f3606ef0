"""The titles of this feature's events."""

from ..core.health.titles import EVENT_TITLES
from ..core.i18n.sentence import Sentence

EVENT_TITLES.update(
    arbiter=Sentence("Arbiter"),
)
