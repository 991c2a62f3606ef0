"""``flask cluster promise``."""

from ..core.cli.base import (
    Output,
    command,
    echo,
    send,
)
from ..core.decision.bounds import Site
from ..core.node.api import GetStatus
from . import guarantees, text


@command()
def promise() -> Output:
    """Show the longest outage for each fault."""
    site, formed = guarantees.fetch_site(send)
    return Output(guarantees.guarantees_to_json(site, formed), lambda _reply: _print_guarantees(site, formed))


def _print_guarantees(site: Site, formed: bool) -> None:
    timing = site.timing
    if not formed:
        echo("This gateway is not in a cluster. With the default settings:")
    elif caveat := text.describe_missing_spare(send(GetStatus())):
        echo(f"! {caveat}")
    echo(f"Guarantees with heartbeats every {timing.interval_s * 1000:.0f} ms and a lease of {timing.lease_s:.0f} s:")
    for guarantee in guarantees.list_guarantees(site):
        echo(f"{'!' if guarantee.endless else ' '} {guarantee.title}")
        echo(f"    longest outage: {guarantee.none}; longest split-brain: {guarantee.two}")
        echo(f"    {guarantee.why}")
    for line in (*guarantees.describe_guarantee_limitations(site), *guarantees.list_guarantee_assumptions(site)):
        echo(f"- {line}")
