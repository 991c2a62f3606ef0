"""What keeps an open page current: a version of the status to poll for, and times that tick in the browser."""

from __future__ import annotations

import hashlib
from typing import Any

from markupsafe import Markup, escape

from ..text import status as words

#: Measurements change all the time and are no news. A page ticks them itself, or fetches them now and then.
_MEASURED = ("_s", "_ms", "_us", "_bytes", "_at", "_lsn", "_percent")
_COUNTED = {"jobs", "counters", "entries", "last", "number"}


def version(status: dict[str, Any]) -> str:
    """Return a short text that changes when the status has news."""
    return hashlib.blake2s(repr(_news(status)).encode(), digest_size=4).hexdigest()


def _news(value: Any) -> Any:
    if isinstance(value, dict):
        return [
            (key, item is None if key.endswith(_MEASURED) or key in _COUNTED else _news(item))
            for key, item in value.items()
        ]
    if isinstance(value, list):
        return [_news(item) for item in value]
    return None if isinstance(value, float) else value


def ticking(text: str, seconds: float | None, down: bool = False) -> Markup:
    """Return a translated text in which the duration of these seconds counts up, or down, in the browser."""
    shown = escape(words.duration(seconds))
    before, found, after = escape(text).partition(shown)
    if seconds is None or not found:
        return escape(text)
    return Markup('{}<span data-{}="{}">{}</span>{}').format(before, "left" if down else "age", seconds, shown, after)
