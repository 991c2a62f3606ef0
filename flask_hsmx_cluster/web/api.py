"""The REST API: the agent's verbs as JSON, under the same permissions as the pages.

A request that changes something must be JSON and carry the header ``X-HSMX-Cluster`` (any value) or a CSRF
token in ``X-CSRFToken``: a cross-site page can send neither without a CORS preflight.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping
from functools import partial
from typing import Any

from flask import Blueprint, Response, current_app, jsonify, request
from flask_wtf.csrf import validate_csrf
from werkzeug.exceptions import RequestEntityTooLarge
from wtforms import ValidationError

from ..core.rpc.client import read_json
from ..errors import ClusterError, RequestRefused
from ..networks import alias_import
from ..networks.api import MAX_LIST
from ..sentence import Sentence
from ..settings import model as settings
from ..settings import rest_input
from ..verbs import ADMINISTER, BOOLEAN, CONFIRM_TIME, ROW_FILTER, VERBS, VIEW, Argument, Schema, Verb, choice
from . import rest_handover
from .access import needs
from .host_compatibility import complete_body
from .page import call, json_error

#: Longest request, bytes: the settings plus the other arguments.
MAX_BODY = settings.MAX_SIZE + 64 * 1024
_WHOLE = re.compile("-?[0-9]{1,19}")
_ALIAS_ARGUMENTS = {
    "lines": Argument(
        str,
        {"type": "string", "description": f"A list of IP aliases, or CSV; {MAX_LIST} characters at most."},
    ),
    "port": Argument(str, {"type": "string", "description": "The interface of the lines that name none."}).optional(),
    "dry_run": BOOLEAN.optional(),
    "confirm_within_s": CONFIRM_TIME,
}
_ALIASES = Verb(
    "aliases",
    ADMINISTER,
    rest="POST aliases",
    summary="Add a list of IP aliases, or preview it",
    arguments=_ALIAS_ARGUMENTS,
)
#: Requests that the web app answers itself; the agent has no such verbs.
_WEB_ONLY = (
    _ALIASES,
    Verb("interfaces", VIEW, rest="GET interfaces", summary="Own addresses of both gateways"),
    Verb("promise", VIEW, rest="GET promise", summary="The longest outage for each fault"),
    Verb("data", VIEW, rest="GET data", summary="The replication status"),
    Verb("coverage", VIEW, rest="GET data/coverage", summary="The replication scope of each table"),
    Verb(
        "export",
        VIEW,
        rest="GET data/quarantine/export",
        summary="All rows as a file",
        arguments={**ROW_FILTER, "format": choice("json", "csv").optional(default="json")},
    ),
    Verb("support", ADMINISTER, rest="GET support", summary="One file for support, from both gateways"),
    Verb("openapi", VIEW, rest="GET openapi.json", summary="This description"),
)
#: Every request of the REST API, by path under ``api/`` and method.
OPERATIONS = {(verb.rest.split()[1], verb.rest.split()[0]): verb for verb in (*VERBS.values(), *_WEB_ONLY) if verb.rest}


def register(blueprint: Blueprint) -> None:
    """Add a view for each verb that has a path and no view of its own."""
    for (path, method), verb in OPERATIONS.items():
        if verb.name in VERBS and not verb.own_view:
            view = _reader(verb) if method == "GET" else _writer(verb, partial(call, verb.name))
            blueprint.add_url_rule(f"/api/{path}", view_func=view, methods=[method])
    add_aliases = _writer(_ALIASES, partial(alias_import.add, call))
    blueprint.add_url_rule("/api/aliases", view_func=add_aliases, methods=["POST"])


def _reader(verb: Verb) -> Callable[[], Response]:
    @needs(verb.permission)
    def view() -> Response:
        query = {
            name: request.args.get(name, argument.schema.get("default"), type=argument.kind)
            for name, argument in (verb.query or verb.arguments).items()
        }
        arguments = {name: value for name, value in query.items() if value is not None or verb.arguments[name].nullable}
        try:
            return jsonify(call(verb.name, **arguments))
        except ClusterError as error:
            return json_error(error)

    view.__name__ = f"api_get_{verb.name}"
    return view


def _writer(verb: Verb, handle: Callable[..., dict[str, Any]]) -> Callable[[], Response]:
    @needs(verb.permission)
    def view() -> Response:
        if not _passes_csrf_check():
            return json_error(
                RequestRefused(
                    "The request could have been made by another site.",
                    "Send JSON, with the header X-HSMX-Cluster or X-CSRFToken.",
                ),
                403,
            )
        try:
            arguments = _arguments(verb.arguments)
            ignored_keys = _check_settings(arguments)
            remarks = {"ignored_keys": ignored_keys} if ignored_keys else {}
            accepted = rest_handover.accept(verb.name, arguments, handle, remarks)
            return accepted or jsonify(handle(**arguments) | remarks)
        except ClusterError as error:
            return json_error(error, 400 if isinstance(error, _Malformed) else None)
        except RequestEntityTooLarge:
            return json_error(
                RequestRefused(
                    "The body is longer than the app allows.", "Send less, or raise its MAX_CONTENT_LENGTH."
                ),
                413,
            )

    view.__name__ = f"api_post_{verb.name}"
    return view


class _Malformed(RequestRefused):
    """The request body does not fit the verb."""


def _passes_csrf_check() -> bool:
    if not request.is_json:
        return False
    if "X-HSMX-Cluster" in request.headers:
        return True
    if not current_app.secret_key:  # no session, so no token
        return False
    try:
        validate_csrf(request.headers.get("X-CSRFToken"))
    except ValidationError:
        return False
    return True


def _arguments(known: Mapping[str, Argument]) -> dict[str, Any]:
    if (request.content_length or 0) > MAX_BODY:
        raise _Malformed(Sentence("The body is longer than %(limit)s bytes.", limit=MAX_BODY))
    if (data := complete_body()) is None:
        raise _Malformed(
            "The body is shorter than its Content-Length.",
            "Send it again. If a middleware of the app reads wsgi.input, it must put back what it read.",
        )
    try:
        body = read_json(data or b"{}")
    except ValueError:
        raise _Malformed("The body is not JSON.") from None
    if not isinstance(body, dict):
        raise _Malformed("The body is not a JSON object.")
    # Flask-Security takes a user's token from the body, too.
    body.pop(current_app.config.get("SECURITY_TOKEN_AUTHENTICATION_KEY"), None)
    rest_input.normalise(body, lambda: {port["name"] for port in call("ports")["ports"]})
    for name, value in body.items():
        if name not in known:
            raise _Malformed(
                Sentence("There is no argument %(name)s.", name=f"{name!r:.60}"),
                Sentence("Known: %(known)s.", known=", ".join(known) or "none"),
            )
        if type(value) is not known[name].kind:
            raise _Malformed(
                Sentence("The argument %(name)s must be a %(kind)s.", name=repr(name), kind=known[name].kind.__name__)
            )
    return body


def _check_settings(arguments: dict[str, Any]) -> list[str]:
    """Check the arguments that hold settings. Remove a program's own keys from them, and return their paths."""
    ignored_keys = rest_input.drop_own_keys(arguments.get("ends"), Mapping[str, settings.LinkEnd], "ends")
    if "settings" in arguments:
        ignored_keys += rest_input.drop_own_keys(arguments["settings"], settings.Settings, "settings")
        settings.from_dict(arguments["settings"])
    return ignored_keys


def check_query() -> Response | None:
    """Refuse a GET request whose query violates its schema: a wrong value is neither clamped nor ignored."""
    endpoint = (request.endpoint or "").rpartition(".")[2]
    if request.method not in ("GET", "HEAD") or request.url_rule is None or not endpoint.startswith("api_"):
        return None
    path = re.sub(r"<(?:\w+:)?(\w+)>", r"{\1}", request.url_rule.rule.rpartition("/api/")[2])
    verb = OPERATIONS[path, "GET"]
    for name, argument in (verb.query or verb.arguments).items():
        problem = _problem(request.args.getlist(name), argument.schema)
        if problem:
            return json_error(RequestRefused(Sentence("%(name)s %(problem)s.", name=name, problem=problem)), 400)
    return None


def _problem(texts: list[str], schema: Schema) -> str:
    """Return what is wrong with a parameter, or nothing."""
    if schema["type"] != "array":
        if len(texts) > 1:
            return "may be given once"
        return next((_wrong(text, schema) for text in texts), "")
    if len(texts) > schema["maxItems"]:
        return Sentence("may be given %(maxItems)s times", maxItems=schema["maxItems"])
    return next(filter(None, (_wrong(text, schema["items"]) for text in texts)), "")


def _wrong(text: str, schema: Schema) -> str:
    if schema["type"] == "integer":
        if not _WHOLE.fullmatch(text):
            return "must be a whole number"
        if int(text) < schema["minimum"]:
            return f"must be {schema['minimum']} at least"
        return f"must be {schema['maximum']} at most" if int(text) > schema["maximum"] else ""
    if len(text) > schema.get("maxLength", len(text)):
        return f"may have {schema['maxLength']} characters"
    allowed: list[Any] = schema.get("enum", [text])
    if text not in allowed:
        return f"must be one of {', '.join(map(repr, allowed))}"
    return "" if re.fullmatch(schema.get("pattern", ".*"), text, re.DOTALL) else "has a wrong form"
