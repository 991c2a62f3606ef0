"""``flask cluster renewal ...``: certificates of both gateways, and the guide through a renewal or an upgrade."""

from __future__ import annotations

from functools import partial

import click

from ..cli.base import call, cluster, command, print_json, say
from ..values import Json
from . import text as words


@cluster.group("renewal", short_help="Renew certificates and upgrade gateways.")
def renewal() -> None:
    """Renew certificates and upgrade gateways.

    The gateways take turns, and the passive gateway goes first.
    """


_renewal_command = partial(command, group=renewal)


@_renewal_command
@click.option("--look", is_flag=True, help="Check both gateways' certificates first.")
def _status(look: bool, as_json: bool) -> None:
    """Show both gateways and the next step."""
    _print(call("renewal_look" if look else "renewal"), as_json)


@_renewal_command
@click.argument("kind", type=click.Choice(words.KINDS), default="certificate")
def _begin(kind: str, as_json: bool) -> None:
    """Start a certificate renewal or an upgrade."""
    _print(call("renewal_begin", kind=kind), as_json)


@_renewal_command
def _end(as_json: bool) -> None:
    """End the current renewal, finished or not."""
    answer = call("renewal_end")
    if as_json:
        return print_json(answer)
    return say("The renewal has ended. Nothing else was changed.")


def _print(report: Json, as_json: bool) -> None:
    if as_json:
        return print_json(report)
    if report["kind"] is not None:
        say(f"{words.title(report['kind'])}. {words.headline(report)[1]}")
        for step in words.steps(report):
            say(f"  {step.sign} {step.title}")
            for text in filter(None, (step.text, step.note)):
                say(f"      {text}")
            if step.key == "failover" and step.state == "now" and report["may_fail_over"]:
                say("      flask cluster failover")
        for finding in report["checks"]:
            say(f"  {'✕' if finding['blocking'] else '!'} {finding['text']} {finding['remedy']}".rstrip())
        if text := words.protocols(report):
            say(f"  {text}")
    names = [gateway["name"] for gateway in report["gateways"]]
    for at, name in enumerate(names):
        say(f"{name}:")
        for line in words.lines(report):
            cell = line.cells[at]
            say(f"  {line.label}: {f'{cell.sign} ' if cell.sign else ''}{cell.text}")
    return None
