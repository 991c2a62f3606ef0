"""``flask cluster events``, ``watch``, ``history``, ``incident``, ``graphs`` and ``support``."""

from __future__ import annotations

import json
import re
import time
from pathlib import Path

import click
from flask.cli import with_appcontext

from ..cli.base import call, int_range
from ..core.cli.base import (
    Command,
    Section,
    command,
    echo,
    listed_in,
    print_json,
)
from ..errors import ClusterError, RequestRefused, cause_of
from ..extension import state
from ..linux import file_io
from ..signals import event_recorded
from ..translate import format_time
from ..values import Json
from ..verbs import EVENT_LIMIT, VERBS
from . import support_file, text
from .config import INCIDENT_ID, SPANS

#: Polling interval for events, s.
WATCH_INTERVAL_S = 2.0
_span = click.option(
    "--span", type=click.Choice(list(SPANS)), default="day", show_default=True, help="The time span that ends now."
)


@command(Section.STATE, order=20)
@click.option("--limit", type=int_range(EVENT_LIMIT), default=20, show_default=True)
@click.option("--before", type=int, help="Only events older than this id.")
def events(limit: int, before: int | None, as_json: bool) -> None:
    """List events, newest first."""
    found = call("events", limit=limit, before=before)
    if as_json:
        return print_json(found)
    for event in found["events"]:
        sign = {"critical": "✕", "warning": "!"}.get(event["severity"], " ")
        by = f" (by {event['user']})" if event.get("user") else ""
        echo(f"{format_time(event['at'], 'seconds')} {sign} {event['node']}: {event['text']}{by}")
        for line in event["evidence"]:
            echo(f"{'':4}- {line}")


@listed_in(Section.STATE, order=30)
@click.command("watch", cls=Command, short_help="Print events as they happen.")
@click.option("--after", type=click.IntRange(min=0), help="Start after this event. Default: only new events.")
@click.option("--once", is_flag=True, help="Print the position to continue from, and exit.")
@with_appcontext
def watch(after: int | None, once: bool) -> None:
    """Print events as they happen, and send the host's signals for them. Runs until it is stopped."""

    def show(_sender: object, **event: object) -> None:
        echo(f"{event['at']} {text.event_kind(str(event['kind']))}: {event['text']}")

    with event_recorded.connected_to(show):
        while True:
            try:
                after = state().send_events(after)
            except ClusterError:  # the agent restarts, or waits for the repair of its store
                if once:
                    raise
            if once:
                return echo(str(after))
            time.sleep(WATCH_INTERVAL_S)


@command(Section.STATE, order=40)
@_span
@click.option("--limit", type=int_range(VERBS["history"].arguments["limit"]), default=20, show_default=True)
@click.option("--before", type=int_range(VERBS["history"].arguments["before"]), help="Continue an earlier list.")
def history(span: str, limit: int, before: int | None, as_json: bool) -> None:
    """Show roles and incidents over time."""
    found = call("history", span=span, limit=limit, **{"before": before} if before else {})
    if as_json:
        return print_json(found)
    for lane in found["lanes"]:
        echo(f"{lane['name']}: {'; '.join(text.totals(lane['periods']))}")
    for gap in found.get("gaps", ()):
        echo(f"{format_time(gap['since'], 'seconds')} {'✕' if gap['confirmed'] else '!'} {text.gap_title(gap)}")
        echo(f"    {text.gap_reason(gap)}")
    echo(f"Incidents in the last {text.spans()[span].removeprefix('1 ')}: {found['total']}")
    for entry in found["incidents"]:
        outage = f" (outage {text.outage(entry)})" if entry["outage"] else ""
        at = format_time(entry["at"], "seconds")
        sign = text.incident_sign(entry)[1]
        echo(f"{at} {sign} {entry['id']}  {text.title(entry)}{outage}")
        echo(f"    {text.reason(entry)}")
    if found["before"]:
        echo(f"Older ones: flask cluster history --span {span} --before {found['before']}")
    return _say_problem(found)


@command(Section.STATE, order=50)
@click.argument("link", metavar="[ID]", default="")
def incident(link: str, as_json: bool) -> None:
    """Show an incident of both gateways.

    Without an ID it shows the last failover.
    """
    if not re.fullmatch(INCIDENT_ID, link):
        raise RequestRefused("That is not the ID of an incident.", "`flask cluster history` lists the IDs.")
    found = call("incident", id=link)
    if as_json:
        return print_json(found)
    echo(f"{text.title(found)}, {format_time(found['at'], 'seconds')} (incident {found['id']})")
    echo(text.reason(found))
    if found["outage"]:
        echo(f"Outage: {text.outage(found)}. {text.outage_method(found)}")
    for event in found["events"]:
        by = f" (by {event['user']})" if event["user"] else ""
        sign = text.sign(event["severity"])[1]
        echo(f"{format_time(event['at'], 'clock')} {sign} {event['node']}: {event['text']}{by}")
        for line in event["evidence"]:
            echo(f"{'':15}- {line}")
    for note in text.clock_notes(found):
        echo(note)
    if found["omitted"]:
        echo(f"Events that are not shown: {found['omitted']}")
    return _say_problem(found)


@command(Section.STATE, order=60)
@_span
def graphs(span: str, as_json: bool) -> None:
    """Show round trip, loss, lag and WAL kept.

    With --json it prints every point of the graphs.
    """
    found = call("graphs", span=span)
    if as_json:
        return print_json(found)
    for name, (title, _hint) in text.metrics().items():
        figures = text.summary(name, found["series"][name])
        echo(f"{title}: {', '.join(f'{label.lower()} {value}' for label, value in figures) or 'no values'}")
    return None


@command(Section.STATE, order=90)
@click.option(
    "--output",
    type=click.Path(dir_okay=False, path_type=Path),
    help="The file to write. By default it is named after the time.",
)
def support(output: Path | None, as_json: bool) -> None:
    """Write one file for support.

    It has status, events, settings without secrets, log and versions of both gateways. With --json and without
    --output it is printed instead. If the agent is down, it has the error, versions and the journal.
    """
    if output is not None and output.exists() and not output.is_file():
        raise RequestRefused(f"{output} is not a regular file.", "Name a file, or print the content with --json.")
    found = support_file.collect(call)
    if as_json and output is None:
        return print_json(found)
    path = output or Path(support_file.file_name())
    try:
        file_io.write(path, json.dumps(found, indent=1))
    except OSError as error:
        raise RequestRefused(
            f"{path} cannot be written: {cause_of(error)}.", "Name another place with --output."
        ) from None
    if as_json:
        return print_json({"file": str(path), "missing": found["missing"]})
    echo(f"Wrote {path}.")
    for missing in found["missing"]:
        echo(f"  Missing from {missing['gateway']}: {missing['part']}. {missing['why']}")
    return None


def _say_problem(found: Json) -> None:
    if found["problem"]:
        echo(f"! {found['problem']}")
