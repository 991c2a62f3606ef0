"""The status page's updates, its actions on the role, and the guarantees."""

from __future__ import annotations

import gzip
import time
from collections.abc import Iterable
from typing import Any

from flask import Blueprint, Response, current_app, jsonify, redirect, render_template, request, url_for

from ..alarms import by_severity
from ..core.health.topics import topic_of
from ..core.web.state import state
from ..core.web.status_parts import MEASURED_PARTS, PARTS, add_status_context, add_status_parts, status_context
from ..decision.bounds import Site
from ..errors import AgentUnavailable, ChecksFailed, ClusterError
from ..sentence import Sentence
from ..status.next_step import next_step
from ..text import promise as promise_words
from ..text import status as words
from ..translate import gettext as _
from ..verbs import forced
from . import forms, handover, live
from .access import needs
from .diagram import describe, diagram
from .navigation import MenuEntry, MenuSection, add_menu_entry, topic_url
from .page import Answer, call, demand, http_status, json_error, may_administer, page, show_message, wants_json

#: How long a web worker answers "no news" without asking the agent again, s.
TRUSTED_S = 1.0
_LATEST = "hsmx_cluster.latest"


def register(blueprint: Blueprint) -> None:
    """Add the routes to a blueprint."""
    for path, view, method in (
        ("/status.json", status_json, "GET"),
        ("/failover", failover_page, "GET"),
        ("/failover", failover, "POST"),
        ("/maintenance", maintenance_page, "GET"),
        ("/maintenance", maintenance, "POST"),
        ("/take-over", take_over_page, "GET"),
        ("/take-over", take_over, "POST"),
        ("/promise", promise, "GET"),
        ("/api/promise", api_get_promise, "GET"),
    ):
        blueprint.add_url_rule(path, view.__name__, view, methods=[method])
    blueprint.register_error_handler(ClusterError, problem)
    add_menu_entry(MenuEntry(MenuSection(10, Sentence("Status")), 10, Sentence("Status"), "index"))
    add_status_context(_status_context)
    add_status_parts("headline", "alarms", "diagram", "readiness", "virtual_ips", "actions", "notices", "inside")
    add_status_parts("plan_failover", "plan_maintenance", "plan_leave")
    add_status_parts("proofs", "paths", measured=True)


def _status_context(status: dict[str, Any]) -> dict[str, Any]:
    """Return the template context of the parts that show the status."""
    return {
        "status": status,
        "drawing": diagram(status),
        "drawing_text": describe(status),
        "preference": words.preference_status(status),
        "active": words.active(status),
        "next_step": next_step(status),
        "place": topic_url,
        "alarms": [{**alarm, "topic": topic_of(alarm["key"])} for alarm in by_severity(status["alarms"])],
        "ticking": live.ticking,
        "may": may_administer(),
        "may_take_over": (possible := words.may_take_over(status)),
        "take_over_plan": words.take_over_plan(status) if possible else [],
    }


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
        parts["headline"] = render_template(
            "hsmx_cluster/parts/absent.html", error=error, may=state().allows("administer")
        )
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
    names = PARTS if seen != latest else (*MEASURED_PARTS, "inside") if figures == "all" else MEASURED_PARTS
    serving = words.active(status)
    response = jsonify(
        version=latest,
        node=status["node"]["id"],
        active=serving and serving["id"],
        paired=status["peer"] is not None,
        **_parts(status, names),
    )
    if request.accept_encodings["gzip"]:  # the parts hold no secret that their length could give away
        response.set_data(gzip.compress(response.get_data(), 6))
        response.content_encoding = "gzip"
    return response


def _parts(status: dict[str, Any], names: Iterable[str]) -> dict[str, Any]:
    if status["cluster"] is None:
        return {"page": "unformed", "parts": {}}
    context = status_context(status)
    return {
        "page": "formed",
        "parts": {name: render_template(f"hsmx_cluster/parts/{name}.html", **context) for name in names},
    }


# ---- actions: each says what it will do before it does it ----


@needs("administer")
def failover_page() -> Answer:
    """Say what a failover will do."""
    return page("failover", status=call("status"))


@needs("administer")
def failover() -> Answer:
    """Fail over."""
    form = forms.FailoverForm()
    demand(form)
    return handover.perform(lambda: words.failed_over(call("failover", **forced(form.force.data))))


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
        answer = call("maintenance", on=True, duration_s=int(form.duration_s.data), **forced(form.force.data))
        return _("Maintenance is on for %(time)s.", time=words.duration(answer["left_s"]))

    if form.on.data == "1":
        return handover.perform(begin, of_gateway=True)
    call("maintenance", on=False)
    show_message(_("Maintenance is off. This gateway takes over again if the other gateway fails."))
    return redirect(url_for(".index"), 303)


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
    status = call("status")
    held = call("settings")
    return promise_words.site_of(status, held["settings"] if held["formed"] else None), held
