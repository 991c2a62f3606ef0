"""The base classes of all forms, and the forms of the operator's actions.

A form validates its fields; findings that span fields are attached afterwards. Invalid input is shown again.
"""

from collections.abc import Iterable
from typing import Any

from flask import abort, current_app, request
from flask_wtf import FlaskForm
from wtforms import BooleanField, Field, Form, HiddenField, StringField
from wtforms.validators import Length, StopValidation

from ...errors import Finding
from ..i18n.sentence import Sentence
from ..i18n.translate import gettext as _
from ..i18n.translate import has_flask_babel
from .csrf import needs_csrf_token
from .form_fields import ChoiceField, clean, make_required_validator


class BaseForm(FlaskForm):
    """Base of all forms. Hidden fields have no id, because a page has several forms."""

    class Meta(FlaskForm.Meta):
        """Enables CSRF protection whatever the host's setting is. Ignores JSON bodies: the fields expect strings."""

        @property
        def csrf(self) -> bool:
            if current_app.testing and not needs_csrf_token():
                return False
            # Do not raise a ClusterError, because its error page has forms too and would fail again.
            if not self.csrf_secret:
                abort(500, "The cluster's pages cannot protect their forms: the app has no SECRET_KEY. Set one.")
            # Pages always include a CSRF token, because their posts look cross-site behind a proxy that rewrites Host.
            return request.method != "POST" or needs_csrf_token()

        def get_translations(self, form: Form) -> Any:
            """Flask-WTF would take a fork of Flask-Babel for the original, if both are installed."""
            return super().get_translations(form) if has_flask_babel() else None

        def wrap_formdata(self, form: Form, formdata: Any) -> Any:
            return request.form if request.is_json else super().wrap_formdata(form, formdata)

    def __init__(self, *args: Any, **options: Any) -> None:
        super().__init__(*args, **options)
        # Templates use the CSRF field by this name, whatever the host's WTF_CSRF_FIELD_NAME is.
        self.csrf_token = self[self.meta.csrf_field_name] if self.meta.csrf else ""
        for field in self:
            if isinstance(field, HiddenField):
                field.render_kw = {"id": False}

    def expired(self) -> bool:
        """Return whether the form was refused because it lacked a fresh token, as after a long pause."""
        return self.meta.csrf_field_name in self.errors


class ClusterForm(BaseForm):
    """Base class of the forms that show the problems found by checks (findings) beside their fields."""

    def __init__(self, *args: Any, **options: Any) -> None:
        super().__init__(*args, **options)
        #: Findings by field name; those without a field are under the empty name.
        self.findings: dict[str, list[Finding]] = {}

    def attach(self, findings: Iterable[Finding]) -> bool:
        """Show each finding beside the field that it concerns. Return True if any finding blocks the action."""
        blocking = False
        for finding in findings:
            field = self._find_field(finding.field.split("."))
            known = self.findings.setdefault(field.name if field is not None else "", [])
            if finding not in known:
                known.append(finding)
            blocking = blocking or finding.blocking
        return blocking

    def _find_field(self, path: list[str]) -> Field | None:
        """Return the field that a finding's path names. A finding without a field is shown above the form."""
        return None


class ActionForm(BaseForm):
    """A form with only a submit button."""


class FailoverForm(BaseForm):
    """The form that requests a failover. With ``force``, the failover happens even if the cluster is not ready."""

    force = BooleanField()


class MaintenanceForm(FailoverForm):
    """Switch maintenance on for a while, or off."""

    on = HiddenField(default="1")
    duration_s = ChoiceField(
        default="3600",
        choices=[
            ("900", "15 min"),
            ("3600", "1 h"),
            ("14400", "4 h"),
            ("43200", "12 h"),
        ],
    )

    def validate_duration_s(self, field: Field) -> None:
        if field.data not in dict(field.choices):
            raise StopValidation(_("Choose one of these times."))


class ReplaceForm(BaseForm):
    """Remove the other gateway from the cluster, so that a replacement can join."""

    sure = BooleanField(
        validators=[make_required_validator(Sentence("Tick this if the other gateway will not come back."))]
    )


class TakeOverForm(BaseForm):
    """The form that makes this gateway active, although the silent peer may still be active."""

    by = StringField(
        filters=[clean],
        validators=[
            make_required_validator(Sentence("Enter your name. It is recorded in the event log.")),
            Length(max=64),
        ],
    )
    sure = BooleanField(validators=[make_required_validator(Sentence("Tick this to accept the risk."))])


class LeaveForm(BaseForm):
    """Leave the cluster; with ``force``, even if the peer is unreachable."""

    force = BooleanField()
