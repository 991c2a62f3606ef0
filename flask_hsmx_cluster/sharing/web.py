"""Adds the open questions and their buttons to the page *What is shared*."""

from contextlib import suppress

from flask import Blueprint, redirect, request, url_for

from ..core.health.text import get_active_gateway
from ..core.i18n.translate import gettext as _
from ..core.node.api import GetStatus
from ..core.web import forms, handover
from ..core.web.access import requires_permission
from ..core.web.page import PageResponse, require_valid_form, send, show_message
from ..errors import ClusterError
from ..replication.inventory_api import LARGE_OBJECTS
from ..replication.web import add_coverage_context
from . import api


def register(blueprint: Blueprint) -> None:
    blueprint.add_url_rule("/coverage/choose", "choose_data", choose_data, methods=["POST"])
    blueprint.add_url_rule("/coverage/decide", "decide_table", decide_table, methods=["POST"])
    add_coverage_context(_build_context)


def _build_context() -> dict[str, object]:
    with suppress(ClusterError):  # without the agent, the page shows the declarations
        questions = send(api.GetQuestions(is_fresh=False))
        differences = questions["kept_local"]
        gateways = sorted(differences[0]["counts"]) if differences else []
        return {
            "questions": {
                "active": get_active_gateway(send(GetStatus())) if differences else None,
                "gateways": gateways,
                "advice": questions["advice"],
                "kept_local": [
                    {**each, "label": api.name_data(each), "amounts": [api.format_count(each, of) for of in gateways]}
                    for each in differences
                ],
                "undecided": [
                    {
                        **each,
                        "label": api.shorten_name(each["name"]),
                        "are_large_objects": each["name"] == LARGE_OBJECTS,
                    }
                    for each in questions["undecided"]
                ],
            }
        }
    return {"questions": None}


@requires_permission("administer")
def choose_data() -> PageResponse:
    """Say whose data counts, in the questions that the page has shown."""
    require_valid_form(forms.ActionForm())
    choice = api.ChooseData(gateway=request.form.get("gateway", ""), names=tuple(request.form.getlist("name")))

    def choose() -> str:
        chosen = send(choice)
        if chosen["is_copying"]:
            return _(
                "The data of %(name)s is still being copied. Don't shut it down meanwhile.", name=chosen["gateway"]
            )
        return _("The data of %(name)s counts. The other gateway's is archived.", name=chosen["gateway"])

    return handover.run_action_that_may_fail_over(choose, ".coverage")


@requires_permission("administer")
def decide_table() -> PageResponse:
    """Keep an undecided table local, unless somebody has answered since the page was shown."""
    require_valid_form(forms.ActionForm())
    name, is_shared = request.form.get("name", ""), request.form.get("answer") == "shared"
    send(api.DecideTables(names=(name,), answer="shared" if is_shared else "local", is_asked=True))
    show_message(_("These tables stay local: %(tables)s.", tables=api.shorten_name(name)))
    return redirect(url_for(".coverage"), 303)
