"""The titles of this feature's events."""

from ..core.health.titles import EVENT_TITLES
from ..core.i18n.sentence import Sentence

EVENT_TITLES.update(
    settings=Sentence("Settings changed"),
    settings_pending=Sentence("Settings not delivered yet"),
    settings_refused=Sentence("Settings refused"),
    settings_conflict=Sentence("Settings conflict"),
    settings_confirmed=Sentence("Settings confirmed"),
    settings_reverted=Sentence("Settings reverted"),
)
