"""``flask cluster setup``: its options, its questions and its output."""

import shlex
import shutil
import sys
from collections.abc import Sequence
from functools import partial
from itertools import pairwise
from typing import TYPE_CHECKING

import click
from click.core import ParameterSource

from .. import extension
from ..core.cli.app_use import needs_app
from ..core.cli.base import Command, Output, command, echo, print_finding, send, wants_json
from ..core.i18n.formats import strip_prefix_length
from ..core.settings.json_form import LinkEndJson, VirtualIPJson
from ..errors import ChecksFailed, ClusterError, Finding, PairingFailed
from ..installation import environment_file, host_app, machine
from ..membership.api import JoinPreview
from ..membership.cli import describe_code, group_addresses_by_kind, print_preview
from ..settings.cli_options import LINK_END, PEER_ADDRESS, VIRTUAL_IP
from .install import environment_file_option, pppoe_option, print_report, web_unit_option

if TYPE_CHECKING:
    from ..installation.setup import Options, Setup, Step

#: Limit on what is read as a pairing code, in characters.
_MAX_CODE_LENGTH = 256
_ADDRESSES = ("--sync", "--backup", "--virtual-ip", "--join")


class _SetupCommand(Command):
    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        """Join an address that was typed with spaces, and refuse a second one. Click would take the last."""
        words: list[str] = []
        for word in (part for arg in args for part in (arg.split("=", 1) if arg.startswith(_ADDRESSES) else [arg])):
            if len(words) > 1 and words[-2] in _ADDRESSES and not word.startswith("-"):
                words[-1] += f" {word}"
            else:
                words.append(word)
        for option in ("--sync", "--backup", "--join"):
            if len({value for name, value in pairwise(words) if name == option}) > 1:
                raise click.UsageError(f"Give {option} only once. The first cable is --sync, the second --backup.", ctx)
        return super().parse_args(ctx, words)


@needs_app("to read its configuration")
@command(cls=_SetupCommand)
@click.option("--sync", type=LINK_END, help="Own address on the sync link: a direct cable, or a VLAN of its own.")
@click.option("--backup", type=LINK_END, help="Own address on the backup link, a second cable.")
@click.option(
    "--virtual-ip",
    "virtual_ips",
    multiple=True,
    type=VIRTUAL_IP,
    help="On the first gateway: an address that is always on the active gateway. Give one or two.",
)
@click.option("--join", "peer", type=PEER_ADDRESS, help="On the second gateway: the first gateway's sync address.")
@web_unit_option
@environment_file_option
@pppoe_option
@click.option("--dry-run", is_flag=True, help="Show the plan; change nothing.")
@click.option("--yes", is_flag=True, help="Do not ask. The pairing code is read from standard input.")
@click.option("--replace-data", is_flag=True, help="With --yes: join even if this gateway may have more data.")
def setup(
    sync: LinkEndJson | None,
    backup: LinkEndJson | None,
    virtual_ips: tuple[VirtualIPJson, ...],
    peer: str | None,
    environment_files: tuple[str, ...],
    pppoe: bool,
    dry_run: bool,
    yes: bool,
    replace_data: bool,
) -> Output:
    """Make this machine a gateway of a cluster.

    Run this as root: on the first gateway with --virtual-ip, then on the second with --join. It sets the link's
    address, installs the agent, prepares PostgreSQL, forms the cluster and checks the result. It shows its plan first.
    After an interruption, run it again.
    """
    from ..installation.setup import Options, Setup  # imported late: it loads the database driver

    if virtual_ips and peer:
        raise click.UsageError("Give --virtual-ip on the first gateway and --join on the second, not both.")
    if wants_json() and not (yes or dry_run):
        raise click.UsageError("--json asks no questions, so it needs --yes or --dry-run.")
    if (yes or wants_json()) and not (sync and (virtual_ips or peer)):
        raise click.UsageError("Without questions, give --sync, and --virtual-ip or --join.")
    sync = sync or click.prompt("This gateway's address on the sync link, such as 192.168.254.1/30@eth1", type=LINK_END)
    if not (virtual_ips or peer):
        virtual_ips, peer = _ask_whether_to_create_or_join()
    state = extension.state()
    web = machine.assume_user(state.config, host_app.get_web_app())
    site = machine.build_machine_unit_settings(state.config, web, environment_files)
    options = Options(group_addresses_by_kind(sync, backup, None), virtual_ips, peer or "", site, pppoe, web)
    work = Setup(options, state.config, state.agent_config(), send, partial(_approve_join, yes, replace_data))
    steps = work.plan()
    if dry_run:
        plan = [{"step": step.title, "plan": step.plan} for step in steps]
        findings = [finding.as_dict() for finding in work.findings]
        return Output({"findings": findings, "steps": plan}, lambda _reply: _print_plan(work.findings, steps))
    if not wants_json():
        _print_plan(work.findings, steps)
    if not yes:
        click.confirm("Go ahead?", abort=True)
    if work.needs_code:
        work.code = _read_code(yes)
    done = [_run_step(step, f"[{number}/{len(steps)}]") for number, step in enumerate(steps, 1)]
    return _build_output(work, options, done)


def _ask_whether_to_create_or_join() -> tuple[tuple[VirtualIPJson, ...], str | None]:
    if click.confirm("Has the other gateway been set up, and printed a pairing code?", default=None):
        return (), click.prompt("Its address on the sync link, such as 192.168.254.1", type=PEER_ADDRESS)
    virtual_ips = [click.prompt("The virtual IP, such as 10.0.0.100/24@eth0", type=VIRTUAL_IP)]
    if click.confirm("Add a second virtual IP, for example on the WAN?"):
        virtual_ips.append(click.prompt("The second virtual IP, such as 203.0.113.4/29@eth3", type=VIRTUAL_IP))
    return tuple(virtual_ips), None


def _read_code(unattended: bool) -> str:
    """Return a well-formed pairing code. It is no option, because the process list would show it."""
    from ..membership.pairing import code_hash  # imported late: it loads the cryptography

    def parse(text: str) -> str:
        try:
            code_hash(text)
        except PairingFailed as error:
            raise click.BadParameter(error.message, param_hint="the pairing code") from None
        return text.strip()

    if not unattended or (sys.stdin.isatty() and not wants_json()):
        return str(click.prompt("Pairing code", value_proc=parse))
    if code := sys.stdin.readline(_MAX_CODE_LENGTH).strip():
        return parse(code)
    raise click.UsageError("Pass the pairing code on standard input: echo CODE | flask cluster setup --yes ...")


def _approve_join(yes: bool, replace_data: bool, preview: JoinPreview) -> None:
    """Show both gateways' data. If this gateway may have more, go on only if the operator says so."""
    if preview["findings"] and yes and not replace_data:
        raise ChecksFailed(
            [Finding(**finding) for finding in preview["findings"]],
            "This gateway has not joined, because it may have more data than the other one. "
            "To archive and replace its data, add --replace-data.",
        )
    if not wants_json():
        print_preview(preview)
    if preview["findings"] and not yes:
        click.confirm("Replace this gateway's data and join?", abort=True)


def _print_plan(findings: Sequence[Finding], steps: Sequence[Step]) -> None:
    echo("The plan:")
    for finding in findings:
        print_finding(finding)
    for step in steps:
        for number, line in enumerate(step.plan):
            echo(f"  {'' if number else step.title:13}{line}")


def _run_step(step: Step, position: str) -> dict[str, object]:
    """Run a step and print its progress. Return its entry in the output of ``--json``."""
    done = []
    if not wants_json():
        echo(f"{position} {step.title}")
    try:
        for line in step.run():
            done.append(line)
            if not wants_json():
                echo(f"  {line}")
    except ClusterError, KeyboardInterrupt:
        echo(f"Setup has stopped at the step {step.title}. The same command continues from there.", err=True)
        raise
    return {"step": step.title, "plan": step.plan, "done": done}


def _build_output(work: Setup, options: Options, steps: list[dict[str, object]]) -> Output:
    from ..installation.checks import build_report

    report = build_report(work.report)
    failed = any(step.failed for step in work.report)
    reported = {finding["key"] for finding in report["findings"]}
    warnings = [finding for finding in work.warnings if finding.key not in reported]
    reply = {
        "steps": steps,
        "checked": report["checked"],
        "findings": [*(finding.as_dict() for finding in warnings), *report["findings"]],
        "pairing": work.invitation and {**work.invitation, "command": _build_join_command(options)},
    }

    def print_result(_reply: object) -> None:
        print_report(work.report)
        for finding in warnings:
            print_finding(finding)
        if work.invitation:
            echo(describe_code(work.invitation))
            echo("Run this on the other gateway, with its own address on the link in place of ADDRESS:")
            echo(f"  {_build_join_command(options)}")
        elif not failed:
            echo("The two gateways are a pair.")
        else:
            echo("This gateway stays in the cluster. Mend what has failed, then run: flask cluster check")

    return Output(reply, print_result, failed)


def _build_join_command(options: Options) -> str:
    """Return the other gateway's command, with every option that both gateways need."""
    program = options.site.command
    words = list(program) if options.web.service and shutil.which("flask") != program[0] else ["flask"]
    if click.get_current_context().find_root().get_parameter_source("app") is ParameterSource.COMMANDLINE:
        words += ["--app", options.site.app]
    words += ["cluster", "setup"]
    for kind, end in options.ends.items():
        words += [f"--{kind}", f"ADDRESS/{end['address'].partition('/')[2]}@{end['port']}"]
    words += ["--join", strip_prefix_length(options.ends["sync"]["address"])]
    for file in options.site.environment_files:
        words += ["--environment-file", environment_file.get_source(file)]
    if click.get_current_context().get_parameter_source("web_unit") is ParameterSource.COMMANDLINE:
        words += ["--web-unit", options.web.service]
    if options.pppoe:
        words.append("--pppoe")
    needs_directory = options.web.is_directory_chosen and options.web.directory != "/"
    return (f"cd {shlex.quote(options.web.directory)} && " if needs_directory else "") + shlex.join(words)
