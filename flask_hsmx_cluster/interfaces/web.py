"""The REST endpoint for the gateways' own addresses."""

from flask import Blueprint, Response, jsonify

from ..core.values import write
from ..core.web import page
from ..core.web.access import requires_permission
from ..core.web.page import send
from ..settings import interface_edit
from ..settings.api import GetSettings
from ..settings.client import require_cluster_settings
from .report import build_report


def register(blueprint: Blueprint) -> None:
    """Add the REST endpoint."""
    blueprint.add_url_rule("/api/interfaces", "api_get_interfaces", api_interfaces, methods=["GET"])


@requires_permission("view")
def api_interfaces() -> Response:
    """Return the configured and the current addresses of both gateways."""
    current = require_cluster_settings(send(GetSettings()))
    return jsonify(write(build_report(current, page.ports(), *interface_edit.fetch_peer_ports(send))))
