"""``flask cluster firewall ...``: print the rules that the peer needs, and find rules that allow more."""

import sys
from functools import partial

import click

from ..core.cli import connection, stdout
from ..core.cli.app_use import needs_app, waits_for_app
from ..core.cli.base import (
    Output,
    echo,
    group,
    print_finding,
    send,
    subcommand,
)
from . import text
from .api import FirewallReport, GetFirewall


@group("firewall", short_help="Show and check firewall rules.")
def firewall() -> None:
    """Show and check firewall rules."""


_peers_option = click.option(
    "--peer",
    "peers",
    multiple=True,
    metavar="ADDRESS",
    help="Address of the other gateway. Default: its addresses in the current settings.",
)


def _fetch_report(peers: tuple[str, ...]) -> FirewallReport:
    if connection.is_direct():
        return send(GetFirewall(peers=list(peers)))
    from .host_app import build_firewall_report  # imported late, because it needs the app

    return build_firewall_report(peers)


@waits_for_app
@subcommand(firewall)
@_peers_option
@click.option("--format", "output_format", type=click.Choice(["table", "nft", "iptables"]), default="table")
def _rules(peers: tuple[str, ...], output_format: str) -> Output:
    """Print the rules the other gateway needs."""
    return Output(_fetch_report(peers), partial(_print_rules, output_format))


def _print_rules(output_format: str, report: FirewallReport) -> None:
    if not report["rules"]:
        echo("There is no other gateway yet. Give its addresses with --peer.", err=True)
        sys.exit(1)
    if output_format != "table":
        stdout.write(report["nftables"] if output_format == "nft" else report["iptables"], nl=False)
        return
    for rule in report["rules"]:
        echo(f"{rule['port']}/{rule['protocol']:4} {rule['source']:40} {text.describe_port_purpose(rule)}")
    echo(text.describe_firmware(report))


@needs_app("to read its firewall rules")
@subcommand(firewall)
@_peers_option
def _check(peers: tuple[str, ...]) -> Output:
    """Find rules that allow too much.

    Lists the rules that open the cluster's ports to more than the other gateway. Exits with 1 if there are any.
    """
    report = _fetch_report(peers)
    summary = {"findings": report["findings"], "closes": report["closes"], "table": report["table"]}
    return Output(summary, lambda _summary: _print_findings(report), failed=bool(report["findings"]))


def _print_findings(report: FirewallReport) -> None:
    for finding in report["findings"]:
        print_finding(finding)
    for line in filter(None, (text.build_open_firewall_warning(report), text.describe_agent_firewall_rules(report))):
        echo(line)
    if not report["findings"]:
        echo("No rule allows more than single addresses.")
