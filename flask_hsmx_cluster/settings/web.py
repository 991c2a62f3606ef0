"""The settings form, the confirmation of a change, the list of revisions, and the choice in a conflict."""

from __future__ import annotations

from functools import partial
from typing import Any

from flask import Blueprint, jsonify, make_response, redirect, render_template, request, url_for
from wtforms import StringField
from wtforms.validators import AnyOf

from ..errors import AgentUnavailable, ChecksFailed, ClusterError, Finding, RequestRefused
from ..interfaces import web as interfaces_web
from ..networks import edit as networks_edit
from ..translate import gettext as _
from ..web import forms
from ..web import page as web_page
from ..web.access import needs
from ..web.form_fields import Ports
from ..web.page import Answer, call, demand, http_status, page, say_saved, show_message
from . import differences, review, rules
from . import model as settings


class ConflictForm(forms.BaseForm):
    """Choose between two revisions."""

    keep = StringField(validators=[AnyOf(("mine", "theirs"))])


def register(blueprint: Blueprint) -> None:
    """Add the routes to a blueprint."""
    for path, view, method in (
        ("/", index, "GET"),
        ("/", save, "POST"),
        ("/peer-ports", peer_ports, "GET"),
        ("/conflict", conflict_page, "GET"),
        ("/conflict", resolve_conflict, "POST"),
        ("/revisions", revisions, "GET"),
        ("/revisions/<int(max=2147483647):number>", restore_page, "GET"),
        ("/revisions/<int(max=2147483647):number>", restore_revision, "POST"),
        ("/revisions/trial.json", revision_trial, "GET"),
        ("/revisions/confirm", confirm_settings, "POST"),
        ("/revisions/revert", revert_settings, "POST"),
    ):
        blueprint.add_url_rule(path, view.__name__, view, methods=[method])
    blueprint.context_processor(lambda: {"settings_trial": review.banner})


@needs("view")
def index() -> Answer:
    """Show the state of the cluster, and its settings."""
    status = call("status")
    if status["cluster"] is None:
        return page("unformed", status=status)
    held = call("settings")
    ports = web_page.ports()
    data = forms.form_data(held["settings"], held["node_id"], held["revision"])
    form = forms.SettingsForm(formdata=None, data={**data, **interfaces_web.rows(held, ports)})
    return _settings_page(form, status, held, look="read_back" in request.args)


@needs("administer")
def save() -> Answer:
    """Save the settings, or do what another button of the form says."""
    held = call("settings")
    if not held["formed"]:
        return redirect(url_for(".index"))
    ports = web_page.ports()
    form = forms.SettingsForm()
    action = request.form.get("action")
    turned = form.turn_to(held["node_id"])
    form.offer(ports, own_id=held["node_id"], peer_id=_peer_id(held))
    if action == "preview":
        return _preview(form, held, ports) if not turned else ("", 204)
    status = call("status")
    if turned:
        form.attach(
            [
                Finding(
                    "other_gateway",
                    _(
                        "A failover has happened since this page was opened: %(name)s answers at this address now.",
                        name=status["node"]["name"],
                    ),
                    _("The two columns have been swapped to match. Check them, and save again."),
                )
            ]
        )
        return _settings_page(form, status, held, code=409)
    if action == "edit":
        return _settings_page(form, status, held)
    if action == "fetch":
        return _settings_page(form, status, held, unmatched=_fetch_into(form, ports))
    if action == "fetch_interfaces":
        return _settings_page(form, status, held, interface_notes=interfaces_web.fetch_into(form, held))
    if action == "read_back":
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
        if action == "check":
            return _settings_page(form, status, held, checklist=preflight(form, wanted))
        answer = review.propose(held, wanted, url_for(".index", tab="settings"), editable=True)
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
    return redirect(url_for(".index", tab="settings"), 303)


def _preview(form: forms.SettingsForm, held: dict[str, Any], ports: Ports) -> Answer:
    """Return what saving would change, for the save bar; nothing while the form is incomplete or outdated."""
    if not (form.validate_on_submit() and form.enabled.data and form.base_revision.data == str(held["revision"])):
        return "", 204
    try:
        changes = review.changes(held, _typed_settings(form, held, ports))
    except ChecksFailed:
        return "", 204
    response = make_response(render_template("hsmx_cluster/parts/revision_changes.html", changes=changes))
    response.headers["X-HSMX-Preview"] = "1"  # tells it from a login page
    return response


def _settings_page(
    form: forms.SettingsForm,
    status: dict[str, Any],
    held: dict[str, Any],
    code: int = 200,
    look: bool = False,
    **extra: Any,
) -> tuple[str, int]:
    ports = web_page.ports()
    if not form.own_id:
        form.offer(ports, own_id=held["node_id"], peer_id=_peer_id(held))
    extra |= interfaces_web.around(held, ports, look=look)
    return page("settings", form=form, status=status, held=held, ports=ports, proposal=None, **extra), code


def _overtaken(form: forms.SettingsForm, held: dict[str, Any]) -> list[differences.Line]:
    """Return what differs between the form and the settings that somebody saved meanwhile.

    The form is then based on the present revision: saving again overwrites it knowingly.
    """
    form.base_revision.data = str(held["revision"])
    typed = _typed_settings(form, held, web_page.ports())
    return differences.compare(typed, held["settings"])


def _typed_settings(form: forms.SettingsForm, held: dict[str, Any], ports: Ports) -> dict[str, Any]:
    """Return the form's settings, merged with those that other pages edit."""
    present = held["settings"]
    return {
        **form.to_settings(present["cluster_id"], present["nodes"]),
        **networks_edit.kept(present),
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
        _("%(port)s: the other gateway has no interface of this name with a single matching address.", port=name),
        _("Enter the other gateway's interface and address manually."),
        blocking=False,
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
    mine, theirs = differences.sides(held)
    lines = differences.compare(mine["settings"], theirs["settings"])
    return page("conflict", mine=mine, theirs=theirs, lines=lines, form=ConflictForm(formdata=None))


@needs("administer")
def resolve_conflict() -> Answer:
    """Keep one of two revisions."""
    form = ConflictForm()
    demand(form)
    answer = call("resolve_conflict", keep=form.keep.data)
    show_message(_("The conflict is resolved: revision %(n)s is in force.", n=answer["revision"]))
    return redirect(url_for(".index"), 303)


@needs("view")
def revisions() -> Answer:
    """List the revisions, each with its changes."""
    status = call("status")
    if status["cluster"] is None:
        return redirect(url_for(".index"))
    before = request.args.get("before", 0, type=int)
    return page("revisions", status=status, **call("revisions", **({"before": before} if 0 < before < 2**31 else {})))


@needs("administer")
def restore_page(number: int) -> Answer:
    """Show what going back to a revision would change."""
    found = call("restore_revision", revision=number, dry_run=True)
    form = forms.RevisionForm(formdata=None, data={"base_revision": str(found["revision"])})
    return page(
        "revision_review",
        heading=_("Go back to revision %(n)s", n=number),
        editable=False,
        changes={**found, "moves": review.linked(found["moves"]), "within_s": _time_to_confirm(found)},
        fields=[(field.name, field._value()) for field in form],
        cancel_url=url_for(".revisions"),
    )


@needs("administer")
def restore_revision(number: int) -> Answer:
    """Save a former revision as a new one; on trial, if that can lock somebody out."""
    demand(forms.RevisionForm())
    restore = partial(call, "restore_revision", revision=number, base_revision=_posted("base_revision"))
    within_s = _time_to_confirm(restore(dry_run=True))
    answer = restore(confirm_within_s=within_s) if within_s else restore()
    say_saved(answer, call("status")["peer"] is not None)
    return redirect(url_for(".revisions"), 303)


def _time_to_confirm(dry_run: dict[str, Any]) -> int | None:
    return review.WITHIN_S if dry_run.get("can_lock_out", True) else None  # an agent of version 0.2.0 does not say


@needs("view")
def revision_trial() -> Answer:
    """Return whether settings wait for their confirmation; the banner polls this."""
    return jsonify(call("trial"))


@needs("administer")
def confirm_settings() -> Answer:
    """Keep the settings on trial."""
    demand(forms.ActionForm())
    answer = call("confirm_settings", revision=_posted("revision"))
    if answer["delivered"]:
        show_message(_("Revision %(n)s is confirmed and stays in force.", n=answer["revision"]))
    else:
        show_message(
            _(
                "Revision %(n)s is confirmed, but the other gateway is not reachable. If it is running and "
                "stays cut off, it restores the former settings.",
                n=answer["revision"],
            ),
            "warn",
        )
    return _back()


@needs("administer")
def revert_settings() -> Answer:
    """Undo the settings on trial now."""
    demand(forms.ActionForm())
    answer = call("revert_settings", revision=_posted("revision"))
    show_message(_("The former settings are back, as revision %(n)s.", n=answer["revision"]))
    return _back()


def _posted(name: str) -> int:
    number = request.form.get(name, 0, type=int)
    if not 0 < number < 2**31:
        raise RequestRefused(_("The request names no revision."), _("Reload the page, and press the button again."))
    return number


def _back() -> Answer:
    """Return to the page that showed the banner, if that is one of the cluster's."""
    home = url_for(".index")
    target = request.form.get("next", "")
    ours = target.startswith(home) and target.isprintable() and not target.startswith(("//", "/\\"))
    return redirect(target.removesuffix("?") if ours else home, 303)


def preflight(form: forms.ClusterForm, wanted: dict[str, Any] | None) -> list[dict[str, Any]]:
    """Ask the agent for its checks; attach its findings and return the checklist."""
    answer = call("preflight", settings=wanted)
    form.attach([Finding(**finding) for finding in answer["findings"]])
    checked: list[dict[str, Any]] = answer["checked"]
    return checked


def _peer_id(held: dict[str, Any]) -> str:
    return next((str(node["node_id"]) for node in held["settings"]["nodes"] if node["node_id"] != held["node_id"]), "")
