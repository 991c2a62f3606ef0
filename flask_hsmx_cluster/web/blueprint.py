"""The blueprint: puts views, REST API and the other gateway's endpoints together."""

from __future__ import annotations

from typing import Any

from flask import Blueprint, Response

from ..extension import state
from ..files import web as files_web
from ..firewall import web as firewall_web
from ..history import web as history_web
from ..interfaces import web as interfaces_web
from ..networks import web as networks_web
from ..notify import web as notify_web
from ..peer import web as peer_web
from ..pppoe import web as pppoe_web
from ..rehearsal import web as rehearsal_web
from ..renewal import web as renewal_web
from ..replication import web as replication_web
from ..replication.quarantine import web as quarantine_web
from ..settings import web as settings_web
from ..text import status as words
from ..translate import TEMPLATE_NAMES
from . import access, api, host_compatibility, monitoring, openapi, relay, views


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
    for module in (
        views,
        peer_web,
        settings_web,
        history_web,
        quarantine_web,
        files_web,
        networks_web,
        interfaces_web,
        firewall_web,
        pppoe_web,
        notify_web,
        rehearsal_web,
        renewal_web,
        api,
        replication_web,
        openapi,
        monitoring,
        relay,
    ):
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
    found = state()
    return {
        **TEMPLATE_NAMES,
        "words": words,
        "hsmx_base": found.config.base_template,
        "network_settings_url": found.config.network_settings_url,
        "firewall_url": found.config.firewall_url,
    }
