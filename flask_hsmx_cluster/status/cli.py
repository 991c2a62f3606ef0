"""The commands that show the status and move the active role."""

from __future__ import annotations

import time
from contextlib import suppress

import click

from ..core.cli.base import (
    Command,
    HelpSection,
    Output,
    command,
    echo,
    get_login_name,
    refuse_development_pair,
    send,
    wants_json,
)
from ..core.cli.options import make_int_range, yes_option
from ..core.cli.waiting import WaitReport
from ..core.decision.bounds import Site
from ..core.health.status import Status
from ..core.health.text import describe_failover
from ..core.i18n.formats import format_duration
from ..core.linux.clock import boot_time_s
from ..core.node.api import FailOver, GetStatus, MaintenanceResult, SetMaintenance, TakeOver
from ..core.rpc.request import get_arguments
from ..core.web.state import is_development_pair
from ..errors import AgentUnavailable, ClusterError, PeerUnavailable, RequestRefused
from ..files.text import FETCH_ADVICE, FETCH_PENDING, is_fetch_pending
from ..settings.cli_options import DurationType
from . import guarantees, nagios, text
from .terminal import print_status

#: How long and how often ``maintenance --wait`` tries, in seconds.
WAIT_TIMEOUT_S = 1800
WAIT_INTERVAL_S = 2.0
#: After a shorter silence, as at a restart of its agent, the other gateway's fetch is still awaited.
PEER_GONE_MS = 10_000


class _NagiosCommand(Command):
    """A command that reports every error in Nagios plugin format if ``--check`` is given."""

    def invoke(self, ctx: click.Context) -> None:
        try:
            super().invoke(ctx)
        # Flask cannot find the app. Nagios would read its exit status 2 as "critical".
        except click.ClickException as error:
            if ctx.params["nagios_check"]:
                nagios.print_and_exit(nagios.Level.UNKNOWN, error.message)
            raise

    def report_error(self, ctx: click.Context, error: ClusterError) -> None:
        if ctx.params["nagios_check"]:
            nagios.print_and_exit(nagios.Level.UNKNOWN, f"{error.message} {error.remedy}")
        super().report_error(ctx, error)


@command(HelpSection.STATE, order=10, cls=_NagiosCommand)
@click.option(
    "--check",
    "nagios_check",
    is_flag=True,
    help="Print one line and exit as a Nagios plugin does: 0 OK, 1 warning, 2 critical, 3 unknown.",
)
def status(nagios_check: bool) -> Output:
    """Show which gateway is active, and any alarms."""
    reply = send(GetStatus())
    if nagios_check:
        refuse_development_pair()
        nagios.print_and_exit(*nagios.evaluate_status(reply))
    if is_development_pair() and not wants_json():
        echo("This pair is simulated.")
    return Output(reply, print_status)


_force_option = click.option("--force", is_flag=True, help="Fail over although the cluster is not ready.")


@command(HelpSection.OPERATE, order=10)
@_force_option
def failover(force: bool) -> Output:
    """Fail over to the passive gateway.

    It is refused while `flask cluster status` says that a failover would not work.
    """
    reply = send(FailOver(force=True) if force else FailOver())
    return Output(reply, describe_failover(reply))


@command(HelpSection.OPERATE, order=20)
@click.option("--by", default=get_login_name, help="Your name, for the event log.")
@yes_option
def take_over(by: str, yes: bool) -> Output:
    """Force this gateway to take over.

    This works only while it waits for an unreachable gateway, which may still be serving or have newer data.
    It also lets a gateway's disk serve in a new machine, if the former machine is off for good, and no gateway runs.
    """
    status = send(GetStatus())
    if any(alarm["key"] == "foreign_machine" for alarm in status["alarms"]):
        return _adopt_disk(by, yes)
    if not yes and status["peer"] and text.may_take_over(status):
        for line in text.describe_forced_takeover_steps(status):
            echo(f"- {line}", err=wants_json())
        name = status["peer"]["name"]
        if click.prompt("Type the other gateway's name to take over anyway", err=wants_json()) != name:
            raise RequestRefused(f"That is not {name}: nothing was done.")
    done = "now accepts writes" if text.do_writes_wait(status) else "is taking over the virtual IPs"
    return Output(send(TakeOver(by=by)), f"This gateway {done}. See `flask cluster status`.")


def _adopt_disk(by: str, yes: bool) -> Output:
    if not yes:
        echo("- This disk comes from another machine, whose place in the cluster this one takes.", err=wants_json())
        echo("- If that machine ever runs again with a copy of the disk, both may serve and sell.", err=wants_json())
        click.confirm("Is the former machine off for good?", abort=True, err=wants_json())
    return Output(
        send(TakeOver(by=by)),
        "No gateway was heard. This one now starts as after a boot, and serves in a few seconds. "
        "See `flask cluster status`.",
    )


@command(HelpSection.OPERATE, order=30)
@click.argument("switch", type=click.Choice(["on", "off"]))
@click.option(
    "--duration-s",
    type=DurationType("s", make_int_range(SetMaintenance, "duration_s")),
    default=SetMaintenance.duration_s,
    show_default=True,
    help="From {minimum} to {maximum} s.".format_map(get_arguments(SetMaintenance)["duration_s"].schema),
)
@_force_option
@click.option(
    "--wait",
    is_flag=True,
    help="Try again while it is refused, and wait until the other gateway has fetched the last files, "
    f"for up to {WAIT_TIMEOUT_S // 60} minutes in all.",
)
def maintenance(switch: str, duration_s: int, force: bool, wait: bool) -> Output:
    """Switch maintenance on or off.

    An active gateway fails over first. In maintenance, it takes over only if the other gateway dies,
    or loses a cable that all guests need.
    """
    if switch == "off":
        request = SetMaintenance(on=False)
    elif force:
        request = SetMaintenance(on=True, duration_s=duration_s, force=True)
    else:
        request = SetMaintenance(on=True, duration_s=duration_s)
    reply = set_maintenance(request, wait)
    if not reply["on"]:
        return Output(reply, "Maintenance is off.")
    return Output(reply, f"Maintenance is on for {format_duration(reply['left_s'])}.")


def set_maintenance(request: SetMaintenance, wait: bool) -> MaintenanceResult:
    """Send the request. With ``wait``, repeat it while it is refused, and wait for the fetch of the last files."""
    deadline = boot_time_s() + WAIT_TIMEOUT_S
    reply = _send_until_accepted(request, deadline) if wait else send(request)
    if reply.get("fetch_pending"):
        if wait and _wait_for_fetch(deadline):
            del reply["fetch_pending"]
        else:
            echo(f"Warning: {FETCH_PENDING} {FETCH_ADVICE}", err=True)
    return reply


def _send_until_accepted(request: SetMaintenance, deadline: float) -> MaintenanceResult:
    """Repeat a request while the pair is not ready for it, and say why."""
    refuse_development_pair()
    report = WaitReport(for_spare=request.on)
    while True:
        try:
            return send(request)
        except (RequestRefused, AgentUnavailable, PeerUnavailable) as error:
            if boot_time_s() > deadline or (isinstance(error, RequestRefused) and not send(GetStatus())["peer"]):
                raise
            report.tell(error.message)
        time.sleep(WAIT_INTERVAL_S)


def _wait_for_fetch(deadline: float) -> bool:
    """Wait until the other gateway has fetched the last files. Return False if that gateway is gone.

    :raises ClusterError: the time is up. A script must not go on to its installer then.
    """
    echo(f"Waiting: {FETCH_PENDING}", err=True)
    while boot_time_s() <= deadline:
        with suppress(AgentUnavailable):
            status = send(GetStatus())
            if status["node"]["role"] != "passive" or _is_peer_gone(status):
                return False
            if not is_fetch_pending(status):
                return True
        time.sleep(WAIT_INTERVAL_S)
    raise ClusterError(
        f"Maintenance is on. {FETCH_PENDING}", "Run `flask cluster files status` on the active gateway to see why."
    )


def _is_peer_gone(status: Status) -> bool:
    if status["peer"] is None:
        return True
    heard_ms = status["peer"]["heard_ms"]  # None if this agent has heard nothing since its start
    return (1000 * status["node"]["since_s"] if heard_ms is None else heard_ms) > PEER_GONE_MS


@command(HelpSection.STATE, order=80)
def promise() -> Output:
    """Show the longest outage for each fault."""
    site, formed = guarantees.fetch_site(send)
    return Output(guarantees.guarantees_to_json(site, formed), lambda _reply: _print_guarantees(site, formed))


def _print_guarantees(site: Site, formed: bool) -> None:
    timing = site.timing
    if not formed:
        echo("This gateway is not in a cluster. With the default settings:")
    echo(f"Guarantees with heartbeats every {timing.interval_s * 1000:.0f} ms and a lease of {timing.lease_s:.0f} s:")
    for guarantee in guarantees.list_guarantees(site):
        echo(f"{'!' if guarantee.endless else ' '} {guarantee.title}")
        echo(f"    longest outage: {guarantee.none}; longest split-brain: {guarantee.two}")
        echo(f"    {guarantee.why}")
    for line in (*guarantees.describe_guarantee_limitations(site), *guarantees.list_guarantee_assumptions(site)):
        echo(f"- {line}")
