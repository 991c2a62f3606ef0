"""The pages and read-only REST endpoints of quarantine, bulk actions, comparison and archived copies."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import replace
from typing import Any
from urllib.parse import parse_qsl, urlencode

from flask import Blueprint, Response, jsonify, redirect, render_template, request, stream_with_context, url_for
from werkzeug.datastructures import MultiDict
from wtforms import BooleanField, HiddenField

from ...errors import AgentUnavailable, ClusterError, DataConflict, RequestRefused
from ...extension import state as extension
from ...sentence import Sentence
from ...text import status as words
from ...translate import gettext as _
from ...verbs import MAX_ROWS
from ...web import forms
from ...web.access import needs
from ...web.form_fields import required
from ...web.page import Answer, call, demand, json_error, page, show_message
from ..verdict import overall_verdict, table_verdict
from . import text as quarantine_words
from .filter import Filter

_TYPES = {"csv": "text/csv; charset=utf-8", "json": "application/json"}
#: Example rows on the confirmation page of a bulk action.
NAMED = 5
#: Changes of the same transaction that a change's page lists.
COMPANIONS = 20


class ReapplyForm(forms.BaseForm):
    """Reapply a quarantined change. Overwriting an existing row needs its own confirmation."""

    row_id = HiddenField()
    node = HiddenField()
    overwrite = HiddenField(default="")
    seen = HiddenField(default="")
    sure = BooleanField()


class AsideForm(forms.BaseForm):
    """Delete an archived copy."""

    sure = BooleanField(validators=[required(Sentence("Tick this if the data is no longer needed."))])


def register(blueprint: Blueprint) -> None:
    """Add the routes to a blueprint."""
    for path, view, method in (
        ("/quarantine", quarantine, "GET"),
        ("/quarantine/row", quarantine_row, "GET"),
        ("/quarantine/export", export, "GET"),
        ("/quarantine/reapply", reapply, "POST"),
        ("/verify", verify_page, "GET"),
        ("/verify", verify, "POST"),
        ("/verify/repair", repair_data, "POST"),
        ("/verify/progress", verify_progress, "GET"),
        ("/aside", aside, "GET"),
        ("/aside/delete", aside_delete_page, "GET"),
        ("/aside/delete", aside_delete, "POST"),
        ("/quarantine/many", sweep_page, "GET"),
        ("/quarantine/many", sweep, "POST"),
        ("/quarantine/many/progress", sweep_progress, "GET"),
        ("/quarantine/many/stop", sweep_stop, "POST"),
        ("/api/data/quarantine", api_data_quarantine, "GET"),
        ("/api/data/quarantine/export", api_data_export, "GET"),
        ("/api/data/quarantine/<int:row_id>", api_data_quarantine_row, "GET"),
        ("/api/data/quarantine/sweep", api_data_swept, "GET"),
        ("/api/data/aside", api_data_aside, "GET"),
    ):
        blueprint.add_url_rule(path, view.__name__, view, methods=[method])


def filter_from(fields: Mapping[str, str]) -> Filter:
    """Return the filter in a query or form. The agent validates it."""
    only = Filter(fields.get("node", ""), fields.get("state", "kept"), fields.get("table", ""), fields.get("batch", ""))
    row, transaction = (fields.get(name, "0") for name in ("row", "transaction"))
    return replace(only, row=_optional_id(row), transaction=_optional_id(transaction))


def _optional_id(text: str) -> int:
    return row_id(text) if text.strip("-0") else 0


def _list_query(only: Filter) -> dict[str, Any]:
    """Return the arguments of the list's address for a filter."""
    names = ("table", "state", "batch", "row", "transaction")
    return {name: getattr(only, name) for name in names if getattr(only, name) != getattr(Filter, name)}


def _way_back(node: str) -> dict[str, Any]:
    """Return the context that leads back to the list as it was filtered. Pages and forms pass ``back`` on."""
    query = _list_query(_clipped_filter(dict(parse_qsl(request.values.get("back", ""), keep_blank_values=True))))
    return {"back": urlencode(query) or None, "list_url": url_for(".quarantine", node=node, **query)}


def _to_list(node: str) -> Answer:
    return redirect(_way_back(node)["list_url"], 303)


def _clipped_filter(fields: Mapping[str, str], **changes: Any) -> Filter:
    only = filter_from(fields)
    return replace(only, table=only.table[:200], batch=only.batch[:40], **changes)


def _try_call(verb: str, **arguments: Any) -> tuple[dict[str, Any] | None, ClusterError | None]:
    """Return the reply or the error. A page stays usable while the peer is unreachable."""
    try:
        return call(verb, **arguments), None
    except AgentUnavailable:
        raise
    except ClusterError as error:
        return None, error


def gateways_of(status: dict[str, Any]) -> list[dict[str, Any]]:
    """Return both gateways with their quarantine counts, this gateway first."""
    data = status["data"] or {}
    own = status["node"]["id"]
    found = [dict(gateway) for gateway in data.get("quarantine", [])]
    return sorted(found, key=lambda gateway: gateway["node"] != own)


def where_to_look(gateways: list[dict[str, Any]]) -> str:
    """Return the first gateway with waiting rows, or else this gateway."""
    return next((str(entry["node"]) for entry in gateways if entry["waiting"]), gateways[0]["node"] if gateways else "")


def name_of(gateways: list[dict[str, Any]], node: str) -> str:
    return next((str(gateway["name"]) for gateway in gateways if gateway["node"] == node), _("this gateway"))


def active_name(status: dict[str, Any]) -> str:
    peer = status["peer"]
    return str(peer["name"] if peer and status["node"]["role"] != "active" else status["node"]["name"])


def row_id(text: str | None) -> int:
    """Parse a row id, or refuse the request."""
    if not (text and text.isascii() and text.isdigit() and len(text) < 19 and int(text)):
        raise RequestRefused(_("There is no such change in quarantine."), _("Reload the list."))
    return int(text)


def row_ids(texts: list[str]) -> list[int]:
    """Parse the ids of the ticked rows, or refuse the request."""
    if not 0 < len(texts) <= 1000:
        raise RequestRefused(_("No change was selected."), _("Select the changes, then press the button again."))
    return [row_id(text) for text in texts]


# ---- quarantine ----


@needs("view")
def quarantine() -> Answer:
    """List a gateway's quarantined rows."""
    status = call("status")
    gateways = gateways_of(status)
    node = request.args.get("node") or where_to_look(gateways)
    only = _clipped_filter(request.args, node=node, after=max(0, request.args.get("after", 0, type=int)))
    grouped = not (only.row or only.transaction)
    found, problem = _try_call("quarantine", **replace(only, grouped=grouped).page_arguments())
    if isinstance(problem, RequestRefused) and grouped:  # an agent that still runs 0.2.0 cannot group
        found, problem = _try_call("quarantine", **only.page_arguments())
    swept, problem = (None, problem) if problem else _try_call("swept", node=node)
    for gateway in gateways:
        if found is not None and gateway["node"] == node:
            gateway["waiting"] = found["waiting"]
    return page(
        "quarantine",
        status=status,
        gateways=gateways,
        node=node,
        name=name_of(gateways, node),
        table=only.table,
        of=only.state,
        batch=only.batch,
        after=only.after,
        only=only,
        query=_list_query(only),
        back=urlencode(_list_query(only)) or None,
        sections=quarantine_words.sections(found, grouped, only.batch) if found else [],
        found=found,
        problem=problem,
        swept=swept,
        say=quarantine_words,
        form=forms.ActionForm(formdata=None),
    )


@needs("view")
def quarantine_row() -> Answer:
    """Show one row with its values, before and after."""
    status = call("status")
    node = request.args.get("node", "")
    row = row_id(request.args.get("id"))
    found = call("quarantine_row", row_id=row, node=node)
    return page(
        "quarantine_row",
        **_way_back(node),
        companions=_companions(found, node),
        status=status,
        node=node,
        name=name_of(gateways_of(status), node),
        row=found,
        lines=quarantine_words.lines(found),
        say=quarantine_words,
        form=forms.ActionForm(formdata=None),
    )


def _companions(row: dict[str, Any], node: str) -> list[dict[str, Any]]:
    """Return the first of the other changes of a change's transaction."""
    if not quarantine_words.together(row):
        return []
    only = Filter(node, state="", transaction=row["id"], limit=COMPANIONS)
    listed, _problem = _try_call("quarantine", **only.page_arguments())
    return [other for other in listed["rows"] if other["id"] != row["id"]] if listed else []


@needs("administer")
def reapply() -> Answer:
    """Reapply a change's transaction on the active gateway. On a conflict, show both values and ask."""
    form = ReapplyForm()
    demand(form)
    node = form.node.data or ""
    row = row_id(form.row_id.data)
    sure = form.overwrite.data == "1"
    if sure and not form.sure.data:
        form.sure.errors = [_("Tick this box to overwrite the current row.")]
    try:
        reply = call(
            "reapply", row_id=row, node=node, overwrite=sure and bool(form.sure.data), seen=form.seen.data or ""
        )
    except DataConflict as found:
        return _conflict_page(found, form, row, node)
    show_message(quarantine_words.applied(reply))
    return _to_list(node)


def _conflict_page(found: DataConflict, form: ReapplyForm, row: int, node: str) -> Answer:
    status = call("status")
    shown = call("quarantine_row", row_id=row, node=node)
    fresh = ReapplyForm(formdata=None, data={"row_id": str(row), "node": node, "overwrite": "1", "seen": found.seen})
    fresh.sure.errors = list(form.sure.errors)
    return page(
        "quarantine_conflict",
        **_way_back(node),
        companions=_companions(shown, node),
        status=status,
        error=found,
        row=shown,
        node=node,
        form=fresh,
        lines=quarantine_words.conflict(found),
        active=active_name(status),
        say=quarantine_words,
    ), 409


@needs("view")
def export() -> Answer:
    return exported(request.args.get("format", ""))


def exported(form: str) -> Response:
    """Return the rows that the query asks for as a file.

    :raises RequestRefused: there is no such format.
    """
    if form not in _TYPES:
        raise RequestRefused(_("The export format must be csv or json."))
    lines = quarantine_words.export(call, _clipped_filter(request.args, limit=MAX_ROWS), form)
    response = Response(stream_with_context(lines), content_type=_TYPES[form])
    response.headers["Content-Disposition"] = f'attachment; filename="quarantine.{form}"'
    response.headers["Cache-Control"] = "no-store"
    return response


# ---- comparing ----


@needs("view")
def verify_page() -> Answer:
    """Show the progress of the comparison, or its last result."""
    return page("verify", status=call("status"), **_comparison())


@needs("administer")
def verify() -> Answer:
    """Begin a comparison."""
    demand(forms.ActionForm())
    call("verify")
    return redirect(url_for(".verify_page"), 303)


@needs("administer")
def repair_data() -> Answer:
    """Begin to repair the rows that differ."""
    demand(forms.ActionForm())
    call("repair_data")
    return redirect(url_for(".verify_page"), 303)


@needs("view")
def verify_progress() -> Answer:
    """Return the part of the page that changes."""
    return render_template("hsmx_cluster/parts/verify.html", words=words, **_comparison())


def _comparison() -> dict[str, Any]:
    state, problem = _try_call("verified")
    going = quarantine_words.progress(state) if state and state["under_way"] else None
    verdict = overall_verdict(state["result"]) if state and state["result"] else None
    return {
        "compared": state,
        "verdict": verdict,
        "table_verdict": table_verdict,
        "differs": verdict == "different" or bool(state and state.get("differing_tables")),
        "going": going,
        "problem": problem,
        "say": quarantine_words,
        "may": extension().allows("administer"),
        "form": forms.ActionForm(formdata=None),
    }


# ---- archived copies ----


@needs("view")
def aside() -> Answer:
    """List a gateway's archives."""
    status = call("status")
    gateways = gateways_of(status)
    node = request.args.get("node") or status["node"]["id"]
    found, problem = _try_call("aside", node=node)
    return page(
        "aside",
        status=status,
        gateways=gateways,
        node=node,
        name=name_of(gateways, node),
        found=found,
        problem=problem,
        say=quarantine_words,
    )


@needs("administer")
def aside_delete_page() -> Answer:
    """Ask for confirmation."""
    return _delete_page(AsideForm(formdata=None), request.args.get("node", ""), request.args.get("name", ""))


@needs("administer")
def aside_delete() -> Answer:
    """Delete an archive."""
    form = AsideForm()
    node = request.form.get("node", "")
    name = request.form.get("name", "")
    if not form.validate_on_submit() and form.sure.errors and not form.expired():
        return _delete_page(form, node, name)
    demand(form)
    gone = call("aside_delete", name=name[:63], node=node)
    show_message(_("Deleted: %(what)s.", what=quarantine_words.amount(gone)))
    return redirect(url_for(".aside", node=node), 303)


def _delete_page(form: AsideForm, node: str, name: str) -> Answer:
    status = call("status")
    kept = next((archive for archive in call("aside", node=node)["sets"] if archive["name"] == name), None)
    if kept is None:
        raise RequestRefused(_("There is no archived data with that name."), _("Reload the list."))
    return page(
        "aside_delete",
        status=status,
        node=node,
        name=name_of(gateways_of(status), node),
        kept=kept,
        form=form,
        say=quarantine_words,
    )


# ---- bulk actions ----


@needs("administer")
def sweep_page() -> Answer:
    """Ask to confirm a bulk action on the ticked rows, or on all rows that match the filter."""
    status = call("status")
    node = request.args.get("node", "")
    action, wording = _action(request.args.get("action", ""))
    state = request.args.get("state", "")
    state = state if state in wording.states else wording.state
    kept_at = ""
    if "all" in request.args and "id" not in request.args:
        only = _clipped_filter(request.args, state=state, limit=NAMED, transaction=0)
        listed = call("quarantine", **only.page_arguments())
        only = replace(only, upto=listed["newest"])
        selected = listed["total"]
        total = listed.get("affected", selected)
        named = listed["rows"]
        kept_at = next((batch["kept_at"] for batch in listed["batches"] if batch["batch"] == only.batch), "")
    else:
        only = Filter(node, state, ids=_ticked(request.args), limit=1)
        selected = len(only.ids)
        counts, _problem = _try_call("quarantine", **only.page_arguments())
        total = counts.get("affected", selected) if counts else selected
        named = [call("quarantine_row", row_id=row, node=node) for row in only.ids[:NAMED]]
    if not total:
        raise RequestRefused(_("There is no such change in quarantine."), _("Reload the list."))
    return page(
        "sweep",
        status=status,
        node=node,
        name=name_of(gateways_of(status), node),
        action=action,
        wording=wording,
        kept_at=kept_at,
        state=state,
        selected=selected,
        **_way_back(node),
        **only.bulk_arguments(),
        named=named,
        total=total,
        say=quarantine_words,
        form=forms.ActionForm(formdata=None),
    )


@needs("administer")
def sweep() -> Answer:
    """Start a bulk job. Its progress appears above the list."""
    demand(forms.ActionForm())
    node = request.form.get("node", "")
    action, _found = _action(request.form.get("action", ""))
    only = _clipped_filter(request.form)
    selection: dict[str, Any]
    if (upto := request.form.get("upto", 0, type=int)) > 0 and "id" not in request.form:
        selection = {"upto": upto, "table": only.table, "batch": only.batch} | ({"row": only.row} if only.row else {})
    else:
        selection = {"ids": _ticked(request.form)}
    if action == "delete":
        selection["state"] = request.form.get("state", "")
    call("sweep", action=action, node=node, **selection)
    return _to_list(node)


def _ticked(fields: MultiDict[str, str]) -> list[int]:
    """Return the ids of the ticked changes. A filter beside them is refused."""
    ids = row_ids(fields.getlist("id"))
    if any(fields.get(name, "") not in ("", "0") for name in ("all", "table", "batch", "row", "upto")):
        raise RequestRefused(
            _("Changes cannot be selected both by id and by a filter."), _("Leave out one of the two.")
        )
    return ids


@needs("administer")
def sweep_stop() -> Answer:
    """Stop the bulk job. Finished batches stay applied."""
    demand(forms.ActionForm())
    node = request.form.get("node", "")
    call("sweep_stop", node=node)
    return _to_list(node)


@needs("view")
def sweep_progress() -> Answer:
    """Return the part of the page that changes."""
    node = request.args.get("node", "")
    return render_template(
        "hsmx_cluster/parts/sweep.html",
        words=words,
        say=quarantine_words,
        node=node,
        **_way_back(node),
        swept=call("swept", node=node),
        may=extension().allows("administer"),
        form=forms.ActionForm(formdata=None),
    )


def _action(action: str) -> tuple[str, quarantine_words.ActionWords]:
    actions = quarantine_words.actions()
    if action not in actions:
        raise RequestRefused(_("No action was selected."), _("Press one of the buttons above the list."))
    return action, actions[action]


# ---- REST: reading. The requests that change something are in web/api.py ----


@needs("view")
def api_data_quarantine() -> Response:
    """Return a page of rows."""
    after = request.args.get("after", 0, type=int)
    limit = request.args.get("limit", Filter.limit, type=int)
    return _reply("quarantine", **replace(filter_from(request.args), after=after, limit=limit).page_arguments())


@needs("view")
def api_data_quarantine_row(row_id: int) -> Response:
    """Return one row with its values."""
    return _reply("quarantine_row", row_id=row_id)


@needs("view")
def api_data_swept() -> Response:
    """Return the progress of the bulk action."""
    return _reply("swept")


@needs("view")
def api_data_aside() -> Response:
    """Return a gateway's archived data."""
    return _reply("aside")


@needs("view")
def api_data_export() -> Response:
    """Return all rows as a file, CSV or JSON."""
    try:
        return exported(request.args.get("format", "json"))
    except ClusterError as error:
        return json_error(error)


def _reply(verb: str, **arguments: Any) -> Response:
    try:
        return jsonify(call(verb, **{"node": request.args.get("node", ""), **arguments}))
    except ClusterError as error:
        return json_error(error)
