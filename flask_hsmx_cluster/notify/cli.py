"""``flask cluster notify``: the targets that are notified of alarms and important events."""

from __future__ import annotations

from functools import partial
from typing import Any

import click

from ..cli.base import Function, call, cluster, command, print_json, say
from ..settings.cli import list_entries, save_change, save_entry
from ..settings.values import Json
from ..translate import gettext as _
from . import config
from .web import TARGETS, describe_state, describe_test, normalised


@cluster.group("notify")
def notify_group() -> None:
    """Who is told of alarms and important events: by e-mail, webhook or syslog."""


_notify_command = partial(command, group=notify_group)


def _options(function: Function) -> Function:
    """Add a target's options. An omitted option keeps its value."""
    for names, kind, text in (
        ("--remind-h", int, "A reminder while an alarm lasts, after so many hours; 0: none."),
        ("--repeat-min", int, "The same alarm again at the earliest after so many minutes."),
        ("--least", click.Choice(config.SEVERITIES), "The least severity that is told."),
        ("--fingerprint", str, "SHA-256 of the server's certificate, if no authority vouches for it."),
        ("--to recipients", str, "E-mail: to whom; several are separated by commas."),
        ("--from sender", str, "E-mail: the sender's address."),
        ("--user", str, "E-mail: user name, if the server wants one."),
        ("--security", click.Choice(list(config.SECURITY)), "E-mail: how the server is spoken to."),
        ("--address", str, "Mail server, webhook's URL, or udp://, tcp:// or unix: of a syslog server."),
    ):
        function = click.option(*names.split(), type=kind, help=text)(function)
    function = click.option("--on/--off", "enabled", default=None, help="Whether it is told anything.")(function)
    return click.option("--password-stdin", is_flag=True,
                        help="Read the password, or the webhook's signing key, from the input.")(function)


@_notify_command
def _list(as_json: bool) -> None:
    """List the targets, and how they are on this gateway."""
    list_entries(TARGETS, "targets", _line, _("Nobody is told of alarms."), as_json)


@_notify_command
@click.argument("kind", type=click.Choice(config.KINDS))
@click.argument("name")
@_options
def add(**options: Any) -> None:
    """Add a target. Test it afterwards."""
    save_entry(TARGETS, normalised(options), {**vars(config.Target("", "", "")), "recipients": []})


@_notify_command
@click.argument("name")
@_options
def change(**options: Any) -> None:
    """Change a target; what is not given stays. For another server or user name the password is needed again."""
    save_entry(TARGETS, normalised(options))


@_notify_command
@click.argument("name")
def remove(name: str, as_json: bool) -> None:
    """Remove a target."""
    save_change(lambda settings: TARGETS.removed(settings, name), as_json)


@_notify_command
@click.argument("name")
@click.pass_context
def test(context: click.Context, name: str, as_json: bool) -> None:
    """Send a test message from this gateway, and print what the server said. It fails if that was not delivered."""
    answer = call("notify_test", name=name)
    if as_json:
        print_json(answer)
    else:
        say(describe_test(name, answer), err=not answer["delivered"])
    if not answer["delivered"]:
        context.exit(1)


def _line(row: Json, state: Json | None) -> str:
    sign, _kind, text = describe_state(row, state)
    return f"{sign} {row['name']:16} {row['kind']:8} {row['address']:40} {text}"
