"""``flask cluster services``: the status of services, hooks and checks."""

from ..core.cli.base import (
    Output,
    command,
    echo,
    send,
)
from ..core.health.status import Status
from ..core.node.api import GetStatus
from . import api, text


@command()
def services() -> Output:
    """Show services, hooks and checks."""
    status = send(GetStatus())
    return Output(api.STATUS.of(status) or {}, lambda _services: _print_services(status))


def _print_services(status: Status) -> None:
    if status["cluster"] is None:
        echo("This gateway is not in a cluster.")
    elif (summary := text.describe(status)) is None:
        echo("The firmware declares no services, hooks or checks.")
    else:
        echo(f"Services: {summary.sign} {summary.text} {summary.remedy}".rstrip())
        for row in summary.rows:
            echo(f"  {row.sign} {row.name}: {row.text}")
