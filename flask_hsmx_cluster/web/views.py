"""The cluster's own pages: status, joining, leaving, failover. Each works without JavaScript."""

from __future__ import annotations

from typing import Any

from flask import Blueprint, Response, flash, jsonify, make_response, redirect, render_template, request, url_for

from ..errors import AgentUnavailable, ChecksFailed, ClusterError, Finding, PairingFailed
from ..extension import state
from ..settings import fields, rules
from ..settings import model as settings
from ..settings.web import preflight
from ..text import status as words
from ..translate import gettext as _
from . import forms
from . import page as web_page
from .access import needs
from .form_fields import Ports
from .page import FLASH, Answer, call, demand, http_status, json_error, page, status_context, wants_json
from .port_suggestion import proposed_port

#: Parts of the status that the page refreshes every second, each a template in ``parts/``.
PARTS = (
    "headline", "alarms", "diagram", "readiness", "virtual_ips", "paths", "data", "files", "services", "actions",
    "notices", "inside", "plan_failover", "plan_maintenance", "plan_leave",
)


def register(blueprint: Blueprint) -> None:
    """Add the routes to a blueprint."""
    for path, view, method in (
        ("/status.json", status_json, "GET"),
        ("/coverage", coverage, "GET"),
        ("/create", create_page, "GET"),
        ("/create", create, "POST"),
        ("/join", join_page, "GET"),
        ("/join", join, "POST"),
        ("/pairing-code", pairing_code, "POST"),
        ("/failover", failover_page, "GET"),
        ("/failover", failover, "POST"),
        ("/maintenance", maintenance_page, "GET"),
        ("/maintenance", maintenance, "POST"),
        ("/leave", leave_page, "GET"),
        ("/leave", leave, "POST"),
        ("/replace", replace_page, "GET"),
        ("/replace", replace, "POST"),
        ("/take-over", take_over_page, "GET"),
        ("/take-over", take_over, "POST"),
    ):
        blueprint.add_url_rule(path, view.__name__, view, methods=[method])
    blueprint.register_error_handler(ClusterError, problem)


def problem(error: ClusterError) -> Answer:
    """Show what the agent refused, or that it does not run."""
    if wants_json():
        return json_error(error)
    findings = error.findings if isinstance(error, ChecksFailed) else []
    absent = isinstance(error, AgentUnavailable)
    return page("agent_absent" if absent else "problem", error=error, findings=findings), http_status(error)


# ---- status ----


@needs("view")
def status_json() -> Answer:
    """Return the agent's status; with ``?parts=1`` also the pieces of the page that show it."""
    try:
        status = call("status")
    except AgentUnavailable as error:
        if "parts" not in request.args:
            return json_error(error)
        parts = dict.fromkeys(PARTS, "")
        parts["headline"] = render_template("hsmx_cluster/parts/absent.html", error=error)
        response: Response = jsonify(error=error.as_dict(), parts=parts, page="absent")
        response.status_code = 503
        return response
    if "parts" in request.args:
        formed = status["cluster"] is not None
        status["parts"] = _parts(status) if formed else {}
        status["page"] = "formed" if formed else "unformed"
    return jsonify(status)


def _parts(status: dict[str, Any]) -> dict[str, str]:
    context = status_context(status)
    return {name: render_template(f"hsmx_cluster/parts/{name}.html", **context) for name in PARTS}


@needs("view")
def coverage() -> Answer:
    """Show what is shared of every table and field, and why."""
    return page("coverage", coverage=state().coverage())


# ---- forming ----


@needs("administer")
def create_page() -> Answer:
    """Ask for the settings of a new cluster."""
    if _formed():
        return redirect(url_for(".index"))
    ports = web_page.ports()
    proposal = proposed_port(ports)
    data = {"vip0": {"port": proposal.port}} if proposal else {}
    return _create_page(forms.SettingsForm(formdata=None, data=data), ports)


@needs("administer")
def create() -> Answer:
    """Create a cluster, and show the code for the other gateway."""
    held = call("settings")
    if held["formed"]:
        return redirect(url_for(".index"))
    ports = web_page.ports()
    form = forms.SettingsForm()
    form.offer(ports, own_id=held["node_id"])
    if not form.validate_on_submit():
        return _create_page(form, ports, 422)
    wanted = form.to_settings("", [{"node_id": held["node_id"], "name": call("status")["node"]["name"]}])
    try:
        if form.attach(rules.check(settings.from_dict(wanted), {held["node_id"]: ports})):
            return _create_page(form, ports, 422)
        if request.form.get("action") == "check":
            return _create_page(form, ports, checklist=preflight(form, wanted))
        answer = call("create", settings=wanted)
    except ChecksFailed as error:
        form.attach(error.findings)
        return _create_page(form, ports, 422)
    except AgentUnavailable:
        raise
    except ClusterError as error:
        form.attach([Finding(error.code, error.message, error.remedy)])
        return _create_page(form, ports, http_status(error))
    return _pairing_page(answer)


def _create_page(form: forms.SettingsForm, ports: Ports, code: int = 200, **extra: Any) -> tuple[str, int]:
    if not form.own_id:
        form.offer(ports, own_id=call("settings")["node_id"])
    return page("create", form=form, ports=ports, proposal=proposed_port(ports), **extra), code


@needs("administer")
def pairing_code() -> Answer:
    """Show a new code for the other gateway."""
    demand(forms.ActionForm())
    return _pairing_page(call("pairing_code"))


def _pairing_page(answer: dict[str, Any]) -> Answer:
    """Show a pairing code. It is in this answer only: in no cookie, address or log."""
    response = make_response(page(
        "pairing", code=answer["code"], expires_in_s=int(answer["expires_in_s"]), address=_own_address()))
    response.headers["Cache-Control"] = "no-store"
    return response


def _own_address() -> str:
    """Return this gateway's synchronisation address, to which the peer will connect."""
    held = call("settings")
    for link in held["settings"]["links"]:
        if link["kind"] == "sync" and held["node_id"] in link["ends"]:
            return words.bare(link["ends"][held["node_id"]]["address"])
    return ""


@needs("administer")
def join_page() -> Answer:
    """Ask for the other gateway's address and code."""
    if _formed():
        return redirect(url_for(".index"))
    return _join_page(forms.JoinForm(formdata=None), web_page.ports())


@needs("administer")
def join() -> Answer:
    """Join the other gateway's cluster."""
    ports = web_page.ports()
    form = forms.JoinForm()
    form.offer(ports)
    if not form.validate_on_submit():
        return _join_page(form, ports, 422)
    if request.form.get("action") == "check":
        return _join_page(form, ports, checklist=preflight(form, None))
    try:
        answer = call("join", address=fields.peer(form.address.data), code=form.code.data, ends=form.ends())
    except AgentUnavailable:
        raise
    except ChecksFailed as error:
        form.attach(error.findings)
        return _join_page(form, ports, 422)
    except ClusterError as error:
        field = "code" if isinstance(error, PairingFailed) else ""
        form.attach([Finding(error.code, error.message, error.remedy, field)])
        return _join_page(form, ports, http_status(error))
    flash(_("This gateway has joined the cluster of %(peer)s.", peer=answer["peer"]), FLASH)
    for finding in answer["findings"]:
        flash(f"{finding['text']} {finding['remedy']}", FLASH)
    return redirect(url_for(".index"), 303)


def _join_page(form: forms.JoinForm, ports: Ports, code: int = 200, **extra: Any) -> tuple[str, int]:
    form.offer(ports)
    return page("join", form=form, ports=ports, **extra), code


# ---- actions: each says what it will do before it does it ----


@needs("administer")
def failover_page() -> Answer:
    """Say what a fail-over will do."""
    return page("failover", **status_context(call("status")))


@needs("administer")
def failover() -> Answer:
    """Fail over."""
    demand(forms.ActionForm())
    answer = call("failover")
    flash(_("%(name)s is active now. It took %(time)s.", name=answer["to"],
            time=words.milliseconds(answer["took_ms"])), FLASH)
    return redirect(url_for(".index"), 303)


@needs("administer")
def maintenance_page() -> Answer:
    """Say what maintenance will do."""
    return page("maintenance", **status_context(call("status")))


@needs("administer")
def maintenance() -> Answer:
    """Switch maintenance on or off."""
    form = forms.MaintenanceForm()
    demand(form)
    if form.on.data == "1":
        answer = call("maintenance", on=True, duration_s=int(form.duration_s.data))
        flash(_("Maintenance is on for %(time)s.", time=words.duration(answer["left_s"])), FLASH)
    else:
        call("maintenance", on=False)
        flash(_("Maintenance is off: this gateway takes over again if the other one fails."), FLASH)
    return redirect(url_for(".index"), 303)


@needs("administer")
def leave_page() -> Answer:
    """Say what leaving will do."""
    return page("leave", **status_context(call("status")))


@needs("administer")
def leave() -> Answer:
    """Leave the cluster."""
    form = forms.LeaveForm()
    demand(form)
    before = call("status")
    answer = call("leave", force=form.force.data)
    flash(words.left(before, answer["peer_informed"]), FLASH)
    return redirect(url_for(".index"), 303)


@needs("administer")
def replace_page() -> Answer:
    """Say what replacing the other gateway will do."""
    return page("replace", form=forms.ReplaceForm(formdata=None), **status_context(call("status")))


@needs("administer")
def replace() -> Answer:
    """Forget the other gateway, and show a code for the one that takes its place."""
    form = forms.ReplaceForm()
    if not form.validate_on_submit():
        return page("replace", form=form, **status_context(call("status"))), 422
    return _pairing_page(call("replace"))


@needs("administer")
def take_over_page() -> Answer:
    """Show the risks of a forced takeover."""
    return page("take_over", form=forms.TakeOverForm(formdata=None), **status_context(call("status")))


@needs("administer")
def take_over() -> Answer:
    """End the wait for a silent peer, and take over."""
    form = forms.TakeOverForm()
    if not form.validate_on_submit():
        return page("take_over", form=form, **status_context(call("status"))), 422
    call("take_over", by=form.by.data)
    flash(_("This gateway takes the virtual IPs now."), FLASH)
    return redirect(url_for(".index"), 303)


# ---- shared ----


def _formed() -> bool:
    return bool(call("settings")["formed"])
