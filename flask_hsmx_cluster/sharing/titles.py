"""Registers the titles under which the events about what is shared are shown to operators."""

from ..core.health.titles import EVENT_TITLES
from ..core.i18n.sentence import Sentence

EVENT_TITLES.update(
    sharing_began=Sentence("Local data is now shared"),
    sharing_ended=Sentence("Tables are no longer shared"),
    tables_decided=Sentence("New tables decided"),
    tables_left_behind=Sentence("Tables are not replicated"),  # version 0.12 has stored such events
)
