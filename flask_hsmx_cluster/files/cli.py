"""``flask cluster files ...``: file replication."""

from __future__ import annotations

import click

from ..cli.base import call
from ..core.cli.base import (
    Section,
    echo,
    group,
    print_json,
    subcommand,
)
from . import text as files_words


@group("files", Section.DATA, order=20, short_help="Show and control file replication.")
def files_group() -> None:
    """Show and control file replication."""


@subcommand(files_group)
def _status(as_json: bool) -> None:
    """Show the status of file replication."""
    found = call("status")
    if as_json:
        return print_json(found["files"] or {})
    summary = files_words.describe(found)
    if summary is None:
        return echo("No files are replicated: there is no other gateway, or the firmware declares no directories.")
    print_files(summary)
    for row in summary.rows:
        echo(f"  {row.sign} {row.name}: {row.text}")
    for question in summary.questions:
        echo(f"{question.text} flask cluster files allow-deletions {question.name}")
        for example in question.examples:
            echo(f"    {example}")
    return None


@subcommand(files_group)
@click.argument("name")
def allow_deletions(name: str, as_json: bool) -> None:
    """Approve pending file deletions.

    Run it on the passive gateway.
    """
    answer = call("files_allow", tree=name)
    if as_json:
        return print_json(answer)
    return echo(f"Deletions approved: {answer['allowed']:,}.")


@subcommand(files_group)
def sync_now(as_json: bool) -> None:
    """Compare and copy all files now.

    Run it on the passive gateway.
    """
    answer = call("files_sync")
    if as_json:
        return print_json(answer)
    return echo("All files are being compared now.")


def print_files(summary: files_words.FilesWords | None) -> None:
    if summary is not None:
        echo(f"Files: {summary.sign} {summary.text} {summary.remedy}".rstrip())
        if summary.progress:
            echo(f"  {summary.progress}")
