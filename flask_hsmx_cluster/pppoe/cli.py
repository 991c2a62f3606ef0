"""``flask cluster pppoe ...``: PPPoE connections, which are dialled on the active gateway only."""

from __future__ import annotations

from functools import partial
from typing import Any

import click

from ..cli.base import Function, call, cluster, command, print_json, say
from ..settings.cli import list_entries, save_change, save_entry
from ..settings.values import Json
from ..translate import gettext as _
from . import config
from .web import CONNECTIONS, unknown_state


@cluster.group("pppoe")
def pppoe_group() -> None:
    """PPPoE connections: they are dialled on the active gateway only."""


_pppoe_command = partial(command, group=pppoe_group)


def _options(function: Function) -> Function:
    """Add a connection's options. An omitted option keeps its value."""
    for names, kind, text in (
        ("--mtu", int, f"Bytes; {config.MTU[1]} is usual."),
        ("--ac concentrator", str, "Only this access concentrator may answer."),
        ("--service", str, "Service name, if the provider wants one."),
        ("--user", str, "User name."),
        ("--port", str, "Network port, alike on both gateways."),
    ):
        function = click.option(*names.split(), type=kind, help=text)(function)
    function = click.option("--default-route/--no-default-route", default=None,
                            help="Whether the internet is reached through it.")(function)
    function = click.option("--on/--off", "enabled", default=None, help="Whether it is dialled.")(function)
    return click.option("--password-stdin", is_flag=True, help="Read the password from the input.")(function)


@_pppoe_command
def _list(as_json: bool) -> None:
    """List the connections, and how they are on this gateway."""
    list_entries(CONNECTIONS, "connections", _line, _("There is none."), as_json)


@_pppoe_command
@click.argument("name")
@_options
def add(**options: Any) -> None:
    """Add a connection. Its password is asked for, or read from the input."""
    if not options["password_stdin"]:
        options["password"] = click.prompt(_("Password"), hide_input=True, err=True)
    save_entry(CONNECTIONS, options, vars(config.Connection("", "", "", "")))


@_pppoe_command
@click.argument("name")
@_options
def change(**options: Any) -> None:
    """Change a connection; what is not given stays. For another port or user name the password is needed again."""
    save_entry(CONNECTIONS, options)


@_pppoe_command
@click.argument("name")
def remove(name: str, as_json: bool) -> None:
    """Remove a connection."""
    save_change(lambda settings: CONNECTIONS.removed(settings, name), as_json)


@_pppoe_command
@click.argument("name")
def connect(name: str, as_json: bool) -> None:
    """Dial a connection now, whatever was decided before."""
    _set_connected(name, True, as_json)


@_pppoe_command
@click.argument("name")
def disconnect(name: str, as_json: bool) -> None:
    """Disconnect a connection until somebody connects it, or the role moves."""
    _set_connected(name, False, as_json)


def _set_connected(name: str, on: bool, as_json: bool) -> None:
    answer = call("pppoe", name=name, connect=on)
    if as_json:
        return print_json(answer)
    return say(_("%(name)s is dialled now.", name=name) if on else _("%(name)s is disconnected.", name=name))


def _line(row: Json, state: Json | None) -> str:
    return f"{row['name']:16} {row['port']:15} {state['text'] if state else unknown_state()}"
