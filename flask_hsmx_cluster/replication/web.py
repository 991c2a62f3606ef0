"""The read-only REST endpoints for shared data. Those that change something are in :mod:`..web.api`."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

from flask import Blueprint, Response, jsonify, request

from ..errors import ClusterError
from ..extension import state
from ..web.access import needs
from ..web.page import call, json_error
from .quarantine.filter import Filter
from .quarantine.web import exported, filter_from


def register(blueprint: Blueprint) -> None:
    """Add one view for each path."""
    for path, view in (
        ("", data),
        ("/coverage", coverage),
        ("/quarantine", quarantine),
        ("/quarantine/export", export),
        ("/quarantine/<int:row_id>", quarantine_row),
        ("/quarantine/sweep", swept),
        ("/aside", aside),
    ):
        blueprint.add_url_rule(f"/api/data{path}", f"api_data_{view.__name__}", view, methods=["GET"])


@needs("view")
def data() -> Response:
    """Return the state of the shared data, and how much waits in quarantine."""
    try:
        return jsonify(call("status")["data"])
    except ClusterError as error:
        return json_error(error)


@needs("view")
def coverage() -> Response:
    """Return which tables and columns are shared."""
    return jsonify(state().coverage().as_dict())


@needs("view")
def quarantine() -> Response:
    """Return a page of rows."""
    after, limit = request.args.get("after", 0, type=int), request.args.get("limit", Filter.limit, type=int)
    return _reply("quarantine", **replace(filter_from(request.args), after=after, limit=limit).page_arguments())


@needs("view")
def quarantine_row(row_id: int) -> Response:
    """Return one row with its values."""
    return _reply("quarantine_row", row_id=row_id)


@needs("view")
def swept() -> Response:
    """Return the progress of the bulk action."""
    return _reply("swept")


@needs("view")
def aside() -> Response:
    """Return a gateway's archived data."""
    return _reply("aside")


def _reply(verb: str, **arguments: Any) -> Response:
    try:
        return jsonify(call(verb, **{"node": request.args.get("node", ""), **arguments}))
    except ClusterError as error:
        return json_error(error)


@needs("view")
def export() -> Response:
    """Return all rows as a file, CSV or JSON."""
    try:
        return exported(request.args.get("format", "json"))
    except ClusterError as error:
        return json_error(error)
