"""``flask cluster rehearsal ...``"""

import re
import time

import click

from ..core.cli.base import (
    Output,
    echo,
    group,
    send,
    subcommand,
    wants_json,
)
from ..core.cli.options import ParsedOption
from ..core.i18n.translate import format_time
from . import api, text
from .window import DAYS, TIME_OF_DAY, normalise_time, normalise_zone

POLL_INTERVAL_S = 0.5


@group("rehearsal", short_help="Rehearse a failover and measure it.")
def rehearsal() -> None:
    """Fail over on purpose, measure the outage that guests see, check the services and compare the data."""


@subcommand(rehearsal)
def _status() -> Output:
    """Show checks, weekly window and sheets."""
    return Output(send(api.GetRehearsals()), _print_overview)


def _print_overview(overview: api.RehearsalOverview) -> None:
    for finding in overview.obstacles:
        echo(f"✕ {finding['text']} {finding['remedy']}")
    if not overview.obstacles:
        echo("✓ A rehearsal can begin.")
    _print_weekly_window(overview.window)
    for sheet in overview.sheets:
        echo(
            f"{sheet.id}  {format_time(sheet.began_at)}  {text.describe_result(sheet).text:9}  "
            f"{text.describe_longest_outage(sheet).text:>12}  {text.describe_initiator(sheet)}"
        )


@subcommand(rehearsal)
@click.option(
    "--fail-back/--no-fail-back",
    default=None,
    help="Default: fail back, unless the preferred gateway was about to take over.",
)
@click.option("--wait/--no-wait", default=True, help="Wait for the result (default).")
def _begin(fail_back: bool | None, wait: bool) -> Output:
    """Rehearse now.

    The exit code is 1 unless the rehearsal passes. It goes on if this command is interrupted.
    """
    sheet = send(api.BeginRehearsal() if fail_back is None else api.BeginRehearsal(fail_back=fail_back))
    printed_steps = set()
    while wait and sheet.result == "running":
        for progress, line in text.describe_steps(sheet):
            if progress == "now" and not wants_json() and line.text not in printed_steps:
                printed_steps.add(line.text)
                echo(f"{line.sign} {line.text}")
        time.sleep(POLL_INTERVAL_S)
        sheet = send(api.GetRehearsalResult(id=sheet.id))
    return Output(sheet, _print_rehearsal_result, failed=sheet.result in ("failed", "stopped"))


@subcommand(rehearsal)
def _stop() -> Output:
    """Stop the rehearsal that is under way."""
    sheet = send(api.StopRehearsal())
    return Output(sheet, f"Rehearsal {sheet.number} stops. It still fails back if that was wished.")


@subcommand(rehearsal)
@click.argument("sheet_id", metavar="[ID]", default="")
def _show(sheet_id: str) -> Output:
    """Show a sheet; by default the newest."""
    return Output(send(api.GetRehearsalResult(id=sheet_id)), _print_rehearsal_result)


def _parse_time(typed: str) -> str:
    opens = normalise_time(typed)
    if not re.fullmatch(TIME_OF_DAY, opens):
        raise ValueError("Enter a time such as 04:00.")
    return opens


@subcommand(rehearsal)
@click.argument("day", type=click.Choice(DAYS, case_sensitive=False))
@click.argument("opens", metavar="HH:MM", type=ParsedOption("datetime", _parse_time))
@click.option("--zone", required=True, help="The time zone, such as Europe/Brussels or UTC.")
@click.option("--fail-back/--no-fail-back", default=True, help="Default: fail back.")
def _allow(day: str, opens: str, zone: str, fail_back: bool) -> Output:
    """Allow a rehearsal each week.

    It begins in the hour after that time, as soon as the cluster is ready.
    """
    request = api.EnableWeeklyRehearsal(day=day, time=opens, zone=normalise_zone(zone), fail_back=fail_back)
    return Output(send(request), _print_window_change)


@subcommand(rehearsal)
def _disallow() -> Output:
    """Switch the weekly rehearsal off."""
    return Output(send(api.DisableWeeklyRehearsal()), _print_window_change)


@subcommand(rehearsal)
def _dismiss() -> Output:
    """End the alarm of a failed rehearsal."""
    return Output(send(api.DismissFailure()), _print_alarm_dismissal)


def _print_alarm_dismissal(dismissal: api.AlarmDismissalResult) -> None:
    echo("The alarm is dismissed.")
    if not dismissal.delivered:
        echo(text.describe_change_not_sent_to_peer())


def _print_window_change(change: api.WeeklyWindowChangeResult) -> None:
    _print_weekly_window(change.window)
    if not change.delivered:
        echo(text.describe_change_not_sent_to_peer())


def _print_weekly_window(window: api.WeeklyWindowStatus | None) -> None:
    if window is None:
        echo("No weekly rehearsal is allowed.")
        return
    allowed_by = f" Allowed by {window.by}." if window.by else ""
    next_time = f" Next: {format_time(window.opens_at)}." if window.opens_at else ""
    echo(f"{text.describe_window(window)}{allowed_by}{next_time}")


def _print_rehearsal_result(sheet: api.RehearsalResult) -> None:
    echo(f"{text.describe_headline(sheet)} ({sheet.id}). {sheet.cause} {sheet.remedy}".rstrip())
    echo(f"  When: {format_time(sheet.began_at, 'seconds')}")
    echo(f"  Who: {text.describe_initiator(sheet)}")
    lines = text.list_results(sheet)
    lines += [
        (
            f"To {failover.to}, {outage.address} on {'uplink ' * (outage.port in sheet.uplinks)}{outage.port}",
            text.describe_outage(outage),
        )
        for failover in sheet.moves
        for outage in failover.outages
    ]
    lines += [(f"{service.name} on {service.gateway}", text.describe_service(service)) for service in sheet.services]
    for label, line in lines:
        echo(f"  {label}: {line.text}" + (f" ({line.note})" if line.note else ""))
    if sheet.active:
        echo(f"  Active at the end: {sheet.active}")
