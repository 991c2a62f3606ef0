"""The commands that form a cluster and dissolve it."""

from __future__ import annotations

import sys
from contextlib import suppress

import click

from ..cli.base import call
from ..core.cli.base import (
    Section,
    command,
    echo,
    print_finding,
    print_json,
)
from ..core.cli.options import Parsed
from ..errors import ClusterError, Finding
from ..settings import fields, parsing
from ..settings import model as settings
from ..settings.cli_options import Time, ends
from ..settings.cli_saving import (
    checked,
)
from ..text import status as words
from ..values import Json
from . import text as peer_words


@command(Section.MEMBERSHIP, order=20)
@click.option(
    "--virtual-ip",
    "virtual_ips",
    multiple=True,
    required=True,
    type=Parsed("ADDRESS/PREFIX@PORT[,off-subnet][,virtual-mac]", fields.virtual_ip),
    help="Address that is always on the active gateway. Give one or two.",
)
@ends
@click.option("--heartbeat-ms", type=Time("ms"), default=settings.HEARTBEAT_MS[1], show_default=True)
@click.option(
    "--ping-pongs",
    type=int,
    default=settings.PING_PONGS[1],
    show_default=True,
    help="Failed probes on each link before a failover.",
)
@click.option("--lease-s", type=Time("s"), default=settings.LEASE_S[1], show_default=True)
@click.option(
    "--boot-hold-s", type=Time("s"), default=settings.BOOT_HOLD_S[1], show_default=True, help="Start-up delay."
)
@click.option("--announce-refresh-s", type=Time("s"), default=settings.ANNOUNCE_REFRESH_S[1], show_default=True)
@click.option(
    "--stale-wait",
    type=Parsed("SECONDS|never", parsing.stale_wait),
    default=str(settings.STALE_WAIT_S[1]),
    show_default=True,
    help="Extra wait of a gateway that starts alone if its data may be outdated.",
)
@click.option(
    "--reference",
    "references",
    multiple=True,
    type=Parsed("ADDRESS", lambda text: str(fields.reference(text))),
    help="Address that a healthy gateway can reach. Give up to four.",
)
def create(
    virtual_ips: tuple[Json, ...],
    sync: Json,
    backup: Json | None,
    service: Json | None,
    references: tuple[str, ...],
    stale_wait: int | None,
    as_json: bool,
    **numbers: int,
) -> None:
    """Create a cluster and print a pairing code."""
    node = call("status")["node"]
    ends = {"sync": sync, "backup": backup, "service": service}
    wanted = {
        "cluster_id": "",
        "nodes": [{"node_id": node["id"], "name": node["name"]}],
        "virtual_ips": list(virtual_ips),
        "links": [{"kind": kind, "ends": {node["id"]: end}} for kind, end in ends.items() if end],
        "advanced": {**numbers, "stale_wait_s": stale_wait, "references": list(references)},
    }
    checked(wanted, node["id"])
    answer = call("create", settings=wanted)
    if as_json:
        return print_json(answer)
    echo("The cluster is created and this gateway is active.")
    _print_code(answer, words.bare(sync["address"]))


@command(Section.MEMBERSHIP, order=30)
def pairing_code(as_json: bool) -> None:
    """Print a new pairing code."""
    answer = call("pairing_code")
    if as_json:
        return print_json(answer)
    _print_code(answer, "ADDRESS")


def _print_code(answer: Json, address: str) -> None:
    echo(f"Pairing code: {answer['code']}  (valid for {words.duration(answer['expires_in_s'])}, for one gateway)")
    echo(f"On the other gateway: flask cluster join {address} --sync ADDRESS/PREFIX@PORT")


@command(Section.MEMBERSHIP, order=40)
@click.argument("address", type=Parsed("ADDRESS[:PORT]", fields.peer))
@click.argument("code", default="-")
@ends
@click.option("--yes", is_flag=True, help="Do not ask.")
def join(
    address: str, code: str, sync: Json, backup: Json | None, service: Json | None, yes: bool, as_json: bool
) -> None:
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
    ends = {"sync": sync, "backup": backup, "service": service}
    arguments = {"address": address, "code": code, "ends": {kind: end for kind, end in ends.items() if end}}
    # A script that captures the output would wait at a question that nobody sees.
    is_watched = prompted or (at_terminal and sys.stdout.isatty() and sys.stderr.isatty())
    if is_watched and not yes and not as_json:
        preview = call("join_preview", **arguments)
        # A script that was started at a terminal passes the code. Only a warning may stop it.
        if _print_preview(preview) and (prompted or preview["findings"]):
            click.confirm("Replace this gateway's data and join?", abort=True, err=True)
    elif not as_json:
        with suppress(ClusterError):  # the join reports its own errors
            _print_preview(call("join_preview", **arguments))
    answer = call("join", **arguments)
    if as_json:
        return print_json(answer)
    echo(f"This gateway has joined the cluster of {answer['peer']}.")
    for finding in answer["findings"]:
        print_finding(Finding(**finding), err=True)


def _print_preview(preview: Json) -> bool:
    """Print both gateways' shared data on the error output. Return whether any is shared."""
    amounts = peer_words.amounts(preview)
    if not amounts:
        return False
    echo(peer_words.consequence(preview), err=True)
    lines = [("", f"{preview['own']['name']} (replaced)", f"{preview['peer']['name']} (kept)"), *amounts]
    widths = [max(map(len, column)) for column in zip(*lines, strict=True)]
    for label, own, peer in lines:
        echo(f"  {label:{widths[0]}}  {own:>{widths[1]}}  {peer:>{widths[2]}}", err=True)
    for finding in preview["findings"]:
        print_finding(Finding(**finding), err=True)
    return True


@command(Section.MEMBERSHIP, order=60)
@click.option(
    "--force",
    is_flag=True,
    help="Leave even if the other gateway is unreachable. If it is off, no gateway serves any more.",
)
@click.option("--yes", is_flag=True, help="Do not ask.")
def leave(force: bool, yes: bool, as_json: bool) -> None:
    """Take this gateway out of the cluster.

    To remove a dead gateway, use `flask cluster replace` instead.
    """
    before = call("status")
    if not yes and not as_json and sys.stdin.isatty() and before["cluster"] is not None:
        for line in words.leave_plan(before):
            echo(f"- {line}")
        click.confirm("Leave the cluster?", abort=True)
    answer = call("leave", force=force)
    if as_json:
        return print_json(answer)
    echo(words.left(before, answer["peer_informed"]))


@command(Section.MEMBERSHIP, order=50)
@click.option("--yes", is_flag=True, help="Do not ask.")
def replace(yes: bool, as_json: bool) -> None:
    """Replace a gateway that is gone for good.

    Removes the other gateway from the cluster and prints a pairing code for the new machine.
    """
    before = call("status")
    if not yes and not as_json and sys.stdin.isatty() and before["peer"] is not None:
        for line in words.replace_plan(before):
            echo(f"- {line}")
        click.confirm(f"Replace {before['peer']['name']}?", abort=True)
    answer = call("replace")
    if as_json:
        return print_json(answer)
    echo(f"{answer['replaced']} was removed from the cluster. This gateway continues alone.")
    return _print_code(answer, "ADDRESS")


@command(Section.MEMBERSHIP, order=10)
def preflight(as_json: bool) -> None:
    """Check this gateway without changing it."""
    answer = call("preflight", settings=call("settings")["settings"])
    findings = [Finding(**finding) for finding in answer["findings"]]
    if as_json:
        print_json(answer)
    else:
        for item in answer["checked"]:
            echo(f"{'✓' if item['ok'] else '✕'} {item['text']}")
        for finding in findings:
            print_finding(finding)
    if any(finding.blocking for finding in findings):
        sys.exit(1)
