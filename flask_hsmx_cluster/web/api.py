"""The REST API: the declared requests as JSON, under the same permissions as the pages.

A request that changes something must be JSON and carry the header ``X-HSMX-Cluster`` (any value) or a CSRF
token in ``X-CSRFToken``: a cross-site page can send neither without a CORS preflight.
"""

import re
from collections.abc import Callable, Mapping
from functools import partial

from flask import Blueprint, Response, current_app, jsonify, request
from flask_wtf.csrf import validate_csrf
from werkzeug.exceptions import RequestEntityTooLarge
from wtforms import ValidationError

from .. import features
from ..core import values
from ..core.i18n.sentence import Sentence
from ..core.rpc.client import read_json
from ..core.rpc.request import VERBS, WEB_VERBS, Argument, Verb, WebRequest
from ..core.settings import model as settings
from ..core.values import Json
from ..core.web import rest
from ..core.web.access import requires_permission
from ..core.web.handover import respond_then_run_action
from ..core.web.host_compatibility import read_complete_body
from ..core.web.page import build_json_error, call, is_api_request
from ..core.web.reached_address import list_connected_addresses
from ..errors import ClusterError, RequestRefused

#: Longest request, in bytes: the settings plus the other arguments.
MAX_BODY = settings.MAX_SIZE + 64 * 1024
_INTEGER = re.compile("-?[0-9]{1,19}")


class GetOpenApi(WebRequest[Json], name="openapi", rest="GET openapi.json"):
    """This description."""


features.load("api")
features.load("rest")
#: Every request of the REST API, by path under ``api/`` and method.
OPERATIONS = {
    (verb.rest.split()[1], verb.rest.split()[0]): verb for verb in (*VERBS.values(), *WEB_VERBS.values()) if verb.rest
}


def register(blueprint: Blueprint) -> None:
    """Add a generic view for each REST request that has no view of its own."""
    for (path, method), verb in OPERATIONS.items():
        if not verb.own_view or verb.name in rest.WEB_HANDLERS:
            view = _make_get_view(verb) if method == "GET" else _make_post_view(verb)
            blueprint.add_url_rule(f"/api/{path}", f"api_{method.lower()}_{verb.name}", view, methods=[method])


def _make_get_view(verb: Verb) -> Callable[[], Response]:
    @requires_permission(verb.permission)
    def view() -> Response:
        query = {
            name: request.args.get(name, argument.default, type=argument.kind)
            for name, argument in (verb.query or verb.arguments).items()
        }
        arguments = {name: value for name, value in query.items() if value is not None}
        return jsonify(call(verb.name, **arguments))

    return view


def _make_post_view(verb: Verb) -> Callable[[], Response]:
    @requires_permission(verb.permission)
    def view() -> Response:
        if not _passes_csrf_check():
            return build_json_error(
                RequestRefused(
                    "The request could have been made by another site.",
                    "Send JSON, with the header X-HSMX-Cluster or X-CSRFToken.",
                ),
                403,
            )
        try:
            return _dispatch(verb, _read_arguments(verb.arguments))
        except ClusterError as error:
            return build_json_error(error, 400 if isinstance(error, _MalformedBody) else None)
        except RequestEntityTooLarge:
            return build_json_error(
                RequestRefused(
                    "The body is longer than the app allows.", "Send less, or raise its MAX_CONTENT_LENGTH."
                ),
                413,
            )

    return view


def _dispatch(verb: Verb, arguments: Json) -> Response:
    """Run a POST request. If it would disconnect the client, send the response first."""
    ignored_keys = [
        path for name, validate in rest.VALIDATORS.items() if name in arguments for path in validate(arguments[name])
    ]
    remarks = {"ignored_keys": ignored_keys} if ignored_keys else {}
    if handler := rest.WEB_HANDLERS.get(verb.name):
        return jsonify(handler(arguments) | remarks)
    send = partial(call, verb.name, **arguments)
    disconnects = rest.DISCONNECT_CHECKS.get(verb.name)
    if disconnects and (addresses := list_connected_addresses()) and disconnects(arguments, addresses):
        return respond_then_run_action(jsonify(accepted=True, **remarks), send)
    return jsonify(send() | remarks)


class _MalformedBody(RequestRefused):
    """The request body does not match the request's declared arguments."""


def _passes_csrf_check() -> bool:
    if not request.is_json:
        return False
    if "X-HSMX-Cluster" in request.headers:
        return True
    if not current_app.secret_key:  # without a session there is no CSRF token
        return False
    try:
        validate_csrf(request.headers.get("X-CSRFToken"))
    except ValidationError:
        return False
    return True


def _read_body() -> Json:
    if (request.content_length or 0) > MAX_BODY:
        raise _MalformedBody(Sentence("The body is longer than %(limit)s bytes.", limit=MAX_BODY))
    if (data := read_complete_body()) is None:
        raise _MalformedBody(
            "The body is shorter than its Content-Length.",
            "Send it again. If a middleware of the app reads wsgi.input, it must put back what it read.",
        )
    try:
        body = read_json(data or b"{}")
    except ValueError:
        raise _MalformedBody("The body is not JSON.") from None
    if not isinstance(body, dict):
        raise _MalformedBody("The body is not a JSON object.")
    # Flask-Security also accepts a user's authentication token in the request body.
    body.pop(current_app.config.get("SECURITY_TOKEN_AUTHENTICATION_KEY"), None)
    return body


def _read_arguments(known: Mapping[str, Argument]) -> Json:
    """Return the body's arguments in canonical form. The request's handler checks their bounds."""
    arguments = _read_body()
    for name, normalisers in rest.NORMALISERS.items():
        for normalise in normalisers if name in arguments else ():
            arguments[name] = normalise(arguments[name])
    for name, value in arguments.items():
        if name not in known:
            raise _MalformedBody(
                Sentence("There is no argument %(name)s.", name=f"{name!r:.60}"),
                Sentence("Known: %(known)s.", known=", ".join(known) or "none"),
            )
        if type(value) is not known[name].kind:
            raise _MalformedBody(
                Sentence("The argument %(name)s must be a %(kind)s.", name=repr(name), kind=known[name].kind.__name__)
            )
    return arguments


def check_query() -> Response | None:
    """Refuse a GET request whose query parameters violate the request's schema."""
    if request.method not in ("GET", "HEAD") or request.url_rule is None or not is_api_request():
        return None
    path = re.sub(r"<(?:\w+:)?(\w+)>", r"{\1}", request.url_rule.rule.rpartition("/api/")[2])
    verb = OPERATIONS[path, "GET"]
    for name, argument in (verb.query or verb.arguments).items():
        try:
            _check_query_parameter(request.args.getlist(name), argument)
        except ValueError as error:
            return build_json_error(RequestRefused(f"{name} is not acceptable: {error}."), 400)
    return None


def _check_query_parameter(texts: list[str], argument: Argument) -> None:
    """Raise :class:`ValueError` if a parameter does not fit its type, as the agent would."""
    is_number = argument.schema.get("items", argument.schema)["type"] == "integer"
    given = [int(text) if is_number and _INTEGER.fullmatch(text) else text for text in texts]
    if given:
        values.read(argument.hint, given if argument.kind is list or len(given) > 1 else given[0])
