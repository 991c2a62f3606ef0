"""The ``flask cluster database`` commands that prepare PostgreSQL and show the replication status."""

from __future__ import annotations

import sys
from functools import partial
from pathlib import Path

import click

from ..cli.base import call, cluster, command, print_finding, print_json, say
from ..extension import agent_config, state
from ..translate import gettext as _
from . import text as data_words


@cluster.group("database")
def database() -> None:
    """Look after this gateway's PostgreSQL."""


_dsn = click.option("--dsn", help="How a superuser reaches the host's database. "
                    "Default: the Unix socket, as the system's user postgres.")  # fmt: skip
_credentials = click.option("--credentials", type=click.Path(path_type=Path),
                            help="Where the agent finds its password. Default: database.json in the state directory."
                            )  # fmt: skip


def _stored(credentials: Path | None) -> Path:
    return credentials or state().config.state_dir / "database.json"


@partial(command, group=database)
@_dsn
@click.option("--listen", multiple=True, metavar="ADDRESS", help="Own address on the sync or the backup link.")
@_credentials
@click.option("--check", is_flag=True, help="Only say what is missing.")
def prepare(
    dsn: str | None, listen: tuple[str, ...], credentials: Path | None, check: bool, as_json: bool
) -> None:
    """Make PostgreSQL ready for two gateways, once on each, and say what was changed."""
    from . import commands

    found = agent_config()
    url = found.database_url
    if check:
        findings = commands.check(dsn, url, listen, found.scope)
        if as_json:
            print_json({"findings": [finding.as_dict() for finding in findings]})
        elif not findings:
            say(_("PostgreSQL is ready."))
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
        before = _(" (before: %(value)s)", value=change.before) if change.before else ""
        say(f"{change.what}: {change.after}{before}")
    if not done.changes:
        say(_("Nothing to change."))
    if done.restart:
        say(_("Now restart PostgreSQL, for example: systemctl restart postgresql"))


@partial(command, group=database)
@_dsn
@_credentials
@click.option("--force", is_flag=True, help="Even if this gateway has not left its cluster.")
def unprepare(dsn: str | None, credentials: Path | None, force: bool, as_json: bool) -> None:
    """Undo "prepare", before the extension is uninstalled."""
    from . import commands

    done = commands.unprepare(dsn, agent_config().database_url, _stored(credentials), force)
    if as_json:
        return print_json(done.as_dict())
    for what in done.removed:
        say(_("Removed: %(what)s", what=what))
    for schema in done.kept:
        say(_("Kept: copies of this gateway's former data. To delete them: DROP SCHEMA %(schema)s CASCADE",
              schema=schema))  # fmt: skip
    if not done.removed:
        say(_("Nothing to change."))
    if done.restart:
        say(_("Now restart PostgreSQL, for example: systemctl restart postgresql"))


@partial(command, group=database)
def _status(as_json: bool) -> None:
    """Say how this gateway's data and the other one's are kept as one."""
    found = call("status")
    if as_json:
        return print_json(found["data"])
    if found["cluster"] is None:
        return say(_("This gateway is not in a cluster."))
    if found["data"] is None:
        return say(_("The database is not shared. Make it ready: flask cluster database prepare"))
    return print_data(data_words.describe(found))


def print_data(summary: data_words.DataWords | None) -> None:
    if summary is None:
        return
    say(_("Data:") + f" {summary.sign} {summary.text} {summary.remedy}".rstrip())
    if summary.progress:
        say(f"  {summary.progress}")
    for label, value in summary.facts:
        say(f"  {label}: {value}")
