"""The titles of this feature's events."""

from ..core.health.titles import EVENT_TITLES
from ..core.i18n.sentence import Sentence

EVENT_TITLES.update(
    rehearsal_begun=Sentence("Rehearsal started"),
    rehearsal_measured=Sentence("Failover measured"),
    rehearsal_passed=Sentence("Rehearsal passed"),
    rehearsal_failed=Sentence("Rehearsal failed"),
    rehearsal_stopped=Sentence("Rehearsal stopped"),
    rehearsal_dismissed=Sentence("Rehearsal alarm dismissed"),
    rehearsal_window=Sentence("Rehearsal window changed"),
)
