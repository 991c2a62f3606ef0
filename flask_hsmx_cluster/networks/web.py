"""The page *IP aliases and networks*, and its forms."""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable
from typing import Any

from flask import Blueprint, redirect, request, url_for
from wtforms import Field, StringField, TextAreaField

from ..errors import ChecksFailed, Finding, RequestRefused
from ..settings import model as settings
from ..settings import parsing, rules
from ..text import status as text_status
from ..translate import gettext as _
from ..web import page as web_page
from ..web.access import needs
from ..web.form_fields import ChoiceField, PortField, clean
from ..web.forms import RevisionForm
from ..web.page import Answer, call
from . import alias_import, edit
from .config import ADVERTISE

#: Rows of a page.
PAGE = 100


class _NetworkForm(RevisionForm):
    """Base of all, with a port."""

    port = PortField()

    #: Returns what was typed as rows of the settings. It raises :class:`ValueError`, which says in words what is wrong,
    #: or :class:`ChecksFailed`, the same for many lines.
    rows: Callable[[], list[dict[str, Any]]]
    #: Key of the settings that it adds to.
    key = ""
    #: Name of the field that a finding without a better one is shown beside.
    first = "address"
    #: Address, without prefix length, of the entry that is changed; "": some are added.
    entry = ""
    #: Names of this gateway's ports.
    ports: Collection[str] = ()

    def changed(self, held: dict[str, Any]) -> dict[str, Any]:
        """Return the settings with what was typed; it raises what :attr:`rows` does."""
        if self.entry:
            return edit.replaced(held, self.key, self.entry, self.rows()[0])
        return edit.added(held, self.key, self.rows())

    def typed(self, held: dict[str, Any]) -> dict[str, Any] | None:
        """Return the changed settings, or None with what is wrong attached."""
        try:
            return self.changed(held)
        except ChecksFailed as error:
            self.attach(error.findings)
        except ValueError as error:
            self.attach([Finding("malformed", str(error), _("Correct it, and try again."), self.first)])
        return None

    def _field(self, path: list[str]) -> Field | None:
        if path[0] in self:
            return self[path[0]]
        if path[0] == self.key:
            return self[path[-1]] if path[-1] in self else self[self.first]
        return None


class NetworkForm(_NetworkForm):
    """Add or change a subscriber network."""

    address = StringField(filters=[clean])
    name = StringField(filters=[clean])
    advertise = ChoiceField(choices=[(word, text_status.kind(word)) for word in ADVERTISE])
    dns = StringField(filters=[clean])
    key = "networks"

    def rows(self) -> list[dict[str, Any]]:
        return [edit.network(
            self.address.data, self.port.data, self.name.data, self.advertise.data, self.dns.data, self.ports)]


class AliasForm(_NetworkForm):
    """Add or change an IP alias."""

    address = StringField(filters=[clean])
    note = StringField(filters=[clean])
    key = "aliases"

    def rows(self) -> list[dict[str, Any]]:
        read = parsing.single if self.entry else parsing.parse_address
        return edit.aliases(read(self.address.data), self.port.data, self.note.data, self.ports)


class AliasListForm(_NetworkForm):
    """Add many IP aliases."""

    lines = TextAreaField()
    key, first = "aliases", "lines"
    #: What the list says, once it has been read.
    found: alias_import.AliasList | None = None

    def changed(self, held: dict[str, Any]) -> dict[str, Any]:
        self.found, self._before = alias_import.read(self.lines.data or "", self.port.data or "", self.ports), held
        self.attach(Finding("left_out", text, "", blocking=False) for text in self.found.left_out)
        return edit.added(held, self.key, self.found.rows)

    def attach(self, findings: Iterable[Finding]) -> bool:
        return super().attach(self.found.by_line(findings, self._before) if self.found else findings)


class RouteForm(_NetworkForm):
    """Add a route."""

    destination = StringField(filters=[clean])
    via = StringField(filters=[clean])
    key, first = "routes", "destination"

    def rows(self) -> list[dict[str, Any]]:
        return [edit.route(self.destination.data, self.via.data, self.port.data or "", self.ports)]


def title(key: str) -> str:
    """Return what people call a kind of entry."""
    return {"networks": _("Network"), "aliases": _("IP alias"), "routes": _("Route")}[key]


# The page *IP aliases and networks*: what lives on the active gateway only, beside the virtual IPs.


_FORMS: dict[str, type[_NetworkForm]] = {
    "network": NetworkForm,
    "alias": AliasForm,
    "list": AliasListForm,
    "route": RouteForm,
}

#: Forms by which an entry is changed, by its key.
_CHANGED = {"networks": "network", "aliases": "alias"}


def register(blueprint: Blueprint) -> None:
    """Add the page."""
    for path, view, method in (
        ("/networks", networks, "GET"),
        ("/networks/add/<kind>", add_network, "POST"),
        ("/networks/<any(network, alias):kind>/<name>", edit_network, "GET"),
        ("/networks/<any(network, alias):kind>/<name>", change_network, "POST"),
        ("/networks/remove", remove_networks, "POST"),
    ):
        blueprint.add_url_rule(path, view.__name__, view, methods=[method])


@needs("view")
def networks() -> Answer:
    """Show them, a hundred at a time."""
    held = call("settings")
    return _networks_page(held) if held["formed"] else redirect(url_for(".index"))


@needs("administer")
def add_network(kind: str) -> Answer:
    """Add a network, an alias, a list of aliases, or a route; or show what a list would add."""
    held = call("settings")
    if not held["formed"] or kind not in _FORMS:
        return redirect(url_for(".index"))
    form = _FORMS[kind](prefix=f"{kind}-")
    if kind == "list" and "preview" in request.form:
        return _preview(form, held)
    code = _save(form, held)
    return redirect(url_for(".networks"), 303) if code is None else _networks_page(held, code, {kind: form})


@needs("administer")
def edit_network(kind: str, name: str) -> Answer:
    """Show a network or an alias to be changed."""
    held = call("settings")
    if not held["formed"]:
        return redirect(url_for(".index"))
    one = edit.named(held["settings"], _FORMS[kind].key, name)
    data = {
        "address": one.address, "port": one.port, "name": one.words, "note": one.words, "advertise": one.advertise,
        "dns": one.dns, "base_revision": str(held["revision"]),
    }
    return _edit_page(kind, one, _FORMS[kind](formdata=None, prefix=f"{kind}-", data=data))


@needs("administer")
def change_network(kind: str, name: str) -> Answer:
    """Change a network or an alias."""
    held = call("settings")
    if not held["formed"]:
        return redirect(url_for(".index"))
    one = edit.named(held["settings"], _FORMS[kind].key, name)
    form = _FORMS[kind](prefix=f"{kind}-")
    form.entry = name
    code = _save(form, held)
    return redirect(url_for(".networks"), 303) if code is None else _edit_page(kind, one, form, code)


@needs("administer")
def remove_networks() -> Answer:
    """Remove what was ticked."""
    held, names = call("settings"), request.form.getlist("names")[: 2 * PAGE]
    if not held["formed"]:
        return redirect(url_for(".index"), 303)
    if not names:
        raise RequestRefused(_("Nothing was ticked."), _("Go back, and tick what shall be removed."))
    web_page.remove(held, lambda: edit.removed(held["settings"], names))
    return redirect(url_for(".networks"), 303)


def _save(form: _NetworkForm, held: dict[str, Any]) -> int | None:
    return web_page.save(form, held, lambda: _typed(form, held), lambda wanted: _check(wanted, held))


def _preview(form: _NetworkForm, held: dict[str, Any]) -> tuple[str, int]:
    form.base_revision.data = str(held["revision"])  # what is shown is checked against these
    wanted = _typed(form, held) if form.validate_on_submit() else None
    if wanted is None or form.attach(_check(wanted, held)):
        return _networks_page(held, 422, {"list": form})
    return _networks_page(held, 200, {"list": form}, preview=form.found.as_dict()["aliases"])


def _typed(form: _NetworkForm, held: dict[str, Any]) -> dict[str, Any] | None:
    form.ports = {one["name"] for one in web_page.ports()}
    return form.typed(held["settings"])


def _check(wanted: dict[str, Any], held: dict[str, Any]) -> list[Finding]:
    return rules.check(settings.from_dict(wanted), {held["node_id"]: web_page.ports()})


def _edit_page(
    kind: str, one: edit.Entry, form: _NetworkForm, code: int = 200
) -> tuple[str, int]:
    form.port.suggest(web_page.ports())
    return web_page.page("network_edit", kind=kind, one=one, form=form), code


def _networks_page(
    held: dict[str, Any], code: int = 200, sent: dict[str, _NetworkForm] | None = None,
    preview: list[dict[str, Any]] | None = None,
) -> tuple[str, int]:
    forms, opened = dict(sent or {}), next(iter(sent or {}), "")
    text = request.args.get("filter", "")[:64]
    found = edit.entries(held["settings"], text)
    last = max(0, (len(found) - 1) // PAGE)
    number = min(max(request.args.get("page", 0, type=int), 0), last)
    ports = web_page.ports()
    for kind, make in _FORMS.items():
        form = forms.setdefault(
            kind, make(formdata=None, prefix=f"{kind}-", data={"base_revision": str(held["revision"])}))
        form.port.suggest(ports)
    advertises = any(one.get("advertise") for one in held["settings"].get("networks", []))
    counts = {key: len(held["settings"].get(key, [])) for key in ("networks", "aliases", "routes")}
    page = web_page.page(
        "networks", held=held, forms=forms, opened=opened, preview=preview,
        entries=found[number * PAGE : (number + 1) * PAGE], found=len(found),
        counts=counts, filter=text, number=number, last=last, title=title, kinds=_CHANGED,
        advertising=text_status,
        advertised={one["port"]: one for one in call("status")["router_advertisements"]} if advertises else {},
        remove=RevisionForm(formdata=None, data={"base_revision": str(held["revision"])}),
    )
    return page, code
