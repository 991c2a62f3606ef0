"""The cluster's own pages: status, joining, leaving, failover, guarantees. Each works without JavaScript."""

from __future__ import annotations

import gzip
import time
from typing import Any

from flask import Blueprint, Response, current_app, jsonify, make_response, redirect, render_template, request, url_for

from ..decision.bounds import Site
from ..errors import AgentUnavailable, ChecksFailed, ClusterError, Finding, PairingFailed
from ..extension import state
from ..sentence import joined
from ..settings import fields, rules
from ..settings import model as settings
from ..settings.web import preflight
from ..text import promise as promise_words
from ..text import status as words
from ..translate import gettext as _
from . import forms, handover, live
from . import page as web_page
from .access import needs
from .form_fields import Ports
from .page import Answer, call, demand, http_status, json_error, page, show_message, status_context, wants_json
from .port_suggestion import proposed_port

#: Parts of the status that an open page keeps current, each a template in ``parts/``.
PARTS = (
    "headline", "alarms", "diagram", "readiness", "virtual_ips", "paths", "data", "files", "services", "actions",
    "notices", "inside", "plan_failover", "plan_maintenance", "plan_leave",
)
#: The parts with measurements, which a page fetches now and then although there is no news.
FIGURES = ("paths", "data", "files", "services")
#: How long a web worker answers "no news" without asking the agent again, s.
TRUSTED_S = 1.0
_LATEST = "hsmx_cluster.latest"


def register(blueprint: Blueprint) -> None:
    """Add the routes to a blueprint."""
    for path, view, method in (
        ("/status.json", status_json, "GET"),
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
        ("/promise", promise, "GET"),
        ("/api/promise", api_get_promise, "GET"),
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
    """Return the agent's status; with ``?parts=1`` also the pieces of the page that show it.

    ``?seen=VERSION`` is the poll of an open page.
    """
    try:
        if "seen" in request.args:
            return _news(request.args["seen"], request.args.get("figures"))
        status = call("status")
    except AgentUnavailable as error:
        if "parts" not in request.args and "seen" not in request.args:
            return json_error(error)
        if request.args.get("seen") == "absent":
            return "", 204
        parts = dict.fromkeys(PARTS, "")
        parts["headline"] = render_template("hsmx_cluster/parts/absent.html", error=error,
                                            may=state().allows("administer"))  # fmt: skip
        response: Response = jsonify(error=error.as_dict(), parts=parts, page="absent", version="absent")
        response.status_code = 503
        return response
    return jsonify(status | _parts(status, PARTS) if "parts" in request.args else status)


def _news(seen: str, figures: str | None) -> Answer:
    """Return 204 if the page is current, else the parts that it needs.

    :param figures: it wants the measurements anyway; ``all``: those of the agent's inside too.
    """
    latest, until = current_app.extensions.get(_LATEST, ("", 0.0))
    if figures is None and seen == latest and time.monotonic() < until:
        return "", 204
    status = call("status")
    latest = live.version(status)
    current_app.extensions[_LATEST] = latest, time.monotonic() + TRUSTED_S
    if figures is None and seen == latest:
        return "", 204
    names = PARTS if seen != latest else (*FIGURES, "inside") if figures == "all" else FIGURES
    serving = words.active(status)
    response = jsonify(version=latest, node=status["node"]["id"], active=serving and serving["id"],
                       paired=status["peer"] is not None, **_parts(status, names))
    if request.accept_encodings["gzip"]:  # the parts hold no secret that their length could give away
        response.set_data(gzip.compress(response.get_data(), 6))
        response.content_encoding = "gzip"
    return response


def _parts(status: dict[str, Any], names: tuple[str, ...]) -> dict[str, Any]:
    if status["cluster"] is None:
        return {"page": "unformed", "parts": {}}
    context = status_context(status)
    return {"page": "formed",
            "parts": {name: render_template(f"hsmx_cluster/parts/{name}.html", **context) for name in names}}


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
    """Return this gateway's address on the sync link, to which the peer will connect."""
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
    show_message(_("This gateway has joined the cluster of %(peer)s.", peer=answer["peer"]))
    for finding in answer["findings"]:
        show_message(_(joined([finding["text"], finding["remedy"]])), "warn")
    return redirect(url_for(".index"), 303)


def _join_page(form: forms.JoinForm, ports: Ports, code: int = 200, **extra: Any) -> tuple[str, int]:
    form.offer(ports)
    return page("join", form=form, ports=ports, **extra), code


# ---- actions: each says what it will do before it does it ----


@needs("administer")
def failover_page() -> Answer:
    """Say what a failover will do."""
    return page("failover", status=call("status"))


@needs("administer")
def failover() -> Answer:
    """Fail over."""
    demand(forms.ActionForm())
    return handover.perform(lambda: words.failed_over(call("failover")))


@needs("administer")
def maintenance_page() -> Answer:
    """Say what maintenance will do."""
    return page("maintenance", status=call("status"))


@needs("administer")
def maintenance() -> Answer:
    """Switch maintenance on or off."""
    form = forms.MaintenanceForm()
    demand(form)

    def begin() -> str:
        answer = call("maintenance", on=True, duration_s=int(form.duration_s.data))
        return _("Maintenance is on for %(time)s.", time=words.duration(answer["left_s"]))

    if form.on.data == "1":
        return handover.perform(begin, of_gateway=True)
    call("maintenance", on=False)
    show_message(_("Maintenance is off. This gateway takes over again if the other gateway fails."))
    return redirect(url_for(".index"), 303)


@needs("administer")
def leave_page() -> Answer:
    """Say what leaving will do."""
    return page("leave", status=call("status"))


@needs("administer")
def leave() -> Answer:
    """Leave the cluster."""
    form = forms.LeaveForm()
    demand(form)
    before = call("status")
    return handover.perform(
        lambda: words.left(before, call("leave", force=form.force.data)["peer_informed"]), of_gateway=True
    )


@needs("administer")
def replace_page() -> Answer:
    """Say what replacing the other gateway will do."""
    return page("replace", form=forms.ReplaceForm(formdata=None), status=call("status"))


@needs("administer")
def replace() -> Answer:
    """Forget the other gateway, and show a code for the one that takes its place."""
    form = forms.ReplaceForm()
    if not form.validate_on_submit():
        return page("replace", form=form, status=call("status")), 422
    return _pairing_page(call("replace"))


@needs("administer")
def take_over_page() -> Answer:
    """Show the risks of a forced takeover."""
    return page("take_over", form=forms.TakeOverForm(formdata=None), status=call("status"))


@needs("administer")
def take_over() -> Answer:
    """End the wait for a silent peer, and take over."""
    form = forms.TakeOverForm()
    if not form.validate_on_submit():
        return page("take_over", form=form, status=call("status")), 422
    call("take_over", by=form.by.data)
    show_message(_("This gateway is taking over the virtual IPs."))
    return redirect(url_for(".index"), 303)


# ---- shared ----


def _formed() -> bool:
    return bool(call("settings")["formed"])


# ---- guarantees ----


@needs("view")
def promise() -> Answer:
    """Show what each fault may cost with the present settings."""
    site, held = _site()
    return page("promise", site=site, formed=held["formed"], promises=promise_words.promises(site), say=promise_words)


@needs("view")
def api_get_promise() -> Response:
    """Return the guarantees as JSON."""
    try:
        site, held = _site()
    except ClusterError as error:
        return json_error(error)
    return jsonify(promise_words.as_dict(site, held["formed"]))


def _site() -> tuple[Site, dict[str, Any]]:
    status, held = call("status"), call("settings")
    return promise_words.site_of(status, held["settings"] if held["formed"] else None), held
