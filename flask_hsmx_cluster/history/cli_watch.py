"""``flask cluster watch``."""

import time

import click
from flask.cli import with_appcontext

from ..core.cli.app_use import needs_app
from ..core.cli.base import (
    Command,
    declare,
    echo,
)
from ..core.web.state import get_app, state
from ..errors import ClusterError
from ..signals import send_event
from . import text

#: Polling interval for events, in seconds.
WATCH_INTERVAL_S = 2.0


@needs_app("to call its receivers")
@declare
@click.command("watch", cls=Command, short_help="Print events as they happen.")
@click.option("--after", type=click.IntRange(min=0), help="Start after this event. Default: only new events.")
@click.option("--once", is_flag=True, help="Print the position to continue from, and exit.")
@with_appcontext
def watch(after: int | None, once: bool) -> None:
    """Print events as they happen, and send the host's signals for them. Runs until it is stopped."""
    while True:
        try:
            new_events, after = state().event_feed.read(after)
        except ClusterError:  # The agent is restarting, or is waiting until its store is repaired.
            if once:
                raise
        else:
            for event in new_events:
                echo(f"{event['at']} {text.describe_event_kind(event['kind'])}: {event['text']}")
                send_event(get_app(), event)
        if once:
            return echo(str(after))
        time.sleep(WATCH_INTERVAL_S)
