"""The page *PPPoE connections*, its form, and the texts that it shares with the command line."""

from __future__ import annotations

from collections.abc import Mapping

from flask import Blueprint
from wtforms import BooleanField, PasswordField, StringField

from ..errors import Finding
from ..settings.fields import NamedEntries
from ..translate import gettext as _
from ..values import Json
from ..web.access import needs
from ..web.entries import EntryForm, EntryPage
from ..web.form_fields import PortField, clean, number, parsed_by, trimmed
from ..web.forms import RevisionForm
from ..web.page import Answer, call, demand, ports, show_message
from . import config

CONNECTIONS = NamedEntries(
    config.KEY,
    config.MAX_CONNECTIONS,
    missing=lambda name: _("There is no PPPoE connection %(name)s.", name=name),
    taken=lambda name: _("A connection named %(name)s already exists.", name=name),
)
_text = trimmed(config.LONGEST + 1)


@parsed_by
def _printable(text: str) -> None:
    """Check a text for pppd. The message does not repeat it: it may be a password."""
    if len(text.encode()) > config.LONGEST or not text.isprintable():
        raise ValueError(_("Use at most %(n)s bytes, and only printable characters.", n=config.LONGEST))


class PPPoEForm(EntryForm):
    defaults = vars(config.Connection("", "", "", ""))
    name = StringField(filters=[clean])
    port = PortField()
    user = StringField(filters=[_text], validators=[_printable])
    password = PasswordField(validators=[_printable])
    service = StringField(filters=[_text], validators=[_printable])
    concentrator = StringField(filters=[_text], validators=[_printable])
    mtu = number(config.MTU)
    default_route = BooleanField(default=True)
    enabled = BooleanField(default=True)


class PPPoEPage(EntryPage):
    endpoint = "pppoe"
    edit_template = "pppoe_edit"
    entries = CONNECTIONS
    forms = {"": PPPoEForm}

    def list_context(self, forms: Mapping[str, EntryForm], sent: EntryForm | None) -> Json:
        (form,) = forms.values()
        status = call("status")
        form.port.suggest(ports())
        return {
            "status": status,
            "form": form,
            "opened": sent is not None,
            "connections": CONNECTIONS.rows(self.settings),
            "standing": CONNECTIONS.by_name(status),
            "edits": {"sign": _sign, "unknown": unknown_state},
        }

    def edit_context(self, form: EntryForm, name: str) -> Json:
        form.port.suggest(ports())  # a port that only the peer has is accepted, too
        return super().edit_context(form, name)

    def check(self, form: EntryForm, wanted: Json) -> list[Finding]:
        path = CONNECTIONS.path(wanted, form.row()["name"])
        findings = super().check(form, wanted)
        return [finding for finding in findings if finding.blocking or finding.field.startswith(path)]


def register(blueprint: Blueprint) -> None:
    PPPoEPage.register(
        blueprint,
        index=("/pppoe", "pppoe"),
        add=("/pppoe", "add_pppoe"),
        edit=("/pppoe/<name>", "edit_pppoe"),
        change=("/pppoe/<name>", "change_pppoe"),
        remove=("/pppoe/<name>/remove", "remove_pppoe"),
    )
    blueprint.post("/pppoe/<name>/<any(connect, disconnect):wish>")(command_pppoe)


@needs("administer")
def command_pppoe(name: str, wish: str) -> Answer:
    """Connect or disconnect."""
    demand(RevisionForm())
    call("pppoe", name=name, connect=wish == "connect")
    if wish == "connect":
        show_message(_("%(name)s is being dialled.", name=name), "info")
    else:
        show_message(_("%(name)s is disconnected until you connect it or a failover occurs.", name=name))
    return PPPoEPage.to_list()


def unknown_state() -> str:
    return _("Status not known yet")


def _sign(state: str) -> tuple[str, str]:
    """Return sign and kind (``ok``, ``warn``, ``bad`` or empty) of a connection's state."""
    return {
        "up": ("✓", "ok"),
        "dialling": ("…", "warn"),
        "waiting": ("…", "warn"),
        "ending": ("…", "warn"),
        "error": ("✕", "bad"),
        "held": ("!", "warn"),
    }.get(state, ("–", ""))
