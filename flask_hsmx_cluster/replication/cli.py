"""The ``flask cluster database`` commands that prepare PostgreSQL and show the replication status."""

from __future__ import annotations

from pathlib import Path
from typing import TYPE_CHECKING

import click

from ..core.cli.app_use import needs_app
from ..core.cli.base import (
    HelpSection,
    Output,
    command,
    echo,
    group,
    print_finding,
    send,
    subcommand,
)
from ..core.health.status import Status
from ..core.node.api import GetStatus
from ..core.values import write
from ..core.web.state import state
from ..errors import Finding
from . import api, text
from .rules import format_declaration, is_rule_why
from .scope.host_app import host_database

if TYPE_CHECKING:
    from .prepare.prepare import PreparationResult, UnprepareResult


@group("database", HelpSection.DATA, order=10, short_help="Manage PostgreSQL and the shared data.")
def database() -> None:
    """Manage this gateway's PostgreSQL, the quarantine and archived data."""


_dsn_option = click.option(
    "--dsn",
    help="Superuser's connection string to the app's database. Default: the Unix socket, as the system user postgres.",
)
_credentials_option = click.option(
    "--credentials",
    type=click.Path(path_type=Path),
    help="File with the agent's password. Default: database.json in the state directory.",
)


def _credentials_path(credentials: Path | None) -> Path:
    return credentials or state().config.state_dir / "database.json"


@subcommand(database)
@_dsn_option
@click.option("--listen", multiple=True, metavar="ADDRESS", help="This gateway's address on the sync or backup link.")
@_credentials_option
@click.option("--check", is_flag=True, help="Only report what is missing.")
def prepare(dsn: str | None, listen: tuple[str, ...], credentials: Path | None, check: bool) -> Output:
    """Prepare PostgreSQL for replication.

    Run this once on each gateway. It lists the changes that it makes.
    """
    from . import commands  # imported late, because it loads the database driver

    config = state().agent_config()
    if check:
        findings = commands.check(dsn, config.database_url, listen, config.scope)
        reply = {"findings": [finding.as_dict() for finding in findings]}
        return Output(reply, lambda _reply: _print_findings(findings), any(finding.blocking for finding in findings))
    preparation = commands.prepare(dsn, config.database_url, listen, _credentials_path(credentials))
    return Output(preparation.as_dict(), lambda _reply: _print_preparation(preparation))


def _print_findings(findings: list[Finding]) -> None:
    for finding in findings:
        print_finding(finding)
    if not findings:
        echo("PostgreSQL is ready.")


def _print_preparation(preparation: PreparationResult) -> None:
    for change in preparation.changes:
        echo(change.describe())
    if not preparation.changes:
        echo("Nothing to change.")
    if preparation.restart:
        echo("Now restart PostgreSQL, for example: systemctl restart postgresql")


@subcommand(database)
@_dsn_option
@_credentials_option
@click.option("--force", is_flag=True, help="Proceed even if this gateway has not left its cluster.")
def unprepare(dsn: str | None, credentials: Path | None, force: bool) -> Output:
    """Undo the preparation of PostgreSQL.

    Run this before you uninstall the extension.
    """
    from . import commands

    removal = commands.unprepare(dsn, host_database().url(), _credentials_path(credentials), force)
    return Output(write(removal), lambda _reply: _print_removal(removal))


def _print_removal(removal: UnprepareResult) -> None:
    for item in removal.removed:
        echo(f"Removed: {item}")
    for schema in removal.kept:
        echo(f"Kept: archived data of this gateway. To delete it: DROP SCHEMA {schema} CASCADE")
    if not removal.removed:
        echo("Nothing to change.")
    if removal.restart:
        echo("Now restart PostgreSQL, for example: systemctl restart postgresql")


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


@needs_app("to read its models and declarations")
@command(HelpSection.DATA, order=30)
def coverage() -> Output:
    """Show which tables and columns are shared.

    Without the agent, it shows what is declared, and cannot tell a view from a table.
    """
    return Output(host_database().coverage(), _print_coverage)


def _print_coverage(coverage: api.Coverage) -> None:
    """Print the local tables last, where they stay on the screen. Those that only a rule makes local are the last."""
    local = [table for table in coverage["tables"] if table["kind"] == "local"]
    for table in coverage["tables"]:
        if table["kind"] != "local":
            _print_table(table)
    for warning in coverage["warnings"]:
        print_finding(warning)
    for table in sorted(local, key=lambda table: is_rule_why(table["why"])):
        _print_table(table)
    echo(text.describe_table_counts(coverage["counts"]))
    if not coverage["replicable"]:
        echo(text.NOT_POSTGRESQL)


def _print_table(table: api.TableCoverage) -> None:
    """Print a table, and those of its columns about which there is more to say."""

    def describe(name: str, kind: str) -> str:
        return f"{text.SHARING_MODES[kind][0]} {name}: {text.describe_sharing(kind)}"

    rows = f" – rows: {table['rows']}" if table["rows"] else ""
    echo(f"{describe(table['name'], table['kind'])}{rows} ({table['why']})")
    if table["kind"] == "local" and is_rule_why(table["why"]):
        echo(f"    To share it: {format_declaration(table['name'], 'shared')}")
    for field in table["fields"]:
        if table["kind"] != "local" and (field["key"] or field["why"]):
            why = f" ({field['why']})" if field["why"] else ""
            key = ", key" if field["key"] else ""
            echo(f"    {describe(field['name'], field['kind'])}{key}{why}")
