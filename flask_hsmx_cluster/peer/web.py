"""The pages that change membership: create, join, leave, and replace the other gateway."""

from __future__ import annotations

from typing import Any

from flask import Blueprint, make_response, redirect, request, url_for

from ..errors import AgentUnavailable, ChecksFailed, ClusterError, Finding, PairingFailed
from ..sentence import joined
from ..settings import fields, rules
from ..settings import model as settings
from ..settings.web import preflight
from ..text import status as words
from ..translate import gettext as _
from ..web import forms, handover
from ..web import page as web_page
from ..web.access import needs
from ..web.form_fields import Ports
from ..web.page import Answer, call, demand, http_status, page, show_message
from ..web.port_suggestion import proposed_port
from . import text


def register(blueprint: Blueprint) -> None:
    """Add the routes to a blueprint."""
    for path, view, method in (
        ("/create", create_page, "GET"),
        ("/create", create, "POST"),
        ("/join", join_page, "GET"),
        ("/join", join, "POST"),
        ("/pairing-code", pairing_code, "POST"),
        ("/leave", leave_page, "GET"),
        ("/leave", leave, "POST"),
        ("/replace", replace_page, "GET"),
        ("/replace", replace, "POST"),
    ):
        blueprint.add_url_rule(path, view.__name__, view, methods=[method])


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
    response = make_response(
        page("pairing", code=answer["code"], expires_in_s=int(answer["expires_in_s"]), address=_own_address())
    )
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
    """Join the other gateway's cluster. The form's button first shows which data that replaces, if any is shared."""
    ports = web_page.ports()
    form = forms.JoinForm()
    form.offer(ports)
    if not form.validate_on_submit():
        return _join_page(form, ports, 422)
    if request.form.get("action") == "check":
        return _join_page(form, ports, checklist=preflight(form, None))
    arguments = {"address": fields.peer(form.address.data), "code": form.code.data, "ends": form.ends()}
    try:
        if request.form.get("action") == "preview" and text.amounts(preview := call("join_preview", **arguments)):
            return _confirmation_page(form, preview)
        answer = call("join", **arguments)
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


def _confirmation_page(form: forms.JoinForm, preview: dict[str, Any]) -> Answer:
    """Show both gateways' data. The page holds the pairing code, so it is not cached."""
    ends = (field for kind in form.ends() for field in form[kind].form)
    response = make_response(
        page(
            "join_confirm",
            form=form,
            entered=[form.address, form.code, *ends],
            preview=preview,
            consequence=text.consequence(preview),
            amounts=text.amounts(preview),
        )
    )
    response.headers["Cache-Control"] = "no-store"
    return response


def _join_page(form: forms.JoinForm, ports: Ports, code: int = 200, **extra: Any) -> tuple[str, int]:
    form.offer(ports)
    return page("join", form=form, ports=ports, **extra), code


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


def _formed() -> bool:
    return bool(call("settings")["formed"])
