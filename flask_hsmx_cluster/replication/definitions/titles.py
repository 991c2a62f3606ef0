"""Registers the title under which the event about definitions is shown to operators."""

from ...core.health.titles import EVENT_TITLES
from ...core.i18n.sentence import Sentence

EVENT_TITLES.update(definitions_accepted=Sentence("Differences accepted"))
