"""``flask cluster firewall ...``: print the rules that the peer needs, and find rules that allow more."""

from __future__ import annotations

import sys

import click

from ..core.cli.base import (
    Section,
    echo,
    group,
    print_finding,
    print_json,
    subcommand,
)
from ..errors import Finding
from ..extension import firewall as firewall_report
from . import text as words


@group("firewall", Section.CONFIGURE, order=40, short_help="Show and check firewall rules.")
def firewall() -> None:
    """Show and check firewall rules."""


_PEERS = click.option(
    "--peer",
    "peers",
    multiple=True,
    metavar="ADDRESS",
    help="Address of the other gateway. Default: its addresses in the current settings.",
)


@subcommand(firewall)
@_PEERS
@click.option("--format", "form", type=click.Choice(["table", "nft", "iptables"]), default="table")
def _rules(peers: tuple[str, ...], form: str, as_json: bool) -> None:
    """Print the rules the other gateway needs."""
    report = firewall_report(peers)
    if as_json:
        return print_json(report)
    if not report["rules"]:
        echo("There is no other gateway yet. Give its addresses with --peer.", err=True)
        sys.exit(1)
    if form != "table":
        return click.echo(report["nftables" if form == "nft" else "iptables"], nl=False)
    for rule in report["rules"]:
        echo(f"{rule['port']}/{rule['protocol']:4} {rule['source']:40} {words.use(rule)}")
    return echo(words.versions(report))


@subcommand(firewall)
@_PEERS
def _check(peers: tuple[str, ...], as_json: bool) -> None:
    """Find rules that allow too much.

    Lists the rules that open the cluster's ports to more than the other gateway. Exits with 1 if there are any.
    """
    report = firewall_report(peers)
    if as_json:
        print_json({"findings": report["findings"], "closes": report["closes"], "table": report["table"]})
    else:
        for finding in report["findings"]:
            print_finding(Finding(**finding))
        for text in filter(None, (words.closing(report), words.table(report))):
            echo(text)
        if not report["findings"]:
            echo("No rule allows more than single addresses.")
    if report["findings"]:
        sys.exit(1)
