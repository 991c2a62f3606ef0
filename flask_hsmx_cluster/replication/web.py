"""The coverage page, and the read-only REST endpoints for the state and coverage of the shared data."""

from __future__ import annotations

from flask import Blueprint, Response, jsonify

from ..errors import ClusterError
from ..extension import state
from ..web.access import needs
from ..web.page import Answer, call, json_error, page


def register(blueprint: Blueprint) -> None:
    """Add the routes to a blueprint."""
    for path, view in (
        ("/coverage", coverage),
        ("/api/data", api_data_data),
        ("/api/data/coverage", api_data_coverage),
    ):
        blueprint.add_url_rule(path, view.__name__, view, methods=["GET"])


@needs("view")
def coverage() -> Answer:
    """Show what is shared of every table and field, and why."""
    return page("coverage", coverage=state().coverage())


@needs("view")
def api_data_data() -> Response:
    """Return the state of the shared data, and how much waits in quarantine."""
    try:
        return jsonify(call("status")["data"])
    except ClusterError as error:
        return json_error(error)


@needs("view")
def api_data_coverage() -> Response:
    """Return which tables and columns are shared."""
    return jsonify(state().coverage().as_dict())
