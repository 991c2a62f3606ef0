"""The blueprint: puts views, REST API and the other gateway's endpoints together."""

from __future__ import annotations

from typing import Any

from flask import Blueprint, Response

from .. import features
from ..extension import state
from ..text import status as words
from ..translate import TEMPLATE_NAMES
from . import access, api, host_compatibility, monitoring, openapi, pending, relay, views


def create_blueprint() -> Blueprint:
    """Return a new blueprint named ``hsmx_cluster``."""
    blueprint = Blueprint(
        "hsmx_cluster", __name__, template_folder="templates", static_folder="static", static_url_path="/static"
    )
    blueprint.url_value_preprocessor(host_compatibility.exempt_peer)
    blueprint.url_value_preprocessor(host_compatibility.keep_body)
    blueprint.before_request(access.guard)
    blueprint.before_request(api.check_query)
    blueprint.after_request(_add_security_headers)
    blueprint.context_processor(_template_names)
    features.load("api")
    for module in (*features.load("web"), views, pending, api, openapi, monitoring, relay):
        module.register(blueprint)
    return blueprint


def _add_security_headers(response: Response) -> Response:
    """Keep pages out of caches and out of other sites' frames, where a click could be lured onto a button."""
    response.headers.setdefault("X-Content-Type-Options", "nosniff")
    response.headers.setdefault("X-Frame-Options", "SAMEORIGIN")
    if response.direct_passthrough is False:
        response.headers.setdefault("Cache-Control", "no-store")
    return response


def _template_names() -> dict[str, Any]:
    app_state = state()
    return {
        **TEMPLATE_NAMES,
        "words": words,
        "hsmx_base": app_state.config.base_template,
        "network_settings_url": app_state.config.network_settings_url,
        "firewall_url": app_state.config.firewall_url,
    }
