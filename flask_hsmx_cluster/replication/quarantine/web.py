"""The pages of quarantine, bulk actions, comparison and archived copies."""

from __future__ import annotations

from typing import Any

from flask import Blueprint, Response, flash, redirect, render_template, request, stream_with_context, url_for

from ...errors import AgentUnavailable, ClusterError, DataConflict, RequestRefused
from ...extension import state as extension
from ...text import status as words
from ...translate import gettext as _
from ...web import forms
from ...web.access import needs
from ...web.page import FLASH, Answer, call, demand, page
from . import text as quarantine_words

#: Rows of one page.
PAGE_ROWS = 50
#: Rows asked for at once by an export; the agent gives fewer where they are long.
EXPORT_ROWS = 200
_TYPES = {"csv": "text/csv; charset=utf-8", "json": "application/json"}
#: Rows that are named before something is done to all of them.
NAMED = 5


def register(blueprint: Blueprint) -> None:
    """Add the routes to a blueprint."""
    for path, view, method in (
        ("/quarantine", quarantine, "GET"),
        ("/quarantine/row", quarantine_row, "GET"),
        ("/quarantine/export", export, "GET"),
        ("/quarantine/reapply", reapply, "POST"),
        ("/verify", verify_page, "GET"),
        ("/verify", verify, "POST"),
        ("/verify/progress", verify_progress, "GET"),
    ):
        blueprint.add_url_rule(path, view.__name__, view, methods=[method])
    for path, view, method in (
        ("", aside, "GET"),
        ("/delete", aside_delete_page, "GET"),
        ("/delete", aside_delete, "POST"),
    ):
        blueprint.add_url_rule(f"/aside{path}", view.__name__, view, methods=[method])
    for path, view, method in (
        ("", sweep_page, "GET"),
        ("", sweep, "POST"),
        ("/progress", sweep_progress, "GET"),
        ("/stop", sweep_stop, "POST"),
    ):
        blueprint.add_url_rule(f"/quarantine/many{path}", view.__name__, view, methods=[method])


# On which of the two gateways data lies, and which rows of it are meant: what the pages about it share.


def gateways_of(status: dict[str, Any]) -> list[dict[str, Any]]:
    """Return both gateways with what waits there; this one first."""
    data, own = status["data"] or {}, status["node"]["id"]
    found = [dict(one) for one in data.get("quarantine", [])]
    return sorted(found, key=lambda one: one["node"] != own)


def where_to_look(gateways: list[dict[str, Any]]) -> str:
    """Return the gateway on which something waits; else this one."""
    return next((str(one["node"]) for one in gateways if one["waiting"]), gateways[0]["node"] if gateways else "")


def name_of(gateways: list[dict[str, Any]], node: str) -> str:
    """Return what people call a gateway."""
    return next((str(one["name"]) for one in gateways if one["node"] == node), _("this gateway"))


def active_name(status: dict[str, Any]) -> str:
    """Return the name of the active gateway."""
    peer = status["peer"]
    return str(peer["name"] if peer and status["node"]["role"] != "active" else status["node"]["name"])


def row_id(text: str | None) -> int:
    """Return the id of a row.

    :raises RequestRefused: it is none.
    """
    if not (text and text.isascii() and text.isdigit() and len(text) < 19 and int(text)):
        raise RequestRefused(_("There is no such row in quarantine."), _("Look at the list again."))
    return int(text)


def row_ids(texts: list[str]) -> list[int]:
    """Return the ids of the rows that were ticked.

    :raises RequestRefused: there are none, too many, or one is none.
    """
    if not 0 < len(texts) <= 1000:
        raise RequestRefused(_("No row was chosen."), _("Tick the rows, then press the button again."))
    return [row_id(text) for text in texts]


# ---- quarantine ----


@needs("view")
def quarantine() -> Answer:
    """List what one gateway wrote and the other one never had."""
    status = call("status")
    gateways = gateways_of(status)
    node = request.args.get("node") or where_to_look(gateways)
    table, of = request.args.get("table", "")[:200], request.args.get("state", "kept")
    after = max(0, request.args.get("after", 0, type=int))
    batch = request.args.get("batch", "")[:40]
    problem, found, swept = None, None, None
    try:
        found = call("quarantine", node=node, table=table, state=of, batch=batch, after=after, limit=PAGE_ROWS)
        swept = call("swept", node=node)
    except AgentUnavailable:
        raise
    except ClusterError as error:  # the other gateway may be away: what lies here is a click away
        problem = error
    for one in gateways:
        if found is not None and one["node"] == node:
            one["waiting"] = found["waiting"]
    return page(
        "quarantine", status=status, gateways=gateways, node=node, name=name_of(gateways, node), table=table, of=of,
        batch=batch, after=after, found=found, problem=problem, swept=swept, say=quarantine_words,
        form=forms.ActionForm(formdata=None),
    )  # fmt: skip


@needs("view")
def quarantine_row() -> Answer:
    """Show one row with its values, before and after."""
    status, node, row = call("status"), request.args.get("node", ""), row_id(request.args.get("id"))
    found = call("quarantine_row", row_id=row, node=node)
    return page(
        "quarantine_row", status=status, node=node, name=name_of(gateways_of(status), node), row=found,
        lines=quarantine_words.lines(found), say=quarantine_words, form=forms.ActionForm(formdata=None),
    )  # fmt: skip


@needs("administer")
def reapply() -> Answer:
    """Make a change again on the active gateway; where it does not fit, show both values and ask."""
    form = forms.ReapplyForm()
    demand(form)
    node, row = form.node.data or "", row_id(form.row_id.data)
    sure = form.overwrite.data == "1"
    if sure and not form.sure.data:
        form.sure.errors = [_("Tick this to put the quarantined value in the place of the present one.")]
    try:
        call("reapply", row_id=row, node=node, overwrite=sure and bool(form.sure.data), seen=form.seen.data or "")
    except DataConflict as found:
        return _conflict_page(found, form, row, node)
    flash(_("It is made: row %(n)s of the quarantine is in force again.", n=row), FLASH)
    return redirect(url_for(".quarantine", node=node), 303)


def _conflict_page(found: DataConflict, form: forms.ReapplyForm, row: int, node: str) -> Answer:
    status = call("status")
    shown = call("quarantine_row", row_id=row, node=node)
    fresh = forms.ReapplyForm(formdata=None, data={
        "row_id": str(row), "node": node, "overwrite": "1", "seen": found.seen})
    fresh.sure.errors = list(form.sure.errors)
    return page(
        "quarantine_conflict", status=status, error=found, row=shown, node=node, form=fresh,
        lines=quarantine_words.conflict(found), active=active_name(status), say=quarantine_words,
    ), 409  # fmt: skip


@needs("view")
def export() -> Answer:
    """Give the rows as a file."""
    return exported(request.args.get("format", ""))


def exported(form: str) -> Response:
    """Return the rows that the query asks for as a file.

    :raises RequestRefused: there is no such format.
    """
    if form not in _TYPES:
        raise RequestRefused(_("Rows are exported as csv or as json."))
    node, table = request.args.get("node", ""), request.args.get("table", "")[:200]
    of, batch = request.args.get("state", "kept"), request.args.get("batch", "")[:40]

    def ask(after: int) -> dict[str, Any]:
        return call(
            "quarantine", node=node, table=table, state=of, batch=batch, after=after, limit=EXPORT_ROWS, whole=True)

    def piece(row_id: int, which: str, column: str, offset: int) -> dict[str, Any]:
        return call("quarantine_value", row_id=row_id, which=which, column=column, offset=offset, node=node)

    first = ask(0)  # what is wrong is told before the file begins
    write = quarantine_words.as_csv if form == "csv" else quarantine_words.as_json
    rows = quarantine_words.every_row(ask, first, piece)
    response = Response(stream_with_context(write(rows)), content_type=_TYPES[form])
    response.headers["Content-Disposition"] = f'attachment; filename="quarantine.{form}"'
    response.headers["Cache-Control"] = "no-store"
    return response


# ---- comparing ----


@needs("view")
def verify_page() -> Answer:
    """Show how far a comparison of both gateways is, or what came of the last one."""
    return page("verify", status=call("status"), **_comparison())


@needs("administer")
def verify() -> Answer:
    """Begin a comparison."""
    demand(forms.ActionForm())
    call("verify")
    return redirect(url_for(".verify_page"), 303)


@needs("view")
def verify_progress() -> Answer:
    """Return the part of the page that changes."""
    return render_template("hsmx_cluster/parts/verify.html", words=words, **_comparison())


def _comparison() -> dict[str, Any]:
    state, problem = None, None
    try:
        state = call("verified")
    except AgentUnavailable:
        raise
    except ClusterError as error:  # the passive gateway compares; it may be away
        problem = error
    going = quarantine_words.progress(state) if state and state["under_way"] else None
    return {"compared": state, "going": going, "problem": problem, "say": quarantine_words,
            "may": extension().allows("administer"), "form": forms.ActionForm(formdata=None)}


# The page about what a gateway has put aside before it became a copy of the other one.


@needs("view")
def aside() -> Answer:
    """Show what is kept aside, since when, how large, and how to look into it."""
    status = call("status")
    gateways = gateways_of(status)
    node = request.args.get("node") or status["node"]["id"]
    problem, found = None, None
    try:
        found = call("aside", node=node)
    except AgentUnavailable:
        raise
    except ClusterError as error:  # the other gateway may be away: what lies here is a click away
        problem = error
    return page(
        "aside", status=status, gateways=gateways, node=node, name=name_of(gateways, node), found=found,
        problem=problem, say=quarantine_words,
    )  # fmt: skip


@needs("administer")
def aside_delete_page() -> Answer:
    """Say what deleting will do."""
    return _delete_page(forms.AsideForm(formdata=None), request.args.get("node", ""), request.args.get("name", ""))


@needs("administer")
def aside_delete() -> Answer:
    """Delete a set."""
    form = forms.AsideForm()
    node, name = request.form.get("node", ""), request.form.get("name", "")
    if not form.validate_on_submit() and form.sure.errors and not form.expired():
        return _delete_page(form, node, name)
    demand(form)
    gone = call("aside_delete", name=name[:63], node=node)
    flash(_("It is deleted: %(what)s.", what=quarantine_words.amount(gone)), FLASH)
    return redirect(url_for(".aside", node=node), 303)


def _delete_page(form: forms.AsideForm, node: str, name: str) -> Answer:
    status = call("status")
    kept = next((one for one in call("aside", node=node)["sets"] if one["name"] == name), None)
    if kept is None:
        raise RequestRefused(_("There is nothing put aside by that name."), _("Look at the list again."))
    return page("aside_delete", status=status, node=node, name=name_of(gateways_of(status), node), kept=kept, form=form,
                say=quarantine_words)


# Many quarantined changes at once: asked first, done by the agent batch after batch, with true progress.


@needs("administer")
def sweep_page() -> Answer:
    """Say what it will do, and to how many rows: those that were ticked, or all of a table or of a rejoin."""
    status, node = call("status"), request.args.get("node", "")
    action, deed = _deed(request.args.get("action", ""))
    table, batch, ids = request.args.get("table", "")[:200], request.args.get("batch", "")[:40], []
    which, upto = "", 0
    if "all" in request.args:
        found = call("quarantine", node=node, table=table, batch=batch, state=deed.state, limit=NAMED)
        total, upto, named = found["total"], found["newest"], [row["text"] for row in found["rows"]]
        kept_at = next((one["kept_at"] for one in found["batches"] if one["batch"] == batch), "")
        which = quarantine_words.choice(table, kept_at)
    else:
        ids = row_ids(request.args.getlist("id"))
        total, table, batch = len(ids), "", ""
        named = [call("quarantine_row", row_id=row, node=node)["text"] for row in ids[:NAMED]]
    if not total:
        raise RequestRefused(_("There is no such row in quarantine."), _("Look at the list again."))
    what = " ".join(filter(None, (quarantine_words.changes(total), which)))
    return page(
        "sweep", status=status, node=node, name=name_of(gateways_of(status), node), action=action, deed=deed,
        what=what, table=table, batch=batch, upto=upto, ids=ids, named=named, total=total,
        form=forms.ActionForm(formdata=None),
    )  # fmt: skip


@needs("administer")
def sweep() -> Answer:
    """Begin it. What comes of it stands above the list, with how far it is."""
    demand(forms.ActionForm())
    node = request.form.get("node", "")
    action, _found = _deed(request.form.get("action", ""))
    chosen: dict[str, Any]
    if (upto := request.form.get("upto", 0, type=int)) > 0:
        table, batch = request.form.get("table", "")[:200], request.form.get("batch", "")[:40]
        chosen = {"upto": upto, "table": table, "batch": batch}
    else:
        chosen = {"ids": row_ids(request.form.getlist("id"))}
    call("sweep", action=action, node=node, **chosen)
    return redirect(url_for(".quarantine", node=node), 303)


@needs("administer")
def sweep_stop() -> Answer:
    """Stop it; what was done stays done."""
    demand(forms.ActionForm())
    node = request.form.get("node", "")
    call("sweep_stop", node=node)
    return redirect(url_for(".quarantine", node=node), 303)


@needs("view")
def sweep_progress() -> Answer:
    """Return the part of the page that changes."""
    node = request.args.get("node", "")
    return render_template(
        "hsmx_cluster/parts/sweep.html", words=words, say=quarantine_words, node=node, swept=call("swept", node=node),
        may=extension().allows("administer"), form=forms.ActionForm(formdata=None))


def _deed(action: str) -> tuple[str, quarantine_words.ActionWords]:
    deeds = quarantine_words.deeds()
    if action not in deeds:
        raise RequestRefused(_("It is not said what is to be done."), _("Press one of the buttons below the list."))
    return action, deeds[action]
