"""The reader's language and time zone. Pages follow the request; command line and REST are English."""

from contextlib import suppress
from datetime import UTC, datetime, tzinfo
from typing import Any
from zoneinfo import ZoneInfo

from markupsafe import Markup, escape

from ..flask_context import find_request, get_app
from .simulated import is_simulated, leave_out_measured_times
from .translations import LANGUAGES
from .translations.catalog import Style, Translator

#: ``cluster.js`` puts the browser's time zone into this cookie.
ZONE_COOKIE = "hsmx_zone"
#: A time given as ISO 8601 text, seconds since the epoch, or a datetime. A time without a zone is taken as UTC.
When = str | float | datetime


def gettext(text: str, /, **values: object) -> str:
    """Return a text or a :class:`~.sentence.Sentence` in the reader's language, with ``%(name)s`` filled in.

    If a value is HTML markup, that value is kept as markup and the rest of the text is escaped.
    """
    translator = _get_translator()
    if is_simulated():
        text = leave_out_measured_times(text)
        values |= {name: leave_out_measured_times(value) for name, value in values.items() if isinstance(value, str)}
    if any(isinstance(value, Markup) for value in values.values()):
        return escape(translator.template(text)) % translator.translate_values(**values)
    return translator.gettext(text, **values)


def ngettext(one: str, many: str, count: int, /, **values: object) -> str:
    """Return the text for a count in the reader's language; ``%(n)s`` is the count."""
    return _get_translator().ngettext(one, many, count, **values)


def language() -> str:
    """Return the language of the page, for its ``lang`` attribute."""
    wanted = _get_translator().language.partition("_")[0]
    return wanted if wanted in LANGUAGES else "en"


def number(value: float, digits: int = 0) -> str:
    return _get_translator().number(value, digits)


def local_time(when: When) -> datetime:
    """Convert a time to the user's time zone."""
    if isinstance(when, str):
        when = datetime.fromisoformat(when)
    elif not isinstance(when, datetime):
        when = datetime.fromtimestamp(when, UTC)
    return (when if when.tzinfo else when.replace(tzinfo=UTC)).astimezone(_get_time_zone())


def format_time(when: When, style: Style = "datetime") -> str:
    """Format a time for the user's locale. An invalid time, which the peer may send, is returned unchanged."""
    try:
        return _get_translator().format_time(local_time(when), style)
    except ValueError, OverflowError, OSError:
        return str(when)


def moment(when: When, style: Style = "datetime") -> Markup:
    """Return an HTML ``<time>`` element that shows the given time."""
    try:
        exact = local_time(when).isoformat(timespec="milliseconds")
    except ValueError, OverflowError, OSError:
        return escape(when)
    return Markup('<time datetime="{}" data-style="{}">{}</time>').format(exact, style, format_time(when, style))


def zone_name() -> str:
    """Return the name of the reader's zone, such as ``Europe/Brussels`` or ``UTC``."""
    return str(_get_time_zone() or datetime.now().astimezone().tzname())


#: The functions that templates can call.
TEMPLATE_NAMES: dict[str, Any] = {
    "_": gettext,
    "ngettext": ngettext,
    "hsmx_is_simulated": is_simulated,
    "hsmx": {call.__name__: call for call in (language, number, local_time, format_time, moment, zone_name)},
}


def has_flask_babel() -> bool:
    """Return whether the app uses Flask-Babel. Its forks take the same key in ``extensions``."""
    classes = type(get_app().extensions.get("babel")).__mro__
    return any(each.__module__.partition(".")[0] == "flask_babel" for each in classes)


def _get_translator() -> Translator:
    request = find_request()
    if request is None or (request.endpoint or "").rpartition(".")[2].startswith("api_"):
        return Translator()
    if has_flask_babel():
        from flask_babel import get_domain, get_locale

        return Translator(str(get_locale() or "en"), get_domain().get_translations)
    state = get_app().extensions.get("hsmx_cluster")
    return Translator(state.config.language if state else "en")


def _get_time_zone() -> tzinfo | None:
    """Return the browser's time zone, or else the zone that the host app sets for the user.

    None means that the gateway's zone applies.
    """
    request = find_request()
    if request is None:
        return None
    if name := request.cookies.get(ZONE_COOKIE, "")[:64]:
        with suppress(KeyError, ValueError, OSError):
            return ZoneInfo(name)
    if has_flask_babel():
        from flask_babel import get_timezone

        zone: tzinfo = get_timezone()
        return zone
    return None
