"""The weekly window in which a rehearsal may begin automatically."""

import re
from dataclasses import dataclass
from datetime import UTC, datetime, time, timedelta
from typing import Annotated
from zoneinfo import ZoneInfo, available_timezones

from ..core.i18n.sentence import Sentence
from ..core.values import Text, matches, one_of
from ..errors import RequestRefused
from .sheet import Time

DAYS = ("monday", "tuesday", "wednesday", "thursday", "friday", "saturday", "sunday")
TIME_OF_DAY = "([01][0-9]|2[0-3]):[0-5][0-9]"
MAX_ZONE = 64
LENGTH = timedelta(hours=1)
#: The weekly rehearsal fails if the cluster is still not ready when only this much of its time window is left.
LAST_CHANCE = timedelta(minutes=5)
_TYPED_TIME = re.compile(r"([0-9]{1,2})(?::([0-9]{1,2})(?::00)?|[.hu]?([0-9]{2}))?(?:h|u|uhr|uur|([ap])\.?m\.?)?")


def normalise_time(text: str) -> str:
    """Return ``4:00``, ``4.00``, ``4h`` or ``4 am`` as ``04:00``. Any other text is returned as it is."""
    typed = _TYPED_TIME.fullmatch("".join(text.lower().split()))
    if typed is None or typed[0] == typed[1]:  # a bare hour may be morning or afternoon
        return text
    hour = int(typed[1])
    minute = int(typed[2] or typed[3] or 0)
    if typed[4]:
        if not 1 <= hour <= 12:
            return text
        hour = hour % 12 + (12 if typed[4] == "p" else 0)
    return f"{hour:02}:{minute:02}" if hour < 24 and minute < 60 else text


def normalise_zone(text: str) -> str:
    """Return ``utc`` or ``america/new york`` as its IANA name. Any other text is returned as it is."""
    typed = "_".join(text.lower().split())
    return next((name for name in available_timezones() if name.lower() == typed), text)


def load_zone(name: str) -> ZoneInfo:
    """Return a time zone by its IANA name.

    :raises RequestRefused: this gateway does not know it.
    """
    try:
        return ZoneInfo(name[:MAX_ZONE])
    except KeyError, ValueError, OSError:
        raise RequestRefused(
            Sentence("This gateway does not know the time zone %(zone)s.", zone=name),
            Sentence("Enter a name such as Europe/Brussels, or install the package tzdata."),
        ) from None


@dataclass(frozen=True)
class Window:
    """The hour of each week in which a rehearsal may start automatically.

    :param by: the user who enabled the weekly rehearsal. It is empty if the user is unknown.
    """

    day: Annotated[str, one_of(*DAYS)]
    time: Annotated[str, matches(TIME_OF_DAY)]
    zone: Text
    fail_back: bool
    by: Text
    allowed_at: Time

    def find_next_start_time(self, now: datetime, used: tuple[str, ...] = ()) -> datetime:
        """Return the start of the next unused weekly window in UTC. The start is in the past while the window is open.

        If the change to summer time skips the start time, the window opens an hour later. If the start time occurs
        twice, the window opens at the first occurrence.

        :param used: the ISO 8601 start times of the windows in which a rehearsal has already run.
        :raises RequestRefused: this gateway does not know the zone.
        """
        zone = load_zone(self.zone)
        now = max(now, datetime.fromisoformat(self.allowed_at))  # a flat clock battery must not open the window
        today = now.astimezone(zone).date()
        day = today - timedelta(days=7 + (today.weekday() - DAYS.index(self.day)) % 7)
        while True:
            opens = datetime.combine(day, time.fromisoformat(self.time), zone).astimezone(UTC)
            if now < opens + LENGTH and opens.isoformat() not in used:
                return opens
            day += timedelta(days=7)
