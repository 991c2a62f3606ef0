"""``flask cluster services``: the status of services, hooks and checks."""

from __future__ import annotations

from ..cli.base import call
from ..core.cli.base import (
    Section,
    command,
    echo,
    print_json,
)
from . import text as services_words


@command(Section.STATE, order=70)
def services(as_json: bool) -> None:
    """Show services, hooks and checks."""
    found = call("status")
    if as_json:
        return print_json(found["services"] or {})
    if found["cluster"] is None:
        return echo("This gateway is not in a cluster.")
    summary = services_words.describe(found)
    if summary is None:
        return echo("The firmware declares no services, hooks or checks.")
    print_services(summary)
    for row in summary.rows:
        echo(f"  {row.sign} {row.name}: {row.text}")


def print_services(summary: services_words.ServicesWords | None) -> None:
    if summary is not None:
        echo(f"Services: {summary.sign} {summary.text} {summary.remedy}".rstrip())
