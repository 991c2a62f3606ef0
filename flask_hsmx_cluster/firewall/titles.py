"""The titles of this feature's events."""

from ..core.health.titles import EVENT_TITLES
from ..sentence import Sentence

EVENT_TITLES.update(
    firewall_restored=Sentence("Firewall rules restored"),
)
