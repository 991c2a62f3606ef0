"""What keeps an open page current: a version of the status to poll for, and times that tick in the browser."""

from __future__ import annotations

import hashlib

from markupsafe import Markup, escape

from ..health.status import Status
from ..i18n.formats import format_duration

#: Measurements change all the time, so the version ignores them. A page counts them itself, or polls for them.
_MEASUREMENT_SUFFIXES = ("_s", "_ms", "_us", "_bytes", "_at", "_lsn", "_percent")
_COUNTER_KEYS = {"jobs", "counters", "entries", "last", "number"}


def version(status: Status) -> str:
    """Return a short text that changes when anything but a measurement changes in the status."""
    return hashlib.blake2s(repr(_without_measurements(status)).encode(), digest_size=4).hexdigest()


def _without_measurements(value: object) -> object:
    if isinstance(value, dict):
        return [
            (
                key,
                item is None
                if key.endswith(_MEASUREMENT_SUFFIXES) or key in _COUNTER_KEYS
                else _without_measurements(item),
            )
            for key, item in value.items()
        ]
    if isinstance(value, list):
        return [_without_measurements(item) for item in value]
    return None if isinstance(value, float) else value


def ticking(text: str, seconds: float | None, down: bool = False) -> Markup:
    """Return a translated text in which the duration of these seconds counts up, or down, in the browser."""
    duration = escape(format_duration(seconds))
    before, match, after = escape(text).partition(duration)
    if seconds is None or not match:
        return escape(text)
    return Markup('{}<span data-{}="{}">{}</span>{}').format(
        before, "left" if down else "age", seconds, duration, after
    )
