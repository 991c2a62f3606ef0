"""The page *IP aliases and networks*: what lives on the active gateway only, beside the virtual IPs."""

from __future__ import annotations

from typing import Any

from flask import Blueprint, redirect, request, url_for

from ..editing import networks as network_lists
from ..errors import Finding, RequestRefused
from ..settings import model as settings
from ..settings import rules
from ..translate import gettext as _
from ..words import advertising
from . import network_forms, pages, saving
from .access import needs
from .forms import RevisionForm
from .pages import Answer, call

#: Rows of a page.
PAGE = 100

_FORMS: dict[str, type[network_forms._NetworkForm]] = {
    "network": network_forms.NetworkForm,
    "alias": network_forms.AliasForm,
    "list": network_forms.AliasListForm,
    "route": network_forms.RouteForm,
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
    one = network_lists.named(held["settings"], _FORMS[kind].key, name)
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
    one = network_lists.named(held["settings"], _FORMS[kind].key, name)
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
    saving.remove(held, lambda: network_lists.removed(held["settings"], names))
    return redirect(url_for(".networks"), 303)


def _save(form: network_forms._NetworkForm, held: dict[str, Any]) -> int | None:
    return saving.save(form, held, lambda: _typed(form, held), lambda wanted: _check(wanted, held))


def _preview(form: network_forms._NetworkForm, held: dict[str, Any]) -> tuple[str, int]:
    form.base_revision.data = str(held["revision"])  # what is shown is checked against these
    wanted = _typed(form, held) if form.validate_on_submit() else None
    if wanted is None or form.attach(_check(wanted, held)):
        return _networks_page(held, 422, {"list": form})
    return _networks_page(held, 200, {"list": form}, preview=form.found.as_dict()["aliases"])


def _typed(form: network_forms._NetworkForm, held: dict[str, Any]) -> dict[str, Any] | None:
    form.ports = {one["name"] for one in pages.ports()}
    return form.typed(held["settings"])


def _check(wanted: dict[str, Any], held: dict[str, Any]) -> list[Finding]:
    return rules.check(settings.from_dict(wanted), {held["node_id"]: pages.ports()})


def _edit_page(
    kind: str, one: network_lists.Entry, form: network_forms._NetworkForm, code: int = 200
) -> tuple[str, int]:
    form.port.suggest(pages.ports())
    return pages.page("network_edit", kind=kind, one=one, form=form), code


def _networks_page(
    held: dict[str, Any], code: int = 200, sent: dict[str, network_forms._NetworkForm] | None = None,
    preview: list[dict[str, Any]] | None = None,
) -> tuple[str, int]:
    forms, opened = dict(sent or {}), next(iter(sent or {}), "")
    text = request.args.get("filter", "")[:64]
    found = network_lists.entries(held["settings"], text)
    last = max(0, (len(found) - 1) // PAGE)
    number = min(max(request.args.get("page", 0, type=int), 0), last)
    ports = pages.ports()
    for kind, make in _FORMS.items():
        form = forms.setdefault(
            kind, make(formdata=None, prefix=f"{kind}-", data={"base_revision": str(held["revision"])}))
        form.port.suggest(ports)
    advertises = any(one.get("advertise") for one in held["settings"].get("networks", []))
    counts = {key: len(held["settings"].get(key, [])) for key in ("networks", "aliases", "routes")}
    page = pages.page(
        "networks", held=held, forms=forms, opened=opened, preview=preview,
        entries=found[number * PAGE : (number + 1) * PAGE], found=len(found),
        counts=counts, filter=text, number=number, last=last, title=network_forms.title, kinds=_CHANGED,
        advertising=advertising,
        advertised={one["port"]: one for one in call("status")["router_advertisements"]} if advertises else {},
        remove=RevisionForm(formdata=None, data={"base_revision": str(held["revision"])}),
    )
    return page, code
