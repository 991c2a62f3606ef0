"""``flask cluster renewal ...``: certificates of both gateways, and the guide through a renewal or an upgrade."""

from __future__ import annotations

import click

from ..cli.base import call
from ..core.cli.base import (
    Section,
    echo,
    group,
    print_json,
    subcommand,
)
from ..values import Json
from . import text as words


@group("renewal", Section.OPERATE, order=50, short_help="Renew certificates and upgrade gateways.")
def renewal() -> None:
    """Renew certificates and upgrade gateways.

    The gateways take turns, and the passive gateway goes first.
    """


@subcommand(renewal)
@click.option("--look", is_flag=True, help="Check both gateways' certificates first.")
def _status(look: bool, as_json: bool) -> None:
    """Show both gateways and the next step."""
    _print(call("renewal_look" if look else "renewal"), as_json)


@subcommand(renewal)
@click.argument("kind", type=click.Choice(words.KINDS), default="certificate")
def _begin(kind: str, as_json: bool) -> None:
    """Start a certificate renewal or an upgrade."""
    _print(call("renewal_begin", kind=kind), as_json)


@subcommand(renewal)
def _end(as_json: bool) -> None:
    """End the current renewal, finished or not."""
    answer = call("renewal_end")
    if as_json:
        return print_json(answer)
    return echo("The renewal has ended. Nothing else was changed.")


def _print(report: Json, as_json: bool) -> None:
    if as_json:
        return print_json(report)
    if report["kind"] is not None:
        echo(f"{words.title(report['kind'])}. {words.headline(report)[1]}")
        for step in words.steps(report):
            echo(f"  {step.sign} {step.title}")
            for text in filter(None, (step.text, step.note)):
                echo(f"      {text}")
            if step.key == "failover" and step.state == "now" and report["may_fail_over"]:
                echo("      flask cluster failover")
        for finding in report["checks"]:
            echo(f"  {'✕' if finding['blocking'] else '!'} {finding['text']} {finding['remedy']}".rstrip())
        if text := words.protocols(report):
            echo(f"  {text}")
    names = [gateway["name"] for gateway in report["gateways"]]
    for at, name in enumerate(names):
        echo(f"{name}:")
        for line in words.lines(report):
            cell = line.cells[at]
            echo(f"  {line.label}: {f'{cell.sign} ' if cell.sign else ''}{cell.text}")
    return None
