"""The pages of the history."""

from __future__ import annotations

from flask import Blueprint, request

from ..web.access import needs
from ..web.page import Answer, call, page


def register(blueprint: Blueprint) -> None:
    """Add the routes to a blueprint."""
    blueprint.add_url_rule("/events", "events", events)


@needs("view")
def events() -> Answer:
    """Show what happened, newest first, with the evidence."""
    before = request.args.get("before", None, type=int)
    found = call("events", limit=50, before=before)["events"]
    older = found[-1]["id"] if len(found) == 50 else None
    return page("events", events=found, before=before, older=older)
