"""The commands of quarantine, bulk actions, comparison and archived copies."""

from __future__ import annotations

import sys
import time
from functools import partial
from typing import Any

import click

from ...cli.base import Command, Function, call, cluster, command, print_json, say
from ...errors import AgentUnavailable, DataConflict, RequestRefused
from ...extension import state as extension
from ...settings.values import Json
from ...signals import event_recorded
from ...text import status as words
from ...translate import gettext as _
from ...translate import ngettext
from ..cli import database
from . import text as quarantine_words
from .filter import Filter

#: Polling interval for a comparison, s.
VERIFY_LOOK_INTERVAL_S = 0.5
#: Polling interval for events, s.
WATCH_INTERVAL_S = 2.0
#: Polling interval for a bulk job, s.
LOOK_INTERVAL_S = 0.5


@command
def verify(as_json: bool) -> None:
    """Compare the shared tables of both gateways, while writes go on. Ends with 1 if they differ."""
    found = call("verify")
    while found["under_way"]:
        if found["progress"] and not as_json:
            say(quarantine_words.progress(found).text, err=True)
        time.sleep(VERIFY_LOOK_INTERVAL_S)
        found = call("verified")
    if found["error"]:
        raise RequestRefused(found["error"], _("See whether both databases run."))
    result = found["result"]
    if as_json:
        print_json(result)
    else:
        for table in result["tables"]:
            if table["equal"] and quarantine_words.own(table):
                continue
            keys = "; ".join(",".join(key) for key in table["differing"])
            say(f"{'=' if table['equal'] else '≠'} {table['table']}: {table['rows']} {keys}".rstrip())
        say(_("Both gateways have the same data.") if result["equal"] else _("The data differs."))
    if not result["equal"]:
        sys.exit(1)


def on_gateway(function: Function) -> Function:
    """Add the option that names the gateway on which the rows lie."""
    text = "Name of the gateway on which they lie. Default: this one."
    return click.option("--on", "name", default="", metavar="GATEWAY", help=text)(function)


def node_of(name: str) -> str:
    """Return the id of a gateway by its name; empty for this one.

    :raises RequestRefused: the name is unknown.
    """
    if not name:
        return ""
    for node in (call("settings")["settings"] or {"nodes": []})["nodes"]:
        if name in (node["name"], node["node_id"]):
            return str(node["node_id"])
    raise RequestRefused(_("No gateway is called %(name)s.", name=name), _("Look at `flask cluster status`."))


@partial(command, group=database)
@click.option("--after", type=click.IntRange(min=0), default=0, help="Begin after this row.")
@click.option("--table", default="", help="Only rows of this table.")
@click.option("--state", type=click.Choice(["kept", "reapplied", "discarded", "all"]), default="kept")
@click.option("--row", type=click.IntRange(min=1), help="Show one row with its values.")
@click.option("--rejoin", default="", metavar="BATCH", help="Only what was kept at one rejoin.")
@click.option("--export", type=click.Choice(["csv", "json"]), help="Print all rows in this form.")
@on_gateway
def quarantine(
    after: int, table: str, state: str, row: int | None, rejoin: str, export: str | None, name: str, as_json: bool
) -> None:
    """List what this gateway wrote and the other one never had."""
    node = node_of(name)
    if row is not None:
        found = call("quarantine_row", row_id=row, node=node)
        return print_json(found) if as_json else _print_row(found)
    only = Filter(node=node, state="" if state == "all" else state, table=table, batch=rejoin, after=after)
    if export is not None:
        for line in quarantine_words.export(call, only, export):
            click.echo(line, nl=False)
        return None
    found = call("quarantine", **only.page_arguments())
    if as_json:
        return print_json(found)
    for entry in found["rows"]:
        say(f"{entry['id']}: {entry['text']}")
    say(quarantine_words.count(found["waiting"]))
    for entry in found["batches"]:
        say(
            _(
                "Kept at %(at)s: %(n)s, --rejoin %(batch)s",
                at=quarantine_words.moment(entry["kept_at"]),
                n=entry["rows"],
                batch=entry["batch"],
            )
        )
    if found["after"] is not None:
        say(_("There are more: --after %(id)s", id=found["after"]))
    for entry in (call("status")["data"] or {}).get("quarantine", ()):
        if entry["waiting"] and entry["node"] != found["node"]:
            say(_("%(n)s on %(name)s: --on %(name)s", n=entry["waiting"], name=entry["name"]))
    return None


def _print_row(row: Json) -> None:
    say(f"{row['id']}: {row['text']} ({quarantine_words.state(row['state'])})")
    print_lines(quarantine_words.lines(row), _("before"), _("after"))


def print_lines(lines: list[quarantine_words.RowWords], left: str, right: str, *, err: bool = False) -> None:
    for line in lines:
        sign = "≠" if line.differs else " "
        say(f"  {sign} {line.column}: {left} {line.cells[0]} | {right} {line.cells[1]}", err=err)


@cluster.command("watch", cls=Command)
@click.option("--after", type=click.IntRange(min=0), help="Begin behind this event. Default: with new ones.")
@click.option("--once", is_flag=True, help="Print where to go on, and end.")
def watch(after: int | None, once: bool) -> None:
    """Print events as they happen, and send the host's signals for them. Runs until it is stopped."""
    def show(_sender: object, **event: object) -> None:
        say(f"{event['at']} {words.event_kind(str(event['kind']))}: {event['text']}")

    with event_recorded.connected_to(show):
        while True:
            try:
                after = extension().send_events(after)
            except AgentUnavailable:
                if once:
                    raise
            if once:
                return say(str(after))
            time.sleep(WATCH_INTERVAL_S)


def _many(function: Function) -> Function:
    """Add the options that choose many rows."""
    for option in (
        click.option("--yes", is_flag=True, help="Do not ask."),
        click.option("--rejoin", default="", metavar="BATCH", help="All that was kept at one rejoin."),
        click.option("--table", default="", help="All of this table."),
        click.option("--all", "everything", is_flag=True, help="All there are."),
    ):
        function = option(function)
    return function


@partial(command, group=database)
@click.argument("row_ids", type=click.IntRange(min=1), nargs=-1)
@click.option("--overwrite", is_flag=True, help="Also where the row has been changed meanwhile; of one row only.")
@_many
@on_gateway
def reapply(row_ids: tuple[int, ...], overwrite: bool, name: str, as_json: bool, **many: Any) -> None:
    """Make changes of the quarantine on the active gateway. Ends with 1 if some do not fit."""
    if len(row_ids) != 1:
        if overwrite:
            raise RequestRefused(_("Only one row at a time is overwritten."), _("Name one row."))
        return _run_bulk("reapply", row_ids, name, as_json, **many)
    try:
        found = call("reapply", row_id=row_ids[0], overwrite=overwrite, node=node_of(name))
    except DataConflict as error:
        if not as_json:
            print_lines(quarantine_words.conflict(error), _("quarantined"), _("present"), err=True)
        raise
    if as_json:
        return print_json(found)
    say(_("It is made."))
    return None


@partial(command, group=database)
@click.argument("row_ids", type=click.IntRange(min=1), nargs=-1)
@_many
@on_gateway
def discard(row_ids: tuple[int, ...], name: str, as_json: bool, **many: Any) -> None:
    """Take changes of the quarantine off the list; they stay in the table, marked."""
    if not row_ids:
        return _run_bulk("discard", row_ids, name, as_json, **many)
    found = call("discard", ids=list(row_ids), node=node_of(name))
    if as_json:
        return print_json(found)
    say(ngettext("1 row is discarded.", "%(n)s rows are discarded.", found["discarded"]))
    return None


@partial(command, group=database)
@click.argument("row_ids", type=click.IntRange(min=1), nargs=-1)
@_many
@on_gateway
def restore(row_ids: tuple[int, ...], name: str, as_json: bool, **many: Any) -> None:
    """Put discarded changes back on the list of what waits."""
    _run_bulk("restore", row_ids, name, as_json, **many)


def _run_bulk(
    action: str, row_ids: tuple[int, ...], name: str, as_json: bool, everything: bool, table: str, rejoin: str,
    yes: bool,
) -> None:
    node = node_of(name)
    if row_ids:
        found = call("sweep", action=action, ids=list(row_ids), node=node)
    elif everything or table or rejoin:
        deed = quarantine_words.deeds()[action]
        listed = call("quarantine", **Filter(node, deed.state, table, rejoin, limit=1).page_arguments())
        if not listed["total"]:
            raise RequestRefused(_("There is no such row in quarantine."), _("Look at the list again."))
        if not yes:
            say(deed.effect, err=True)
            click.confirm(deed.question % {"what": quarantine_words.changes(listed["total"])}, abort=True, err=True)
        found = call("sweep", action=action, upto=listed["newest"], node=node, table=table, batch=rejoin)
    else:
        raise RequestRefused(_("No row was chosen."), _("Name rows, or say --table, --rejoin or --all."))
    while found["under_way"]:
        if not as_json:
            say(quarantine_words.sweep(found).text, err=True)
        time.sleep(LOOK_INTERVAL_S)
        found = call("swept", node=node)
    _print_outcome(found, as_json)
    if found["error"] or found["unfit"]:
        sys.exit(1)


def _print_outcome(found: Json, as_json: bool) -> None:
    if as_json:
        return print_json(found)
    say(quarantine_words.swept(found))
    for reason in found["reasons"]:
        say(f"  {quarantine_words.reason(reason['kind'])}: {reason['rows']:,}; {reason['id']}: {reason['example']}")
    if found["error"]:
        say(_("Then it failed: %(why)s", why=f"{found['error']} {found['remedy']}".rstrip()), err=True)
    return None


@partial(command, group=database)
@click.option("--delete", "delete", default="", metavar="NAME", help="Delete this set; it is gone then.")
@click.option("--yes", is_flag=True, help="Do not ask.")
@on_gateway
def aside(delete: str, yes: bool, name: str, as_json: bool) -> None:
    """List what was put aside before this gateway became a copy of the other one, or delete a part of it."""
    node = node_of(name)
    found = call("aside", node=node)
    if delete:
        kept = next((archive for archive in found["sets"] if archive["name"] == delete), None)
        if kept is None:
            raise RequestRefused(_("There is nothing put aside by that name."), _("Look at the list again."))
        if not yes:
            click.confirm(_("Delete %(what)s for good?", what=quarantine_words.amount(kept)), abort=True, err=True)
        gone = call("aside_delete", name=delete, node=node)
        return print_json(gone) if as_json else say(_("It is deleted: %(what)s.", what=quarantine_words.amount(gone)))
    if as_json:
        return print_json(found)
    if not found["sets"]:
        say(_("Nothing is put aside."))
    for kept in found["sets"]:
        say(f"{kept['name']}: {quarantine_words.title(kept)}: {quarantine_words.amount(kept)}")
        for table in kept["listed"]:
            say(f"  {quarantine_words.look_command(found['database'], kept['name'], table['copy'])}")
        say(f"  {quarantine_words.dump_command(found['database'], kept['name'])}")
    return None
