"""Form fields, filters and validators."""

from collections.abc import Callable, Sequence
from typing import Any

from markupsafe import Markup
from wtforms import Field, Form, StringField
from wtforms.validators import InputRequired, StopValidation
from wtforms.widgets import html_params

from ..health.ports import PortJson
from ..i18n.sentence import Sentence
from ..i18n.translate import gettext as _

#: Longest text that is shown again in a form, in characters.
MAX_ECHO_LENGTH = 128

Ports = Sequence[PortJson]


def make_trim_filter(limit: int) -> Callable[[str | None], str]:
    """Return a filter that strips and truncates input.

    Set the limit above the valid length, so that overlong input still fails validation.
    """
    return lambda text: (text or "").strip()[:limit]


clean = make_trim_filter(MAX_ECHO_LENGTH)


def make_parser_validator(parse: Callable[..., object], *others: str) -> Callable[[Form, Field], None]:
    """Return a validator that runs a parser and shows its :class:`ValueError` as the field's error.

    ``others`` names further fields whose values the parser gets.
    """

    def validate(form: Form, field: Field) -> None:
        try:
            parse(field.data or "", *(form[name].data for name in others))
        except ValueError as error:
            raise StopValidation(str(error)) from None

    return validate


def make_required_validator(message: Sentence) -> Callable[[Form, Field], None]:
    """Return a validator that requires input. Its message is translated when shown, not when the form is defined."""

    def validate(form: Form, field: Field) -> None:
        InputRequired(_(message))(form, field)

    validate.field_flags = {"required": True}  # type: ignore[attr-defined]
    return validate


class _Select:
    """Renders a :class:`ChoiceField`."""

    def __call__(self, field: ChoiceField, **attributes: Any) -> Markup:
        not_offered = [] if not field.data or field.data in dict(field.choices) else [(field.data, field.data)]
        options = Markup().join(
            Markup("<option {}>{}</option>").format(
                _render_attributes(value=value, selected=value == field.data),
                _(label) if isinstance(label, Sentence) else label,
            )
            for value, label in (*field.choices, *not_offered)
        )
        select_attributes = _render_attributes(**{"id": field.id, "name": field.name, **attributes})
        return Markup("<select {}>{}</select>").format(select_attributes, options)


def _render_attributes(**values: Any) -> Markup:
    return Markup(html_params(**values))  # escaped by html_params


class ChoiceField(StringField):
    """A select field that keeps the submitted value, even if it was not offered."""

    widget = _Select()

    def __init__(self, label: str = "", validators: Any = None, choices: Any = (), **options: Any) -> None:
        super().__init__(label, validators, filters=[clean], **options)
        self.choices: list[tuple[str, str]] = list(choices)
