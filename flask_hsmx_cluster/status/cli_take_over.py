"""``flask cluster take-over``."""

import click

from ..core.cli.base import (
    Output,
    command,
    echo,
    get_login_name,
    send,
    wants_json,
)
from ..core.cli.options import yes_option
from ..core.node.api import GetStatus, TakeOver
from ..errors import RequestRefused
from . import text


@command()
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
