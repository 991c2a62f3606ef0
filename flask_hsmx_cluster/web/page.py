"""What every page does: ask the agent, show a refusal, save settings, render."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Any

from flask import Response, flash, jsonify, render_template, request
from werkzeug.wrappers import Response as BaseResponse

from ..arbiter import text as arbiter_words
from ..errors import AgentUnavailable, ChecksFailed, ClusterError, Finding, RequestRefused
from ..extension import state
from ..files import text as files_words
from ..renewal import text as renewal_words
from ..replication import text as data_words
from ..services import text as services_words
from ..text import status as words
from ..translate import gettext as _
from . import forms
from .diagram import describe, diagram
from .forms import RevisionForm

#: Category of the extension's flashed messages.
FLASH = "hsmx-cluster"
Answer = str | BaseResponse | tuple[str, int]
#: HTTP status by error code.
HTTP_STATUS = {
    "agent_unavailable": 503,
    "conflict": 409,
    "findings": 422,
    "network": 502,
    "not_active": 409,
    "not_allowed": 403,
    "pairing": 403,
    "peer_unavailable": 502,
    "refused": 409,
    "replaced": 409,
}
Json = dict[str, Any]


def call(verb: str, **arguments: Any) -> dict[str, Any]:
    """Call the agent.

    :raises ClusterError: what it answered.
    """
    return state().call(verb, **arguments)


def demand(form: Any) -> None:
    """Raise unless a form without fields to correct is in order: its token is missing or old."""
    if not form.validate_on_submit():
        raise RequestRefused(
            _("Nothing was done: the page was open for too long, or the request came from elsewhere."),
            _("Go back, and press the button again."),
        )


def status_context(status: dict[str, Any]) -> dict[str, Any]:
    """Return what the parts of a page that show the status need."""
    return {
        "status": status, "drawing": diagram(status), "drawing_text": describe(status),
        "data": data_words.describe(status), "services": services_words.describe(status),
        "preference": words.describe(status), "files": files_words.describe(status),
        "renewal": renewal_words.summary(status["renewal"]),
        "arbiter": arbiter_words.describe(status),
        "may": state().allows("administer"),
        "may_take_over": (possible := words.possible(status)),
        "take_over_plan": words.plan(status) if possible else [],
    }


def page(template: str, /, **context: Any) -> str:
    """Return a page."""
    if context.setdefault("status", None):
        context = {**status_context(context["status"]), **context}
    context.setdefault("may", state().allows("administer"))
    context.setdefault("actions", _action_forms())
    return render_template(f"hsmx_cluster/{template}.html", **context)


def say_saved(answer: dict[str, Any], paired: bool) -> None:
    """Flash what became of settings that were proposed.

    :param paired: there is another gateway that is to get them.
    """
    if not paired:
        text = _("Saved as revision %(n)s.", n=answer["revision"])
    elif answer["delivered"]:
        text = _("Saved as revision %(n)s and in force on both gateways.", n=answer["revision"])
    else:
        text = _("Saved as revision %(n)s. The other gateway is not reachable: it gets this as soon as it is.",
                 n=answer["revision"])
    flash(text, FLASH)
    if answer["unprobed"]:
        flash(words.unprobed(answer["unprobed"]), FLASH)


def ports() -> list[dict[str, Any]]:
    """Return this gateway's network ports."""
    found: list[dict[str, Any]] = call("ports")["ports"]
    return found


def _action_forms() -> dict[str, Any]:
    """Return the small forms behind the buttons."""
    return {
        "plain": forms.ActionForm(formdata=None), "maintenance": forms.MaintenanceForm(formdata=None),
        "leave": forms.LeaveForm(formdata=None),
    }


# How the agent's refusals become HTTP answers.


def http_status(error: ClusterError) -> int:
    """Return the HTTP status for an error."""
    return HTTP_STATUS.get(error.code, 500)


def json_error(error: ClusterError, code: int | None = None) -> Response:
    """Return an error as JSON: ``{"error": {"code", "message", "remedy", ...}}``."""
    response = jsonify(error=error.as_dict())
    response.status_code = code or http_status(error)
    return response


def wants_json() -> bool:
    """Tell whether the request came from a program rather than from a person's browser."""
    return request.path.endswith(".json") or request.accept_mimetypes.best == "application/json"


# How pages that change a part of the settings save what was typed there.


def save(
    form: RevisionForm, held: Json, change: Callable[[], Json | None], check: Callable[[Json], Iterable[Finding]]
) -> int | None:
    """Save what was typed. Returns None, or the status of the page that shows what is wrong with it.

    :param held: the agent's answer to ``settings``.
    :param change: returns the settings with what was typed, or None with what is wrong attached to the form.
    :param check: returns what this page has to say of them.
    """
    if form.base_revision.data != str(held["revision"]):
        form.base_revision.data = str(held["revision"])
        form.attach([_overtaken()])
        return 409
    try:
        wanted = change() if form.validate_on_submit() else None
        if wanted is None or form.attach(check(wanted)):
            return 422
        answer = call("propose", settings=wanted, base_revision=held["revision"])
    except AgentUnavailable:
        raise
    except ChecksFailed as error:
        form.attach(error.findings)
        return 422
    except ClusterError as error:
        form.attach([Finding(error.code, error.message, error.remedy)])
        return http_status(error)
    for findings in form.findings.values():
        for finding in findings:  # what does not stop it is worth knowing all the same
            flash(f"{finding.text} {finding.remedy}".strip(), FLASH)
    say_saved(answer, len(wanted["nodes"]) > 1)
    return None


def remove(held: Json, change: Callable[[], Json]) -> None:
    """Save settings without what a button stands beside.

    :param change: returns them.
    :raises ClusterError: they were not saved.
    """
    form = RevisionForm()
    demand(form)
    if form.base_revision.data != str(held["revision"]):
        raise RequestRefused(_overtaken().text, _overtaken().remedy)
    answer = call("propose", settings=change(), base_revision=held["revision"])
    say_saved(answer, len(held["settings"]["nodes"]) > 1)


def _overtaken() -> Finding:
    return Finding(
        "overtaken", _("Somebody saved other settings meanwhile."), _("Look at the list, and press the button again."))
