"""The titles of this feature's events."""

from ..core.health.titles import EVENT_TITLES
from ..sentence import Sentence

EVENT_TITLES.update(
    services_late=Sentence("Services were slow"),
    service_failed=Sentence("Service failed"),
)
