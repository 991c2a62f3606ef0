"""The titles of this feature's events and alarms."""

from ..core.health.titles import ALARM_TITLES, EVENT_TITLES
from ..core.i18n.sentence import Sentence

EVENT_TITLES.update(
    arbiter=Sentence("Arbiter"),
)
ALARM_TITLES.update(
    arbiter_differs=Sentence("arbiter settings differ"),
)
