"""The commands that show the status and move the active role."""

from __future__ import annotations

import click

from ..cli.base import call, int_range
from ..core.cli.base import (
    Command,
    Section,
    command,
    echo,
    get_login_name,
    print_json,
)
from ..errors import ClusterError, RequestRefused
from ..settings.cli_options import Time
from ..text import promise as text_promise
from ..text import status as words
from ..verbs import MAINTENANCE_TIME, forced
from . import nagios
from .terminal import print_status


class _NagiosCommand(Command):
    """With ``--check``, it reports every error as a Nagios plugin does."""

    def invoke(self, ctx: click.Context) -> None:
        try:
            super().invoke(ctx)
        except click.ClickException as error:  # Flask does not find the app; its exit status 2 would mean "critical"
            if ctx.params["nagios_check"]:
                nagios.report(nagios.Level.UNKNOWN, error.message)
            raise

    def report_error(self, ctx: click.Context, error: ClusterError) -> None:
        if ctx.params["nagios_check"]:
            nagios.report(nagios.Level.UNKNOWN, f"{error.message} {error.remedy}")
        super().report_error(ctx, error)


@command(Section.STATE, order=10, cls=_NagiosCommand)
@click.option(
    "--check",
    "nagios_check",
    is_flag=True,
    help="Print one line and exit as a Nagios plugin does: 0 OK, 1 warning, 2 critical, 3 unknown.",
)
def status(nagios_check: bool, as_json: bool) -> None:
    """Show which gateway is active, and any alarms."""
    found = call("status")
    if nagios_check:
        nagios.report(*nagios.judge(found))
    if as_json:
        return print_json(found)
    return print_status(found)


_force = click.option("--force", is_flag=True, help="Fail over although the cluster is not ready.")


@command(Section.OPERATE, order=10)
@_force
def failover(force: bool, as_json: bool) -> None:
    """Fail over to the passive gateway.

    It is refused while `flask cluster status` says that a failover would not work.
    """
    answer = call("failover", **forced(force))
    if as_json:
        return print_json(answer)
    echo(words.failed_over(answer))


@command(Section.OPERATE, order=20)
@click.option("--by", default=get_login_name, help="Your name, for the event log.")
@click.option("--yes", is_flag=True, help="Do not ask.")
def take_over(by: str, yes: bool, as_json: bool) -> None:
    """Force this gateway to take over.

    This works only while it waits for an unreachable gateway, which may still be serving.
    """
    before = call("status")
    if not yes and words.may_take_over(before):
        for line in words.take_over_plan(before):
            echo(f"- {line}", err=as_json)
        name = before["peer"]["name"]
        if click.prompt("Type the other gateway's name to take over anyway", err=as_json) != name:
            raise RequestRefused(f"That is not {name}: nothing was done.")
    answer = call("take_over", by=by)
    if as_json:
        return print_json(answer)
    echo("This gateway is taking over the virtual IPs. See `flask cluster status`.")
    return None


@command(Section.OPERATE, order=30)
@click.argument("switch", type=click.Choice(["on", "off"]))
@click.option(
    "--duration-s",
    type=Time("s", int_range(MAINTENANCE_TIME)),
    default=MAINTENANCE_TIME.schema["default"],
    show_default=True,
    help="From {minimum} to {maximum} s.".format_map(MAINTENANCE_TIME.schema),
)
@_force
def maintenance(switch: str, duration_s: int, force: bool, as_json: bool) -> None:
    """Switch maintenance on or off.

    A gateway in maintenance does not take over. If it is active, it fails over first.
    """
    if switch == "on":
        answer = call("maintenance", on=True, duration_s=duration_s, **forced(force))
    else:
        answer = call("maintenance", on=False)
    if as_json:
        return print_json(answer)
    echo(f"Maintenance is on for {words.duration(answer['left_s'])}." if answer["on"] else "Maintenance is off.")


@command(Section.STATE, order=80)
def promise(as_json: bool) -> None:
    """Show the longest outage for each fault."""
    held = call("settings")
    site = text_promise.site_of(call("status"), held["settings"] if held["formed"] else None)
    if as_json:
        return print_json(text_promise.as_dict(site, held["formed"]))
    timing = site.timing
    if not held["formed"]:
        echo("This gateway is not in a cluster. With the default settings:")
    echo(f"Guarantees with heartbeats every {timing.interval_s * 1000:.0f} ms and a lease of {timing.lease_s:.0f} s:")
    for entry in text_promise.promises(site):
        sign = "!" if entry.endless else " "
        echo(f"{sign} {entry.title}")
        echo(f"    longest outage: {entry.none}; longest split-brain: {entry.two}")
        echo(f"    {entry.why}")
    for text in (*text_promise.limits(site), *text_promise.conditions(site)):
        echo(f"- {text}")
    return None
