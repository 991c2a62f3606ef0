"""The two public endpoints, through which the other gateway's agent reaches this one's.

The web app relays opaque bytes to the agent, which alone has the keys.
Errors are answered with a status code and an empty body.
"""

from __future__ import annotations

import base64
import binascii
from typing import Any

from flask import Blueprint, Response, current_app, request

from ..control import MAX_MESSAGE
from ..errors import ClusterError
from ..extension import state
from . import host_compatibility
from .access import relay
from .page import http_status

_TYPE = "application/octet-stream"


def register(blueprint: Blueprint) -> None:
    """Add the endpoints."""
    blueprint.add_url_rule("/pair", view_func=pair, methods=["POST"])
    blueprint.add_url_rule("/peer", view_func=peer, methods=["POST"])
    blueprint.app_url_value_preprocessor(_by_address)


def _by_address(endpoint: str | None, values: dict[str, Any] | None) -> None:
    """Route the peer's requests although their Host header is an IP address.

    The address may be missing from TRUSTED_HOSTS. Before Flask 3.1 only SERVER_NAME was answered.
    """
    if request.routing_exception is None or request.method != "POST":
        return
    for rule in current_app.url_map.iter_rules():
        if rule.rule == request.path and hasattr(current_app.view_functions.get(rule.endpoint), "hsmx_relay"):
            request.url_rule, request.view_args, request.routing_exception = rule, {}, None
            # Flask has chosen whose preprocessors it calls already, and the blueprint's are not among them.
            host_compatibility.exempt_peer(rule.endpoint, {})
            host_compatibility.keep_body(rule.endpoint, {})


@relay("pair")
def pair() -> Response:
    """Relay a step of the pairing exchange."""
    return _relayed("pair", {})


@relay("peer")
def peer() -> Response:
    """Relay a sealed message of the other gateway, and say from where it came."""
    return _relayed("peer", {"address": request.remote_addr or ""})


def _relayed(verb: str, arguments: dict[str, str]) -> Response:
    if request.mimetype != _TYPE:
        return _empty(415)
    if (request.content_length or 0) > MAX_MESSAGE:
        return _empty(413)
    message = host_compatibility.complete_body()
    if not message:
        return _empty(400)
    if len(message) > MAX_MESSAGE:
        return _empty(413)
    try:
        answer = state().call(verb, message=base64.b64encode(message).decode(), **arguments)["message"]
        return Response(base64.b64decode(answer, validate=True), mimetype=_TYPE)
    except ClusterError as error:
        return _empty(http_status(error))
    except (KeyError, TypeError, binascii.Error):
        return _empty(502)


def _empty(code: int) -> Response:
    return Response(b"", code, mimetype=_TYPE)
