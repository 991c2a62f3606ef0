"""The page *Notifications*, its forms, and the texts that it shares with the command line."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from flask import Blueprint, flash
from wtforms import BooleanField, PasswordField, StringField

from ..errors import Finding
from ..settings import model
from ..settings.fields import NamedEntries
from ..settings.values import Json
from ..translate import gettext as _
from ..web.access import needs
from ..web.entries import EntryForm, EntryPage
from ..web.form_fields import ChoiceField, clean, number, trimmed
from ..web.forms import RevisionForm
from ..web.page import FLASH, Answer, call, demand
from . import config, rules

TARGETS = NamedEntries(
    config.KEY, config.MAX_TARGETS,
    missing=lambda name: _("There is no notification target %(name)s.", name=name),
    taken=lambda name: _("There is a target named %(name)s already.", name=name),
)  # fmt: skip
_text = trimmed(config.LONGEST + 1)


class TargetForm(EntryForm):
    """The fields that every kind of target has."""

    defaults = {**vars(config.Target("", "", "")), "recipients": ""}
    name = StringField(filters=[clean])
    address = StringField(filters=[_text])
    least = ChoiceField(default="warning")
    repeat_min = number(config.REPEAT_MIN)
    remind_h = number(config.REMIND_H)
    enabled = BooleanField(default=True)

    def __init__(self, *args: Any, **options: Any) -> None:
        super().__init__(*args, **options)
        for field in self:
            field.id = f"{self.kind}-{field.id}"  # the three forms are on one page
        self.least.choices = [
            ("warning", _("Warnings and critical ones")), ("critical", _("Critical ones only")),
            ("info", _("Everything, information too")),
        ]  # fmt: skip

    def row(self) -> Json:
        return {**normalised(super().row()), "kind": self.kind}


class MailForm(TargetForm):
    kind = "mail"
    security = ChoiceField(default="starttls")
    user = StringField(filters=[_text])
    password = PasswordField()
    sender = StringField(filters=[_text])
    recipients = StringField(filters=[trimmed((config.LONGEST + 1) * (config.MAX_RECIPIENTS + 1))])
    fingerprint = StringField(filters=[_text])

    def __init__(self, *args: Any, **options: Any) -> None:
        super().__init__(*args, **options)
        self.security.choices = [
            ("starttls", _("STARTTLS, usually port 587")), ("tls", _("TLS from the start, usually port 465")),
            ("none", _("None, usually port 25; without a password")),
        ]  # fmt: skip


class WebhookForm(TargetForm):
    kind = "webhook"
    password = PasswordField()
    fingerprint = StringField(filters=[_text])


class SyslogForm(TargetForm):
    kind = "syslog"


class TargetsPage(EntryPage):
    endpoint, edit_template, entries = "notifications", "notification_edit", TARGETS
    forms = {form.kind: form for form in (MailForm, WebhookForm, SyslogForm)}

    def list_context(self, forms: Mapping[str, EntryForm], sent: EntryForm | None) -> Json:
        status = call("status")
        return {
            "status": status, "forms": list(forms.values()), "opened": sent.kind if sent else "",
            "targets": TARGETS.rows(self.settings), "standing": TARGETS.by_name(status),
            "edits": {"in_words": describe_state},
        }

    def find(self, name: str, kind: str) -> tuple[str, Json]:
        row = TARGETS.named(self.settings, name)
        return row["kind"], {**row, "recipients": ", ".join(row["recipients"])}

    def check(self, form: EntryForm, wanted: Json) -> list[Finding]:
        path = TARGETS.path(wanted, form.row()["name"])
        return [finding for finding in rules.check(model.from_dict(wanted)) if finding.field.startswith(path)]


def register(blueprint: Blueprint) -> None:
    target = "/notifications/target/<name>"
    TargetsPage.register(
        blueprint, index=("/notifications", "notifications"),
        add=("/notifications/<any(mail, webhook, syslog):kind>", "add_target"),
        edit=(target, "edit_target"), change=(target, "change_target"), remove=(f"{target}/remove", "remove_target"),
    )
    blueprint.post(f"{target}/test")(test_target)


@needs("administer")
def test_target(name: str) -> Answer:
    """Send a test message, and show the server's reply."""
    demand(RevisionForm())
    flash(describe_test(name, call("notify_test", name=name)), FLASH)
    return TargetsPage.to_list()


def normalised(typed: Json) -> Json:
    """Return input in its stored form: the recipients as a list, the fingerprint as bare hexadecimal digits."""
    row = dict(typed)
    if row.get("recipients") is not None:
        row["recipients"] = row["recipients"].replace(",", " ").replace(";", " ").split()
    if row.get("fingerprint"):
        row["fingerprint"] = row["fingerprint"].lower().removeprefix("sha256:").replace(":", "").replace(" ", "")
    return row


def describe_state(row: Json, state: Json | None) -> tuple[str, str, str]:
    """Return sign, kind (``ok``, ``warn``, ``bad`` or empty) and text for a target's state."""
    if not row["enabled"]:
        return "–", "", _("Switched off.")
    if state is None:
        return "…", "", _("Not known here yet.")
    if state["failures"]:
        return "✕", "bad", _("Not reached %(n)s times in a row: %(why)s", n=state["failures"], why=state["error"])
    if state["error"]:
        return "!", "warn", _("Not everything was delivered: %(why)s", why=state["error"])
    if state["waiting"]:
        return "…", "warn", _("%(n)s messages wait to be sent.", n=state["waiting"])
    if not state["speaks"]:
        return "✓", "ok", _("The other gateway tells people: it is the active one.")
    if state["delivered_s"] is None:
        return "✓", "ok", _("Nothing was sent since this gateway's agent was started.")
    return "✓", "ok", _("Everything was delivered.")


def describe_test(name: str, answer: Json) -> str:
    if answer["delivered"]:
        return _("%(name)s, sent by %(gateway)s: delivered. %(answer)s", name=name, gateway=answer["gateway"],
                 answer=answer["answer"])  # fmt: skip
    return _("%(name)s, sent by %(gateway)s: not delivered. %(answer)s", name=name, gateway=answer["gateway"],
             answer=answer["answer"])  # fmt: skip
