"""``hsmx-cluster definitions``."""

import click

from ...core.cli.base import Output, command, echo, send
from ...errors import RequestRefused
from . import api
from .wording import format_differences


@command()
@click.option("--accept", is_flag=True, help="Accept the present differences, until either definition changes.")
def definitions(accept: bool) -> Output:
    """Compare the definitions of both databases.

    These are functions, views, domains and extensions, and the triggers, defaults, indexes, rights and the like of
    shared tables. Exits with 1 unless they are equal, or every difference is accepted.
    """
    reply = send(api.AcceptDifferences() if accept else api.GetDifferences())
    if reply["obstacle"]:
        raise RequestRefused(reply["obstacle"], "`hsmx-cluster status` shows the state of both gateways.")
    return Output(reply, _print_differences, failed=bool(reply["open"]))


def _print_differences(reply: api.Differences) -> None:
    for line in format_differences(reply, with_accepted=True):
        echo(line)
    if not reply["differences"]:
        echo("Both databases have the same definitions.")
