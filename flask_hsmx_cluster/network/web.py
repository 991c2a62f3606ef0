"""The page *IP aliases and networks*, and its forms."""

from abc import abstractmethod
from collections.abc import Collection, Iterable, Mapping
from typing import Any

from flask import Blueprint, redirect, request, url_for
from wtforms import Field, StringField, TextAreaField

from ..core.i18n.sentence import Sentence
from ..core.i18n.translate import gettext as _
from ..core.node.api import GetStatus
from ..core.settings.json_form import (
    SettingsJson,
)
from ..core.settings.networks import ADVERTISE
from ..core.web.form_fields import ChoiceField, clean
from ..core.web.navigation import SETTINGS_MENU, MenuEntry, add_menu_entry
from ..core.web.page import PageResponse, ports, send
from ..errors import ChecksFailed, Finding, RequestRefused
from ..settings import parsing
from ..settings.entries import SettingsEntryForm, SettingsEntryPage
from ..settings.form_fields import PortField
from ..settings.forms import BaseRevisionForm
from . import alias_import, edit
from .text import describe_advertisement_mode, describe_advertisement_state

#: Number of rows per page.
PAGE_SIZE = 100


class _NetworkForm(SettingsEntryForm):
    """The base of the page's forms. An entry's name is its address without the prefix length."""

    port = PortField()

    #: The settings key of the list that this form edits.
    key = ""
    #: The field that shows findings which fit no other field.
    fallback_field = "address"
    #: Names of this gateway's ports.
    ports: Collection[str] = ()
    #: A pasted list of aliases, once it is parsed.
    alias_list: alias_import.AliasList | None = None

    def __init__(self, **options: Any) -> None:
        super().__init__(prefix=f"{self.kind}-", **options)

    @abstractmethod
    def apply_to(self, settings: SettingsJson) -> SettingsJson:
        """Return the settings updated with the form's input.

        :raises ValueError: the input is invalid. The message is written for the user.
        """

    def _find_field(self, path: list[str]) -> Field | None:
        if path[0] in self:
            return self[path[0]]
        if path[0] == self.key:
            return self[path[-1]] if path[-1] in self else self[self.fallback_field]
        return None


class NetworkForm(_NetworkForm):
    """Add or change a guest network."""

    address = StringField(filters=[clean])
    name = StringField(filters=[clean])
    advertise = ChoiceField(choices=[(word, describe_advertisement_mode(word)) for word in ADVERTISE])
    dns = StringField(filters=[clean])
    kind = "network"
    key = "networks"

    def apply_to(self, settings: SettingsJson) -> SettingsJson:
        row = edit.parse_network(
            self.address.data, self.port.data, self.name.data, self.advertise.data, self.dns.data, self.ports
        )
        return edit.replace_network(settings, self.entry, row) if self.entry else edit.add_networks(settings, [row])


class AliasForm(_NetworkForm):
    """Add or change an IP alias."""

    address = StringField(filters=[clean])
    note = StringField(filters=[clean])
    kind = "alias"
    key = "aliases"

    def apply_to(self, settings: SettingsJson) -> SettingsJson:
        read = parsing.parse_single_address if self.entry else parsing.parse_address
        rows = edit.build_aliases(read(self.address.data), self.port.data, self.note.data, self.ports)
        return edit.replace_alias(settings, self.entry, rows[0]) if self.entry else edit.add_aliases(settings, rows)


class AliasListForm(_NetworkForm):
    """Add many IP aliases."""

    lines = TextAreaField()
    kind = "list"
    key = "aliases"
    fallback_field = "lines"

    def apply_to(self, settings: SettingsJson) -> SettingsJson:
        self.alias_list = alias_import.parse_alias_list(self.lines.data or "", self.port.data or "", self.ports)
        self._before = settings
        self.attach(Finding("left_out", text, "", blocking=False) for text in self.alias_list.left_out)
        return edit.add_aliases(settings, self.alias_list.rows)

    def attach(self, findings: Iterable[Finding]) -> bool:
        return super().attach(self.alias_list.add_line_numbers(findings, self._before) if self.alias_list else findings)


class RouteForm(_NetworkForm):
    """Add a route."""

    destination = StringField(filters=[clean])
    via = StringField(filters=[clean])
    kind = "route"
    key = "routes"
    fallback_field = "destination"

    def apply_to(self, settings: SettingsJson) -> SettingsJson:
        row = edit.parse_route(self.destination.data, self.via.data, self.port.data or "", self.ports)
        return edit.add_routes(settings, [row])


class NetworksPage(SettingsEntryPage[_NetworkForm]):
    endpoint = "networks"
    edit_template = "network_edit"
    forms: Mapping[str, type[_NetworkForm]] = {
        form.kind: form for form in (NetworkForm, AliasForm, AliasListForm, RouteForm)
    }

    def add(self, kind: str = "") -> PageResponse:
        """Add entries, or preview a list of aliases."""
        if kind not in self.forms:
            return redirect(url_for(".index"))
        if kind != "list" or "preview" not in request.form:
            return super().add(kind)
        form = self.forms[kind]()
        form.base_revision.data = str(self.revision)  # the preview is checked against this revision
        if self.validate_form(form) is None or form.alias_list is None:
            return self.index(form, 422)
        return self.index(form, preview=form.alias_list.preview())

    def apply_removal(self, name: str) -> SettingsJson:
        if not (names := request.form.getlist("names")[: 2 * PAGE_SIZE]):
            raise RequestRefused(_("Nothing was selected."), _("Go back and select the entries to remove."))
        return edit.remove_entries(self.settings, names)

    def build_list_context(
        self, forms: Mapping[str, _NetworkForm], submitted: _NetworkForm | None
    ) -> dict[str, object]:
        text = request.args.get("filter", "")[:64]
        own_ports = ports()
        all_entries = edit.list_entries(self.settings)
        matches = edit.list_entries(self.settings, text) if text else all_entries
        last = max(0, (len(matches) - 1) // PAGE_SIZE)
        number = min(max(request.args.get("page", 0, type=int), 0), last)
        for form in forms.values():
            form.port.suggest(own_ports)
        advertises = any(network.get("advertise") for network in self.settings.get("networks", []))
        titles = {"networks": _("Network"), "aliases": _("IP alias"), "routes": _("Route")}
        return {
            "forms": forms,
            "opened": submitted.kind if submitted else "",
            "preview": None,
            "filter": text,
            "found": len(matches),
            "entries": matches[number * PAGE_SIZE : (number + 1) * PAGE_SIZE],
            "number": number,
            "last": last,
            "counts": {key: sum(entry.key == key for entry in all_entries) for key in titles},
            "title": titles.get,
            "kinds": {form.key: form.kind for form in (NetworkForm, AliasForm)},
            "advertising": {"kind": describe_advertisement_mode, "state": describe_advertisement_state},
            "advertised": {row["port"]: row for row in send(GetStatus())["router_advertisements"]}
            if advertises
            else {},
            "remove": BaseRevisionForm(**self.build_form_arguments()),
        }

    def build_edit_context(self, form: _NetworkForm, name: str) -> dict[str, object]:
        form.port.suggest(ports())
        return {"form": form, "kind": form.kind, "one": edit.find_entry(self.settings, form.key, name)}

    def find(self, name: str, kind: str) -> tuple[str, Mapping[str, object]]:
        entry = edit.find_entry(self.settings, self.forms[kind].key, name)
        return kind, {**vars(entry), "name": entry.words, "note": entry.words}

    def apply_form(self, form: _NetworkForm) -> SettingsJson:
        form.ports = {port["name"] for port in ports()}
        try:
            return form.apply_to(self.settings)
        except ValueError as error:
            field = error.field if isinstance(error, edit.FieldError) else form.fallback_field
            raise ChecksFailed([Finding("malformed", str(error), _("Correct it, and try again."), field)]) from None


def register(blueprint: Blueprint) -> None:
    add_menu_entry(MenuEntry(SETTINGS_MENU, 20, Sentence("IP aliases and networks"), "networks"))
    entry = "/networks/<any(network, alias):kind>/<name>"
    NetworksPage.register(
        blueprint,
        index=("/networks", "networks"),
        add=("/networks/add/<kind>", "add_network"),
        edit=(entry, "edit_network"),
        change=(entry, "change_network"),
        remove=("/networks/remove", "remove_networks"),
    )
