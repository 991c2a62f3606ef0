"""The page *PPPoE connections*, and its form."""

from __future__ import annotations

from typing import Any

from flask import Blueprint, flash, redirect, url_for
from wtforms import BooleanField, Field, Form, PasswordField, StringField
from wtforms.validators import StopValidation

from ..errors import Finding
from ..settings import model as settings
from ..settings import rules
from ..translate import gettext as _
from ..web import page as web_page
from ..web.access import needs
from ..web.form_fields import PortField, Ports, clean, number
from ..web.forms import RevisionForm
from ..web.page import FLASH, Answer, call, demand
from . import config, edit


def _text(text: str | None) -> str:
    """Keep one character more than fits, so that what is too long is refused and not cut."""
    return (text or "").strip()[: config.LONGEST + 1]


class _Words:
    """Checks a text that goes to pppd. What was typed is not repeated: it may be a password."""

    def __call__(self, form: Form, field: Field) -> None:
        text = field.data or ""
        if len(text.encode()) > config.LONGEST or not text.isprintable():
            raise StopValidation(_("At most %(n)s bytes, of signs that can be printed.", n=config.LONGEST))


class PPPoEForm(RevisionForm):
    """Add or change one. A password that was typed is never sent back; an empty one leaves what is stored."""

    name = StringField(filters=[clean])
    port = PortField()
    user = StringField(filters=[_text], validators=[_Words()])
    password = PasswordField(validators=[_Words()])
    service = StringField(filters=[_text], validators=[_Words()])
    concentrator = StringField(filters=[_text], validators=[_Words()])
    mtu = number(config.MTU)
    default_route = BooleanField(default=True)
    enabled = BooleanField(default=True)

    def offer(self, ports: Ports) -> None:
        """Say which ports there are. One that only the other gateway has is taken, too."""
        self.port.suggest(ports)

    def row(self, name: str | None = None) -> dict[str, Any]:
        """Return what was typed as it stands in settings.

        :param name: of the connection that is changed; None: a new one, whose name was typed.
        """
        return {
            **{key: self[key].data or "" for key in ("port", "user", "password", "service", "concentrator")},
            **{key: self[key].data for key in ("mtu", "default_route", "enabled")},
            "name": self.name.data if name is None else name,
        }

    def _field(self, path: list[str]) -> Field | None:
        name = path[-1]
        return self[name] if name in self else None  # noqa: SIM401 - a form has no get


def wishes() -> dict[str, str]:
    """Return what an operator can want of a connection, and how it was done, in words."""
    return {"connect": _("%(name)s is dialled now."), "disconnect": _("%(name)s is disconnected until the role moves.")}


# The page *PPPoE connections*: what they are, how they are, and what an operator wants of them.


def register(blueprint: Blueprint) -> None:
    """Add the pages."""
    for path, view, method in (
        ("/pppoe", pppoe, "GET"),
        ("/pppoe", add_pppoe, "POST"),
        ("/pppoe/<name>", edit_pppoe, "GET"),
        ("/pppoe/<name>", change_pppoe, "POST"),
        ("/pppoe/<name>/remove", remove_pppoe, "POST"),
        ("/pppoe/<name>/<any(connect, disconnect):wish>", command_pppoe, "POST"),
    ):
        blueprint.add_url_rule(path, view.__name__, view, methods=[method])


@needs("view")
def pppoe() -> Answer:
    """Show them."""
    held = call("settings")
    return _list_page(held) if held["formed"] else redirect(url_for(".index"))


@needs("administer")
def add_pppoe() -> Answer:
    """Add one."""
    held = call("settings")
    if not held["formed"]:
        return redirect(url_for(".index"))
    form = PPPoEForm()
    code = _save(form, held, None)
    return redirect(url_for(".pppoe"), 303) if code is None else _list_page(held, code, form)


@needs("administer")
def edit_pppoe(name: str) -> Answer:
    """Show one to be changed."""
    held = call("settings")
    if not held["formed"]:
        return redirect(url_for(".index"))
    row = edit.named(held["settings"], name)
    return _edit_page(held, name, PPPoEForm(formdata=None, data={**row, "base_revision": str(held["revision"])}))


@needs("administer")
def change_pppoe(name: str) -> Answer:
    """Change one."""
    held = call("settings")
    if not held["formed"]:
        return redirect(url_for(".index"))
    edit.named(held["settings"], name)
    form = PPPoEForm()
    code = _save(form, held, name)
    return redirect(url_for(".pppoe"), 303) if code is None else _edit_page(held, name, form, code)


@needs("administer")
def remove_pppoe(name: str) -> Answer:
    """Remove one."""
    held = call("settings")
    if not held["formed"]:
        return redirect(url_for(".index"), 303)
    web_page.remove(held, lambda: edit.removed(held["settings"], name))
    return redirect(url_for(".pppoe"), 303)


@needs("administer")
def command_pppoe(name: str, wish: str) -> Answer:
    """Connect or disconnect one."""
    demand(RevisionForm())
    call("pppoe", name=name, connect=wish == "connect")
    flash(wishes()[wish] % {"name": name}, FLASH)
    return redirect(url_for(".pppoe"), 303)


def _save(form: PPPoEForm, held: dict[str, Any], name: str | None) -> int | None:
    def check(wanted: dict[str, Any]) -> list[Finding]:
        mine = f"pppoe.{edit.position(wanted, form.row(name)['name'])}."
        found = rules.check(settings.from_dict(wanted), {held["node_id"]: web_page.ports()})
        return [one for one in found if one.blocking or one.field.startswith(mine)]

    return web_page.save(
        form, held, lambda: edit.saved(held["settings"], form.row(name), new=name is None), check)


def _list_page(held: dict[str, Any], code: int = 200, form: PPPoEForm | None = None) -> tuple[str, int]:
    revision, opened = {"base_revision": str(held["revision"])}, form is not None
    form = form or PPPoEForm(formdata=None, data=revision)
    form.offer(web_page.ports())
    status = call("status")
    page = web_page.page(
        "pppoe", status=status, held=held, form=form, opened=opened, edits=edit,
        connections=edit.connections(held["settings"]), standing=edit.standing(status),
        action=RevisionForm(formdata=None, data=revision),
    )
    return page, code


def _edit_page(held: dict[str, Any], name: str, form: PPPoEForm, code: int = 200) -> tuple[str, int]:
    form.offer(web_page.ports())
    revision = {"base_revision": str(held["revision"])}
    page = web_page.page("pppoe_edit", held=held, form=form, name=name,
                      action=RevisionForm(formdata=None, data=revision))
    return page, code
