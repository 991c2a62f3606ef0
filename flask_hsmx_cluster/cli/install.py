"""``flask cluster agent install`` and ``uninstall``, and ``flask cluster check``."""

from __future__ import annotations

import sys

import click
from flask.cli import ScriptInfo

from ..core.cli.base import (
    Section,
    command,
    echo,
    print_finding,
    print_json,
    subcommand,
)
from ..extension import state
from ..installation import machine
from ..translate import gettext as _
from .agent import _agent


def _print_changes(setup: machine.Installer, as_json: bool) -> None:
    if as_json:
        return print_json({"changes": [vars(change) for change in setup.changes], "restart_web": setup.restart_web})
    for change in setup.changes:
        echo(f"{change.what}: {change.now}")
    if not setup.changes:
        echo(_("Nothing to change."))
    return None


@subcommand(_agent)
@click.option(
    "--environment-file",
    "environment_files",
    multiple=True,
    type=click.Path(exists=True, resolve_path=True),
    help="File with the environment variables that your app needs, for systemd.",
)
@click.option("--pppoe", is_flag=True, help="Allow the agent to dial PPPoE connections.")
def _install(environment_files: tuple[str, ...], pppoe: bool, as_json: bool) -> None:
    """Install and start the systemd unit.

    Run this as root.
    """
    config = state().config
    found = click.get_current_context().find_object(ScriptInfo)
    setup = machine.Installer(config)
    setup.install(machine.site_of(config, found.app_import_path if found else None, environment_files), pppoe)
    _print_changes(setup, as_json)
    if not as_json and setup.restart_web:
        echo(_("If the web app is running, restart it now so that it gets its new group."))
    if not as_json and setup.renewed:
        echo(_("The agent uses the old unit until you run: systemctl reload hsmx-cluster-agent"))


@subcommand(_agent)
@click.option("--purge", is_flag=True, help="Also remove the agent's user, group and state directory.")
@click.option("--force", is_flag=True, help="With --purge: even if this gateway has not left its cluster.")
def _uninstall(purge: bool, force: bool, as_json: bool) -> None:
    """Stop the agent and remove its unit.

    Run this as root.
    """
    setup = machine.Installer(state().config)
    setup.uninstall(purge, force)
    _print_changes(setup, as_json)


@command(Section.INSTALL, order=20)
def check(as_json: bool) -> None:
    """Check this machine's installation.

    Run this as root.
    """
    from ..installation import checks  # it loads the database's driver

    report = checks.check_machine()
    if as_json:
        print_json(report.as_dict())
    else:
        for step in report.steps:
            echo(f"{'✕' if step.failed else '!' if step.findings else '✓'} {step.title}: {step.text}")
            for finding in step.findings:
                print_finding(finding)
    if report.failed:
        sys.exit(1)
