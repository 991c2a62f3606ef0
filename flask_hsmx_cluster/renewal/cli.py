"""``flask cluster renewal ...``: certificates of both gateways, and the guide through a renewal or an upgrade."""

import click

from ..core.cli.base import (
    Output,
    echo,
    group,
    send,
    subcommand,
)
from . import api, text
from .steps import KINDS, Kind


@group("renewal", short_help="Renew certificates and upgrade gateways.")
def renewal() -> None:
    """Renew certificates and upgrade gateways.

    The gateways take turns, and the passive gateway goes first.
    """


@subcommand(renewal)
@click.option("--look", is_flag=True, help="Check both gateways' certificates first.")
def _status(look: bool) -> Output:
    """Show both gateways and the next step."""
    return Output(send(api.ReadCertificates() if look else api.GetRenewal()), _print_renewal)


@subcommand(renewal)
@click.argument("kind", type=click.Choice(KINDS), default="certificate")
def _begin(kind: Kind) -> Output:
    """Start a certificate renewal or an upgrade."""
    return Output(send(api.BeginRenewal(kind=kind)), _print_renewal)


@subcommand(renewal)
def _end() -> Output:
    """End the current renewal, finished or not."""
    return Output(send(api.EndRenewal()), "The renewal has ended. Nothing else was changed.")


def _print_renewal(renewal: api.RenewalStatus) -> None:
    if renewal["kind"] is not None:
        echo(f"{text.get_renewal_kind_title(renewal['kind'])}. {text.describe_progress(renewal)[1]}")
        _print_progress(renewal)
    for column, gateway in enumerate(renewal["gateways"]):
        echo(f"{gateway['name']}:")
        for line in text.compare_gateways(renewal):
            cell = line.cells[column]
            echo(f"  {line.label}: {f'{cell.sign} ' if cell.sign else ''}{cell.text}")


def _print_progress(renewal: api.RenewalStatus) -> None:
    for step in text.describe_steps(renewal):
        echo(f"  {step.sign} {step.title}")
        for line in filter(None, (step.text, step.note)):
            echo(f"      {line}")
        if step.key == "failover" and step.state == "now" and renewal["may_fail_over"]:
            echo("      flask cluster failover")
    for finding in renewal["checks"]:
        echo(f"  {'✕' if finding['blocking'] else '!'} {finding['text']} {finding['remedy']}".rstrip())
    if protocols := text.describe_protocol_compatibility(renewal):
        echo(f"  {protocols}")
