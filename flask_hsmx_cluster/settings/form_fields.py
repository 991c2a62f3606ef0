"""The form fields for numbers, times, secrets and network ports."""

from typing import Any

from flask import request
from markupsafe import Markup
from wtforms import Field, Form, IntegerField, PasswordField
from wtforms.validators import StopValidation, ValidationError
from wtforms.widgets import TextInput

from ..core.health.ports import PortJson
from ..core.i18n.translate import gettext as _
from ..core.settings import model as settings
from ..core.web.form_fields import ChoiceField, Ports
from . import parsing


def format_port_label(port: PortJson) -> str:
    """Return a port's label: name, addresses, and whether it lacks a carrier."""
    own = ", ".join(port["addresses"]) or _("no address")
    return f"{port['name']} · {own}" + ("" if port["carrier"] else " · " + _("no carrier"))


def validate_stale_data_wait(text: str) -> None:
    """Validate how long a gateway with stale data waits.

    Any value within the bounds is accepted, because the command line can set values that the form does not list.
    """
    low, _default, high = settings.STALE_WAIT_S
    value = parsing.parse_stale_data_wait(text)
    if value is not None and not low <= value <= high:
        raise ValueError(_("Enter a whole number from %(low)s to %(high)s.", low=low, high=high))


class IntegerRangeValidator:
    """A validator that checks that an integer is within bounds."""

    def __init__(self, low: int, high: int) -> None:
        self.low = low
        self.high = high
        self.field_flags = {"required": True, "min": low, "max": high}

    def __call__(self, form: Form, field: Field) -> None:
        if field.data is None or not self.low <= field.data <= self.high:
            if not isinstance(field, TimeField):
                field.errors = []  # Drop the generic error message of WTForms, which adds nothing.
            raise StopValidation(_("Enter a whole number from %(low)s to %(high)s.", low=self.low, high=self.high))


class TimeField(IntegerField):
    """A duration field. The user may type any unit; the value is an integer in the field's unit."""

    widget = TextInput()  # A text input allows units such as "ms", which a number input refuses.

    def __init__(self, unit: str, **options: Any) -> None:
        super().__init__(**options)
        self.unit = unit

    def process_formdata(self, valuelist: list[str]) -> None:
        if valuelist:
            self.data = None  # invalid input must not fall back to the default
            self.data = parsing.parse_time(valuelist[0], self.unit)


def build_number_field(bounds: tuple[int, int, int], unit: str = "") -> IntegerField:
    low, default, high = bounds
    options = {"default": default, "validators": [IntegerRangeValidator(low, high)]}
    return TimeField(unit, **options) if unit else IntegerField(**options)


class SecretField(PasswordField):
    """A password or key. It is never written into a page, so a form that is shown again must ask for it again."""

    @property
    def is_lost(self) -> bool:
        """Whether the user has typed a secret that this page lacks, and has not been refused for that yet."""
        return bool(self.data) or (self._is_omitted and not self.errors)

    @property
    def _is_omitted(self) -> bool:
        return bool(self.raw_data) and not self.data and f"{self.name}-typed" in request.form

    def pre_validate(self, form: Form) -> None:
        if self._is_omitted:
            raise ValidationError(
                _("You had filled in this field. Fill it in again, or press the button again to leave it empty.")
            )

    def __call__(self, **options: Any) -> Markup:
        mark = Markup('<input type="hidden" name="{}-typed" value="1">').format(self.name) if self.is_lost else ""
        return Markup(super().__call__(**options)) + mark


class PortField(ChoiceField):
    """A choice of network ports."""

    _known: set[str] | None = None

    def offer(self, ports: Ports) -> None:
        """Set the ports to choose from, and refuse any other port."""
        self._known = {port["name"] for port in ports}
        self._set_choices([(port["name"], format_port_label(port)) for port in ports], _("%(port)s (not found)"))

    def suggest(self, ports: Ports) -> None:
        """Suggest port names, but accept any: the peer may have other ports."""
        self._known = None
        self._set_choices([(port["name"], port["name"]) for port in ports], "%(port)s")

    def _set_choices(self, offered: list[tuple[str, str]], unknown: str) -> None:
        if self.data and self.data not in dict(offered):
            offered.append((self.data, unknown % {"port": self.data}))
        self.choices = [("", _("Choose an interface")), *offered]

    def pre_validate(self, form: Form) -> None:
        if self.data and self._known is not None and self.data not in self._known:
            raise ValidationError(_("This gateway has no interface %(port)s.", port=self.data))
