"""The page *Archived data*, which lists a gateway's archived tables and files, and deletes one archive on request."""

from flask import Blueprint, Response, jsonify, redirect, request, url_for
from wtforms import BooleanField

from ..core.health.status import Status
from ..core.i18n.sentence import Sentence
from ..core.i18n.translate import gettext as _
from ..core.node.api import GetStatus
from ..core.web import forms
from ..core.web.access import requires_permission
from ..core.web.form_fields import make_required_validator
from ..core.web.navigation import DATA_MENU, MenuEntry, add_menu_entry
from ..core.web.page import PageResponse, page, require_valid_form, send, show_message, try_send
from ..errors import RequestRefused
from ..files.web import has_files
from ..quarantine.api import GatewayArchives, ListArchives
from ..replication.web import has_database
from . import lookup, text
from .api import ListFileArchives


class DeleteArchiveForm(forms.BaseForm):
    """Delete an archive."""

    sure = BooleanField(validators=[make_required_validator(Sentence("Tick this if the data is no longer needed."))])


def register(blueprint: Blueprint) -> None:
    blueprint.add_url_rule("/aside", "aside", show_archives, methods=["GET"])
    blueprint.add_url_rule("/aside/delete", "aside_delete_page", confirm_deletion, methods=["GET"])
    blueprint.add_url_rule("/aside/delete", "aside_delete", delete_archive, methods=["POST"])
    blueprint.add_url_rule("/api/files/archives", "api_files_archives", rest_list_file_archives, methods=["GET"])
    add_menu_entry(MenuEntry(DATA_MENU, 30, Sentence("Archived data"), "aside", is_offered=_may_have_archives))


def _may_have_archives(status: Status | None) -> bool:
    return has_database(status) or has_files(status)


def _list_gateways(status: Status) -> list[dict[str, str]]:
    return [{"node": each["id"], "name": each["name"]} for each in (status["node"], status["peer"]) if each]


def _get_name(status: Status, node: str) -> str:
    return next((each["name"] for each in _list_gateways(status) if each["node"] == node), _("this gateway"))


@requires_permission("view")
def show_archives() -> PageResponse:
    """List a gateway's archives."""
    status = send(GetStatus())
    node = request.args.get("node") or status["node"]["id"]
    files, file_problem = try_send(ListFileArchives(node=node))
    tables, problem = (
        try_send(ListArchives(node=node)) if has_database(status) else (GatewayArchives(sets=[], database=""), None)
    )
    return page(
        "aside",
        status=status,
        gateways=_list_gateways(status),
        node=node,
        name=_get_name(status, node),
        found=tables,
        problem=problem,
        file_archives=files,
        file_problem=file_problem,
        say=text.TEMPLATE_NAMES,
    )


@requires_permission("administer")
def confirm_deletion() -> PageResponse:
    """Ask the operator to confirm the deletion of an archive."""
    form = DeleteArchiveForm(formdata=None)
    return _render_deletion_form(form, request.args.get("node", ""), request.args.get("name", ""))


@requires_permission("administer")
def delete_archive() -> PageResponse:
    """Delete an archive."""
    form = DeleteArchiveForm()
    node = request.form.get("node", "")
    name = request.form.get("name", "")
    if not form.validate_on_submit() and form.sure.errors and not form.expired():
        return _render_deletion_form(form, node, name)
    require_valid_form(form)
    deleted = lookup.delete_archive(send, node, name, request.form.get("seen", ""))
    show_message(_("Deleted: %(what)s.", what=text.format_amount(deleted)))
    return redirect(url_for(".aside", node=node), 303)


def _render_deletion_form(form: DeleteArchiveForm, node: str, name: str) -> PageResponse:
    status = send(GetStatus())
    archive = lookup.find_archive(send, node, name)
    if archive is None:
        raise RequestRefused(_("There is no archived data with that name."), _("Reload the list."))
    gateway = _get_name(status, node)
    return page(
        "aside_delete",
        status=status,
        node=node,
        name=gateway,
        kept=archive,
        seen=lookup.summarise(archive),
        form=form,
        say=text.TEMPLATE_NAMES,
    )


@requires_permission("view")
def rest_list_file_archives() -> Response:
    """List a gateway's archived files."""
    return jsonify(send(ListFileArchives(node=request.args.get("node", ""))))
