"""The page *Notifications*, and the form of each kind of target."""

from __future__ import annotations

from typing import Any

from flask import Blueprint, flash, redirect, url_for
from wtforms import BooleanField, Field, PasswordField, StringField

from ..errors import Finding
from ..settings import model as settings
from ..translate import gettext as _
from ..web import page as web_page
from ..web.access import needs
from ..web.form_fields import ChoiceField, clean, number
from ..web.forms import RevisionForm
from ..web.page import FLASH, Answer, call, demand
from . import config, edit, rules


def _text(text: str | None) -> str:
    """Keep one character more than fits, so that what is too long is refused and not cut."""
    return (text or "").strip()[: config.LONGEST + 1]


def _long(text: str | None) -> str:
    return (text or "").strip()[: (config.LONGEST + 1) * (config.MAX_RECIPIENTS + 1)]


class TargetForm(RevisionForm):
    """What every target has. A password that was typed is never sent back; an empty one leaves what is stored."""

    kind = ""
    name = StringField(filters=[clean])
    address = StringField(filters=[_text])
    least = ChoiceField(default="warning")
    repeat_min = number(config.REPEAT_MIN)
    remind_h = number(config.REMIND_H)
    enabled = BooleanField(default=True)

    def __init__(self, *args: Any, **options: Any) -> None:
        super().__init__(*args, **options)
        for field in self:
            field.id = f"{self.kind}-{field.id}"  # the three forms stand on one page
        self.least.choices = [
            ("warning", _("Warnings and critical ones")), ("critical", _("Critical ones only")),
            ("info", _("Everything, information too")),
        ]  # fmt: skip

    def row(self, name: str | None = None) -> dict[str, Any]:
        """Return what was typed as it stands in settings.

        :param name: of the target that is changed; None: a new one, whose name was typed.
        """
        row = config.Target("", self.kind, "").as_dict()
        typed = {key: self[key].data for key in row if key in self and key != "kind"}
        row |= {key: value for key, value in typed.items() if value is not None}
        if "recipients" in typed:
            row["recipients"] = edit.recipients(typed["recipients"] or "")
        if "fingerprint" in typed:
            row["fingerprint"] = edit.fingerprint(typed["fingerprint"] or "")
        return {**row, "name": self.name.data if name is None else name}

    @classmethod
    def shown(cls, row: dict[str, Any], revision: int) -> TargetForm:
        """Return the form of a target that is to be changed."""
        data = {**row, "recipients": ", ".join(row["recipients"]), "base_revision": str(revision)}
        return cls(formdata=None, data=data)

    def _field(self, path: list[str]) -> Field | None:
        name = path[-1]
        return self[name] if name in self else None  # noqa: SIM401 - a form has no get


class MailForm(TargetForm):
    """E-mail."""

    kind = "mail"
    security = ChoiceField(default="starttls")
    user = StringField(filters=[_text])
    password = PasswordField()
    sender = StringField(filters=[_text])
    recipients = StringField(filters=[_long])
    fingerprint = StringField(filters=[_text])

    def __init__(self, *args: Any, **options: Any) -> None:
        super().__init__(*args, **options)
        self.security.choices = [
            ("starttls", _("STARTTLS, usually port 587")), ("tls", _("TLS from the start, usually port 465")),
            ("none", _("None, usually port 25; without a password")),
        ]  # fmt: skip


class WebhookForm(TargetForm):
    """An HTTP POST."""

    kind = "webhook"
    password = PasswordField()
    fingerprint = StringField(filters=[_text])


class SyslogForm(TargetForm):
    """Syslog."""

    kind = "syslog"


FORMS: dict[str, type[TargetForm]] = {form.kind: form for form in (MailForm, WebhookForm, SyslogForm)}


# The page *Notifications*: who is told of alarms, how that works, and a test.


def register(blueprint: Blueprint) -> None:
    """Add the pages."""
    for path, view, method in (
        ("/notifications", notifications, "GET"),
        ("/notifications/<any(mail, webhook, syslog):kind>", add_target, "POST"),
        ("/notifications/target/<name>", edit_target, "GET"),
        ("/notifications/target/<name>", change_target, "POST"),
        ("/notifications/target/<name>/remove", remove_target, "POST"),
        ("/notifications/target/<name>/test", test_target, "POST"),
    ):
        blueprint.add_url_rule(path, view.__name__, view, methods=[method])


@needs("view")
def notifications() -> Answer:
    """Show the targets."""
    held = call("settings")
    return _list_page(held) if held["formed"] else redirect(url_for(".index"))


@needs("administer")
def add_target(kind: str) -> Answer:
    """Add one."""
    held = call("settings")
    if not held["formed"]:
        return redirect(url_for(".index"))
    form = FORMS[kind]()
    code = _save(form, held, None)
    return redirect(url_for(".notifications"), 303) if code is None else _list_page(held, code, form)


@needs("administer")
def edit_target(name: str) -> Answer:
    """Show one to be changed."""
    held = call("settings")
    if not held["formed"]:
        return redirect(url_for(".index"))
    row = edit.named(held["settings"], name)
    return _edit_page(held, name, FORMS[row["kind"]].shown(row, held["revision"]))


@needs("administer")
def change_target(name: str) -> Answer:
    """Change one."""
    held = call("settings")
    if not held["formed"]:
        return redirect(url_for(".index"))
    form = FORMS[edit.named(held["settings"], name)["kind"]]()
    code = _save(form, held, name)
    return redirect(url_for(".notifications"), 303) if code is None else _edit_page(held, name, form, code)


@needs("administer")
def remove_target(name: str) -> Answer:
    """Remove one."""
    held = call("settings")
    if not held["formed"]:
        return redirect(url_for(".index"), 303)
    web_page.remove(held, lambda: edit.removed(held["settings"], name))
    return redirect(url_for(".notifications"), 303)


@needs("administer")
def test_target(name: str) -> Answer:
    """Send a test message, and show what the server said."""
    demand(RevisionForm())
    flash(edit.tested(name, call("notify_test", name=name)), FLASH)
    return redirect(url_for(".notifications"), 303)


def _save(form: TargetForm, held: dict[str, Any], name: str | None) -> int | None:
    def check(wanted: dict[str, Any]) -> list[Finding]:
        mine = f"notify.{edit.position(wanted, form.row(name)['name'])}."
        return [one for one in rules.check(settings.from_dict(wanted)) if one.field.startswith(mine)]

    return web_page.save(form, held, lambda: edit.saved(held["settings"], form.row(name), new=name is None), check)


def _list_page(held: dict[str, Any], code: int = 200, wrong: TargetForm | None = None) -> tuple[str, int]:
    revision, status = {"base_revision": str(held["revision"])}, call("status")
    forms = [wrong if wrong is not None and wrong.kind == kind else form(formdata=None, data=revision)
             for kind, form in FORMS.items()]  # fmt: skip
    page = web_page.page(
        "notifications", status=status, held=held, forms=forms, opened=wrong.kind if wrong else "", edits=edit,
        targets=edit.targets(held["settings"]), standing=edit.standing(status),
        action=RevisionForm(formdata=None, data=revision),
    )
    return page, code


def _edit_page(held: dict[str, Any], name: str, form: TargetForm, code: int = 200) -> tuple[str, int]:
    revision = {"base_revision": str(held["revision"])}
    page = web_page.page("notification_edit", held=held, form=form, name=name,
                      action=RevisionForm(formdata=None, data=revision))
    return page, code
