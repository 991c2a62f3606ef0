"""The commands for the quarantine: the writes that never reached the peer."""

import os
import time
from collections.abc import Callable, Mapping
from dataclasses import replace
from typing import Any, TypedDict, Unpack

import click

from ..core.cli import stdout
from ..core.cli.app_use import needs_app, waits_for_app
from ..core.cli.base import Output, echo, send, subcommand, wants_json
from ..core.cli.options import make_int_range
from ..core.i18n.translate import format_time
from ..core.node.api import GetStatus
from ..core.values import Json
from ..errors import ClusterError, DataConflict, RequestRefused
from ..replication.api import STATUS
from ..replication.cli import database
from ..replication.storage.quarantine_filter import ROW_STATES, Filter
from ..settings.api import GetSettings
from . import api, text
from .export import generate_export

#: Polling interval for a bulk job, in seconds.
POLL_INTERVAL_S = 0.5
_CHANGE_ID = make_int_range(api.GetChange, "row_id")
gateway_option = click.option(
    "--on", "name", default="", metavar="GATEWAY", help="Gateway that holds the data. Default: this gateway."
)


class _BulkOptions(TypedDict):
    """The values of the options that select many changes."""

    everything: bool
    table: str
    resync: str
    yes: bool


def find_node_id(name: str) -> str:
    """Return the id of a gateway by its name; empty for this one.

    :raises RequestRefused: the name is unknown.
    """
    if not name:
        return ""
    settings = send(GetSettings())["settings"]
    for node in settings["nodes"] if settings else ():
        if name in (node["name"], node["node_id"]):
            return node["node_id"]
    raise RequestRefused(f"No gateway is called {name}.", "`flask cluster status` shows the names.")


@subcommand(database)
@click.option(
    "--after",
    type=make_int_range(api.ListChanges, "after"),
    default=0,
    help="Start after the change with this id.",
)
@click.option("--table", default="", help="Only changes to this table.")
@click.option("--state", type=click.Choice([*ROW_STATES, "all"]), default="kept")
@click.option("--row", type=_CHANGE_ID, help="Show the change with this id, with its values.")
@click.option("--resync", "--rejoin", "resync", default="", metavar="BATCH", help="Only the changes of one resync.")
@click.option("--transaction", type=_CHANGE_ID, help="Only the changes committed with the change with this id.")
@click.option("--export", type=click.Choice(["csv", "json"]), help="Print all changes in this format.")
@gateway_option
def quarantine(
    after: int,
    table: str,
    state: str,
    row: int | None,
    resync: str,
    transaction: int | None,
    export: str | None,
    name: str,
) -> Output | None:
    """List the changes in quarantine.

    These are writes that never reached the other gateway.
    """
    node = find_node_id(name)
    if row is not None:
        return Output(send(api.GetChange(row_id=row, node=node)), _print_row)
    only = Filter(node, "" if state == "all" else state, table, resync, after=after, transaction=transaction or 0)
    if export is None:
        return Output(send(api.ListChanges.matching(only)), _print_page)
    for piece in generate_export(send, only, export):
        stdout.write(piece, nl=False)
    return None


def _print_page(page: api.ChangePage) -> None:
    for change in page["rows"]:
        together = text.describe_transaction(change)
        echo(f"{change['id']}: {change['text']}" + (f", {together}" if together else ""))
    echo(text.describe_waiting_change_count(page["waiting"]))
    for batch in page["batches"]:
        echo(f"Quarantined on {format_time(batch['kept_at'], 'seconds')}: {batch['rows']}, --resync {batch['batch']}")
    if page["after"] is not None:
        echo(f"There are more: --after {page['after']}")
    data = STATUS.of(send(GetStatus()))
    for gateway in data.get("quarantine", ()) if data else ():
        if gateway["waiting"] and gateway["node"] != page["node"]:
            echo(f"{gateway['waiting']} on {gateway['name']}: --on {gateway['name']}")


def _print_row(row: api.Change) -> None:
    echo(f"{row['id']}: {row['text']} ({text.describe_state(row['state'])})")
    _print_columns(text.compare_before_and_after(row), "before", "after")
    if together := text.describe_transaction(row):
        echo(f"It was {together}: --transaction {row['id']}")


def _print_columns(lines: list[text.ColumnComparison], left: str, right: str, *, err: bool = False) -> None:
    for line in lines:
        sign = "≠" if line.differs else " "
        echo(f"  {sign} {line.column}: {left} {line.cells[0]} | {right} {line.cells[1]}", err=err)


def _bulk_options[Function: Callable[..., Any]](function: Function) -> Function:
    """Add the options that choose many rows."""
    for option in (
        click.option("--yes", is_flag=True, help="Do not ask for confirmation."),
        click.option("--resync", "--rejoin", "resync", default="", metavar="BATCH", help="All changes of one resync."),
        click.option("--table", default="", help="All changes to this table."),
        click.option("--all", "everything", is_flag=True, help="All changes."),
    ):
        function = option(function)
    return function


@waits_for_app
@subcommand(database)
@click.argument("row_ids", type=_CHANGE_ID, nargs=-1)
@click.option("--overwrite", is_flag=True, help="Overwrite a row that has changed since. For a single change only.")
@_bulk_options
@gateway_option
def reapply(row_ids: tuple[int, ...], overwrite: bool, name: str, **options: Unpack[_BulkOptions]) -> Output:
    """Apply quarantined changes again.

    They are applied on the active gateway, each with all that was committed together with it. Exits with 1 if there are
    conflicts.
    """
    _refuse_ids_with_filter(row_ids, options)
    if len(row_ids) != 1:
        if overwrite:
            raise RequestRefused("--overwrite works on one change at a time.", "Pass exactly one id.")
        return _run_bulk_action("reapply", row_ids, name, options)
    try:
        reply = send(api.ReapplyChange(row_id=row_ids[0], overwrite=overwrite, node=find_node_id(name)))
    except DataConflict as error:
        if not wants_json():
            _print_columns(text.compare_conflicting_rows(error), "quarantined", "current", err=True)
        raise
    return Output(reply, text.describe_reapply_result(reply))


@waits_for_app
@subcommand(database)
@click.argument("row_ids", type=_CHANGE_ID, nargs=-1)
@_bulk_options
@gateway_option
def discard(row_ids: tuple[int, ...], name: str, **options: Unpack[_BulkOptions]) -> Output:
    """Discard quarantined changes.

    They are only marked as discarded, and can be restored. An id discards that change alone. A selection also
    discards all that was committed together with it.
    """
    _refuse_ids_with_filter(row_ids, options)
    if not row_ids:
        return _run_bulk_action("discard", row_ids, name, options)
    reply = send(api.DiscardChanges(ids=list(row_ids), node=find_node_id(name)))
    return Output(reply, text.describe_processed_change_count("discard", reply["discarded"]))


def _names_file(params: Mapping[str, Any]) -> bool:
    return any(isinstance(each, str) for each in params["row_ids"] or ())


class IdOrFile(click.IntRange):
    """A number within a range, or else the name of a file. A number that names a file stays a text."""

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Any:
        try:
            int(value)
        except ValueError:
            return value
        return value if os.path.exists(str(value)) else super().convert(value, param, ctx)


@needs_app("to restore a file, for which it reads the app's declarations", when=_names_file)
@subcommand(database)
@click.argument("row_ids", type=IdOrFile(_CHANGE_ID.min, _CHANGE_ID.max), nargs=-1, metavar="FILE | ID...")
@click.option("--local", is_flag=True, help="With FILE: also replace this gateway's local tables, rows and columns.")
@click.option("--skip-missing", is_flag=True, help="With FILE: go on without the tables that it or the database lacks.")
@_bulk_options
@gateway_option
def restore(
    row_ids: tuple[int | str, ...], local: bool, skip_missing: bool, name: str, **options: Unpack[_BulkOptions]
) -> Output:
    """Restore a backup, or discarded changes.

    FILE replaces the shared rows on both gateways. Run this as root or the app's user, on the active gateway.
    FILE comes from backup or pg_dump, and may be gzipped. - is the standard input.
    With ids or a selection instead, discarded changes go back to quarantine.
    """
    needs_file = local or skip_missing
    match row_ids:
        case [str() as file] if not name and not _has_filter(options) and (needs_file or not _is_change(file)):
            from ..backup.cli import restore_file  # imported late, because it needs the app

            return restore_file(file, local, skip_missing, options["yes"])
    ids = tuple(_CHANGE_ID(row_id) for row_id in row_ids if str(row_id).isdecimal())
    if needs_file or len(ids) < len(row_ids):
        raise click.UsageError(
            "Pass either one FILE, or changes. --local and --skip-missing go with a FILE, and --on with changes."
        )
    _refuse_ids_with_filter(ids, options)
    return _run_bulk_action("restore", ids, name, options)


@subcommand(database)
@click.argument("row_ids", type=_CHANGE_ID, nargs=-1)
@click.option("--state", type=click.Choice(["discarded", "reapplied"]), help="Only changes in this state.")
@_bulk_options
@gateway_option
def delete(row_ids: tuple[int, ...], state: str | None, name: str, **options: Unpack[_BulkOptions]) -> Output:
    """Delete applied or discarded changes.

    They are removed from the quarantine permanently. Discard a waiting change first.
    """
    _refuse_ids_with_filter(row_ids, options)
    return _run_bulk_action("delete", row_ids, name, options, state or "")


def _is_change(word: str) -> bool:
    """Return whether a file's name is also the id of a change in quarantine. The change is meant then."""
    try:
        return bool(send(api.ListChanges.matching(Filter(state="", ids=[_CHANGE_ID(word)], limit=1)))["total"])
    except click.BadParameter, ClusterError:
        return False


def _has_filter(options: _BulkOptions) -> bool:
    return bool(options["everything"] or options["table"] or options["resync"])


def _refuse_ids_with_filter(row_ids: tuple[int, ...], options: _BulkOptions) -> None:
    if row_ids and _has_filter(options):
        raise RequestRefused(
            "Changes cannot be selected both by id and by a filter.", "Pass ids, or use --table, --resync or --all."
        )


def _run_bulk_action(
    action: api.Action, row_ids: tuple[int, ...], name: str, options: _BulkOptions, state: str = ""
) -> Output:
    node = find_node_id(name)
    if not row_ids and not _has_filter(options):
        raise RequestRefused("No change was selected.", "Pass ids, or use --table, --resync or --all.")
    selection: Json = {"ids": list(row_ids)}
    if not row_ids or action == "delete":
        only = Filter(node, state, table=options["table"], batch=options["resync"], ids=row_ids, limit=1)
        newest = _ask_to_confirm_bulk_action(action, only, options["yes"])
        if not row_ids:
            selection = {"upto": newest, "table": only.table, "batch": only.batch}
    if state:
        selection["state"] = state
    job = send(api.StartBulkAction(action=action, node=node, **selection))
    while job["under_way"]:
        if not wants_json():
            echo(text.describe_bulk_progress(job).text, err=True)
        time.sleep(POLL_INTERVAL_S)
        job = send(api.GetBulkAction(node=node))
    return Output(job, _print_bulk_result, failed=bool(job["error"] or job["unfit"]))


def _ask_to_confirm_bulk_action(action: api.Action, only: Filter, confirmed: bool) -> int:
    """Show how many changes a bulk action affects, and ask for confirmation. Return the id of the newest change."""
    wording = text.get_action_texts()[action]
    states = (only.state,) if only.state else wording.states
    requests = [api.ListChanges.matching(replace(only, state=state)) for state in states]
    pages = list(map(send, requests))
    selected = sum(page["total"] for page in pages)
    affected = sum(page.get("affected") or page["total"] for page in pages)
    if not selected:
        raise RequestRefused(
            "There is no such change in quarantine.", "`flask cluster database quarantine` lists the changes."
        )
    if not confirmed:
        echo(wording.effect, err=True)
        if affected > selected:
            echo(text.describe_additionally_affected_changes(affected - selected), err=True)
        click.confirm(text.format_confirmation(action, affected), abort=True, err=True)
        if action == "delete":
            api.require_as_shown(selected, sum(send(each)["total"] for each in requests))
    return pages[0]["newest"]


def _print_bulk_result(job: api.BulkActionState) -> None:
    echo(text.describe_bulk_result(job))
    for reason in job["reasons"]:
        echo(
            f"  {text.describe_conflict_kind(reason['kind'])}: {reason['rows']:,}; {reason['id']}: {reason['example']}"
        )
    if job["error"]:
        echo(f"The action then failed: {job['error']} {job['remedy']}".rstrip(), err=True)
