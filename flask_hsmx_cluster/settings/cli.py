"""``flask cluster settings``, and the helpers of the commands that list, add, change and remove entries."""

from __future__ import annotations

import copy
from collections.abc import Callable

import click
from flask.cli import AppGroup

from ..cli.base import call, int_range
from ..core.cli.base import (
    Command,
    Function,
    Section,
    echo,
    json_option,
    listed_in,
    print_json,
    prints_output,
    subcommand,
)
from ..errors import ChecksFailed, Finding
from ..settings.cli_options import Time
from ..settings.cli_saving import (
    in_force,
    print_differences,
    print_saved,
    print_unconfirmed,
    read_password,
    save,
)
from ..values import Json
from ..verbs import CONFIRM_TIME, VERBS
from . import differences, fields, parsing


def save_change(change: Callable[[Json], Json], as_json: bool, confirm_within: int | None = None) -> None:
    """Apply a change to the current settings, and save the result."""
    held = in_force()
    save(held, change(held["settings"]), as_json, **_how(confirm_within))


def save_entry(
    entries: fields.NamedEntries,
    options: Json,
    defaults: Json | None = None,
    read: Callable[[Json, Json], Json] = lambda row, _settings: row,
) -> None:
    """Save a command's options as a new entry with ``defaults``, or else into the existing entry.

    :param read: takes the typed entry and the settings in force, and returns the entry to store.
    """
    given = {key: value for key, value in options.items() if value is not None}
    if given.pop("password_stdin"):  # first: the settings may change while this waits
        given["password"] = read_password()
    held = in_force()
    as_json = given.pop("as_json")
    how = _how(given.pop("confirm_within", None))
    row = read((defaults or entries.named(held["settings"], given["name"])) | given, held["settings"])
    save(held, entries.saved(held["settings"], row, new=defaults is not None), as_json, **how)


def list_entries(
    entries: fields.NamedEntries, json_key: str, line: Callable[[Json, Json | None], str], empty: str, as_json: bool
) -> None:
    """Print the entries. ``line`` formats an entry with its state on this gateway."""
    rows = entries.rows(in_force()["settings"])
    states = entries.by_name(call("status"))
    if as_json:
        print_json({json_key: [{**row, "standing": states.get(row["name"])} for row in rows]})
    else:
        for text in [line(row, states.get(row["name"])) for row in rows] or [empty]:
            echo(text)


confirm_option = click.option(
    "--confirm-within",
    type=Time("s", int_range(CONFIRM_TIME)),
    help="Restore the former settings unless `settings confirm` follows within this time, such as 60s.",
)


def _how_to_save(function: Function) -> Function:
    """Add the options that save on trial, or not at all."""
    function = click.option("--dry-run", is_flag=True, help="Show what would change; save nothing.")(function)
    return confirm_option(function)


def _how(confirm_within: int | None, dry_run: bool = False) -> Json:
    """Return only the options that were given: an older agent knows neither."""
    return {name: value for name, value in (("confirm_within_s", confirm_within), ("dry_run", dry_run)) if value}


class _Settings(Command, AppGroup):
    """A command that also has subcommands."""


@listed_in(Section.CONFIGURE, order=10)
@click.group("settings", cls=_Settings, invoke_without_command=True, short_help="Show, change or restore the settings.")
@click.option(
    "--set",
    "edits",
    multiple=True,
    metavar="KEY=VALUE",
    help="heartbeat_ms, ping_pongs, lease_s, boot_hold_s, announce_refresh_s, "
    "stale_wait_s (or never), preferred (a gateway's name, or none), preferred_delay_min, references, "
    "virtual_ip.1, "
    "virtual_ip.2, or sync., backup., service. with a gateway's name. May be repeated. "
    "A time may have its unit: 200ms.",
)
@click.option(
    "--keep",
    type=click.Choice(VERBS["resolve_conflict"].arguments["keep"].schema["enum"]),
    help="Resolve a conflict: keep the settings entered on this gateway, or on the other gateway.",
)
@_how_to_save
@json_option
@prints_output
def _settings(
    edits: tuple[str, ...], keep: str | None, confirm_within: int | None, dry_run: bool, as_json: bool
) -> None:
    """Show the cluster's settings, change some of them, or resolve a conflict."""
    how = _how(confirm_within, dry_run)
    if click.get_current_context().invoked_subcommand:
        if edits or keep or how or as_json:
            raise click.UsageError("Put the options after the subcommand.")
    elif keep and edits:
        raise click.UsageError("Resolve the conflict with --keep first, then change the settings.")
    elif edits:
        _change(edits, as_json, how)
    elif how:
        raise click.UsageError("--confirm-within and --dry-run need --set.")
    elif keep:
        answer = call("resolve_conflict", keep=keep)
        _report(answer, f"The conflict is resolved: revision {answer['revision']} is in force.", as_json)
    elif as_json:
        print_json(call("settings"))
    else:
        _print_settings(call("settings"))


@subcommand(_settings)
def confirm(as_json: bool) -> None:
    """Keep the unconfirmed settings."""
    answer = call("confirm_settings")
    _report(answer, f"Revision {answer['revision']} is confirmed and stays in force.", as_json)
    if not answer["delivered"] and not as_json:
        echo("The other gateway is not reachable. If it is running and stays cut off, it restores the former settings.")


@subcommand(_settings)
def revert(as_json: bool) -> None:
    """Undo the unconfirmed settings now."""
    answer = call("revert_settings")
    _report(answer, f"The former settings are back, as revision {answer['revision']}.", as_json)


@subcommand(_settings)
@click.option(
    "--before",
    type=int_range(VERBS["revisions"].arguments["before"]),
    metavar="REVISION",
    help="List older revisions than this.",
)
def revisions(before: int | None, as_json: bool) -> None:
    """List the latest revisions and their changes."""
    found = call("revisions", **({} if before is None else {"before": before}))
    if as_json:
        return print_json(found)
    for entry in found["revisions"]:
        who = "restored automatically" if entry["automatic"] else _saved_by(entry)
        echo(f"Revision {entry['revision']}{' (in force)' if entry['in_force'] else ''}, {entry['changed_at']}, {who}")
        print_differences(entry)
    if found["more"]:
        echo(f"Older revisions: flask cluster settings revisions --before {found['revisions'][-1]['revision']}")
    return None


@subcommand(_settings)
@click.argument("revision", type=int_range(VERBS["restore_revision"].arguments["revision"]))
@_how_to_save
def restore(revision: int, confirm_within: int | None, dry_run: bool, as_json: bool) -> None:
    """Go back to a revision, as a new revision."""
    paired = len(in_force()["settings"]["nodes"]) > 1
    print_saved(call("restore_revision", revision=revision, **_how(confirm_within, dry_run)), paired, as_json)


def _report(answer: Json, text: str, as_json: bool) -> None:
    if as_json:
        print_json(answer)
    else:
        echo(text)


def _change(edits: tuple[str, ...], as_json: bool, how: Json) -> None:
    held = in_force()
    wanted = copy.deepcopy(held["settings"])
    for edit in edits:
        apply_edit(wanted, edit)
    ports = {port["name"] for port in call("ports")["ports"]}
    for virtual_ip in wanted["virtual_ips"]:
        virtual_ip["port"] = parsing.port(virtual_ip["port"], ports)
    save(held, wanted, as_json, **how)


def _saved_by(revision: Json) -> str:
    return f"saved{' by ' + revision['user'] if revision.get('user') else ''} on {revision['author']}"


def _print_settings(held: Json) -> None:
    if not held["formed"]:
        return echo("This gateway is not in a cluster.")
    for label, text in differences.lines(held["settings"]).items():
        echo(f"{label + ':':32} {text}")
    echo(f"Revision {held['revision']}, {_saved_by(held)}.")
    print_unconfirmed(held.get("unconfirmed"))
    if held["conflict"] is not None:
        mine, theirs = differences.sides(held)
        echo("Both gateways were changed while they could not reach each other. They differ in:")
        for label, here, there in differences.differences(mine["settings"], theirs["settings"]):
            echo(f"  {label}: {here} here, {there} there")
        echo(
            "Keep this gateway's settings with `flask cluster settings --keep mine`, or the other gateway's with "
            "`--keep theirs`."
        )
    return None


def apply_edit(wanted: Json, edit: str) -> None:
    """Change settings, given in dict form, as ``KEY=VALUE`` says.

    :raises ChecksFailed: the key does not exist, or the value does not fit it.
    """
    key, equals, value = edit.partition("=")
    key = key.strip()
    value = value.strip()
    group, _dot, part = key.partition(".")
    try:
        if not equals:
            raise ValueError("Write KEY=VALUE.")
        if key in parsing.UNITS:
            wanted["advanced"][key] = parsing.parse_time(value, parsing.UNITS[key])
        elif key == "stale_wait_s":
            wanted["advanced"][key] = parsing.stale_wait(value)
        elif key == "preferred":
            wanted["advanced"][key] = "" if value == "none" else _node_id(wanted, value)
        elif key == "references":
            wanted["advanced"][key] = fields.references(value)
        elif key in ("virtual_ip.1", "virtual_ip.2"):
            kept = wanted["virtual_ips"]
            kept[int(part) - 1 : int(part)] = [fields.virtual_ip(value)] if value else []
        elif group in ("sync", "backup", "service"):
            _set_end(wanted, group, part, value)
        else:
            raise ValueError("There is no such setting.")
    except ValueError as error:
        raise ChecksFailed(
            [Finding("malformed", f"{edit[:80]}: {error}", "Write it as `flask cluster settings --help` says.")]
        ) from None


def _node_id(wanted: Json, name: str) -> str:
    node_id: str | None = next((node["node_id"] for node in wanted["nodes"] if node["name"] == name), None)
    if node_id is None:
        raise ValueError(f"No gateway is called {name}.")
    return node_id


def _set_end(wanted: Json, kind: str, name: str, value: str) -> None:
    node_id = _node_id(wanted, name)
    link: Json = next((link for link in wanted["links"] if link["kind"] == kind), {"kind": kind, "ends": {}})
    link["ends"].pop(node_id, None)
    if value:
        link["ends"][node_id] = fields.end(value)
    others = [link for link in wanted["links"] if link["kind"] != kind]
    wanted["links"] = [*others, link] if link["ends"] else others
