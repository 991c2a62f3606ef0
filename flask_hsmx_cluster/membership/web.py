"""The pages that change membership: create, join, leave, and replace the other gateway."""

from urllib.parse import urlsplit

from flask import Blueprint, make_response, redirect, request, url_for

from ..core.i18n.formats import strip_prefix_length
from ..core.i18n.sentence import join_sentences
from ..core.i18n.translate import gettext as _
from ..core.node.api import GetStatus
from ..core.settings import model as settings
from ..core.web import forms, handover
from ..core.web import page as web_page
from ..core.web.access import requires_permission
from ..core.web.form_fields import Ports
from ..core.web.page import PageResponse, attach_error, page, require_valid_form, send, show_message
from ..core.web.state import state
from ..errors import ClusterError, PairingFailed, PeerUnavailable, RequestRefused
from ..files.config import Files
from ..replication.scope.host_app import host_database
from ..settings import fields, rules
from ..settings.api import GetSettings
from ..settings.client import get_settings_if_clustered, list_peer_addresses
from ..settings.forms import SettingsForm
from ..settings.interface_edit import fetch_peer_ports
from ..settings.web import run_preflight
from . import text
from .api import (
    CreateCluster,
    CreatePairingCode,
    JoinCluster,
    JoinPreview,
    LeaveCluster,
    PairingCode,
    PreviewJoin,
    ReplacePeer,
    ReplaceResult,
)
from .forms import JoinForm
from .local_by_name import LocalByName, find_local_by_name
from .port_suggestion import suggest_port
from .text import describe_completed_leave

#: The headers of a page that holds a pairing code.
_NOT_CACHED = {"Cache-Control": "no-store"}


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


@requires_permission("administer")
def create_page() -> PageResponse:
    """Ask for the settings of a new cluster."""
    if _is_formed():
        return redirect(url_for(".index"))
    ports = web_page.ports()
    proposal = suggest_port(ports)
    data = {"vip0": {"port": proposal.port}} if proposal else {}
    return _render_create_page(SettingsForm(formdata=None, data=data), ports)


@requires_permission("administer")
def create() -> PageResponse:
    """Create a cluster, and show the code for the other gateway."""
    current = send(GetSettings())
    if current["formed"]:
        return redirect(url_for(".index"))
    ports = web_page.ports()
    form = SettingsForm()
    form.offer(ports, own_id=current["node_id"])
    if not form.validate_on_submit():
        return _render_create_page(form, ports, 422)
    new_settings = form.to_settings("", [{"node_id": current["node_id"], "name": send(GetStatus())["node"]["name"]}])
    try:
        if form.attach(rules.check(settings.from_dict(new_settings), {current["node_id"]: ports})):
            return _render_create_page(form, ports, 422)
        if request.form.get("action") == "check":
            return _render_create_page(form, ports, checklist=run_preflight(form, new_settings))
        pairing = send(CreateCluster(settings=new_settings))
    except ClusterError as error:
        if isinstance(error, RequestRefused) and _is_formed():  # the first click of two was still under way
            return redirect(url_for(".index"), 303)
        return _render_create_page(form, ports, attach_error(form, error))
    return _render_pairing_page(pairing)


def _render_create_page(form: SettingsForm, ports: Ports, code: int = 200, **extra: object) -> tuple[str, int]:
    if not form.own_id:
        form.offer(ports, own_id=send(GetSettings())["node_id"])
    return page("create", form=form, ports=ports, proposal=suggest_port(ports), local=_find_local(), **extra), code


def _find_local() -> list[LocalByName]:
    return list(find_local_by_name(host_database().scope_json, state().part(Files), with_code=False))


@requires_permission("administer")
def pairing_code() -> PageResponse:
    """Show a new code for the other gateway."""
    require_valid_form(forms.ActionForm())
    return _render_pairing_page(send(CreatePairingCode()))


def _render_pairing_page(pairing: PairingCode | ReplaceResult) -> PageResponse:
    """Render a pairing code. The code appears only in this response, never in a cookie, URL or log."""
    html = page(
        "pairing", code=pairing["code"], expires_in_s=int(pairing["expires_in_s"]), address=_find_own_sync_address()
    )
    return make_response(html, _NOT_CACHED)


def _find_own_sync_address() -> str:
    """Return this gateway's address on the sync link, to which the peer will connect."""
    current = send(GetSettings())
    for link in current["settings"]["links"] if current["settings"] else ():
        if link["kind"] == "sync" and current["node_id"] in link["ends"]:
            return strip_prefix_length(link["ends"][current["node_id"]]["address"])
    return ""


@requires_permission("administer")
def join_page() -> PageResponse:
    """Ask for the other gateway's address and code."""
    if _is_formed():
        return redirect(url_for(".index"))
    return _render_join_page(JoinForm(formdata=None), web_page.ports())


@requires_permission("administer")
def join() -> PageResponse:
    """Join the other gateway's cluster. If data is shared, first ask the operator to confirm its replacement."""
    ports = web_page.ports()
    form = JoinForm()
    form.offer(ports)
    if not form.validate_on_submit():
        return _render_join_page(form, ports, 422)
    if request.form.get("action") == "back":
        return _render_join_page(form, ports)
    if request.form.get("action") == "check":
        return _render_join_page(form, ports, checklist=run_preflight(form, None))
    arguments = {"address": fields.parse_peer_address(form.address.data), "code": form.code.data, "ends": form.ends()}
    try:
        if request.form.get("action") == "preview" and text.compare_inventories(
            preview := send(PreviewJoin(**arguments))
        ):
            return _render_confirmation_page(form, preview)
        result = send(JoinCluster(**arguments))
    except ClusterError as error:
        if isinstance(error, RequestRefused) and (peer := _find_joined_peer(form)):
            show_message(_("This gateway has joined the cluster of %(peer)s.", peer=peer))
            return redirect(url_for(".index"), 303)
        field = "code" if isinstance(error, PairingFailed) else "address" if isinstance(error, PeerUnavailable) else ""
        return _render_join_page(form, ports, attach_error(form, error, field))
    show_message(_("This gateway has joined the cluster of %(peer)s.", peer=result["peer"]))
    for finding in result["findings"]:
        show_message(_(join_sentences([finding["text"], finding["remedy"]])), "warn")
    return redirect(url_for(".index"), 303)


def _find_joined_peer(form: JoinForm) -> str:
    """Return the other gateway's name if an earlier click has done what this form asks for."""
    if not (current := get_settings_if_clustered(send(GetSettings()))):
        return ""
    if (peer_ports := fetch_peer_ports(send)[0]) is None:  # it may have been replaced, or have left
        return ""
    joined = current["settings"]
    addresses = {str(address.ip) for address in list_peer_addresses(current, peer_ports)}
    addresses |= {strip_prefix_length(vip["address"]) for vip in joined["virtual_ips"]}
    typed = fields.parse_peer_address(form.address.data)
    is_same = urlsplit(f"//{typed}").hostname in addresses  # it may have a port
    return next((node["name"] for node in joined["nodes"] if is_same and node["node_id"] != current["node_id"]), "")


def _render_confirmation_page(form: JoinForm, preview: JoinPreview) -> PageResponse:
    """Show both gateways' data. The page holds the pairing code, so it is not cached."""
    ends = (field for kind in form.ends() for field in form[kind].form)
    html = page(
        "join_confirm",
        form=form,
        entered=[form.address, form.code, *ends],
        preview=preview,
        consequence=text.describe_join_consequence(preview),
        amounts=text.compare_inventories(preview),
    )
    return make_response(html, _NOT_CACHED)


def _render_join_page(form: JoinForm, ports: Ports, code: int = 200, **extra: object) -> tuple[str, int]:
    form.offer(ports)
    return page("join", form=form, ports=ports, local=_find_local(), **extra), code


@requires_permission("administer")
def leave_page() -> PageResponse:
    """Say what leaving will do."""
    return page("leave", status=send(GetStatus()))


@requires_permission("administer")
def leave() -> PageResponse:
    """Leave the cluster."""
    form = forms.LeaveForm()
    require_valid_form(form)
    before = send(GetStatus())

    def leave_cluster() -> str:
        try:
            return describe_completed_leave(before, send(LeaveCluster(force=form.force.data))["peer_informed"])
        except RequestRefused:
            after = send(GetStatus())
            if after["cluster"] or any(alarm["key"] in ("joining", "foreign_machine") for alarm in after["alarms"]):
                raise
            return _("This gateway is not in a cluster.")  # an earlier click has left it

    return handover.run_action_that_may_fail_over(leave_cluster, of_gateway=True)


@requires_permission("administer")
def replace_page() -> PageResponse:
    """Say what replacing the other gateway will do."""
    return page("replace", form=forms.ReplaceForm(formdata=None), status=send(GetStatus()))


@requires_permission("administer")
def replace() -> PageResponse:
    """Remove the dead gateway, and show a pairing code for its replacement."""
    form = forms.ReplaceForm()
    if not form.validate_on_submit():
        return page("replace", form=form, status=send(GetStatus())), 422
    try:
        return _render_pairing_page(send(ReplacePeer()))
    except RequestRefused:
        if send(GetStatus())["peer"]:
            raise
        return _render_pairing_page(send(CreatePairingCode()))  # the code of an earlier click was never shown


def _is_formed() -> bool:
    return send(GetSettings())["formed"]
