"""Form fields, filters and validators."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from typing import Any

from markupsafe import Markup
from wtforms import Field, Form, IntegerField, StringField
from wtforms.validators import InputRequired, StopValidation, ValidationError
from wtforms.widgets import TextInput, html_params

from ..sentence import Sentence
from ..settings import model as settings
from ..settings import parsing
from ..translate import gettext as _

#: Longest text that is shown again in a form, characters.
ECHO_MAX = 128

Ports = Sequence[Mapping[str, Any]]


def trimmed(limit: int) -> Callable[[str | None], str]:
    """Return a filter that strips a text and cuts it. Give more than the valid length, so that excess is refused."""
    return lambda text: (text or "").strip()[:limit]


clean = trimmed(ECHO_MAX)


def port_label(port: Mapping[str, Any]) -> str:
    """Return a port's label: name, addresses, and whether it lacks a carrier."""
    own = ", ".join(port["addresses"]) or _("no address")
    return f"{port['name']} · {own}" + ("" if port["carrier"] else " · " + _("no carrier"))


def parsed_by(parse: Callable[..., object], *others: str) -> Callable[[Form, Field], None]:
    """Return a validator that shows a parser's :class:`ValueError`. ``others`` names more fields to pass to it."""

    def validate(form: Form, field: Field) -> None:
        try:
            parse(field.data or "", *(form[name].data for name in others))
        except ValueError as error:
            raise StopValidation(str(error)) from None

    return validate


def required(message: Sentence) -> Callable[[Form, Field], None]:
    """Return a validator that demands input. Its message is translated when it is shown, not when a form is defined."""

    def validate(form: Form, field: Field) -> None:
        InputRequired(_(message))(form, field)

    validate.field_flags = {"required": True}  # type: ignore[attr-defined]
    return validate


def check_stale_wait(text: str) -> None:
    """Accept any time in range, not only the choices: the command line may have set another."""
    low, _default, high = settings.STALE_WAIT_S
    value = parsing.stale_wait(text)
    if value is not None and not low <= value <= high:
        raise ValueError(_("Enter a whole number from %(low)s to %(high)s.", low=low, high=high))


class Within:
    """Checks a whole number."""

    def __init__(self, low: int, high: int) -> None:
        self.low = low
        self.high = high
        self.field_flags = {"required": True, "min": low, "max": high}

    def __call__(self, form: Form, field: Field) -> None:
        if field.data is None or not self.low <= field.data <= self.high:
            if not isinstance(field, TimeField):
                field.errors = []  # WTForms' own message adds nothing
            raise StopValidation(_("Enter a whole number from %(low)s to %(high)s.", low=self.low, high=self.high))


class TimeField(IntegerField):
    """A whole number of a unit, which may be typed with any unit."""

    widget = TextInput()  # browsers refuse letters in a number input

    def __init__(self, unit: str, **options: Any) -> None:
        super().__init__(**options)
        self.unit = unit

    def process_formdata(self, valuelist: list[str]) -> None:
        if valuelist:
            self.data = None  # not the default, if it cannot be read
            self.data = parsing.parse_time(valuelist[0], self.unit)


def number(bounds: tuple[int, int, int], unit: str = "") -> IntegerField:
    low, default, high = bounds
    options = {"default": default, "validators": [Within(low, high)]}
    return TimeField(unit, **options) if unit else IntegerField(**options)


class _Select:
    """Renders a :class:`ChoiceField`."""

    def __call__(self, field: ChoiceField, **attributes: Any) -> Markup:
        kept = [] if not field.data or field.data in dict(field.choices) else [(field.data, field.data)]
        options = Markup().join(
            Markup("<option {}>{}</option>").format(
                _attributes(value=value, selected=value == field.data),
                _(label) if isinstance(label, Sentence) else label,
            )
            for value, label in (*field.choices, *kept)
        )
        own = _attributes(**{"id": field.id, "name": field.name, **attributes})
        return Markup("<select {}>{}</select>").format(own, options)


def _attributes(**values: Any) -> Markup:
    return Markup(html_params(**values))  # escaped by html_params


class ChoiceField(StringField):
    """A select field that keeps the submitted value, even if it was not offered."""

    widget = _Select()

    def __init__(self, label: str = "", validators: Any = None, choices: Any = (), **options: Any) -> None:
        super().__init__(label, validators, filters=[clean], **options)
        self.choices: list[tuple[str, str]] = list(choices)


class PortField(ChoiceField):
    """A choice of network ports."""

    _known: set[str] | None = None

    def offer(self, ports: Ports) -> None:
        """Offer ports, and refuse any other."""
        self._known = {port["name"] for port in ports}
        self._choose_from([(port["name"], port_label(port)) for port in ports], _("%(port)s (not found)"))

    def suggest(self, ports: Ports) -> None:
        """Suggest port names, but accept any: the peer may have other ports."""
        self._known = None
        self._choose_from([(port["name"], port["name"]) for port in ports], "%(port)s")

    def _choose_from(self, offered: list[tuple[str, str]], unknown: str) -> None:
        if self.data and self.data not in dict(offered):
            offered.append((self.data, unknown % {"port": self.data}))
        self.choices = [("", _("Choose an interface")), *offered]

    def pre_validate(self, form: Form) -> None:
        if self.data and self._known is not None and self.data not in self._known:
            raise ValidationError(_("This gateway has no interface %(port)s.", port=self.data))
