"""``flask cluster database prepare`` and ``unprepare``."""

from pathlib import Path
from typing import TYPE_CHECKING

import click

from ..core.cli.app_use import reads_config
from ..core.cli.base import (
    Output,
    echo,
    print_finding,
    subcommand,
)
from ..core.values import write
from ..core.web.state import state
from ..errors import Finding
from .cli import database
from .scope.host_app import host_database

if TYPE_CHECKING:
    from .prepare.prepare import PreparationResult, UnprepareResult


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


@reads_config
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


@reads_config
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
