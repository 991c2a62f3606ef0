"""Adds the differing definitions, and the buttons that accept them, to the page *What is shared*."""

from contextlib import suppress

from flask import Blueprint, redirect, request, url_for

from ...core.i18n.translate import gettext as _
from ...core.web import forms
from ...core.web.access import requires_permission
from ...core.web.page import PageResponse, require_valid_form, send, show_message
from ...errors import ClusterError
from ..web import add_coverage_context
from . import api, wording


def register(blueprint: Blueprint) -> None:
    blueprint.add_url_rule("/coverage/accept", "accept_definitions", accept_definitions, methods=["POST"])
    add_coverage_context(_build_context)


def _build_context() -> dict[str, object]:
    with suppress(ClusterError):  # without the agent, the page shows the declarations
        return {"definitions": send(api.GetDifferences(is_fresh=False)), "definition_words": wording}
    return {"definitions": None}


@requires_permission("administer")
def accept_definitions() -> PageResponse:
    """Accept one of the differences that the page has shown, or all that may be accepted."""
    require_valid_form(forms.ActionForm())
    if chosen := request.form.get("id"):
        send(api.AcceptDifferences(ids=(chosen,)))
        show_message(_("The difference is accepted, until either definition changes."))
    elif send(api.AcceptDifferences(digest=request.form.get("digest") or "none"))["open"]:
        show_message(_("The differences are accepted, except for those that can stop replication."))
    else:
        show_message(_("The differences are accepted, until either definition changes."))
    return redirect(url_for(".coverage"), 303)
