"""The coverage page, and the read-only REST endpoints for the state and coverage of the shared data."""

from collections.abc import Callable, Mapping

from flask import Blueprint, Response, jsonify

from ..core.health.status import Status
from ..core.i18n.sentence import Sentence
from ..core.node.api import GetStatus
from ..core.web.access import requires_permission
from ..core.web.navigation import DATA_MENU, MenuEntry, add_menu_entry
from ..core.web.page import PageResponse, page, send
from ..core.web.status_parts import add_status_context, register_polled_status_templates
from . import text
from .api import STATUS
from .scope.host_app import host_database

_COVERAGE_CONTEXTS: list[Callable[[], Mapping[str, object]]] = []


def add_coverage_context(function: Callable[[], Mapping[str, object]]) -> None:
    """Register a function that adds variables to the page *What is shared*."""
    if function not in _COVERAGE_CONTEXTS:
        _COVERAGE_CONTEXTS.append(function)


def register(blueprint: Blueprint) -> None:
    """Add the routes to a blueprint."""
    for path, view in (
        ("/coverage", coverage),
        ("/api/data", api_data_data),
        ("/api/data/coverage", api_data_coverage),
    ):
        blueprint.add_url_rule(path, view.__name__, view, methods=["GET"])
    add_menu_entry(MenuEntry(DATA_MENU, 50, Sentence("What is shared"), "coverage"))
    add_status_context(_status_context)
    register_polled_status_templates("data", measured=True)


def _status_context(status: Status) -> dict[str, object]:
    return {"data": text.describe(status)}


def has_database(status: Status | None) -> bool:
    """Return whether the pages about replicated data apply to this gateway."""
    return host_database().is_replicable() or bool(status and STATUS.of(status))


@requires_permission("view")
def coverage() -> PageResponse:
    """Show what is shared of every table and field, and why."""
    added = {name: value for function in _COVERAGE_CONTEXTS for name, value in function().items()}
    return page("coverage", coverage=host_database().coverage(), **added)


@requires_permission("view")
def api_data_data() -> Response:
    """Return the state of the shared data, and how much waits in quarantine."""
    return jsonify(STATUS.of(send(GetStatus())))


@requires_permission("view")
def api_data_coverage() -> Response:
    """Return which tables and columns are shared."""
    return jsonify(host_database().coverage())
