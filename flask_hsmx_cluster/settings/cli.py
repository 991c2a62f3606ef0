"""``flask cluster settings``, and the helpers of the commands that list, add, change and remove entries."""

from __future__ import annotations

import copy
from collections.abc import Callable

import click

from ..cli.base import call, command, in_force, print_json, read_password, save, say
from ..errors import ChecksFailed, Finding
from ..text import status as words
from ..translate import gettext as _
from ..verbs import VERBS
from . import fields, parsing
from .values import Json


def save_change(change: Callable[[Json], Json], as_json: bool) -> None:
    """Apply a change to the current settings, and save the result."""
    held = in_force()
    save(held, change(held["settings"]), as_json)


def save_entry(entries: fields.NamedEntries, options: Json, defaults: Json | None = None) -> None:
    """Save a command's options as a new entry with ``defaults``, or else into the existing entry."""
    given = {key: value for key, value in options.items() if value is not None}
    if given.pop("password_stdin"):  # first: the settings may change while this waits
        given["password"] = read_password()
    held, as_json = in_force(), given.pop("as_json")
    row = defaults or entries.named(held["settings"], given["name"])
    save(held, entries.saved(held["settings"], row | given, new=defaults is not None), as_json)


def list_entries(
    entries: fields.NamedEntries, json_key: str, line: Callable[[Json, Json | None], str], empty: str, as_json: bool
) -> None:
    """Print the entries. ``line`` formats an entry with its state on this gateway."""
    rows, states = entries.rows(in_force()["settings"]), entries.by_name(call("status"))
    if as_json:
        print_json({json_key: [{**row, "standing": states.get(row["name"])} for row in rows]})
    else:
        for text in [line(row, states.get(row["name"])) for row in rows] or [empty]:
            say(text)


@command
@click.option("--set", "edits", multiple=True, metavar="KEY=VALUE",
              help="heartbeat_ms, ping_pongs, lease_s, boot_hold_s, announce_refresh_s, "
                   "stale_wait_s (or never), preferred (a gateway's name, or none), preferred_delay_min, references, "
                   "virtual_ip.1, "
                   "virtual_ip.2, or sync., backup., service. with a gateway's name. May be repeated. "
                   "A time may have its unit: 200ms.")
@click.option("--keep", type=click.Choice(VERBS["resolve_conflict"].arguments["keep"].schema["enum"]),
              help="Where both gateways were changed while apart: keep what was entered on this one, or on the other.")
def _settings(edits: tuple[str, ...], keep: str | None, as_json: bool) -> None:
    """Show the cluster's settings, change some of them, or choose between two."""
    if keep and edits:
        raise click.UsageError(_("Choose first, then change."))
    if keep:
        answer = call("resolve_conflict", keep=keep)
        if as_json:
            return print_json(answer)
        return say(_("Settled: revision %(n)s is in force.", n=answer["revision"]))
    if edits:
        held = in_force()
        wanted = copy.deepcopy(held["settings"])
        for edit in edits:
            apply_edit(wanted, edit)
        ports = {port["name"] for port in call("ports")["ports"]}
        for virtual_ip in wanted["virtual_ips"]:
            virtual_ip["port"] = parsing.port(virtual_ip["port"], ports)
        return save(held, wanted, as_json)
    held = call("settings")
    if as_json:
        return print_json(held)
    if not held["formed"]:
        return say(_("This gateway is not in a cluster."))
    for label, text in words.rows(held["settings"]).items():
        say(f"{label + ':':32} {text}")
    say(f"{_('Preferred gateway') + ':':32} {words.preference_setting(held['settings'])}")
    say(_("Revision %(n)s, saved on %(name)s.", n=held["revision"], name=held["author"]))
    if held["conflict"] is not None:
        _print_conflict(held)
    return None


def _print_conflict(held: Json) -> None:
    mine, theirs = words.apart(held)
    say(_("Both gateways were changed while they could not reach each other. They differ in:"))
    for label, here, there in words.compare(mine["settings"], theirs["settings"]):
        if here != there:
            say("  " + _("%(label)s: %(here)s here, %(there)s there", label=label, here=here, there=there))
    say(_("Keep this gateway's with `flask cluster settings --keep mine`, the other one's with `--keep theirs`."))


def apply_edit(wanted: Json, edit: str) -> None:
    """Change settings, given in dict form, as ``KEY=VALUE`` says.

    :raises ChecksFailed: the key does not exist, or the value does not fit it.
    """
    key, equals, value = edit.partition("=")
    key, value = key.strip(), value.strip()
    group, _dot, part = key.partition(".")
    try:
        if not equals:
            raise ValueError(_("Write KEY=VALUE."))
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
            kept[int(part) - 1: int(part)] = [fields.virtual_ip(value)] if value else []
        elif group in ("sync", "backup", "service"):
            _set_end(wanted, group, part, value)
        else:
            raise ValueError(_("There is no such setting."))
    except ValueError as error:
        raise ChecksFailed([Finding(
            "malformed", f"{edit[:80]}: {error}", _("Write it as `flask cluster settings --help` says."))]) from None


def _node_id(wanted: Json, name: str) -> str:
    node_id: str | None = next((node["node_id"] for node in wanted["nodes"] if node["name"] == name), None)
    if node_id is None:
        raise ValueError(_("No gateway is called %(name)s.", name=name))
    return node_id


def _set_end(wanted: Json, kind: str, name: str, value: str) -> None:
    node_id = _node_id(wanted, name)
    link: Json = next((link for link in wanted["links"] if link["kind"] == kind), {"kind": kind, "ends": {}})
    link["ends"].pop(node_id, None)
    if value:
        link["ends"][node_id] = fields.end(value)
    others = [link for link in wanted["links"] if link["kind"] != kind]
    wanted["links"] = [*others, link] if link["ends"] else others
