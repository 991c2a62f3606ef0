"""Registers the titles under which the events of file replication are shown to operators."""

from ..core.health.titles import EVENT_TITLES
from ..core.i18n.sentence import Sentence

EVENT_TITLES.update(
    files_aside=Sentence("Files archived"),
    files_conflict=Sentence("Conflict file kept"),
    files_undelivered=Sentence("Last file changes not confirmed"),
    files_allowed=Sentence("File deletions approved"),
)
