"""The settings form, and the choice between two conflicting revisions."""

from __future__ import annotations

from typing import Any

from flask import Blueprint, flash, jsonify, redirect, request, url_for

from ..errors import AgentUnavailable, ChecksFailed, ClusterError, Finding
from ..interfaces import web as interfaces_web
from ..networks import edit as networks_edit
from ..text import status as words
from ..translate import gettext as _
from ..web import forms
from ..web import page as web_page
from ..web.access import needs
from ..web.form_fields import Ports
from ..web.page import FLASH, Answer, call, demand, http_status, page, say_saved
from . import model as settings
from . import rules


def register(blueprint: Blueprint) -> None:
    """Add the routes to a blueprint."""
    for path, view, method in (
        ("/", index, "GET"),
        ("/", save, "POST"),
        ("/peer-ports", peer_ports, "GET"),
        ("/conflict", conflict_page, "GET"),
        ("/conflict", resolve_conflict, "POST"),
    ):
        blueprint.add_url_rule(path, view.__name__, view, methods=[method])


@needs("view")
def index() -> Answer:
    """Show the state of the cluster, and its settings."""
    status = call("status")
    if status["cluster"] is None:
        return page("unformed", status=status)
    held, ports = call("settings"), web_page.ports()
    data = forms.form_data(held["settings"], held["node_id"], held["revision"])
    form = forms.SettingsForm(formdata=None, data={**data, **interfaces_web.rows(held, ports)})
    return _settings_page(form, status, held, look="read_back" in request.args)


@needs("administer")
def save() -> Answer:
    """Save the settings, or do what another button of the form says."""
    held = call("settings")
    if not held["formed"]:
        return redirect(url_for(".index"))
    status, ports = call("status"), web_page.ports()
    form = forms.SettingsForm()
    turned = form.turn_to(held["node_id"])
    form.offer(ports, own_id=held["node_id"], peer_id=_peer_id(held))
    if turned:
        form.attach([Finding(
            "other_gateway",
            _("%(name)s answers here now; it was the other gateway when this page was opened.",
              name=status["node"]["name"]),
            _("The two columns are swapped accordingly. Look at them, and save again."))])
        return _settings_page(form, status, held, code=409)
    if request.form.get("action") == "fetch":
        return _settings_page(form, status, held, unmatched=_fetch_into(form, ports))
    if request.form.get("action") == "fetch_interfaces":
        return _settings_page(form, status, held, interface_notes=interfaces_web.fetch_into(form, held))
    if request.form.get("action") == "read_back":
        return _settings_page(form, status, held, look=True)
    if not form.validate_on_submit():
        return _settings_page(form, status, held, code=422)
    if not form.enabled.data:
        return redirect(url_for(".leave_page"))
    if form.base_revision.data != str(held["revision"]):
        return _settings_page(form, status, held, code=409, overtaken=_overtaken(form, held))
    wanted = _typed_settings(form, held, ports)
    try:
        # The agent checks again, but it first waits for the peer, and its other refusals carry no warnings.
        if form.attach(rules.check(settings.from_dict(wanted), {held["node_id"]: ports})):
            return _settings_page(form, status, held, code=422)
        if request.form.get("action") == "check":
            return _settings_page(form, status, held, checklist=preflight(form, wanted))
        answer = call("propose", settings=wanted, base_revision=held["revision"])
    except ChecksFailed as error:
        form.attach(error.findings)
        return _settings_page(form, status, held, code=422)
    except AgentUnavailable:
        raise
    except ClusterError as error:
        form.attach([Finding(error.code, error.message, error.remedy)])
        return _settings_page(form, status, held, code=http_status(error))
    say_saved(answer, bool(form.peer_id))
    if wanted.get("interfaces") != held["settings"].get("interfaces"):  # show the addresses as the kernels have them
        return redirect(url_for(".index", read_back=1, _anchor="hsmx-interfaces"), 303)
    return redirect(url_for(".index"), 303)


def _settings_page(
    form: forms.SettingsForm, status: dict[str, Any], held: dict[str, Any], code: int = 200, look: bool = False,
    **extra: Any,
) -> tuple[str, int]:
    ports = web_page.ports()
    if not form.own_id:
        form.offer(ports, own_id=held["node_id"], peer_id=_peer_id(held))
    extra |= interfaces_web.around(held, ports, look=look)
    return page("settings", form=form, status=status, held=held, ports=ports, proposal=None, **extra), code


def _overtaken(form: forms.SettingsForm, held: dict[str, Any]) -> list[tuple[str, str, str]]:
    """Return what differs between the form and the settings that somebody saved meanwhile.

    The form is then based on the present revision: saving again overwrites it knowingly.
    """
    form.base_revision.data = str(held["revision"])
    typed = _typed_settings(form, held, web_page.ports())
    return words.compare(typed, held["settings"])


def _typed_settings(form: forms.SettingsForm, held: dict[str, Any], ports: Ports) -> dict[str, Any]:
    """Return the form's settings, merged with those that other pages edit."""
    present = held["settings"]
    return {
        **form.to_settings(present["cluster_id"], present["nodes"]), **networks_edit.kept(present),
        **interfaces_web.stated(form, held, ports),
    }


def _fetch_into(form: forms.SettingsForm, ports: Ports) -> list[Finding]:
    """Fill the peer's column; return findings for the ports that could not be matched."""
    try:
        theirs = call("peer_ports")["ports"]
    except ClusterError as error:
        return [Finding(error.code, error.message, error.remedy, blocking=False)]
    form.offer(ports, theirs, own_id=form.own_id, peer_id=form.peer_id)
    return [_unmatched(name) for name in form.fill_other(ports, theirs)]


def _unmatched(name: str) -> Finding:
    return Finding(
        "port_unmatched",
        _("%(port)s: the other gateway has no port of this name with one clear address.", port=name),
        _("Enter the other gateway's port and address by hand."), blocking=False,
    )


@needs("view")
def peer_ports() -> Answer:
    """Return the other gateway's ports, matched by name with this gateway's.

    The query may give this gateway's address for each port, to select the matching address of the peer.
    """
    theirs = call("peer_ports")
    ports = web_page.ports()
    proposals = forms.match_ports(ports, theirs["ports"], request.args)
    names = {port["name"] for port in ports}
    return jsonify(
        node_name=theirs["node_name"],
        ports=theirs["ports"],
        matched={name: address for name, address in proposals.items() if address},
        unmatched={name: _unmatched(name).text for name, address in proposals.items() if not address},
        only_there=[port["name"] for port in theirs["ports"] if port["name"] not in names],
    )


@needs("view")
def conflict_page() -> Answer:
    """Show two revisions side by side."""
    held = call("settings")
    if held["conflict"] is None:
        return redirect(url_for(".index"))
    mine, theirs = words.apart(held)
    lines = words.compare(mine["settings"], theirs["settings"])
    return page("conflict", mine=mine, theirs=theirs, lines=lines, form=forms.ConflictForm(formdata=None))


@needs("administer")
def resolve_conflict() -> Answer:
    """Keep one of two revisions."""
    form = forms.ConflictForm()
    demand(form)
    answer = call("resolve_conflict", keep=form.keep.data)
    flash(_("Settled: revision %(n)s is in force.", n=answer["revision"]), FLASH)
    return redirect(url_for(".index"), 303)


def preflight(form: forms.ClusterForm, wanted: dict[str, Any] | None) -> list[dict[str, Any]]:
    """Ask the agent for its checks; attach its findings and return the checklist."""
    answer = call("preflight", settings=wanted)
    form.attach([Finding(**finding) for finding in answer["findings"]])
    checked: list[dict[str, Any]] = answer["checked"]
    return checked


def _peer_id(held: dict[str, Any]) -> str:
    return next((str(node["node_id"]) for node in held["settings"]["nodes"] if node["node_id"] != held["node_id"]), "")
