"""``flask cluster status``. Monitors run it often, so each form of its output imports only its own texts."""

import click

from ..core.cli.base import (
    Command,
    Output,
    command,
    echo,
    refuse_development_pair,
    send,
    wants_json,
)
from ..core.cli.connection import is_development_pair
from ..core.health.status import Status
from ..core.node.api import GetStatus
from ..errors import ClusterError
from .nagios_output import Level, print_and_exit


class _NagiosCommand(Command):
    """A command that reports every error in Nagios plugin format if ``--check`` is given."""

    def invoke(self, ctx: click.Context) -> None:
        try:
            super().invoke(ctx)
        # Flask cannot find the app. Nagios would read its exit status 2 as "critical".
        except click.ClickException as error:
            if ctx.params["nagios_check"]:
                print_and_exit(Level.UNKNOWN, error.message)
            raise

    def report_error(self, ctx: click.Context, error: ClusterError) -> None:
        if ctx.params["nagios_check"]:
            print_and_exit(Level.UNKNOWN, f"{error.message} {error.remedy}")
        super().report_error(ctx, error)


@command(cls=_NagiosCommand)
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
        from .nagios import evaluate_status

        print_and_exit(*evaluate_status(reply))
    if is_development_pair() and not wants_json():
        echo("This pair is simulated.")
    return Output(reply, _print_status)


def _print_status(status: Status) -> None:
    from .terminal import print_status

    print_status(status)
