"""``flask cluster services``: the status of services, hooks and checks."""

from __future__ import annotations

from ..cli.base import call, command, print_json, say
from . import text as services_words


@command
def services(as_json: bool) -> None:
    """Show services, hooks and checks."""
    found = call("status")
    if as_json:
        return print_json(found["services"] or {})
    if found["cluster"] is None:
        return say("This gateway is not in a cluster.")
    summary = services_words.describe(found)
    if summary is None:
        return say("The firmware declares no services, hooks or checks.")
    print_services(summary)
    for row in summary.rows:
        say(f"  {row.sign} {row.name}: {row.text}")


def print_services(summary: services_words.ServicesWords | None) -> None:
    if summary is not None:
        say(f"Services: {summary.sign} {summary.text} {summary.remedy}".rstrip())
