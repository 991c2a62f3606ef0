"""``flask cluster files ...``: file replication."""

from __future__ import annotations

from functools import partial

import click

from ..cli.base import call, cluster, command, print_json, say
from . import text as files_words


@cluster.group("files", short_help="Show and control file replication.")
def files_group() -> None:
    """Show and control file replication."""


_files_command = partial(command, group=files_group)


@_files_command
def _status(as_json: bool) -> None:
    """Show the status of file replication."""
    found = call("status")
    if as_json:
        return print_json(found["files"] or {})
    summary = files_words.describe(found)
    if summary is None:
        return say("No files are replicated: there is no other gateway, or the firmware declares no directories.")
    print_files(summary)
    for row in summary.rows:
        say(f"  {row.sign} {row.name}: {row.text}")
    for question in summary.questions:
        say(f"{question.text} flask cluster files allow-deletions {question.name}")
        for example in question.examples:
            say(f"    {example}")
    return None


@_files_command
@click.argument("name")
def allow_deletions(name: str, as_json: bool) -> None:
    """Approve pending file deletions.

    Run it on the passive gateway.
    """
    answer = call("files_allow", tree=name)
    if as_json:
        return print_json(answer)
    return say(f"Deletions approved: {answer['allowed']:,}.")


@_files_command
def sync_now(as_json: bool) -> None:
    """Compare and copy all files now.

    Run it on the passive gateway.
    """
    answer = call("files_sync")
    if as_json:
        return print_json(answer)
    return say("All files are being compared now.")


def print_files(summary: files_words.FilesWords | None) -> None:
    if summary is not None:
        say(f"Files: {summary.sign} {summary.text} {summary.remedy}".rstrip())
        if summary.progress:
            say(f"  {summary.progress}")
