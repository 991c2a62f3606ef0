"""The two public endpoints, through which the other gateway's agent reaches this one's.

The web app relays opaque bytes to the agent, which alone has the keys.
Errors are answered with a status code and an empty body.
"""

import base64
import binascii
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Any

from flask import (
    Blueprint,
    Flask,
    Response,
    after_this_request,
    current_app,
    got_request_exception,
    request,
    request_finished,
    request_started,
)
from flask.blueprints import BlueprintSetupState

from ..core.node.api import (
    APP_HEADER,
    ELECTION_QUERY,
    FRONT_PAGE_HEADER,
    FRONT_PAGE_QUERY,
    RelayedMessage,
    RelayPeerMessage,
    RequireFrontPageRequest,
)
from ..core.rpc.client import MAX_MESSAGE
from ..core.rpc.request import ControlRequest
from ..core.web import host_compatibility
from ..core.web.access import is_peer_request, peer_endpoint
from ..core.web.page import get_http_status
from ..core.web.state import get_app, state
from ..errors import ClusterError
from ..files.config import Files
from ..files.private_files import share_private_files
from ..host.scheduled_jobs import report_watched_locks
from ..membership.api import RelayPairingMessage
from . import front_page
from .session_keys import report_session_keys

_CONTENT_TYPE = "application/octet-stream"
#: This key in the WSGI environment records that the relay view has run.
_RELAYED = "hsmx_cluster.relayed"
#: These HTTP statuses are never overridden, because with them the host app deliberately rejects the sender.
_ACCESS_DENIED = (401, 403, 429)


def register(blueprint: Blueprint) -> None:
    """Add the endpoints that relay the peer's messages to the agent."""
    blueprint.add_url_rule("/pair", view_func=pair, methods=["POST"])
    blueprint.add_url_rule("/peer", view_func=peer, methods=["POST", "HEAD"])
    blueprint.record_once(_connect_signals)


def _connect_signals(setup: BlueprintSetupState) -> None:
    request_started.connect(_accept_peer_host_header, setup.app)
    request_finished.connect(_mark_own_answer, setup.app)
    got_request_exception.connect(_mark_coming_error_page, setup.app)


def _mark_own_answer(_app: Flask, response: Any, **_extra: Any) -> Any:
    if is_peer_request():
        response.headers[APP_HEADER] = "1"
    return response


def _mark_coming_error_page(app: Flask, **_extra: Any) -> None:
    """Mark the page early: Flask sends no ``request_finished`` if a hook or the session fails for that page too."""
    after_this_request(partial(_mark_own_answer, app))


def _accept_peer_host_header(app: Flask, **_extra: Any) -> None:
    """Accept the peer's requests, although their Host header is an IP address.

    The address may be missing from TRUSTED_HOSTS, or differ from SERVER_NAME. The host may also check it by itself.
    """
    if request.method not in ("POST", "HEAD"):
        return
    if request.routing_exception is not None:
        for rule in app.url_map.iter_rules():
            if rule.rule == request.path and hasattr(app.view_functions.get(rule.endpoint), "hsmx_relay"):
                request.url_rule = rule
                request.view_args = {}
                request.routing_exception = None
                request.trusted_hosts = None  # otherwise reading request.url would raise
    if is_peer_request():
        after_this_request(_relay_if_host_app_intercepted_request)


def _relay_if_host_app_intercepted_request(response: Any) -> Any:
    """Run the peer endpoint even if a ``before_request`` function answered with a redirect or an error."""
    if _RELAYED in request.environ or response.status_code in _ACCESS_DENIED:
        return response
    return current_app.view_functions[str(request.endpoint)]()


@peer_endpoint("pair")
def pair() -> Response:
    """Relay a step of the pairing exchange."""
    return _relay_request_body_to_agent(lambda message: RelayPairingMessage(message=message))


@peer_endpoint("peer")
def peer() -> Response:
    """Relay an encrypted message from the other gateway to the agent, with the sender's address."""
    address = request.remote_addr or ""
    if address in ("", "localhost", "<local>"):  # what servers say for a proxy on their Unix socket
        address = "127.0.0.1"
    return _relay_request_body_to_agent(lambda message: RelayPeerMessage(message=message, address=address))


def _relay_request_body_to_agent(make_request: Callable[[str], ControlRequest[RelayedMessage]]) -> Response:
    request.environ[_RELAYED] = True
    if request.method == "HEAD":
        return _answer_probe()
    if request.mimetype != _CONTENT_TYPE:
        return _make_empty_response(415)
    if (request.content_length or 0) > MAX_MESSAGE:
        return _make_empty_response(413)
    message = host_compatibility.read_complete_body()
    if not message:
        return _make_empty_response(400)
    if len(message) > MAX_MESSAGE:
        return _make_empty_response(413)
    try:
        reply = state().send(make_request(base64.b64encode(message).decode()))
        if unreadable := reply.get("unreadable"):
            share_private_files(state().part(Files), unreadable, state().config.state_dir)
        response = Response(base64.b64decode(reply["message"], validate=True), mimetype=_CONTENT_TYPE)
        if salt := reply.get("key_salt"):  # the other gateway need not wait for the hashing
            response.call_on_close(partial(report_session_keys, get_app(), salt))
            response.call_on_close(partial(report_watched_locks, state().client))  # a firewall may admit only the peer
        return response
    except ClusterError as error:
        return _make_empty_response(get_http_status(error))
    except KeyError, TypeError, binascii.Error:
        return _make_empty_response(502)


def _answer_probe() -> Response:
    """Tell an agent that the app is alive."""
    response = _make_empty_response(200)
    if ELECTION_QUERY in request.args:
        report_watched_locks(state().client)
    if FRONT_PAGE_QUERY in request.args:
        with suppress(ClusterError):
            state().send(RequireFrontPageRequest())
            response.headers[FRONT_PAGE_HEADER] = str(front_page.fetch_status(get_app()))
    return response


def _make_empty_response(code: int) -> Response:
    return Response(b"", code, mimetype=_CONTENT_TYPE)
