"""The pages of the history, the strip of the status page, and the support file."""

from __future__ import annotations

import json
import re

from flask import Blueprint, Response, abort, render_template, request

from ..errors import ClusterError
from ..sentence import Sentence
from ..values import Json
from ..web.access import needs
from ..web.navigation import MenuEntry, MenuSection, add_menu_entry
from ..web.page import Answer, call, page
from . import drawing, support_file, text
from .config import INCIDENT_ID, SPANS

#: Events on one page.
PAGE = 50


def register(blueprint: Blueprint) -> None:
    """Add the routes to a blueprint, and the names that ``parts/history_strip.html`` needs."""
    blueprint.add_url_rule("/events", "events", events)
    blueprint.add_url_rule("/history", "history", history)
    blueprint.add_url_rule("/history/strip", "history_strip", strip_part)
    blueprint.add_url_rule("/history/incidents/<link>", "incident", incident)
    blueprint.add_url_rule("/history/support", "support", support)
    blueprint.add_url_rule("/api/support", "api_get_support", api_support)
    blueprint.context_processor(lambda: {"history_words": text, "history_axis": drawing.Axis, "history_strip": strip})
    menu = MenuSection(30, Sentence("History"))
    add_menu_entry(MenuEntry(menu, 10, Sentence("History"), "history"))
    add_menu_entry(MenuEntry(menu, 20, Sentence("Events"), "events"))


@needs("view")
def events() -> Answer:
    """Show this gateway's events, newest first, with the evidence."""
    before = _before()
    found = call("events", limit=PAGE, before=before)["events"]
    older = found[-1]["id"] if len(found) == PAGE else None
    return page("events", events=found, before=before, older=older)


@needs("view")
def history() -> Answer:
    """Show the strip, the graphs and the incidents of a time span."""
    before = _before()
    found = call("history", span=_span(), limit=10 if before is None else PAGE, **{"before": before} if before else {})
    return page("history", history=found, before=before, graphs=drawing.graphs(call("graphs", span=_span())))


def strip() -> Json | None:
    """Return the data of the strip; None if the agent has none. The page around the strip must still be shown."""
    try:
        return call("history", span=_span(), limit=0)
    except ClusterError:
        return None


@needs("view")
def strip_part() -> Response:
    """Return the strip alone, for the script that refreshes it; 304 if the script has it already."""
    response = Response(render_template("hsmx_cluster/parts/history_strip.html", strip_only=True))
    response.add_etag()
    response.make_conditional(request)
    return response


@needs("view")
def incident(link: str) -> Answer:
    """Show both gateways' events around an event, in one order."""
    if not re.fullmatch(INCIDENT_ID, link):
        abort(404)
    return page("history_incident", incident=call("incident", id=link))


@needs("administer")
def support() -> Response:
    """Return the support file as a download."""
    response = Response(json.dumps(support_file.collect(call), indent=1), mimetype="application/json")
    response.headers.set("Content-Disposition", "attachment", filename=support_file.file_name())
    return response


@needs("administer")
def api_support() -> Response:
    """Return the same under the path of the REST API."""
    return support()


def _span() -> str:
    return span if (span := request.args.get("span", "")) in SPANS else "day"


def _before() -> int | None:
    before = request.args.get("before", 0, type=int)
    return before if 0 < before < 2**62 else None
