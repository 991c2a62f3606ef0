"""``flask cluster events``, ``history``, ``incident`` and ``graphs``."""

import re
from functools import partial
from typing import Literal

import click

from ..core.cli.base import (
    Output,
    command,
    echo,
    send,
)
from ..core.cli.options import make_int_range
from ..core.health.events import EventJson
from ..core.i18n.translate import format_time
from ..core.node.api import EventList, EventQuery, ListEvents
from ..errors import RequestRefused
from . import api, text
from .config import INCIDENT_ID, SPANS

_span_option = click.option(
    "--span", type=click.Choice(list(SPANS)), default="day", show_default=True, help="The time span that ends now."
)


@command()
@click.option("--limit", type=make_int_range(EventQuery, "limit"), default=20, show_default=True)
@click.option("--before", type=int, help="Only events older than this id.")
def events(limit: int, before: int | None) -> Output:
    """List events, newest first."""
    return Output(send(ListEvents(limit=limit, before=before)), _print_events)


def _print_events(reply: EventList) -> None:
    for event in reply["events"]:
        _print_event(event, "seconds", {"critical": "✕", "warning": "!"}.get(event["severity"], " "), indent=4)


def _print_event(event: EventJson, style: Literal["seconds", "clock"], sign: str, indent: int) -> None:
    by = f" (by {event['user']})" if event.get("user") else ""
    echo(f"{format_time(event['at'], style)} {sign} {event['node']}: {event['text']}{by}")
    for line in event["evidence"]:
        echo(f"{'':{indent}}- {line}")


@command()
@_span_option
@click.option("--limit", type=make_int_range(api.GetHistory, "limit"), default=20, show_default=True)
@click.option("--before", type=make_int_range(api.GetHistory, "before"), help="Continue an earlier list.")
def history(span: str, limit: int, before: int | None) -> Output:
    """Show roles and incidents over time."""
    return Output(send(api.GetHistory(span=span, limit=limit, before=before)), partial(_print_history, span))


def _print_history(span: str, history: api.History) -> None:
    for lane in history["lanes"]:
        echo(f"{lane['name']}: {'; '.join(text.describe_time_in_each_state(lane['periods']))}")
    for gap in history.get("gaps", ()):
        echo(f"{format_time(gap['since'], 'seconds')} {'✕' if gap['confirmed'] else '!'} {text.describe_gap(gap)}")
        echo(f"    {text.explain_gap(gap)}")
    echo(f"Incidents in the last {text.get_time_span_labels()[span].removeprefix('1 ')}: {history['total']}")
    for incident in history["incidents"]:
        figure = text.describe_figure(incident).replace(":", "", 1)
        outage = f" ({figure[0].lower()}{figure[1:]})" if figure else ""
        sign = text.describe_incident_severity(incident)[1]
        title = text.describe_incident(incident)
        echo(f"{format_time(incident['at'], 'seconds')} {sign} {incident['id']}  {title}{outage}")
        echo(f"    {text.describe_reason(incident)}")
    if history["before"]:
        echo(f"Older ones: flask cluster history --span {span} --before {history['before']}")
    if history["problem"]:
        echo(f"! {history['problem']}")


@command()
@click.argument("link", metavar="[ID]", default="")
def incident(link: str) -> Output:
    """Show an incident of both gateways.

    Without an ID it shows the last failover.
    """
    if not re.fullmatch(INCIDENT_ID, link):
        raise RequestRefused("That is not the ID of an incident.", "`flask cluster history` lists the IDs.")
    return Output(send(api.GetIncident(id=link)), _print_incident)


def _print_incident(incident: api.IncidentDetails) -> None:
    echo(f"{text.describe_incident(incident)}, {format_time(incident['at'], 'seconds')} (incident {incident['id']})")
    echo(text.describe_reason(incident))
    if figure := text.describe_figure(incident):
        echo(
            f"{figure}."
            if not (incident["failover"] or incident["outage"])
            else f"{figure}. {text.describe_outage_method(incident)}"
        )
    for event in incident["events"]:
        _print_event(event, "clock", text.describe_severity(event["severity"])[1], indent=15)
    for note in text.list_clock_corrections(incident):
        echo(note)
    if incident["omitted"]:
        echo(f"Events that are not shown: {incident['omitted']}")
    if incident["problem"]:
        echo(f"! {incident['problem']}")


@command()
@_span_option
def graphs(span: str) -> Output:
    """Show round trip, loss, lag and kept changes.

    With --json it prints every point of the graphs.
    """
    return Output(send(api.GetGraphs(span=span)), _print_graphs)


def _print_graphs(graphs: api.Graphs) -> None:
    for name, (title, _hint) in text.list_metrics().items():
        figures = text.summarize_metric(name, graphs["series"][name], graphs.get("peaks_at", {}).get(name))
        echo(f"{title}: {', '.join(f'{label.lower()} {value}' for label, value in figures) or 'no values'}")
