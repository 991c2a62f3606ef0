"""The page *Notifications*, its forms, and the texts that it shares with the command line."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from flask import Blueprint
from wtforms import BooleanField, PasswordField, StringField

from ..errors import Finding
from ..settings import model
from ..settings.fields import NamedEntries
from ..translate import gettext as _
from ..translate import ngettext
from ..values import Json
from ..web.access import needs
from ..web.entries import EntryForm, EntryPage
from ..web.form_fields import ChoiceField, clean, number, trimmed
from ..web.forms import RevisionForm
from ..web.page import Answer, call, demand, show_message
from . import config, rules
from .parsing import normalised

TARGETS = NamedEntries(
    config.KEY,
    config.MAX_TARGETS,
    missing=lambda name: _("There is no notification target %(name)s.", name=name),
    taken=lambda name: _("A target named %(name)s already exists.", name=name),
)
_text = trimmed(config.LONGEST + 1)
_long_text = trimmed(config.MAX_URL_LENGTH + 1)


class TargetForm(EntryForm):
    """The fields that every kind of target has."""

    defaults = {**vars(config.Target("", "", "")), "recipients": ""}
    name = StringField(filters=[clean])
    address = StringField(filters=[_long_text])
    least = ChoiceField(default="warning")
    repeat_min = number(config.REPEAT_MIN)
    remind_h = number(config.REMIND_H)
    enabled = BooleanField(default=True)

    def __init__(self, *args: Any, **options: Any) -> None:
        super().__init__(*args, **options)
        for field in self:
            field.id = f"{self.kind}-{field.id}"  # the three forms are on one page
        self.least.choices = [
            ("warning", _("Warning and critical")),
            ("critical", _("Critical only")),
            ("info", _("Info, warning and critical")),
        ]

    def row(self) -> Json:
        return normalised({**super().row(), "kind": self.kind})


class MailForm(TargetForm):
    kind = "mail"
    security = ChoiceField(default="starttls")
    user = StringField(filters=[_text])
    password = PasswordField()
    sender = StringField(filters=[_text])
    recipients = StringField(filters=[_long_text])
    fingerprint = StringField(filters=[_text])

    def __init__(self, *args: Any, **options: Any) -> None:
        super().__init__(*args, **options)
        self.security.choices = [
            ("starttls", _("STARTTLS, usually port 587")),
            ("tls", _("Implicit TLS, usually port 465")),
            ("none", _("None, usually port 25 (no password)")),
        ]


class WebhookForm(TargetForm):
    kind = "webhook"
    password = PasswordField()
    fingerprint = StringField(filters=[_text])


class SyslogForm(TargetForm):
    kind = "syslog"


class TargetsPage(EntryPage):
    endpoint = "notifications"
    edit_template = "notification_edit"
    entries = TARGETS
    forms = {form.kind: form for form in (MailForm, WebhookForm, SyslogForm)}

    def list_context(self, forms: Mapping[str, EntryForm], sent: EntryForm | None) -> Json:
        status = call("status")
        return {
            "status": status,
            "forms": list(forms.values()),
            "opened": sent.kind if sent else "",
            "targets": TARGETS.rows(self.settings),
            "standing": TARGETS.by_name(status),
            "edits": {"in_words": describe_state},
        }

    def find(self, name: str, kind: str) -> tuple[str, Json]:
        row = TARGETS.named(self.settings, name)
        return row["kind"], {**row, "recipients": ", ".join(row["recipients"])}

    def check(self, form: EntryForm, wanted: Json) -> list[Finding]:
        return check_target(form.row(), wanted, self.settings)


def register(blueprint: Blueprint) -> None:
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


@needs("administer")
def test_target(name: str) -> Answer:
    """Send a test message, and show the server's reply."""
    demand(RevisionForm())
    answer = call("notify_test", name=name)
    show_message(describe_test(name, answer), "ok" if answer["delivered"] else "bad")
    return TargetsPage.to_list()


def check_target(row: Json, wanted: Json, present: Json) -> list[Finding]:
    """Return the findings about a typed target.

    :param wanted: the settings with it; ``present``: those in force.
    """
    path = TARGETS.path(wanted, row["name"])
    if findings := list(rules.check_sizes(row, path)):
        return findings
    settings = model.from_dict(wanted)
    findings = rules.check(settings) + rules.check_new(settings, model.from_dict(present))
    return [finding for finding in findings if finding.field.startswith(path)]


def describe_state(row: Json, state: Json | None) -> tuple[str, str, str]:
    """Return sign, kind (``ok``, ``warn``, ``bad`` or empty) and text for a target's state."""
    if not row["enabled"]:
        return "–", "", _("Disabled.")
    if state is None:
        return "…", "", _("Status not known yet.")
    if state["failures"]:
        return (
            "✕",
            "bad",
            ngettext(
                "Delivery failed %(n)s time: %(why)s",
                "Delivery failed %(n)s times in a row: %(why)s",
                state["failures"],
                why=state["error"],
            ),
        )
    if state["error"]:
        return "!", "warn", _("Not everything was delivered: %(why)s", why=state["error"])
    if state["waiting"]:
        return (
            "…",
            "warn",
            ngettext("%(n)s notification is queued.", "%(n)s notifications are queued.", state["waiting"]),
        )
    if not state["speaks"]:
        return "✓", "ok", _("The other gateway is active and sends the notifications.")
    if state["delivered_s"] is None:
        return "✓", "ok", _("Nothing has been sent since this gateway's agent started.")
    return "✓", "ok", _("Everything was delivered.")


def describe_test(name: str, answer: Json) -> str:
    if answer["delivered"]:
        return _(
            "Test from %(gateway)s to %(name)s: delivered. %(answer)s",
            name=name,
            gateway=answer["gateway"],
            answer=answer["answer"],
        )
    return _(
        "Test from %(gateway)s to %(name)s: not delivered. %(answer)s",
        name=name,
        gateway=answer["gateway"],
        answer=answer["answer"],
    )
