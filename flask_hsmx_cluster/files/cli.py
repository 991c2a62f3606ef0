"""The commands ``flask cluster files ...`` that send a request of :mod:`.api` to the agent."""

import click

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


@group("files", short_help="Show and control file replication.")
def files_group() -> None:
    """Show and control file replication."""


@subcommand(files_group)
def _status() -> Output:
    """Show the status of file replication."""
    status = send(GetStatus())
    return Output(api.STATUS.of(status) or {}, lambda _files: _print_status(status))


def _print_status(status: Status) -> None:
    summary = text.describe(status)
    if summary is None:
        echo("No files are replicated: there is no other gateway, or the firmware declares no directories.")
        return
    echo(f"Files: {summary.sign} {summary.text} {summary.remedy}".rstrip())
    if summary.progress:
        echo(f"  {summary.progress}")
    for row in summary.rows:
        echo(f"  {row.sign} {row.name}: {row.text}")
    for question in summary.questions:
        echo(f"{question.text} flask cluster files allow-deletions {question.name}")
        for example in question.examples:
            echo(f"    {example}")


@subcommand(files_group)
@click.argument("name")
def allow_deletions(name: str) -> Output:
    """Approve pending file deletions.

    Run it on the gateway that has the alarm.
    """
    reply = send(api.AllowDeletions(tree=name))
    return Output(reply, f"Deletions approved: {reply['allowed']:,}.")


@subcommand(files_group)
def sync_now() -> Output:
    """Compare and copy all files now.

    Run it on the passive gateway.
    """
    return Output(send(api.SyncFiles()), "All files are being compared now.")
