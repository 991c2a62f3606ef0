"""The titles of this feature's events."""

from ..core.health.titles import EVENT_TITLES
from ..core.i18n.sentence import Sentence

EVENT_TITLES.update(
    pppoe_up=Sentence("PPPoE connected"),
    pppoe_down=Sentence("PPPoE disconnected"),
    pppoe_command=Sentence("PPPoE command"),
)
