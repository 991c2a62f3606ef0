"""The page *Notifications* and its forms."""

from collections.abc import Mapping
from typing import Annotated, Any

from flask import Blueprint
from wtforms import BooleanField, StringField

from ..core.i18n.sentence import Sentence
from ..core.node.api import GetStatus
from ..core.settings import notify as config
from ..core.settings.json_form import (
    NotificationTargetJson,
    SettingsJson,
    require_json_object,
)
from ..core.values import read
from ..core.web.access import requires_permission
from ..core.web.form_fields import ChoiceField, clean, make_trim_filter
from ..core.web.navigation import SETTINGS_MENU, MenuEntry, add_menu_entry
from ..core.web.page import PageResponse, require_valid_form, send, show_message
from ..errors import Finding
from ..settings.entries import SettingsEntryForm, SettingsEntryPage
from ..settings.form_fields import SecretField, build_number_field
from ..settings.forms import BaseRevisionForm
from .api import STATUS, SendTestMessage
from .parsing import normalise_target
from .targets import TARGETS, check_target, describe_state, describe_test

_trim_text = make_trim_filter(config.MAX_TEXT_LENGTH + 1)
_trim_url = make_trim_filter(config.MAX_URL_LENGTH + 1)
#: A target that is parsed without validation, so that check_target() can report which field is wrong.
_UncheckedTarget = Annotated[NotificationTargetJson, require_json_object]


class TargetForm(SettingsEntryForm):
    """The fields that every kind of target has."""

    defaults = {**vars(config.Target()), "recipients": ""}
    name = StringField(filters=[clean])
    address = StringField(filters=[_trim_url])
    least = ChoiceField(
        default="warning",
        choices=[
            ("warning", Sentence("Warning and critical")),
            ("critical", Sentence("Critical only")),
            ("info", Sentence("Info, warning and critical")),
        ],
    )
    repeat_min = build_number_field(config.REPEAT_MIN)
    remind_h = build_number_field(config.REMIND_H)
    enabled = BooleanField(default=True)

    def __init__(self, *args: Any, **options: Any) -> None:
        super().__init__(*args, **options)
        for field in self:
            field.id = f"{self.kind}-{field.id}"  # ids must be unique, because three forms share one page

    def row(self) -> NotificationTargetJson:
        row: NotificationTargetJson = read(
            _UncheckedTarget, normalise_target({**self.entered_values(), "kind": self.kind})
        )
        return row


class MailForm(TargetForm):
    kind = "mail"
    security = ChoiceField(
        default="starttls",
        choices=[
            ("starttls", Sentence("STARTTLS, usually port 587")),
            ("tls", Sentence("Implicit TLS, usually port 465")),
            ("none", Sentence("None, usually port 25 (no password)")),
        ],
    )
    user = StringField(filters=[_trim_text])
    password = SecretField()
    sender = StringField(filters=[_trim_text])
    recipients = StringField(filters=[_trim_url])
    fingerprint = StringField(filters=[_trim_text])


class WebhookForm(TargetForm):
    kind = "webhook"
    password = SecretField()
    fingerprint = StringField(filters=[_trim_text])


class SyslogForm(TargetForm):
    kind = "syslog"


class TargetsPage(SettingsEntryPage[TargetForm]):
    endpoint = "notifications"
    edit_template = "notification_edit"
    forms = {form.kind: form for form in (MailForm, WebhookForm, SyslogForm)}

    def build_list_context(self, forms: Mapping[str, TargetForm], submitted: TargetForm | None) -> dict[str, object]:
        status = send(GetStatus())
        return {
            "status": status,
            "forms": list(forms.values()),
            "opened": submitted.kind if submitted else "",
            "targets": TARGETS.rows(self.settings),
            "standing": {state["name"]: state for state in STATUS.of(status)},
            "edits": {"in_words": describe_state},
        }

    def find(self, name: str, kind: str) -> tuple[str, Mapping[str, object]]:
        row = TARGETS.named(self.settings, name)
        return row["kind"], {**row, "recipients": ", ".join(row["recipients"])}

    def apply_form(self, form: TargetForm) -> SettingsJson:
        return TARGETS.saved(self.settings, form.row(), new=not form.entry)

    def apply_removal(self, name: str) -> SettingsJson:
        return TARGETS.removed(self.settings, name)

    def check(self, form: TargetForm, wanted: SettingsJson) -> list[Finding]:
        return check_target(form.row(), wanted, self.settings)


def register(blueprint: Blueprint) -> None:
    add_menu_entry(MenuEntry(SETTINGS_MENU, 40, Sentence("Notifications"), "notifications"))
    target = "/notifications/target/<name>"
    TargetsPage.register(
        blueprint,
        index=("/notifications", "notifications"),
        add=("/notifications/<any(mail, webhook, syslog):kind>", "add_target"),
        edit=(target, "edit_target"),
        change=(target, "change_target"),
        remove=(f"{target}/remove", "remove_target"),
    )
    blueprint.post(f"{target}/test")(test_target)


@requires_permission("administer")
def test_target(name: str) -> PageResponse:
    """Send a test message, and show the server's reply."""
    require_valid_form(BaseRevisionForm())
    report = send(SendTestMessage(name=name))
    show_message(
        describe_test(name, report), "ok" if report["delivered"] else "warn" if report.get("partly") else "bad"
    )
    return TargetsPage.redirect_to_list()
