"""Texts, numbers and times in one language. Babel is loaded at its first use: commands and REST never need it."""

import re
from collections.abc import Callable
from dataclasses import dataclass
from datetime import datetime
from decimal import Decimal
from functools import cache
from pathlib import Path
from typing import Any, Literal

from ..sentence import Sentence
from . import LANGUAGES

FOLDER = Path(__file__).parent
#: Patterns of the numbers that the agent writes: a large count, and a value named ``seconds``.
_COUNT = re.compile(r"[1-9][0-9]{0,2}(,[0-9]{3})+")
_SECONDS = re.compile(r"[0-9]+\.[0-9]+")
Style = Literal["datetime", "seconds", "date", "day", "weekday", "time", "clock"]
#: Maps each style to a CLDR date pattern (skeleton) and a ``strftime`` time format.
_STYLES: dict[Style, tuple[str, str]] = {
    "datetime": ("yMMMd", "%H:%M %Z"),
    "seconds": ("yMMMd", "%H:%M:%S %Z"),
    "date": ("yMMMd", ""),
    "day": ("MMMd", ""),
    "weekday": ("EEEE", ""),
    "time": ("", "%H:%M"),
    "clock": ("", "%H:%M:%S"),
}


@dataclass(frozen=True)
class Translator:
    """Translates texts, and formats numbers and times, for one language.

    :param language: a locale such as ``de`` or ``fr_CH``. Without a catalog for it, texts stay English.
    :param host: a function that returns the host app's catalog. That catalog is searched first, because the host's
        layout has its own texts.
    """

    language: str = "en"
    host: Callable[[], Any] | None = None

    def gettext(self, text: str, /, **values: object) -> str:
        """Return a text or a :class:`~.sentence.Sentence` in this language, with ``%(name)s`` filled in."""
        if isinstance(text, Sentence):
            values = {name: self._localise_value(name, value) for name, value in text.values.items()}
            return self.template(text.key) % self.translate_values(**values)
        return self.template(text) % self.translate_values(**values) if values else self.template(text)

    def ngettext(self, one: str, many: str, count: int, /, **values: object) -> str:
        """Return the singular or plural text for a count, which fills ``%(n)s`` or the host layout's ``%(num)d``."""
        text = english = one if count == 1 else many
        if self.host:
            text = self.host().ngettext(one, many, count)
        if text == english and (forms := self._get_messages().get(one, ()))[1:]:
            text = forms[count > 1 if self.language.startswith("fr") else count != 1]
        return text % self.translate_values(**{"n": self.number(count), "num": count, **values})

    def template(self, key: str) -> str:
        """Return the translation of a key, with its placeholders not yet filled in."""
        # Do not look up the empty string, because gettext would return the catalog's header.
        translation: str = self.host().gettext(key) if self.host and key else key
        return translation if translation != key else self._get_messages().get(key, (key,))[0]

    def translate_values(self, /, **values: object) -> dict[str, object]:
        """Return the placeholder values, with each :class:`.Sentence` among them translated."""
        return {name: self.gettext(value) if isinstance(value, Sentence) else value for name, value in values.items()}

    def number(self, value: float | Decimal, digits: int = 0) -> str:
        if self.language == "en":
            return f"{value:,.{digits}f}"
        from babel.numbers import format_decimal

        return format_decimal(value, f"#,##0.{'0' * digits}".rstrip("."), self.language)

    def format_time(self, when: datetime, style: Style = "datetime") -> str:
        """Format a time with a 24-hour clock, without converting its time zone."""
        from babel.dates import format_date, format_skeleton

        skeleton, clock = _STYLES[style]
        locale = "en_GB" if self.language == "en" else self.language
        time = when.strftime(clock) + (f".{when.microsecond // 1000:03}" if style == "clock" else "")
        if style == "weekday":  # CLDR has no date pattern for this style.
            return format_date(when.date(), skeleton, locale)
        return ", ".join(filter(None, [skeleton and format_skeleton(skeleton, when, locale=locale), time]))

    def _localise_value(self, name: str, value: str) -> str:
        """Format a placeholder value with this language's separators. In German, "1,200" would mean 1.2."""
        if len(value) < 20 and (_COUNT.fullmatch(value) or (name == "seconds" and _SECONDS.fullmatch(value))):
            return self.number(Decimal(value.replace(",", "")), len(value.partition(".")[2]))
        return value

    def _get_messages(self) -> dict[str, tuple[str, ...]]:
        return messages(self.language.partition("_")[0])


@cache
def messages(language: str) -> dict[str, tuple[str, ...]]:
    """Return the translated forms of each English key."""
    path = FOLDER / f"{language}.po"
    if language not in LANGUAGES or not path.exists():
        return {}
    from babel.messages.pofile import read_po

    with path.open("rb") as file:
        entries = [
            (_list_plural_forms(message.id), _list_plural_forms(message.string))
            for message in read_po(file)
            if not message.fuzzy
        ]
    return {keys[0]: forms for keys, forms in entries if keys[0] and all(forms)}


def _list_plural_forms(text: Any) -> tuple[str, ...]:
    return (text,) if isinstance(text, str) else tuple(text)
