"""The titles of this feature's events."""

from ..core.health.titles import EVENT_TITLES
from ..core.i18n.sentence import Sentence

EVENT_TITLES.update(
    own_addresses=Sentence("Own addresses changed"),
    own_addresses_restored=Sentence("Own addresses restored"),
    own_addresses_failed=Sentence("Own addresses not set"),
)
