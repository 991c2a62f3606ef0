"""The pages and read-only REST endpoints for the quarantine.

The quarantine holds writes that never reached the other gateway. The views only send requests to the agent
(:mod:`.api`).
"""

from collections.abc import Mapping
from dataclasses import replace
from urllib.parse import parse_qsl, urlencode

from flask import Blueprint, Response, jsonify, redirect, render_template, request, stream_with_context, url_for
from werkzeug.datastructures import MultiDict
from wtforms import BooleanField, HiddenField

from ..core.health.status import Status
from ..core.i18n.sentence import Sentence
from ..core.i18n.translate import gettext as _
from ..core.node.api import EventList, GetStatus, ListEvents
from ..core.values import Json
from ..core.web import forms
from ..core.web.access import requires_permission
from ..core.web.masks import register_secret_mask
from ..core.web.navigation import DATA_MENU, MenuEntry, add_menu_entry, register_help_page_query
from ..core.web.page import (
    PageResponse,
    may_administer,
    offer_list_after_error,
    page,
    require_valid_form,
    send,
    show_message,
    try_send,
)
from ..errors import DataConflict, RequestRefused
from ..replication.api import STATUS, QuarantineCount
from ..replication.storage.quarantine_filter import MAX_IDS, Filter
from ..replication.web import has_database
from . import api, masking, text
from .export import generate_export

_CONTENT_TYPES = {"csv": "text/csv; charset=utf-8", "json": "application/json"}
#: Number of example rows on the confirmation page of a bulk action.
MAX_EXAMPLES = 5
#: Maximum number of changes of the same transaction that a change's page lists.
MAX_COMPANIONS = 20


class ReapplyForm(forms.BaseForm):
    """Reapply a quarantined change. Overwriting an existing row needs its own confirmation."""

    row_id = HiddenField()
    node = HiddenField()
    overwrite = HiddenField(default="")
    seen = HiddenField(default="")
    sure = BooleanField()


def register(blueprint: Blueprint) -> None:
    """Add the quarantine's routes and menu entries, and the functions that hide row values in replies."""
    for method, path, endpoint, view in (
        ("GET", "/quarantine", "quarantine", show_quarantine),
        ("GET", "/quarantine/row", "quarantine_row", show_change),
        ("GET", "/quarantine/export", "export", export_changes),
        ("POST", "/quarantine/reapply", "reapply", reapply_change),
        ("GET", "/quarantine/many", "sweep_page", confirm_bulk_action),
        ("POST", "/quarantine/many", "sweep", start_bulk_action),
        ("GET", "/quarantine/many/progress", "sweep_progress", show_bulk_progress),
        ("POST", "/quarantine/many/stop", "sweep_stop", stop_bulk_action),
        ("GET", "/api/data/quarantine", "api_data_quarantine", rest_list_changes),
        ("GET", "/api/data/quarantine/export", "api_data_export", rest_export_changes),
        ("GET", "/api/data/quarantine/<int:row_id>", "api_data_quarantine_row", rest_get_change),
        ("GET", "/api/data/quarantine/sweep", "api_data_swept", rest_get_bulk_action),
        ("GET", "/api/data/aside", "api_data_aside", rest_list_archives),
    ):
        blueprint.add_url_rule(path, endpoint, view, methods=[method])

    add_menu_entry(MenuEntry(DATA_MENU, 10, Sentence("Quarantine"), "quarantine", is_offered=has_database))
    register_help_page_query(api.QUARANTINE_TOPIC, _build_url_args_for_waiting_changes)

    register_secret_mask(api.ListChanges, masking.mask_page)
    register_secret_mask(api.GetChange, masking.mask_change)
    register_secret_mask(api.GetColumnValueChunk, masking.mask_value)
    register_secret_mask(api.GetBulkAction, masking.mask_bulk_state)
    register_secret_mask(ListEvents, _mask_events)


def _mask_events(reply: EventList) -> EventList:
    return {**reply, "events": [masking.mask_event(event) for event in reply["events"]]}


def _build_url_args_for_waiting_changes(status: Status) -> dict[str, str | None]:
    return {"node": next((gateway["node"] for gateway in _fetch_waiting_counts(status) if gateway["waiting"]), None)}


def _parse_filter(fields: Mapping[str, str]) -> Filter:
    """Return the filter in a query or form. The agent validates it."""
    return Filter(
        node=fields.get("node", ""),
        state=fields.get("state", "kept"),
        table=fields.get("table", ""),
        batch=fields.get("batch", ""),
        row=_parse_optional_id(fields.get("row", "0")),
        transaction=_parse_optional_id(fields.get("transaction", "0")),
    )


def _parse_optional_id(field: str) -> int:
    return _parse_id(field) if field.strip("-0") else 0


def _build_list_query(only: Filter) -> Json:
    """Return the URL query arguments that show the quarantine list with a filter."""
    names = ("table", "state", "batch", "row", "transaction")
    return {name: getattr(only, name) for name in names if getattr(only, name) != getattr(Filter, name)}


def _build_return_link(node: str) -> Json:
    """Return the template variables for a link back to the list. ``back`` holds its filter as a query string."""
    query = _build_list_query(
        _parse_length_limited_filter(dict(parse_qsl(request.values.get("back", ""), keep_blank_values=True)))
    )
    return {"back": urlencode(query) or None, "list_url": url_for(".quarantine", node=node, **query)}


def _offer_list_after_error() -> None:
    offer_list_after_error(_build_return_link(request.values.get("node", ""))["list_url"])


def _redirect_to_list(node: str) -> PageResponse:
    return redirect(_build_return_link(node)["list_url"], 303)


def _parse_length_limited_filter(fields: Mapping[str, str]) -> Filter:
    only = _parse_filter(fields)
    return replace(only, table=only.table[:200], batch=only.batch[:40])


def _fetch_waiting_counts(status: Status) -> list[QuarantineCount]:
    data = STATUS.of(status)
    return data.get("quarantine", []) if data else []


def _list_gateways(status: Status) -> list[QuarantineCount]:
    """Return both gateways with their quarantine counts, this gateway first."""
    gateways = (gateway.copy() for gateway in _fetch_waiting_counts(status))
    return sorted(gateways, key=lambda gateway: gateway["node"] != status["node"]["id"])


def _choose_default_gateway(gateways: list[QuarantineCount]) -> str:
    """Return the first gateway with waiting changes, or else this gateway."""
    return next((entry["node"] for entry in gateways if entry["waiting"]), gateways[0]["node"] if gateways else "")


def _gateway_name(status: Status, node: str) -> str:
    return next((entry["name"] for entry in _fetch_waiting_counts(status) if entry["node"] == node), _("this gateway"))


def _active_gateway_name(status: Status) -> str:
    peer = status["peer"]
    return peer["name"] if peer and status["node"]["role"] != "active" else status["node"]["name"]


def _parse_id(field: str | None) -> int:
    """Parse a change's id, or refuse the request."""
    if not (field and field.isascii() and field.isdigit() and len(field) < 19 and int(field)):
        raise RequestRefused(_("There is no such change in quarantine."), _("Reload the list."))
    return int(field)


# ---- quarantine ----


@requires_permission("view")
def show_quarantine() -> PageResponse:
    """List a gateway's quarantined rows."""
    status = send(GetStatus())
    gateways = _list_gateways(status)
    node = request.args.get("node") or _choose_default_gateway(gateways)
    only = replace(
        _parse_length_limited_filter(request.args), node=node, after=max(0, request.args.get("after", 0, type=int))
    )
    grouped = not (only.row or only.transaction)
    changes, problem = try_send(api.ListChanges.matching(replace(only, grouped=grouped)))
    bulk_state, problem = (None, problem) if problem else try_send(api.GetBulkAction(node=node))
    for gateway in gateways:
        if changes is not None and gateway["node"] == node:
            gateway["waiting"] = changes["waiting"]
    return page(
        "quarantine",
        status=status,
        gateways=gateways,
        node=node,
        name=_gateway_name(status, node),
        table=only.table,
        of=only.state,
        batch=only.batch,
        after=only.after,
        only=only,
        query=_build_list_query(only),
        back=urlencode(_build_list_query(only)) or None,
        sections=text.group_by_table(changes, grouped, only.batch) if changes else [],
        found=changes,
        problem=problem,
        swept=bulk_state,
        say=text.TEMPLATE_NAMES,
        form=forms.ActionForm(formdata=None),
    )


@requires_permission("view")
def show_change() -> PageResponse:
    """Show one row with its values, before and after."""
    _offer_list_after_error()
    status = send(GetStatus())
    node = request.args.get("node", "")
    row = _parse_id(request.args.get("id"))
    change = send(api.GetChange(row_id=row, node=node))
    return page(
        "quarantine_row",
        **_build_return_link(node),
        companions=_list_other_transaction_changes(change, node),
        status=status,
        node=node,
        name=_gateway_name(status, node),
        row=change,
        lines=text.compare_before_and_after(change),
        say=text.TEMPLATE_NAMES,
        form=forms.ActionForm(formdata=None),
    )


def _list_other_transaction_changes(row: api.Change, node: str) -> list[api.Change]:
    """Return the first few other changes of the same transaction."""
    if not text.describe_transaction(row):
        return []
    only = Filter(node, state="", transaction=row["id"], limit=MAX_COMPANIONS)
    listed, _problem = try_send(api.ListChanges.matching(only))
    return [other for other in listed["rows"] if other["id"] != row["id"]] if listed else []


@requires_permission("administer")
def reapply_change() -> PageResponse:
    """Reapply a change's transaction on the active gateway. On a conflict, show both values and ask."""
    _offer_list_after_error()
    form = ReapplyForm()
    require_valid_form(form)
    node = form.node.data or ""
    row = _parse_id(form.row_id.data)
    overwrite_offered = form.overwrite.data == "1"
    if overwrite_offered and not form.sure.data:
        form.sure.errors = [_("Tick this box to overwrite the current row.")]
    try:
        overwrite = overwrite_offered and bool(form.sure.data)
        reply = send(api.ReapplyChange(row_id=row, node=node, overwrite=overwrite, seen=form.seen.data or ""))
    except DataConflict as error:
        return _render_conflict(error, form, row, node)
    show_message(text.describe_reapply_result(reply))
    return _redirect_to_list(node)


def _render_conflict(error: DataConflict, form: ReapplyForm, row: int, node: str) -> PageResponse:
    status = send(GetStatus())
    change = send(api.GetChange(row_id=row, node=node))
    overwrite_form = ReapplyForm(
        formdata=None, data={"row_id": str(row), "node": node, "overwrite": "1", "seen": error.seen}
    )
    overwrite_form.sure.errors = list(form.sure.errors)
    return page(
        "quarantine_conflict",
        **_build_return_link(node),
        companions=_list_other_transaction_changes(change, node),
        status=status,
        error=error,
        row=change,
        node=node,
        form=overwrite_form,
        lines=text.compare_conflicting_rows(error),
        active=_active_gateway_name(status),
        say=text.TEMPLATE_NAMES,
    ), 409


@requires_permission("view")
def export_changes() -> PageResponse:
    return _export_file(request.args.get("format", ""))


def _export_file(file_format: str) -> Response:
    """Return the rows that the query asks for as a file.

    :raises RequestRefused: there is no such format.
    """
    if file_format not in _CONTENT_TYPES:
        raise RequestRefused(_("The export format must be csv or json."))
    pieces = generate_export(send, _parse_length_limited_filter(request.args), file_format)
    headers = {"Content-Disposition": f'attachment; filename="quarantine.{file_format}"', "Cache-Control": "no-store"}
    return Response(stream_with_context(pieces), content_type=_CONTENT_TYPES[file_format], headers=headers)


# ---- bulk actions ----


@requires_permission("administer")
def confirm_bulk_action() -> PageResponse:
    """Ask to confirm a bulk action on the ticked rows, or on all rows that match the filter."""
    _offer_list_after_error()
    status = send(GetStatus())
    node = request.args.get("node", "")
    action, wording = _parse_action(request.args.get("action", ""))
    state = request.args.get("state", "")
    state = state if state in wording.states else wording.state
    kept_at = ""
    if "all" in request.args and "id" not in request.args:
        only = replace(_parse_length_limited_filter(request.args), state=state, limit=MAX_EXAMPLES, transaction=0)
        changes = send(api.ListChanges.matching(only))
        only = replace(only, upto=changes["newest"])
        selected = changes["total"]
        total = changes.get("affected", selected)
        examples = changes["rows"]
        kept_at = next((batch["kept_at"] for batch in changes["batches"] if batch["batch"] == only.batch), "")
    else:
        only = Filter(node, state, ids=_parse_selected_ids(request.args), limit=1)
        selected = len(only.ids)
        counts, _problem = try_send(api.ListChanges.matching(only))
        total = counts.get("affected", selected) if counts else selected
        examples = [send(api.GetChange(row_id=row, node=node)) for row in only.ids[:MAX_EXAMPLES]]
    if not total:
        raise RequestRefused(_("There is no such change in quarantine."), _("Reload the list."))
    return page(
        "sweep",
        status=status,
        node=node,
        name=_gateway_name(status, node),
        action=action,
        wording=wording,
        kept_at=kept_at,
        state=state,
        selected=selected,
        **_build_return_link(node),
        **only.selection(),
        named=examples,
        total=total,
        say=text.TEMPLATE_NAMES,
        form=forms.ActionForm(formdata=None),
    )


@requires_permission("administer")
def start_bulk_action() -> PageResponse:
    """Start a bulk job. Its progress appears above the list."""
    _offer_list_after_error()
    require_valid_form(forms.ActionForm())
    node = request.form.get("node", "")
    action, _wording = _parse_action(request.form.get("action", ""))
    only = _parse_length_limited_filter(request.form)
    if (upto := request.form.get("upto", 0, type=int)) > 0 and "id" not in request.form:
        selection: Json = {"upto": upto, "table": only.table, "batch": only.batch}
        if only.row:
            selection["row"] = only.row
        if action == "delete":
            now = send(api.ListChanges.matching(replace(only, limit=1, transaction=0)))["total"]
            api.require_as_shown(request.form.get("selected", 0, type=int), now)
    else:
        selection = {"ids": _parse_selected_ids(request.form)}
    if action == "delete":
        selection["state"] = request.form.get("state", "")
    send(api.StartBulkAction(action=action, node=node, **selection))
    return _redirect_to_list(node)


def _parse_selected_ids(fields: MultiDict[str, str]) -> list[int]:
    """Return the ids of the ticked changes. Combining them with a filter is refused."""
    if not 0 < len(fields.getlist("id")) <= MAX_IDS:
        raise RequestRefused(_("No change was selected."), _("Select the changes, then press the button again."))
    ids = [_parse_id(field) for field in fields.getlist("id")]
    if any(fields.get(name, "") not in ("", "0") for name in ("all", "table", "batch", "row", "upto")):
        raise RequestRefused(
            _("Changes cannot be selected both by id and by a filter."), _("Leave out one of the two.")
        )
    return ids


@requires_permission("administer")
def stop_bulk_action() -> PageResponse:
    """Stop the bulk job. Finished batches stay applied."""
    _offer_list_after_error()
    require_valid_form(forms.ActionForm())
    node = request.form.get("node", "")
    send(api.StopBulkAction(node=node))
    return _redirect_to_list(node)


@requires_permission("view")
def show_bulk_progress() -> PageResponse:
    """Return the page fragment with the bulk action's progress."""
    node = request.args.get("node", "")
    return render_template(
        "hsmx_cluster/parts/sweep.html",
        say=text.TEMPLATE_NAMES,
        node=node,
        **_build_return_link(node),
        swept=send(api.GetBulkAction(node=node)),
        may=may_administer(),
        form=forms.ActionForm(formdata=None),
    )


def _parse_action(field: str) -> tuple[api.Action, text.ActionTexts]:
    for action, wording in text.get_action_texts().items():
        if action == field:
            return action, wording
    raise RequestRefused(_("No action was selected."), _("Press one of the buttons above the list."))


# ---- REST: reading. The generic view serves the requests that change something ----


@requires_permission("view")
def rest_list_changes() -> Response:
    """Return a page of quarantined changes as JSON."""
    after = request.args.get("after", 0, type=int)
    limit = request.args.get("limit", Filter.limit, type=int)
    return jsonify(send(api.ListChanges.matching(replace(_parse_filter(request.args), after=after, limit=limit))))


@requires_permission("view")
def rest_get_change(row_id: int) -> Response:
    """Return one quarantined change with its column values as JSON."""
    return jsonify(send(api.GetChange(node=request.args.get("node", ""), row_id=row_id)))


@requires_permission("view")
def rest_get_bulk_action() -> Response:
    """Return the progress of the bulk action."""
    return jsonify(send(api.GetBulkAction(node=request.args.get("node", ""))))


@requires_permission("view")
def rest_list_archives() -> Response:
    """Return a gateway's archived data."""
    return jsonify(send(api.ListArchives(node=request.args.get("node", ""))))


@requires_permission("view")
def rest_export_changes() -> Response:
    """Return all rows as a file, CSV or JSON."""
    return _export_file(request.args.get("format", "json"))
