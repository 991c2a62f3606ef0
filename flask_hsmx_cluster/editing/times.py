"""Times as people write them: ``200ms``, ``0.2 s``, ``1h 30min``, or a bare number in the setting's own unit."""

from __future__ import annotations

import re
from contextlib import suppress
from fractions import Fraction

from ..translate import gettext as _
from .spelling import tidy

#: Longest text that is a time, characters.
LONGEST = 32
#: The numbers of the advanced settings, each with its unit; a count has none.
UNITS = {
    "heartbeat_ms": "ms", "ping_pongs": "", "lease_s": "s", "boot_hold_s": "s", "announce_refresh_s": "s",
    "preferred_delay_min": "min",
}
_MS = {name: ms for ms, names in (
    (1, "ms msec millisecond milliseconds"), (1000, "s sec secs second seconds"),
    (60_000, "m min mins minute minutes"), (3_600_000, "h hr hrs hour hours"), (86_400_000, "d day days"),
) for name in names.split()}
_NUMBER = r"[0-9]+(?:[.,][0-9]+)?|\.[0-9]+"
_PART = rf"({_NUMBER}) ?([a-z]+) ?"


def read(text: str, unit: str) -> int:
    """Return a time in a unit, or without a unit a count. Nothing is rounded.

    :raises ValueError: says in words what is wrong.
    """
    if len(text.strip()) > LONGEST:
        raise ValueError(_("At most %(n)s characters.", n=LONGEST))
    text = tidy(text).lower()
    with suppress(ValueError):
        return int(text)
    if not unit:
        raise ValueError(_("Enter a whole number."))
    if re.fullmatch(_NUMBER, text):
        text += unit
    parts = re.findall(_PART, text)
    if not re.fullmatch(f"(?:{_PART})+", text) or any(name not in _MS for _number, name in parts):
        raise ValueError(_("Enter a whole number of %(unit)s, or a time such as 200ms, 3s, 5min or 1h.", unit=unit))
    if any(re.fullmatch(r"[1-9][0-9]{0,2}[.,][0-9]{3}", number) for number, _name in parts):
        raise ValueError(_("This may be thousands or a fraction. Write it without point or comma."))
    value = sum(Fraction(number.replace(",", ".")) * _MS[name] for number, name in parts) / Fraction(_MS[unit])
    if value.denominator != 1:
        raise ValueError(_("This is set in whole %(unit)s: take %(low)s or %(high)s.",
                           unit=unit, low=int(value), high=int(value) + 1))
    return int(value)


def stale_wait(text: str) -> int | None:
    """Read how long a gateway with older data waits, s, or ``never`` if it is not to serve by itself at all.

    :raises ValueError: says in words what is wrong.
    """
    if tidy(text).lower() == "never":
        return None
    if not tidy(text)[:1].isdigit():
        raise ValueError(_("Enter a number of seconds, or never."))
    return read(text, "s")
