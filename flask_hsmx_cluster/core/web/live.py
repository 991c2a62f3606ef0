"""What keeps an open page current: a version of the status to poll for, and times that tick in the browser."""

import hashlib

from markupsafe import Markup, escape

from ..health.status import Status
from ..i18n.formats import format_duration

#: The status hash ignores these keys, because they hold measurements that change all the time.
_MEASUREMENT_SUFFIXES = ("_s", "_ms", "_us", "_bytes", "_at", "_lsn", "_percent")
_COUNTER_KEYS = {"jobs", "counters", "entries", "last", "number"}


def hash_status(status: Status) -> str:
    """Return a short hash of the status that ignores measurements."""
    return hashlib.blake2s(repr(_strip_measurements(status)).encode(), digest_size=4).hexdigest()


def _strip_measurements(value: object) -> object:
    if isinstance(value, dict):
        return [
            (
                key,
                item is None
                if key.endswith(_MEASUREMENT_SUFFIXES) or key in _COUNTER_KEYS
                else _strip_measurements(item),
            )
            for key, item in value.items()
        ]
    if isinstance(value, list):
        return [_strip_measurements(item) for item in value]
    return None if isinstance(value, float) else value


def ticking(text: str, seconds: float | None, down: bool = False) -> Markup:
    """Mark up the duration in a translated text, so that the browser counts it up or down."""
    duration = escape(format_duration(seconds))
    before, match, after = escape(text).partition(duration)
    if seconds is None or not match:
        return escape(text)
    return Markup('{}<span data-{}="{}">{}</span>{}').format(
        before, "left" if down else "age", seconds, duration, after
    )
