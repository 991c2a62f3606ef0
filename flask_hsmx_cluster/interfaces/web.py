"""The section *Network interface* of the settings page, and its REST endpoint."""

from __future__ import annotations

from flask import Blueprint, Response, jsonify

from ..errors import ClusterError
from ..translate import gettext as _
from ..values import Json
from ..web import page
from ..web.access import needs
from ..web.form_fields import Ports
from ..web.forms import SettingsForm
from ..web.page import call, json_error
from . import config, edit


def register(blueprint: Blueprint) -> None:
    """Add the REST endpoint."""
    blueprint.add_url_rule("/api/interfaces", "api_get_interfaces", api_interfaces, methods=["GET"])


@needs("view")
def api_interfaces() -> Response:
    """Return the section with what both kernels have, and what fetching would fill in."""
    try:
        return jsonify(edit.report(call("settings"), page.ports(), *edit.ask_peer_ports(call)))
    except ClusterError as error:
        return json_error(error)


def rows(held: Json, ports: Ports) -> Json:
    """Return the section's part of the data of a :class:`SettingsForm`."""
    return {
        "interfaces": [
            {"port": row.port, "mine": "\n".join(row.mine), "other": "\n".join(row.other), "apart": row.apart}
            for row in _all_rows(held, ports)[: config.MAX_INTERFACES]
        ]
    }


def _all_rows(held: Json, ports: Ports) -> list[edit.Row]:
    """Return all rows. If there are too many for the page, the configured ones come first: they always fit."""
    found = edit.rows(held["settings"], held["node_id"], ports)
    return found if len(found) <= config.MAX_INTERFACES else sorted(found, key=lambda row: not row.stated)


def stated(form: SettingsForm, held: Json, ports: Ports) -> Json:
    """Return the section's part of the settings from a valid form."""
    typed = [row.form.row() for row in form.interfaces]
    found = edit.entries(held["settings"], held["node_id"], form.peer_id, typed, ports)
    return {config.KEY: found} if found else {}


def fetch_into(form: SettingsForm, held: Json) -> list[tuple[str, str]]:
    """Fill the peer's empty fields with its current addresses. Return notes, each as kind and text."""
    try:
        theirs = call("peer_ports")["ports"]
    except ClusterError as error:
        return [("warn", f"{_(error.message)} {_(error.remedy)}")]
    names = [row.form.port.data for row in form.interfaces]
    fetched = edit.fetched(held["settings"], form.peer_id, names, theirs)
    filled = []
    notes = []
    for row in form.interfaces:
        port = row.form.port.data
        field = row.form.other
        found = "\n".join(fetched.found.get(port, ()))
        if found and not field.data:
            field.data = found
            field.render_kw = {"class": "hsmx-fetched"}
            filled.append(port)
        elif found and found.split() != field.data.replace(",", " ").split():
            notes.append(
                (
                    "warn",
                    _(
                        "%(port)s: your input was kept. The other gateway has %(addresses)s.",
                        port=port,
                        addresses=", ".join(found.split()),
                    ),
                )
            )
        elif found:
            notes.append(("ok", _("%(port)s: the other gateway has these addresses.", port=port)))
    if filled:
        notes.insert(0, ("ok", _("Filled in: %(ports)s. Nothing is saved yet.", ports=", ".join(filled))))
    notes += [("warn", text) for text in fetched.unmatched]
    return notes or [("warn", _("There is nothing to fill in."))]


def around(held: Json, ports: Ports, *, look: bool = False) -> Json:
    """Return the section's template context.

    :param look: read the current addresses of both gateways.
    """
    settings = held["settings"]
    node_id = held["node_id"]
    shown: Json = {
        "leased": edit.leased_ports(ports),
        "crowded": edit.crowded_ports(ports),
        "cables": edit.cables(settings, node_id),
        "left_out": len(_all_rows(held, ports)[config.MAX_INTERFACES :]),
    }
    if look:
        peer_ports, error = edit.ask_peer_ports(call)
        shown["read_back"] = edit.read_back(settings, node_id, ports, peer_ports)
        shown["unanswered"] = error
    return {"section": shown}
