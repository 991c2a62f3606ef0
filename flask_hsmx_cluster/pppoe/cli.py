"""``flask cluster pppoe ...``: PPPoE connections, which are dialled on the active gateway only."""

from __future__ import annotations

from typing import Any

import click

from ..cli.base import call
from ..core.cli.base import (
    Function,
    Section,
    echo,
    group,
    print_json,
    subcommand,
)
from ..settings.cli import confirm_option, list_entries, save_change, save_entry
from ..values import Json
from . import config
from .web import CONNECTIONS, unknown_state


@group("pppoe", Section.CONFIGURE, order=30, short_help="Manage PPPoE connections.")
def pppoe_group() -> None:
    """Manage PPPoE connections.

    They are dialled on the active gateway only.
    """


def _options(function: Function) -> Function:
    """Add a connection's options. An omitted option keeps its value."""
    for names, kind, text in (
        ("--mtu", int, f"MTU in bytes; usually {config.MTU[1]}."),
        ("--ac concentrator", str, "Accept only this access concentrator."),
        ("--service", str, "Service name, if the provider requires one."),
        ("--user", str, "User name."),
        ("--port", str, "Interface; it has the same name on both gateways."),
    ):
        function = click.option(*names.split(), type=kind, help=text)(function)
    function = click.option("--default-route/--no-default-route", default=None, help="Use it as the default route.")(
        function
    )
    function = click.option("--on/--off", "enabled", default=None, help="Enable or disable the connection.")(function)
    return click.option("--password-stdin", is_flag=True, help="Read the password from standard input.")(function)


@subcommand(pppoe_group)
def _list(as_json: bool) -> None:
    """List the connections and their status."""
    list_entries(CONNECTIONS, "connections", _line, "There are no PPPoE connections.", as_json)


@subcommand(pppoe_group)
@click.argument("name")
@_options
@confirm_option
def add(**options: Any) -> None:
    """Add a connection.

    The password is prompted for, or read from standard input.
    """
    if not options["password_stdin"]:
        options["password"] = click.prompt("Password", hide_input=True, err=True)
    save_entry(CONNECTIONS, options, vars(config.Connection("", "", "", "")))


@subcommand(pppoe_group)
@click.argument("name")
@_options
@confirm_option
def change(**options: Any) -> None:
    """Change a connection.

    Omitted options keep their values. A new interface or user name requires the password again.
    """
    save_entry(CONNECTIONS, options)


@subcommand(pppoe_group)
@click.argument("name")
@confirm_option
def remove(name: str, confirm_within: int | None, as_json: bool) -> None:
    """Remove a connection."""
    save_change(lambda settings: CONNECTIONS.removed(settings, name), as_json, confirm_within)


@subcommand(pppoe_group)
@click.argument("name")
def connect(name: str, as_json: bool) -> None:
    """Dial a connection now.

    This ends a manual disconnection or the wait for the next attempt.
    """
    _set_connected(name, True, as_json)


@subcommand(pppoe_group)
@click.argument("name")
def disconnect(name: str, as_json: bool) -> None:
    """Disconnect a connection.

    It stays disconnected until you connect it, or until the next failover.
    """
    _set_connected(name, False, as_json)


def _set_connected(name: str, on: bool, as_json: bool) -> None:
    answer = call("pppoe", name=name, connect=on)
    if as_json:
        return print_json(answer)
    return echo(f"{name} is being dialled." if on else f"{name} is disconnected.")


def _line(row: Json, state: Json | None) -> str:
    return f"{row['name']:16} {row['port']:15} {state['text'] if state else unknown_state()}"
