"""The group ``flask cluster database``, and its command ``status``."""

from ..core.cli.base import (
    Output,
    echo,
    group,
    send,
    subcommand,
)
from ..core.health.status import Status
from ..core.node.api import GetStatus
from . import api, text


@group("database", short_help="Manage PostgreSQL and the shared data.")
def database() -> None:
    """Manage this gateway's PostgreSQL, the quarantine and archived data."""


@subcommand(database)
def _status() -> Output:
    """Show the replication status."""
    status = send(GetStatus())
    return Output(api.STATUS.of(status), lambda _data: _print_status(status))


def _print_status(status: Status) -> None:
    if status["cluster"] is None:
        echo("This gateway is not in a cluster.")
    elif api.STATUS.of(status) is None:
        echo("The database is not shared. To share it, run: flask cluster database prepare")
    elif (summary := text.describe(status)) is not None:
        echo(f"Data: {summary.sign} {summary.text} {summary.remedy}".rstrip())
        if summary.progress:
            echo(f"  {summary.progress}")
        for label, value in summary.facts:
            echo(f"  {label}: {value}")
