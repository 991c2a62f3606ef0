"""``hsmx-cluster definitions``."""

import click

from ...core.cli.base import Output, command, echo, send
from ...errors import RequestRefused
from . import api
from .wording import format_differences


@command()
@click.option("--accept", is_flag=True, help="Accept the differences with these IDS, or all that may be accepted.")
@click.argument("ids", nargs=-1)
def definitions(accept: bool, ids: tuple[str, ...]) -> Output:
    """Compare the definitions of both databases.

    These are functions, views, domains, extensions and the app's time zone, and the columns, enums, constraints,
    triggers, indexes, rights and the like of shared tables. Each difference has an id, and the SQL that ends it. An
    acceptance holds until either definition changes. A difference that can stop replication can't be accepted.

    Exits with 1 unless the definitions are equal, or every difference is accepted.
    """
    if ids and not accept:
        raise click.UsageError("IDS need --accept.")
    reply = send(api.AcceptDifferences(ids=ids) if accept else api.GetDifferences())
    if reply["obstacle"]:
        raise RequestRefused(reply["obstacle"], "`hsmx-cluster status` shows the state of both gateways.")
    return Output(reply, _print_differences, failed=bool(reply["open"]))


def _print_differences(reply: api.Differences) -> None:
    for line in format_differences(reply, with_accepted=True):
        echo(line)
    if not reply["differences"]:
        echo("Both databases have the same definitions.")
