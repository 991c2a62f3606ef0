"""The ``flask cluster database`` commands that prepare PostgreSQL and show the replication status."""

from __future__ import annotations

import sys
from pathlib import Path

import click

from ..cli.base import call
from ..core.cli.base import (
    Section,
    command,
    echo,
    group,
    print_finding,
    print_json,
    subcommand,
)
from ..extension import state
from ..installation.host_app import agent_config
from ..text import status as words
from . import text as data_words


@group("database", Section.DATA, order=10, short_help="Manage PostgreSQL and the shared data.")
def database() -> None:
    """Manage this gateway's PostgreSQL, the quarantine and archived data."""


_dsn = click.option(
    "--dsn",
    help="Superuser's connection string to the app's database. Default: the Unix socket, as the system user postgres.",
)
_credentials = click.option(
    "--credentials",
    type=click.Path(path_type=Path),
    help="File with the agent's password. Default: database.json in the state directory.",
)


def _stored(credentials: Path | None) -> Path:
    return credentials or state().config.state_dir / "database.json"


@subcommand(database)
@_dsn
@click.option("--listen", multiple=True, metavar="ADDRESS", help="This gateway's address on the sync or backup link.")
@_credentials
@click.option("--check", is_flag=True, help="Only report what is missing.")
def prepare(dsn: str | None, listen: tuple[str, ...], credentials: Path | None, check: bool, as_json: bool) -> None:
    """Prepare PostgreSQL for replication.

    Run this once on each gateway. It lists the changes that it makes.
    """
    from . import commands

    found = agent_config()
    url = found.database_url
    if check:
        findings = commands.check(dsn, url, listen, found.scope)
        if as_json:
            print_json({"findings": [finding.as_dict() for finding in findings]})
        elif not findings:
            echo("PostgreSQL is ready.")
        else:
            for finding in findings:
                print_finding(finding)
        if any(finding.blocking for finding in findings):
            sys.exit(1)
        return
    done = commands.prepare(dsn, url, listen, _stored(credentials))
    if as_json:
        return print_json(done.as_dict())
    for change in done.changes:
        before = f" (before: {change.before})" if change.before else ""
        echo(f"{change.what}: {change.after}{before}")
    if not done.changes:
        echo("Nothing to change.")
    if done.restart:
        echo("Now restart PostgreSQL, for example: systemctl restart postgresql")


@subcommand(database)
@_dsn
@_credentials
@click.option("--force", is_flag=True, help="Proceed even if this gateway has not left its cluster.")
def unprepare(dsn: str | None, credentials: Path | None, force: bool, as_json: bool) -> None:
    """Undo the preparation of PostgreSQL.

    Run this before you uninstall the extension.
    """
    from . import commands

    done = commands.unprepare(dsn, state().database_url(), _stored(credentials), force)
    if as_json:
        return print_json(done.as_dict())
    for what in done.removed:
        echo(f"Removed: {what}")
    for schema in done.kept:
        echo(f"Kept: archived data of this gateway. To delete it: DROP SCHEMA {schema} CASCADE")
    if not done.removed:
        echo("Nothing to change.")
    if done.restart:
        echo("Now restart PostgreSQL, for example: systemctl restart postgresql")


@subcommand(database)
def _status(as_json: bool) -> None:
    """Show the replication status."""
    found = call("status")
    if as_json:
        return print_json(found["data"])
    if found["cluster"] is None:
        return echo("This gateway is not in a cluster.")
    if found["data"] is None:
        return echo("The database is not shared. To share it, run: flask cluster database prepare")
    return print_data(data_words.describe(found))


def print_data(summary: data_words.DataWords | None) -> None:
    if summary is None:
        return
    echo(f"Data: {summary.sign} {summary.text} {summary.remedy}".rstrip())
    if summary.progress:
        echo(f"  {summary.progress}")
    for label, value in summary.facts:
        echo(f"  {label}: {value}")


@command(Section.DATA, order=30)
def coverage(as_json: bool) -> None:
    """Show which tables and columns are shared.

    This works without the agent.
    """
    found = state().coverage()
    if as_json:
        return print_json(found.as_dict())
    for table in found.tables:
        rows = f" – rows: {table.rows}" if table.rows else ""
        echo(f"{words.SHARED[table.kind][0]} {table.name}: {words.shared(table.kind)}{rows} ({table.why})")
        for field in table.fields:
            why = f" ({field.why})" if field.why else ""
            key = ", key" if field.key else ""
            echo(f"    {words.SHARED[field.kind][0]} {field.name}: {words.shared(field.kind)}{key}{why}")
    for warning in found.warnings:
        print_finding(warning)
    echo(words.table_count(found.counts))
    if not found.replicable:
        echo(words.NOT_POSTGRESQL)
    return None
