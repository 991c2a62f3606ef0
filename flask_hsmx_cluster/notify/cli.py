"""``flask cluster notify``: the targets that are notified of alarms and important events."""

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
from ..errors import ChecksFailed
from ..settings.cli import confirm_option, list_entries, save_change, save_entry
from ..values import Json
from . import config
from .parsing import normalised
from .web import TARGETS, check_target, describe_state, describe_test


@group("notify", Section.CONFIGURE, order=50, short_help="Manage notification targets.")
def notify_group() -> None:
    """Manage notification targets.

    Alarms and important events are sent by e-mail, webhook or syslog.
    """


def _options(function: Function) -> Function:
    """Add a target's options. An omitted option keeps its value."""
    for names, kind, text in (
        ("--remind-h", int, "Hours between reminders while an alarm lasts; 0: no reminders."),
        ("--repeat-min", int, "Minimum minutes between notifications of the same alarm."),
        ("--least", click.Choice(config.SEVERITIES, case_sensitive=False), "Lowest severity to send."),
        ("--fingerprint", str, "SHA-256 of the server's certificate, if it is not from a trusted CA."),
        ("--to recipients", str, "E-mail: recipients, separated by commas."),
        ("--from sender", str, "E-mail: the sender's address."),
        ("--user", str, "E-mail: user name, if the server requires one."),
        ("--security", click.Choice(list(config.SECURITY), case_sensitive=False), "E-mail: encryption."),
        ("--address", str, "Mail server, syslog server, or URL of a webhook or chat."),
    ):
        function = click.option(*names.split(), type=kind, help=text)(function)
    function = click.option("--on/--off", "enabled", default=None, help="Enable or disable the target.")(function)
    return click.option(
        "--password-stdin", is_flag=True, help="Read the password or the webhook's signing key from standard input."
    )(function)


@subcommand(notify_group)
def _list(as_json: bool) -> None:
    """List the targets and their status."""
    list_entries(TARGETS, "targets", _line, "There are no notification targets.", as_json)


@subcommand(notify_group)
@click.argument("kind", type=click.Choice(config.KINDS))
@click.argument("name")
@_options
@confirm_option
def add(**options: Any) -> None:
    """Add a target.

    Check it afterwards with the command test.
    """
    save_entry(TARGETS, options, {**vars(config.Target("", "", "")), "recipients": []}, _read_target)


@subcommand(notify_group)
@click.argument("name")
@_options
@confirm_option
def change(**options: Any) -> None:
    """Change a target.

    Omitted options keep their values. A new server or user name requires the password again.
    """
    save_entry(TARGETS, options, read=_read_target)


@subcommand(notify_group)
@click.argument("name")
@confirm_option
def remove(name: str, confirm_within: int | None, as_json: bool) -> None:
    """Remove a target."""
    save_change(lambda settings: TARGETS.removed(settings, name), as_json, confirm_within)


@subcommand(notify_group)
@click.argument("name")
@click.pass_context
def test(context: click.Context, name: str, as_json: bool) -> None:
    """Send a test message from this gateway.

    Prints the server's reply. Exits with 1 if the message was not delivered.
    """
    answer = call("notify_test", name=name)
    if as_json:
        print_json(answer)
    else:
        echo(describe_test(name, answer), err=not answer["delivered"])
    if not answer["delivered"]:
        context.exit(1)


def _read_target(typed: Json, present: Json) -> Json:
    row = normalised(typed)
    wanted = TARGETS.saved(present, row, new=row["name"] not in TARGETS.by_name(present))
    if findings := check_target(row, wanted, present):
        raise ChecksFailed(findings)
    return row


def _line(row: Json, state: Json | None) -> str:
    sign, _kind, text = describe_state(row, state)
    return f"{sign} {row['name']:16} {row['kind']:8} {row['address']:40} {text}"
