"""``flask cluster rehearsal ...``"""

from __future__ import annotations

import re
import time

import click

from ..cli.base import call
from ..core.cli.base import (
    Section,
    echo,
    group,
    print_json,
    subcommand,
)
from ..core.cli.options import Parsed
from ..translate import format_time
from ..values import Json
from . import text as words
from .window import DAYS, TIME_OF_DAY, normalise_time, normalise_zone

POLL_S = 0.5


@group("rehearsal", Section.OPERATE, order=40, short_help="Rehearse a failover and measure it.")
def rehearsal() -> None:
    """Fail over on purpose, measure the outage that guests see, check the services and compare the data."""


@subcommand(rehearsal)
def _status(as_json: bool) -> None:
    """Show checks, weekly window and sheets."""
    overview = call("rehearsal")
    if as_json:
        return print_json(overview)
    for finding in overview["obstacles"]:
        echo(f"✕ {finding['text']} {finding['remedy']}")
    if not overview["obstacles"]:
        echo("✓ A rehearsal can begin.")
    _print_window(overview["window"])
    for sheet in overview["sheets"]:
        echo(
            f"{sheet['id']}  {format_time(sheet['began_at'])}  {words.result(sheet).text:9}  "
            f"{words.longest_outage(sheet).text:>12}  {words.who(sheet)}"
        )
    return None


@subcommand(rehearsal)
@click.option(
    "--fail-back/--no-fail-back",
    default=None,
    help="Default: fail back, unless the preferred gateway was about to take over.",
)
@click.option("--wait/--no-wait", default=True, help="Wait for the result (default).")
def _begin(fail_back: bool | None, wait: bool, as_json: bool) -> None:
    """Rehearse now.

    The exit code is 1 unless the rehearsal passes. It goes on if this command is interrupted.
    """
    sheet = call("rehearsal_begin", **({} if fail_back is None else {"fail_back": fail_back}))
    shown = set()
    while wait and sheet["result"] == "running":
        for state, line in words.steps(sheet):
            if state == "now" and not as_json and line.text not in shown:
                shown.add(line.text)
                echo(f"{line.sign} {line.text}")
        time.sleep(POLL_S)
        sheet = call("rehearsal_sheet", id=sheet["id"])
    _print_sheet(sheet, as_json)
    if sheet["result"] in ("failed", "stopped"):
        raise SystemExit(1)


@subcommand(rehearsal)
def _stop(as_json: bool) -> None:
    """Stop the rehearsal that is under way."""
    sheet = call("rehearsal_stop")
    print_json(sheet) if as_json else echo(
        f"Rehearsal {sheet['number']} stops. It still fails back if that was wished."
    )


@subcommand(rehearsal)
@click.argument("sheet_id", metavar="[ID]", default="")
def _show(sheet_id: str, as_json: bool) -> None:
    """Show a sheet; by default the newest."""
    _print_sheet(call("rehearsal_sheet", id=sheet_id), as_json)


def _read_time(text: str) -> str:
    opens = normalise_time(text)
    if not re.fullmatch(TIME_OF_DAY, opens):
        raise ValueError("Enter a time such as 04:00.")
    return opens


@subcommand(rehearsal)
@click.argument("day", type=click.Choice(DAYS, case_sensitive=False))
@click.argument("opens", metavar="HH:MM", type=Parsed("datetime", _read_time))
@click.option("--zone", required=True, help="The time zone, such as Europe/Brussels or UTC.")
@click.option("--fail-back/--no-fail-back", default=True, help="Default: fail back.")
def _allow(day: str, opens: str, zone: str, fail_back: bool, as_json: bool) -> None:
    """Allow a rehearsal each week.

    It begins in the hour after that time, as soon as the cluster is ready.
    """
    _print_change(call("rehearsal_allow", day=day, time=opens, zone=normalise_zone(zone), fail_back=fail_back), as_json)


@subcommand(rehearsal)
def _disallow(as_json: bool) -> None:
    """Switch the weekly rehearsal off."""
    _print_change(call("rehearsal_disallow"), as_json)


@subcommand(rehearsal)
def _dismiss(as_json: bool) -> None:
    """End the alarm of a failed rehearsal."""
    _print_change(call("rehearsal_dismiss"), as_json)


def _print_change(answer: Json, as_json: bool) -> None:
    if as_json:
        return print_json(answer)
    _print_window(answer["window"]) if "window" in answer else echo("The alarm is dismissed.")
    return None if answer["delivered"] else echo(words.undelivered())


def _print_window(window: Json | None) -> None:
    if window is None:
        return echo("No weekly rehearsal is allowed.")
    allowed = f" Allowed by {window['by']}." if window["by"] else ""
    opens = f" Next: {format_time(window['opens_at'])}." if window["opens_at"] else ""
    return echo(f"{words.window(window)}{allowed}{opens}")


def _print_sheet(sheet: Json, as_json: bool) -> None:
    if as_json:
        return print_json(sheet)
    echo(f"{words.headline(sheet)} ({sheet['id']}). {sheet['cause']} {sheet['remedy']}".rstrip())
    echo(f"  When: {format_time(sheet['began_at'], 'seconds')}")
    echo(f"  Who: {words.who(sheet)}")
    lines = words.figures(sheet)
    lines += [
        (f"To {move['to']}, {found['address']} on {found['port']}", words.outage(found))
        for move in sheet["moves"]
        for found in move["outages"]
    ]
    lines += [(f"{row['name']} on {row['gateway']}", words.service(row)) for row in sheet["services"]]
    for label, line in lines:
        echo(f"  {label}: {line.text}" + (f" ({line.note})" if line.note else ""))
    return echo(f"  Active at the end: {sheet['active']}") if sheet["active"] else None
