"""``flask cluster settings``: shows, changes and restores the settings."""

import copy
from functools import partial
from typing import IO, Literal, get_args

import click

from ..core.cli.base import (
    Command,
    Output,
    echo,
    group,
    json_option,
    may_prompt,
    prints_output,
    send,
    subcommand,
    wants_json,
)
from ..core.cli.lazy_group import LazyGroup
from ..core.cli.options import make_int_range, yes_option
from ..core.rpc.request import get_arguments
from ..core.settings.json_form import AdvancedSettingsJson, LinkJson, SettingsJson
from ..core.settings.model import CONFIRM_WITHIN_S, NUMBERS, LinkKind, from_dict
from ..core.values import read
from ..errors import ChecksFailed, Finding
from . import api, differences, exported, fields, parsing
from .cli_options import confirm_option, dry_run_option
from .cli_saving import (
    CurrentSettingsEditor,
    SaveFlags,
    build_save_flags,
    list_port_names,
    print_differences,
    print_preview,
    print_save_result,
    print_unconfirmed_settings_notice,
)


class _CommandGroup(Command, LazyGroup):
    """A command that also has subcommands."""


@group("settings", cls=_CommandGroup, invoke_without_command=True, short_help="Show, change or restore the settings.")
@click.option(
    "--set",
    "edits",
    multiple=True,
    metavar="KEY=VALUE",
    help=f"{', '.join(NUMBERS)}, preferred (a gateway's name, or none), references, virtual_ip.1, "
    "virtual_ip.2, or sync., backup., service. with a gateway's name. May be repeated. "
    "A time may have its unit: 200ms. stale_wait_s may be never.",
)
@click.option(
    "--keep",
    type=click.Choice(get_arguments(api.ResolveConflict)["keep"].schema["enum"]),
    help="Resolve a conflict: keep the settings entered on this gateway, or on the other gateway.",
)
@confirm_option
@dry_run_option
@json_option
@prints_output
def _settings(
    edits: tuple[str, ...], keep: Literal["mine", "theirs"] | None, confirm_within: int | None, dry_run: bool
) -> Output | None:
    """Show the cluster's settings, change some of them, or resolve a conflict."""
    flags = build_save_flags(confirm_within, dry_run)
    if click.get_current_context().invoked_subcommand:
        if edits or keep or flags or wants_json():
            raise click.UsageError("Put the options after the subcommand.")
        return None
    if keep and edits:
        raise click.UsageError("Resolve the conflict with --keep first, then change the settings.")
    if edits:
        return _save_settings_edits(edits, flags)
    if flags:
        raise click.UsageError("--confirm-within and --dry-run need --set.")
    if keep:
        reply = send(api.ResolveConflict(keep=keep))
        return Output(reply, f"The conflict is resolved: revision {reply['revision']} is in force.")
    return Output(send(api.GetSettings()), _print_settings)


@subcommand(_settings)
def confirm() -> Output:
    """Keep the unconfirmed settings."""
    return Output(send(api.ConfirmSettings()), _print_settings_confirmed)


def _print_settings_confirmed(result: api.SaveResult) -> None:
    echo(f"Revision {result['revision']} is confirmed and stays in force.")
    if not result["delivered"]:
        echo("The other gateway is not reachable. If it is running and stays cut off, it restores the former settings.")


@subcommand(_settings)
def revert() -> Output:
    """Undo the unconfirmed settings now."""
    reply = send(api.RevertSettings())
    return Output(reply, f"The former settings are back, as revision {reply['revision']}.")


@subcommand(_settings)
@click.option(
    "--before",
    type=make_int_range(api.ListRevisions, "before"),
    metavar="REVISION",
    help="List older revisions than this.",
)
def revisions(before: int | None) -> Output:
    """List the latest revisions and their changes."""
    return Output(send(api.ListRevisions() if before is None else api.ListRevisions(before=before)), _print_revisions)


def _print_revisions(reply: api.RevisionList) -> None:
    for entry in reply["revisions"]:
        origin = "restored automatically" if entry["automatic"] else _describe_author(entry)
        in_force = " (in force)" if entry["in_force"] else ""
        echo(f"Revision {entry['revision']}{in_force}, {entry['changed_at']}, {origin}")
        print_differences(entry)
    if reply["more"]:
        echo(f"Older revisions: flask cluster settings revisions --before {reply['revisions'][-1]['revision']}")


@subcommand(_settings)
@click.argument("revision", type=make_int_range(api.RestoreRevision, "revision"))
@confirm_option
@dry_run_option
def restore(revision: int, confirm_within: int | None, dry_run: bool) -> Output:
    """Go back to a revision, as a new revision."""
    settings = CurrentSettingsEditor().settings
    reply = send(api.RestoreRevision(revision=revision, **build_save_flags(confirm_within, dry_run)))
    return Output(reply, partial(print_save_result, settings))


@subcommand(_settings)
@click.argument("file", type=click.File("rb"))
@confirm_option
@dry_run_option
@yes_option
def _import(file: IO[bytes], confirm_within: int | None, dry_run: bool, yes: bool) -> Output:
    """Replace the settings with those in a file.

    FILE is the output of `settings --json`, or - for standard input. The differences are shown first. A change of
    addresses, routes or links could lock you out, so it is undone unless `settings confirm` follows in time.
    """
    settings, ignored_keys = exported.read_exported_settings(file, list_port_names)
    for key in ignored_keys:
        echo(f"Ignored, because this version has no such key: {key}", err=True)
    current = CurrentSettingsEditor()
    wanted = exported.adapt_to_cluster(settings, current.settings)
    preview = current.propose(wanted, dry_run=True)
    if ignored_keys:
        preview["ignored_keys"] = ignored_keys
    if dry_run or from_dict(wanted) == from_dict(current.settings):
        return Output(preview, partial(print_save_result, wanted))
    if not wants_json():
        print_preview(preview)
    if not yes:
        if not may_prompt():
            raise click.UsageError("Nothing was saved. Without a terminal, or with --json, add --yes to save.")
        click.confirm("Save these settings?", abort=True)
    flags = build_save_flags(confirm_within or (CONFIRM_WITHIN_S.default if preview["can_lock_out"] else None))
    saved = send(api.SaveSettings(settings=wanted, base_revision=current.reply["revision"], **flags))
    saved.pop("warnings", None)  # the preview has them all
    result: api.SaveResult = {**preview, **saved, "dry_run": False}
    return Output(result, lambda _result: print_save_result(wanted, saved))


def _save_settings_edits(edits: tuple[str, ...], flags: SaveFlags) -> Output:
    current = CurrentSettingsEditor()
    changed = copy.deepcopy(current.settings)
    for edit in edits:
        apply_key_value_edit(changed, edit)
    ports = list_port_names()
    for virtual_ip in changed["virtual_ips"]:
        virtual_ip["port"] = parsing.resolve_port_name(virtual_ip["port"], ports)
    return current.save(changed, **flags)


def _describe_author(revision: api.RevisionSummary | api.CurrentSettings) -> str:
    return f"saved{' by ' + revision['user'] if revision.get('user') else ''} on {revision['author']}"


def _print_settings(current: api.CurrentSettings) -> None:
    if not current["formed"] or current["settings"] is None:
        echo("This gateway is not in a cluster.")
        return
    for label, text in differences.describe_settings(current["settings"]).items():
        echo(f"{label + ':':32} {text}")
    echo(f"Revision {current['revision']}, {_describe_author(current)}.")
    print_unconfirmed_settings_notice(current.get("unconfirmed"))
    if current["conflict"] is not None:
        mine, theirs = differences.get_conflict_revisions(current)
        echo("Both gateways were changed while they could not reach each other. They differ in:")
        for label, own_value, peer_value in differences.list_differences(mine["settings"], theirs["settings"]):
            echo(f"  {label}: {own_value} here, {peer_value} there")
        echo(
            "Keep this gateway's settings with `flask cluster settings --keep mine`, or the other gateway's with "
            "`--keep theirs`."
        )


def apply_key_value_edit(settings: SettingsJson, edit: str) -> None:
    """Apply one ``KEY=VALUE`` edit to the settings dict.

    :raises ChecksFailed: the key does not exist, or the value does not fit it.
    """
    key, equals, value = edit.partition("=")
    key = key.strip()
    value = value.strip()
    group, _dot, part = key.partition(".")
    try:
        if not equals:
            raise ValueError("Write KEY=VALUE.")
        if key in NUMBERS:
            settings["advanced"] |= read(AdvancedSettingsJson, {key: parsing.parse_number(key, value)})
        elif key == "preferred":
            settings["advanced"]["preferred"] = "" if value == "none" else _find_node_id(settings, value)
        elif key == "references":
            settings["advanced"]["references"] = fields.parse_reference_addresses(value)
        elif key in ("virtual_ip.1", "virtual_ip.2"):
            virtual_ips = settings["virtual_ips"]
            virtual_ips[int(part) - 1 : int(part)] = [fields.parse_virtual_ip(value)] if value else []
        elif group in get_args(LinkKind):
            _set_link_end(settings, read(LinkKind, group), part, value)
        else:
            raise ValueError("There is no such setting.")
    except ValueError as error:
        raise ChecksFailed(
            [Finding("malformed", f"{edit[:80]}: {error}", "Write it as `flask cluster settings --help` says.")]
        ) from None


def _find_node_id(settings: SettingsJson, name: str) -> str:
    node_id = next((node["node_id"] for node in settings["nodes"] if node["name"] == name), None)
    if node_id is None:
        raise ValueError(f"No gateway is called {name}.")
    return node_id


def _set_link_end(settings: SettingsJson, kind: LinkKind, name: str, value: str) -> None:
    node_id = _find_node_id(settings, name)
    link = next((link for link in settings["links"] if link["kind"] == kind), LinkJson(kind=kind, ends={}))
    link["ends"].pop(node_id, None)
    if value:
        link["ends"][node_id] = fields.parse_link_end(value)
    others = [link for link in settings["links"] if link["kind"] != kind]
    settings["links"] = [*others, link] if link["ends"] else others
