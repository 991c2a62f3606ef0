"""The commands that form a cluster and dissolve it."""

import sys
from collections.abc import Mapping, Sequence
from contextlib import suppress

import click

from ..core.cli import stdout
from ..core.cli.base import (
    Output,
    command,
    echo,
    may_prompt,
    print_finding,
    send,
    wants_json,
)
from ..core.cli.options import ParsedOption, yes_option
from ..core.i18n.formats import format_duration, strip_prefix_length
from ..core.node.api import GetStatus
from ..core.settings import model as settings
from ..core.settings.json_form import AdvancedSettingsJson, LinkEndJson, NodeJson, SettingsJson, VirtualIPJson
from ..core.settings.model import LinkKind
from ..errors import ClusterError
from ..settings import fields, parsing
from ..settings.api import GetSettings, PreflightReport, RunPreflight
from ..settings.cli_options import PEER_ADDRESS, VIRTUAL_IP, DurationType, add_link_options
from ..settings.cli_saving import (
    require_valid_settings,
)
from . import api, text


@command()
@click.option(
    "--virtual-ip",
    "virtual_ips",
    multiple=True,
    required=True,
    type=VIRTUAL_IP,
    help="Address that is always on the active gateway. Give one or two.",
)
@add_link_options
@click.option("--heartbeat-ms", type=DurationType("ms"), default=settings.HEARTBEAT_MS.default, show_default=True)
@click.option(
    "--ping-pongs",
    type=int,
    default=settings.PING_PONGS.default,
    show_default=True,
    help="Failed probes on each link before a failover.",
)
@click.option("--lease-s", type=DurationType("s"), default=settings.LEASE_S.default, show_default=True)
@click.option(
    "--boot-hold-s",
    type=DurationType("s"),
    default=settings.BOOT_HOLD_S.default,
    show_default=True,
    help="Start-up delay.",
)
@click.option(
    "--announce-refresh-s", type=DurationType("s"), default=settings.ANNOUNCE_REFRESH_S.default, show_default=True
)
@click.option(
    "--stale-wait",
    type=ParsedOption("SECONDS|never", parsing.parse_stale_data_wait),
    default=str(settings.STALE_WAIT_S.default),
    show_default=True,
    help="How long writes wait for an absent gateway that may have newer data.",
)
@click.option(
    "--reference",
    "references",
    multiple=True,
    type=ParsedOption("ADDRESS", lambda typed: str(fields.parse_address_without_prefix(typed))),
    help="Address that a healthy gateway can reach. Give up to four.",
)
def create(
    virtual_ips: tuple[VirtualIPJson, ...],
    sync: LinkEndJson,
    backup: LinkEndJson | None,
    service: LinkEndJson | None,
    heartbeat_ms: int,
    ping_pongs: int,
    lease_s: int,
    boot_hold_s: int,
    announce_refresh_s: int,
    stale_wait: int | None,
    references: tuple[str, ...],
) -> Output:
    """Create a cluster and print a pairing code."""
    node = send(GetStatus())["node"]
    new_settings = build_first_settings(
        {"node_id": node["id"], "name": node["name"]},
        virtual_ips,
        group_addresses_by_kind(sync, backup, service),
        {
            "heartbeat_ms": heartbeat_ms,
            "ping_pongs": ping_pongs,
            "lease_s": lease_s,
            "boot_hold_s": boot_hold_s,
            "announce_refresh_s": announce_refresh_s,
            "stale_wait_s": stale_wait,
            "references": list(references),
        },
    )
    require_valid_settings(new_settings, node["id"])

    def print_created(code: api.PairingCode) -> None:
        echo("The cluster is created and this gateway is active.")
        _print_code(code, strip_prefix_length(sync["address"]))

    return Output(send(api.CreateCluster(settings=new_settings)), print_created)


def build_first_settings(
    node: NodeJson,
    virtual_ips: Sequence[VirtualIPJson],
    ends: Mapping[LinkKind, LinkEndJson],
    advanced: AdvancedSettingsJson,
) -> SettingsJson:
    """Return the settings of a new cluster, which has one gateway."""
    return SettingsJson(
        cluster_id="",
        nodes=[node],
        virtual_ips=list(virtual_ips),
        links=[{"kind": kind, "ends": {node["node_id"]: end}} for kind, end in ends.items()],
        advanced=advanced,
    )


def group_addresses_by_kind(
    sync: LinkEndJson, backup: LinkEndJson | None, service: LinkEndJson | None
) -> dict[LinkKind, LinkEndJson]:
    """Return the link addresses that were given, by the kind of link."""
    ends: dict[LinkKind, LinkEndJson | None] = {"sync": sync, "backup": backup, "service": service}
    return {kind: end for kind, end in ends.items() if end}


@command()
def pairing_code() -> Output:
    """Print a new pairing code."""
    return Output(send(api.CreatePairingCode()), _print_code)


def describe_code(reply: api.PairingCode | api.ReplaceResult) -> str:
    return f"Pairing code: {reply['code']}  (valid for {format_duration(reply['expires_in_s'])}, for one gateway)"


def _print_code(reply: api.PairingCode, address: str = "ADDRESS") -> None:
    echo(describe_code(reply))
    echo(f"On the other gateway: flask cluster join {address} --sync ADDRESS/PREFIX@PORT")


@command()
@click.argument("address", type=PEER_ADDRESS)
@click.argument("code", default="-")
@add_link_options
@yes_option
def join(
    address: str, code: str, sync: LinkEndJson, backup: LinkEndJson | None, service: LinkEndJson | None, yes: bool
) -> Output:
    """Join the cluster of another gateway.

    This gateway's shared data is archived, and replaced with the other gateway's.

    ADDRESS is that gateway's address, and CODE its pairing code. Without CODE, the code is read from standard input,
    which keeps it out of the process list.
    """
    at_terminal = sys.stdin.isatty()
    prompted = code == "-" and at_terminal
    if prompted:
        click.echo("Pairing code: ", nl=False, err=True)
    if code == "-":
        code = sys.stdin.readline().strip()
    ends = {str(kind): end for kind, end in group_addresses_by_kind(sync, backup, service).items()}
    preview_request = api.PreviewJoin(address=address, code=code, ends=ends)
    # Prompt only if a person can see the question. A script that captures the output would hang.
    is_watched = prompted or (at_terminal and stdout.get_stream().isatty() and sys.stderr.isatty())
    if is_watched and not yes and not wants_json():
        preview = send(preview_request)
        # A script passes the code as an argument. Ask for its confirmation only if the preview has a warning.
        if print_preview(preview) and (prompted or preview["findings"]):
            click.confirm("Replace this gateway's data and join?", abort=True, err=True)
    else:
        # An error of the preview is ignored, because the join that follows reports the same error.
        with suppress(ClusterError):
            print_preview(send(preview_request))
    return Output(send(api.JoinCluster(address=address, code=code, ends=ends)), _print_joined)


def _print_joined(result: api.JoinResult) -> None:
    echo(f"This gateway has joined the cluster of {result['peer']}.")
    for finding in result["findings"]:
        print_finding(finding, err=True)


def print_preview(preview: api.JoinPreview) -> bool:
    """Print both gateways' shared data on the error output. Return whether any is shared."""
    amounts = text.compare_inventories(preview)
    if not amounts:
        return False
    echo(text.describe_join_consequence(preview), err=True)
    lines = [("", f"{preview['own']['name']} (replaced)", f"{preview['peer']['name']} (kept)"), *amounts]
    widths = [max(map(len, column)) for column in zip(*lines, strict=True)]
    for label, own, peer in lines:
        echo(f"  {label:{widths[0]}}  {own:>{widths[1]}}  {peer:>{widths[2]}}", err=True)
    for finding in preview["findings"]:
        print_finding(finding, err=True)
    return True


@command()
@click.option(
    "--force",
    is_flag=True,
    help="Leave even if the other gateway is unreachable. If it is off, no gateway serves any more.",
)
@yes_option
def leave(force: bool, yes: bool) -> Output:
    """Take this gateway out of the cluster.

    To remove a dead gateway, use `flask cluster replace` instead.
    """
    status = send(GetStatus())
    if not yes and may_prompt() and status["cluster"] is not None:
        for line in text.plan_leave(status):
            echo(f"- {line}")
        click.confirm("Leave the cluster?", abort=True)
    reply = send(api.LeaveCluster(force=force))
    return Output(reply, text.describe_completed_leave(status, reply["peer_informed"]))


@command()
@yes_option
def replace(yes: bool) -> Output:
    """Replace a gateway that is gone for good.

    Removes the other gateway from the cluster and prints a pairing code for the new machine.
    """
    status = send(GetStatus())
    if not yes and may_prompt() and status["peer"] is not None:
        for line in text.describe_replacement_effects(status):
            echo(f"- {line}")
        click.confirm(f"Replace {status['peer']['name']}?", abort=True)
    return Output(send(api.ReplacePeer()), _print_replaced)


def _print_replaced(result: api.ReplaceResult) -> None:
    echo(f"{result['replaced']} was removed from the cluster. This gateway continues alone.")
    echo(describe_code(result))
    echo("On the new machine, as root: flask cluster setup --sync ADDRESS/PREFIX@PORT --join ADDRESS")
    echo("--sync is the sync address of the former gateway, and --join that of this one.")


@command()
def preflight() -> Output:
    """Check this gateway without changing it."""
    report = send(RunPreflight(settings=send(GetSettings())["settings"]))
    return Output(report, _print_preflight, failed=any(finding["blocking"] for finding in report["findings"]))


def _print_preflight(report: PreflightReport) -> None:
    for check in report["checked"]:
        echo(f"{'✓' if check['ok'] else '✕'} {check['text']}")
    for finding in report["findings"]:
        print_finding(finding)
