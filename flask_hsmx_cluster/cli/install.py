"""``flask cluster agent install`` and ``uninstall``, and ``flask cluster check``."""

from typing import TYPE_CHECKING

import click

from .. import extension
from ..core.cli.app_use import needs_app, reads_config
from ..core.cli.base import (
    Output,
    command,
    echo,
    print_finding,
    subcommand,
)
from ..core.i18n.translate import gettext as _
from ..installation import host_app, machine
from .agent_group import agent_group

if TYPE_CHECKING:
    from ..installation.checks import CheckResult


def _report_changes(installer: machine.Installer) -> Output:
    reply = {
        "changes": [{"what": what, "now": now} for what, now in installer.changes],
        "restart_web": installer.restart_web,
    }
    return Output(reply, lambda _reply: _print_changes(installer))


def _print_changes(installer: machine.Installer) -> None:
    for what, now in installer.changes:
        echo(f"{what}: {now}")
    if not installer.changes:
        echo(_("Nothing to change."))
    if installer.restart_web:
        echo(_("If the web app is running, restart it now so that it gets its new group."))
    if installer.renewed:
        echo(_("The agent uses the old unit until you run: flask cluster agent restart --within-s 60"))


environment_file_option = click.option(
    "--environment-file",
    "environment_files",
    multiple=True,
    type=click.Path(exists=True, resolve_path=True),
    help="File with the environment variables that your app needs. It may have export lines and comments.",
)
#: ``host_app`` reads this option, before the app is loaded.
web_unit_option = click.option(
    "--web-unit",
    metavar="NAME",
    expose_value=False,
    help="The systemd unit of the app's web server. Default: the one that is running.",
)
pppoe_option = click.option("--pppoe", is_flag=True, help="Allow the agent to dial PPPoE connections.")


@needs_app("to read its configuration")
@subcommand(agent_group)
@web_unit_option
@environment_file_option
@pppoe_option
def _install(environment_files: tuple[str, ...], pppoe: bool) -> Output:
    """Install and start the systemd unit.

    Run this as root.
    """
    config = extension.state().config
    web = machine.assume_user(config, host_app.get_web_app())
    installer = machine.Installer(config)
    installer.install(machine.build_machine_unit_settings(config, web, environment_files), pppoe)
    return _report_changes(installer)


@reads_config
@subcommand(agent_group)
@click.option(
    "--purge", is_flag=True, help="Also remove the agent's user, group and state directory. Archived files are kept."
)
@click.option("--force", is_flag=True, help="With --purge: even if this gateway has not left its cluster.")
def _uninstall(purge: bool, force: bool) -> Output:
    """Stop the agent and remove its unit.

    Run this as root. If this gateway has left its cluster, the agent's packet rules are removed too.
    """
    installer = machine.Installer(extension.state().config)
    installer.uninstall(purge, force)
    return _report_changes(installer)


@reads_config
@command()
def check() -> Output:
    """Check this machine's installation.

    Run this as root.
    """
    from ..installation import checks  # imported late: it loads the database driver

    report = checks.check_machine(host_app.get_web_app())
    return Output(checks.build_report(report), lambda _reply: print_report(report), any(step.failed for step in report))


def print_report(report: list[CheckResult]) -> None:
    for step in report:
        echo(f"{'✕' if step.failed else '!' if step.findings else '✓'} {step.title}: {step.text}")
        for finding in step.findings:
            print_finding(finding)
