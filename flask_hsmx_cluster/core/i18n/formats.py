"""Formats of durations, sizes, lists and untrusted text."""

import re
from collections.abc import Sequence

from .simulated import is_simulated
from .translate import gettext as _
from .translate import ngettext, number

#: Control characters, line separators, bidirectional controls and lone surrogates.
_UNSAFE = re.compile("[\x00-\x1f\x7f-\x9f\u061c\u200e\u200f\u2028-\u202e\u2066-\u2069\ud800-\udfff]")


def format_duration(seconds: float | None) -> str:
    """Return a length of time in its two largest units: ``3 days 4 h``, ``2 min 5 s``, ``12 s``."""
    if seconds is None:
        return "–"
    if 0 <= seconds < 1:
        return _("less than 1 s")
    remainder = max(0, int(seconds))
    days, remainder = divmod(remainder, 86400)
    hours, remainder = divmod(remainder, 3600)
    minutes, remainder = divmod(remainder, 60)
    if days:
        text = ngettext("1 day", "%(n)s days", days)
        return f"{text} {hours} h" if hours else text
    if hours:
        return f"{hours} h {minutes} min" if minutes else f"{hours} h"
    if minutes:
        return f"{minutes} min {remainder} s" if remainder else f"{minutes} min"
    return f"{remainder} s"


def format_estimate(seconds: float) -> str:
    """Return a length of time that can follow the word "about"."""
    return format_duration(max(1, seconds))


def format_milliseconds(value: float | None) -> str:
    """Return a measured time: ``0.3 ms``, ``45 ms``, ``2.1 s``, ``1 min 5 s``. A simulated pair has none."""
    if value is None or is_simulated():
        return "–"
    if round(value) < 1000:
        return f"{number(value, 1 if value < 10 and value % 1 else 0)} ms"
    return f"{number(value / 1000, 1)} s" if value < 60_000 else format_duration(value / 1000)


def format_size(count: int) -> str:
    """Return a number of bytes in PostgreSQL's units: ``512 B``, ``16 MB``, ``1.5 GB``."""
    value = float(max(0, count))
    unit = "B"
    for larger in ("kB", "MB", "GB", "TB"):
        if value < 1024:
            break
        value = value / 1024
        unit = larger
    return f"{value:.0f} {unit}" if value >= 10 or unit == "B" else f"{number(value, 1)} {unit}"


def join_with_and(items: Sequence[str]) -> str:
    """Return ``a``, ``a and b``, or ``a, b and c``."""
    if len(items) < 2:
        return "".join(items)
    return _("%(several)s and %(last)s", several=", ".join(items[:-1]), last=items[-1])


def escape_controls(text: str) -> str:
    r"""Return untrusted text with control characters escaped, as in ``\u001b``."""
    return _UNSAFE.sub(lambda match: f"\\u{ord(match[0]):04x}", text)


def strip_prefix_length(address: str) -> str:
    """Return an address without its prefix length."""
    return address.partition("/")[0]
