"""The page *IP aliases and networks*, and its forms."""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Mapping
from typing import Any

from flask import Blueprint, redirect, request, url_for
from wtforms import Field, StringField, TextAreaField

from ..errors import ChecksFailed, Finding, RequestRefused
from ..settings import parsing
from ..translate import gettext as _
from ..values import Json
from ..web.entries import EntryForm, EntryPage
from ..web.form_fields import ChoiceField, PortField, clean
from ..web.forms import RevisionForm
from ..web.page import Answer, call, ports
from . import alias_import, edit
from . import text as advertising
from .config import ADVERTISE

#: Rows of a page.
PAGE = 100


class _NetworkForm(EntryForm):
    """The base of the page's forms. An entry's name is its address without the prefix length."""

    port = PortField()

    #: Returns the input as entries of the settings, or raises :class:`ValueError` with a message for the user.
    rows: Callable[[], list[Json]]
    #: The list's key in the settings.
    key = ""
    #: The field that shows findings which fit no other field.
    first = "address"
    #: Names of this gateway's ports.
    ports: Collection[str] = ()

    def __init__(self, **options: Any) -> None:
        super().__init__(prefix=f"{self.kind}-", **options)

    def changed(self, settings: Json) -> Json:
        if self.entry:
            return edit.replaced(settings, self.key, self.entry, self.rows()[0])
        return edit.added(settings, self.key, self.rows())

    def _field(self, path: list[str]) -> Field | None:
        if path[0] in self:
            return self[path[0]]
        if path[0] == self.key:
            return self[path[-1]] if path[-1] in self else self[self.first]
        return None


class NetworkForm(_NetworkForm):
    """Add or change a guest network."""

    address = StringField(filters=[clean])
    name = StringField(filters=[clean])
    advertise = ChoiceField(choices=[(word, advertising.kind(word)) for word in ADVERTISE])
    dns = StringField(filters=[clean])
    kind = "network"
    key = "networks"

    def rows(self) -> list[Json]:
        return [
            edit.network(
                self.address.data, self.port.data, self.name.data, self.advertise.data, self.dns.data, self.ports
            )
        ]


class AliasForm(_NetworkForm):
    """Add or change an IP alias."""

    address = StringField(filters=[clean])
    note = StringField(filters=[clean])
    kind = "alias"
    key = "aliases"

    def rows(self) -> list[Json]:
        read = parsing.single if self.entry else parsing.parse_address
        return edit.aliases(read(self.address.data), self.port.data, self.note.data, self.ports)


class AliasListForm(_NetworkForm):
    """Add many IP aliases."""

    lines = TextAreaField()
    kind = "list"
    key = "aliases"
    first = "lines"
    #: The list, once it is parsed.
    found: alias_import.AliasList | None = None

    def changed(self, settings: Json) -> Json:
        self.found = alias_import.read(self.lines.data or "", self.port.data or "", self.ports)
        self._before = settings
        self.attach(Finding("left_out", text, "", blocking=False) for text in self.found.left_out)
        return edit.added(settings, self.key, self.found.rows)

    def attach(self, findings: Iterable[Finding]) -> bool:
        return super().attach(self.found.by_line(findings, self._before) if self.found else findings)


class RouteForm(_NetworkForm):
    """Add a route."""

    destination = StringField(filters=[clean])
    via = StringField(filters=[clean])
    kind = "route"
    key = "routes"
    first = "destination"

    def rows(self) -> list[Json]:
        return [edit.route(self.destination.data, self.via.data, self.port.data or "", self.ports)]


class NetworksPage(EntryPage):
    endpoint = "networks"
    edit_template = "network_edit"
    forms: Mapping[str, type[_NetworkForm]] = {
        form.kind: form for form in (NetworkForm, AliasForm, AliasListForm, RouteForm)
    }

    def add(self, kind: str = "") -> Answer:
        """Add entries, or preview a list of aliases."""
        if kind not in self.forms:
            return redirect(url_for(".index"))
        if kind != "list" or "preview" not in request.form:
            return super().add(kind)
        form = self.forms[kind]()
        form.base_revision.data = str(self.revision)  # the preview is checked against this revision
        if self.validated(form) is None:
            return self.index(form, 422)
        return self.index(form, preview=form.found.as_dict()["aliases"])

    def remove(self, name: str = "") -> Answer:
        """Remove the ticked entries."""
        if not (names := request.form.getlist("names")[: 2 * PAGE]):
            raise RequestRefused(_("Nothing was selected."), _("Go back and select the entries to remove."))
        return self.save_removal(lambda: edit.removed(self.settings, names))

    def list_context(self, forms: Mapping[str, EntryForm], sent: EntryForm | None) -> Json:
        text = request.args.get("filter", "")[:64]
        own_ports = ports()
        found = edit.entries(self.settings, text)
        last = max(0, (len(found) - 1) // PAGE)
        number = min(max(request.args.get("page", 0, type=int), 0), last)
        for form in forms.values():
            form.port.suggest(own_ports)
        advertises = any(network.get("advertise") for network in self.settings.get("networks", []))
        titles = {"networks": _("Network"), "aliases": _("IP alias"), "routes": _("Route")}
        return {
            "forms": forms,
            "opened": sent.kind if sent else "",
            "preview": None,
            "filter": text,
            "found": len(found),
            "entries": found[number * PAGE : (number + 1) * PAGE],
            "number": number,
            "last": last,
            "counts": {key: len(self.settings.get(key, [])) for key in titles},
            "title": titles.get,
            "kinds": {form.key: form.kind for form in (NetworkForm, AliasForm)},
            "advertising": advertising,
            "advertised": {row["port"]: row for row in call("status")["router_advertisements"]} if advertises else {},
            "remove": RevisionForm(**self.initial()),
        }

    def edit_context(self, form: EntryForm, name: str) -> Json:
        form.port.suggest(ports())
        return {"form": form, "kind": form.kind, "one": edit.named(self.settings, form.key, name)}

    def find(self, name: str, kind: str) -> tuple[str, Json]:
        entry = edit.named(self.settings, self.forms[kind].key, name)
        return kind, {**vars(entry), "name": entry.words, "note": entry.words}

    def changed(self, form: EntryForm) -> Json:
        form.ports = {port["name"] for port in ports()}
        try:
            wanted: Json = form.changed(self.settings)
        except ValueError as error:
            raise ChecksFailed(
                [Finding("malformed", str(error), _("Correct it, and try again."), form.first)]
            ) from None
        return wanted


def register(blueprint: Blueprint) -> None:
    entry = "/networks/<any(network, alias):kind>/<name>"
    NetworksPage.register(
        blueprint,
        index=("/networks", "networks"),
        add=("/networks/add/<kind>", "add_network"),
        edit=(entry, "edit_network"),
        change=(entry, "change_network"),
        remove=("/networks/remove", "remove_networks"),
    )
