"""Adds the differing definitions, and the button that accepts them, to the page *What is shared*."""

from contextlib import suppress

from flask import Blueprint, redirect, request, url_for

from ...core.i18n.translate import gettext as _
from ...core.web import forms
from ...core.web.access import requires_permission
from ...core.web.page import PageResponse, require_valid_form, send, show_message
from ...errors import ClusterError
from ..web import add_coverage_context
from . import api


def register(blueprint: Blueprint) -> None:
    blueprint.add_url_rule("/coverage/accept", "accept_definitions", accept_definitions, methods=["POST"])
    add_coverage_context(_build_context)


def _build_context() -> dict[str, object]:
    with suppress(ClusterError):  # without the agent, the page shows the declarations
        return {"definitions": send(api.GetDifferences(is_fresh=False))}
    return {"definitions": None}


@requires_permission("administer")
def accept_definitions() -> PageResponse:
    """Accept the differences that the page has shown."""
    require_valid_form(forms.ActionForm())
    send(api.AcceptDifferences(digest=request.form.get("digest") or "none"))
    show_message(_("The differences are accepted, until either definition changes."))
    return redirect(url_for(".coverage"), 303)
