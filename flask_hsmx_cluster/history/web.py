"""The pages of the history, the strip of the status page, and the support file."""

import json
import re
from types import SimpleNamespace

from flask import Blueprint, Response, abort, render_template, request

from ..core.i18n.sentence import Sentence
from ..core.node.api import ListEvents
from ..core.web.access import requires_permission
from ..core.web.layout import add_template_names
from ..core.web.masks import register_secret_mask
from ..core.web.navigation import MenuEntry, MenuSection, add_menu_entry
from ..core.web.page import PageResponse, page, send
from ..errors import ClusterError
from ..quarantine.masking import mask_event
from . import drawing, support_file, text
from .api import GetGraphs, GetHistory, GetIncident, History, IncidentDetails
from .config import INCIDENT_ID, SPANS

#: The number of events or incidents on one page.
PAGE_SIZE = 50

#: The functions that the templates call. Host apps override templates, so these names must not change.
_TEMPLATE_TEXT = SimpleNamespace(
    spans=text.get_time_span_labels,
    states=text.list_states,
    sign=text.describe_severity,
    incident_sign=text.describe_incident_severity,
    title=text.describe_incident,
    reason=text.describe_reason,
    outage=text.format_outage,
    figure=text.describe_figure,
    outage_method=text.describe_outage_method,
    mark=text.describe_incident_marker,
    marks=text.list_marker_kinds,
    lane=text.describe_gateway_timeline,
    gap_title=text.describe_gap,
    gap_reason=text.explain_gap,
    clock_notes=text.list_clock_corrections,
    relative=text.format_time_since_main_event,
    event_title=text.describe_event,
)


def register(blueprint: Blueprint) -> None:
    """Add the history routes to a blueprint, and the template globals that ``parts/history_strip.html`` uses."""
    blueprint.add_url_rule("/events", "events", events)
    blueprint.add_url_rule("/history", "history", history)
    blueprint.add_url_rule("/history/strip", "history_strip", strip_part)
    blueprint.add_url_rule("/history/incidents/<link>", "incident", incident)
    blueprint.add_url_rule("/history/support", "support", support)
    blueprint.add_url_rule("/api/support", "api_get_support", support)
    add_template_names(
        blueprint,
        lambda: {"history_words": _TEMPLATE_TEXT, "history_axis": drawing.Axis, "history_strip": fetch_role_timeline},
    )
    register_secret_mask(GetIncident, _mask_incident)
    menu = MenuSection(30, Sentence("History"))
    add_menu_entry(MenuEntry(menu, 10, Sentence("History"), "history"))
    add_menu_entry(MenuEntry(menu, 20, Sentence("Events"), "events"))


def _mask_incident(details: IncidentDetails) -> IncidentDetails:
    return {**details, "events": [mask_event(event) for event in details["events"]]}


@requires_permission("view")
def events() -> PageResponse:
    """Show this gateway's events with their details, newest first."""
    before = _read_cursor_argument()
    listed_events = send(ListEvents(limit=PAGE_SIZE, before=before))["events"]
    older = listed_events[-1]["id"] if len(listed_events) == PAGE_SIZE else None
    return page("events", events=listed_events, before=before, older=older)


@requires_permission("view")
def history() -> PageResponse:
    """Show the role timeline, the graphs and the incidents of a time span."""
    before = _read_cursor_argument()
    shown = _fetch_history(PAGE_SIZE if before else 10, before)
    graphs = drawing.draw_graphs(send(GetGraphs(span=shown["span"])))
    return page("history", history=shown, before=before, graphs=graphs)


def fetch_role_timeline() -> History | None:
    """Return the data of the role timeline, or None if it is unavailable, so that the page still renders."""
    try:
        return _fetch_history(limit=0)
    except ClusterError:
        return None


def _fetch_history(limit: int, before: int | None = None) -> History:
    """Return the span that the user chose. The default is a day, or an hour while the record is shorter than that."""
    history = send(GetHistory(span=_read_span_argument(), limit=limit, before=before))
    if "span" not in request.args and _is_new(history):
        return send(GetHistory(span="hour", limit=limit, before=before))
    return history


def _is_new(history: History) -> bool:
    """Return whether the record is too short to be seen in more than an hour's span."""
    known = (period for lane in history["lanes"] for period in lane["periods"] if period["state"] != "unknown")
    return all(text.seconds_between(period["since"], history["until"]) <= SPANS["hour"].length_s for period in known)


@requires_permission("view")
def strip_part() -> Response:
    """Return only the role timeline, for the page's refresh script; 304 if it is unchanged."""
    response = Response(render_template("hsmx_cluster/parts/history_strip.html", strip_only=True))
    response.add_etag()
    response.make_conditional(request)
    return response


@requires_permission("view")
def incident(link: str) -> PageResponse:
    """Show the incident of an event, with both gateways' events merged by time."""
    if not re.fullmatch(INCIDENT_ID, link):
        abort(404)
    return page("history_incident", incident=send(GetIncident(id=link)))


@requires_permission("administer")
def support() -> Response:
    """Return the support file as a download."""
    response = Response(json.dumps(support_file.collect(), indent=1), mimetype="application/json")
    response.headers.set("Content-Disposition", "attachment", filename=support_file.file_name())
    return response


def _read_span_argument() -> str:
    return span if (span := request.args.get("span", "")) in SPANS else "day"


def _read_cursor_argument() -> int | None:
    before = request.args.get("before", 0, type=int)
    return before if 0 < before < 2**62 else None
