"""The page *PPPoE connections* and its form."""

from collections.abc import Mapping

from flask import Blueprint
from wtforms import BooleanField, StringField

from ..core.i18n.sentence import Sentence
from ..core.i18n.translate import gettext as _
from ..core.node.api import GetStatus
from ..core.settings import pppoe as config
from ..core.settings.json_form import (
    PppoeConnectionJson,
    SettingsJson,
)
from ..core.values import read
from ..core.web.access import requires_permission
from ..core.web.form_fields import clean, make_parser_validator, make_trim_filter
from ..core.web.navigation import SETTINGS_MENU, MenuEntry, add_menu_entry
from ..core.web.page import PageResponse, ports, require_valid_form, send, show_message
from ..errors import Finding
from ..settings.entries import SettingsEntryForm, SettingsEntryPage
from ..settings.form_fields import PortField, SecretField, build_number_field
from ..settings.forms import BaseRevisionForm
from .api import STATUS, SetConnection
from .connections import CONNECTIONS, describe_unknown_state

_trim_text = make_trim_filter(config.MAX_TEXT_LENGTH + 1)


@make_parser_validator
def _require_printable(text: str) -> None:
    """Refuse a text that is not printable. The error does not quote the text, which may be a password."""
    if len(text.encode()) > config.MAX_TEXT_LENGTH or not text.isprintable():
        raise ValueError(_("Use at most %(n)s bytes, and only printable characters.", n=config.MAX_TEXT_LENGTH))


class PPPoEForm(SettingsEntryForm):
    defaults = vars(config.Connection())
    name = StringField(filters=[clean])
    port = PortField()
    user = StringField(filters=[_trim_text], validators=[_require_printable])
    password = SecretField(validators=[_require_printable])
    service = StringField(filters=[_trim_text], validators=[_require_printable])
    concentrator = StringField(filters=[_trim_text], validators=[_require_printable])
    mtu = build_number_field(config.MTU)
    default_route = BooleanField(default=True)
    enabled = BooleanField(default=True)

    def row(self) -> PppoeConnectionJson:
        return read(PppoeConnectionJson, self.entered_values())


class PPPoEPage(SettingsEntryPage[PPPoEForm]):
    endpoint = "pppoe"
    edit_template = "pppoe_edit"
    forms = {"": PPPoEForm}

    def build_list_context(self, forms: Mapping[str, PPPoEForm], submitted: PPPoEForm | None) -> dict[str, object]:
        (form,) = forms.values()
        status = send(GetStatus())
        form.port.suggest(ports())
        return {
            "status": status,
            "form": form,
            "opened": submitted is not None,
            "connections": CONNECTIONS.rows(self.settings),
            "standing": {state["name"]: state for state in STATUS.of(status)},
            "edits": {"sign": _choose_status_symbol_and_style, "unknown": describe_unknown_state},
        }

    def build_edit_context(self, form: PPPoEForm, name: str) -> dict[str, object]:
        form.port.suggest(ports())  # a port that only the peer has is accepted, too
        return super().build_edit_context(form, name)

    def find(self, name: str, kind: str) -> tuple[str, Mapping[str, object]]:
        return kind, CONNECTIONS.named(self.settings, name)

    def apply_form(self, form: PPPoEForm) -> SettingsJson:
        return CONNECTIONS.saved(self.settings, form.row(), new=not form.entry)

    def apply_removal(self, name: str) -> SettingsJson:
        return CONNECTIONS.removed(self.settings, name)

    def check(self, form: PPPoEForm, wanted: SettingsJson) -> list[Finding]:
        path = CONNECTIONS.path(wanted, form.row()["name"])
        findings = super().check(form, wanted)
        return [finding for finding in findings if finding.blocking or finding.field.startswith(path)]


def register(blueprint: Blueprint) -> None:
    add_menu_entry(MenuEntry(SETTINGS_MENU, 30, Sentence("PPPoE connections"), "pppoe"))
    PPPoEPage.register(
        blueprint,
        index=("/pppoe", "pppoe"),
        add=("/pppoe", "add_pppoe"),
        edit=("/pppoe/<name>", "edit_pppoe"),
        change=("/pppoe/<name>", "change_pppoe"),
        remove=("/pppoe/<name>/remove", "remove_pppoe"),
    )
    blueprint.post("/pppoe/<name>/<any(connect, disconnect):wish>")(command_pppoe)


@requires_permission("administer")
def command_pppoe(name: str, wish: str) -> PageResponse:
    """Connect or disconnect."""
    require_valid_form(BaseRevisionForm())
    send(SetConnection(name=name, connect=wish == "connect"))
    if wish == "connect":
        show_message(_("%(name)s is being dialled.", name=name), "info")
    else:
        show_message(_("%(name)s is disconnected until you connect it or a failover occurs.", name=name))
    return PPPoEPage.redirect_to_list()


def _choose_status_symbol_and_style(state: str) -> tuple[str, str]:
    """Return the symbol and the display style (``ok``, ``warn``, ``bad`` or empty) for a connection's state."""
    return {
        "up": ("✓", "ok"),
        "dialling": ("…", "warn"),
        "waiting": ("…", "warn"),
        "ending": ("…", "warn"),
        "error": ("✕", "bad"),
        "held": ("!", "warn"),
    }.get(state, ("–", ""))
