"""Translation of what people read: by Flask-Babel where the host has it, else plain English."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import nullcontext
from functools import cache
from pathlib import Path
from typing import Any

from flask import current_app, has_request_context

from .sentence import Sentence


def gettext(text: str, /, **values: object) -> str:
    """Return a text or a :class:`~.sentence.Sentence` in the reader's language, with ``%(name)s`` filled in."""
    if isinstance(text, Sentence) and text.values:
        return gettext(text.key, **text.values)
    found = text and _translated(text, lambda catalog: catalog.gettext(text))  # "" would find the catalog's header
    values = {name: gettext(value) if isinstance(value, Sentence) else value for name, value in values.items()}
    return found % values if values else found


def ngettext(one: str, many: str, number: int, /, **values: object) -> str:
    """Return the text for a number in the reader's language; ``%(n)s`` is the number."""
    found = _translated(one if number == 1 else many, lambda catalog: catalog.ngettext(one, many, number))
    return found % {"n": f"{number:,}", "num": number, **values}  # num: as a host's layout writes it


def _translated(english: str, look_up: Callable[[Any], str]) -> str:
    if not current_app or "babel" not in current_app.extensions or (ours := _domain()) is None:
        return english
    from flask_babel import force_locale, get_domain

    # A host's locale selector asks the request, and a command has none.
    with nullcontext() if has_request_context() else force_locale(current_app.extensions["babel"].default_locale):
        found = look_up(ours.get_translations())
        # The host's layout around our pages calls these functions, too, with texts of its own.
        return found if found != english else look_up(get_domain().get_translations())


@cache
def _domain() -> Any:
    try:
        from flask_babel import Domain
    except ImportError:
        return None
    return Domain(translation_directories=[str(Path(__file__).parent / "translations")], domain="hsmx_cluster")
