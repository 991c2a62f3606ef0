"""The REST API: the agent's verbs as JSON, under the same permissions as the pages.

A request that changes something must be JSON and carry the header ``X-HSMX-Cluster`` (any value) or a CSRF
token in ``X-CSRFToken``: another site's page can send neither without being asked by the browser first.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping
from typing import Any

from flask import Blueprint, Response, current_app, jsonify, request
from flask_wtf.csrf import validate_csrf
from werkzeug.exceptions import RequestEntityTooLarge
from wtforms import ValidationError

from .. import verbs
from ..control import VERBS, read_json
from ..errors import ClusterError, RequestRefused
from ..extension import Action, state
from ..networks import alias_import
from ..settings import model as settings
from ..settings import rest_input
from ..verbs import Schema
from .access import needs
from .host_compatibility import whole
from .page import json_error

#: Longest request, bytes: settings, and what is said of them.
MAX_BODY = settings.MAX_SIZE + 64 * 1024
#: Path under ``/api``: the verb asked with GET.
_READ = {
    "status": "status", "settings": "settings", "ports": "ports", "peer-ports": "peer_ports", "events": "events",
    "renewal": "renewal",
    "data/verify": "verified",
}
#: Path under ``/api``: the verb called with POST, and the types of its arguments.
WRITE: dict[str, tuple[str, dict[str, type]]] = {
    "settings": ("propose", {"settings": dict, "base_revision": int}),
    "preflight": ("preflight", {"settings": dict}),
    "create": ("create", {"settings": dict}),
    "pairing-code": ("pairing_code", {}),
    "join": ("join", {"address": str, "code": str, "ends": dict}),
    "leave": ("leave", {"force": bool}),
    "replace": ("replace", {}),
    "data/verify": ("verify", {}),
    "data/quarantine/reapply": ("reapply", {"row_id": int, "overwrite": bool, "node": str, "seen": str}),
    "data/quarantine/discard": ("discard", {"ids": list, "node": str}),
    "data/quarantine/sweep": (
        "sweep", {"action": str, "ids": list, "upto": int, "node": str, "table": str, "batch": str}),
    "data/quarantine/sweep-stop": ("sweep_stop", {"node": str}),
    "data/aside/delete": ("aside_delete", {"name": str, "node": str}),
    "files/sync": ("files_sync", {}),
    "files/allow-deletions": ("files_allow", {"tree": str}),
    "failover": ("failover", {}),
    "take-over": ("take_over", {"by": str}),
    "agent/restart": ("restart", {"within_s": int}),
    "renewal/look": ("renewal_look", {}),
    "renewal/begin": ("renewal_begin", {"kind": str}),
    "renewal/end": ("renewal_end", {}),
    "pppoe": ("pppoe", {"name": str, "connect": bool}),
    "notify/test": ("notify_test", {"name": str}),
    "maintenance": ("maintenance", {"on": bool, "duration_s": int}),
    "resolve-conflict": ("resolve_conflict", {"keep": str}),
}
#: Arguments of ``/api/aliases``, which reads a list and then proposes settings.
ALIASES: dict[str, type] = {"lines": str, "port": str, "dry_run": bool}
_WHOLE = re.compile("-?[0-9]{1,19}")


def register(blueprint: Blueprint) -> None:
    """Add one view for each path."""
    for path, verb in _READ.items():
        blueprint.add_url_rule(f"/api/{path}", f"api_get_{verb}", _reader(verb), methods=["GET"])
    for path, (verb, types) in WRITE.items():
        blueprint.add_url_rule(f"/api/{path}", f"api_post_{verb}", _writer(verb, types), methods=["POST"])
    add = _writer("propose", ALIASES, lambda arguments: alias_import.add(state().call, **arguments))
    blueprint.add_url_rule("/api/aliases", "api_post_aliases", add, methods=["POST"])


def _reader(verb: str) -> Callable[[], Response]:
    @needs("view")
    def view() -> Response:
        try:
            return jsonify(state().call(verb, **(_page() if verb == "events" else {})))
        except ClusterError as error:
            return json_error(error)

    view.__name__ = f"api_get_{verb}"
    return view


def _writer(
    verb: str, types: dict[str, type], through: Callable[[dict[str, Any]], dict[str, Any]] | None = None
) -> Callable[[], Response]:
    action: Action = "administer" if VERBS[verb].changes else "view"

    @needs(action)
    def view() -> Response:
        if not _sent_on_purpose():
            return json_error(RequestRefused(
                "The request could have been made by another site.",
                "Send JSON, with the header X-HSMX-Cluster or X-CSRFToken."), 403)
        try:
            arguments = _arguments(types)
            return jsonify(through(arguments) if through else state().call(verb, **arguments))
        except ClusterError as error:
            return json_error(error, 400 if isinstance(error, _Malformed) else None)
        except RequestEntityTooLarge:
            return json_error(RequestRefused(
                "The body is longer than the app allows.", "Send less, or raise its MAX_CONTENT_LENGTH."), 413)

    view.__name__ = f"api_post_{verb}"
    return view


class _Malformed(RequestRefused):
    """The body is not what this path takes."""


def _sent_on_purpose() -> bool:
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


def _arguments(types: dict[str, type]) -> dict[str, Any]:
    if (request.content_length or 0) > MAX_BODY:
        raise _Malformed(f"The body is longer than {MAX_BODY} bytes.")
    if (data := whole()) is None:
        raise _Malformed("The body is shorter than its Content-Length.",
                         "Send it again. If a middleware of the app reads wsgi.input, it must put back what it read.")
    try:
        body = read_json(data or b"{}")
    except ValueError:
        raise _Malformed("The body is not JSON.") from None
    if not isinstance(body, dict):
        raise _Malformed("The body is not a JSON object.")
    # Flask-Security takes a user's token from the body, too.
    body.pop(current_app.config.get("SECURITY_TOKEN_AUTHENTICATION_KEY"), None)
    rest_input.respell(body, lambda: {port["name"] for port in state().call("ports")["ports"]})
    for name, value in body.items():
        if name not in types:
            raise _Malformed(f"There is no argument {name!r:.60}.", f"Known: {', '.join(types) or 'none'}.")
        if type(value) is not types[name]:
            raise _Malformed(f"The argument {name!r} must be a {types[name].__name__}.")
    if "ends" in body:
        rest_input.demand_known(body["ends"], Mapping[str, settings.LinkEnd], "ends")
    if "settings" in body:
        rest_input.demand_known(body["settings"], settings.Settings, "settings")
        settings.from_dict(body["settings"])
    return body


def _page() -> dict[str, Any]:
    """Return which events were asked for: ``?limit=`` (1 to 500) and ``?before=`` an id."""
    return {"limit": request.args.get("limit", 100, type=int), "before": request.args.get("before", None, type=int)}


# What a program asks with GET is held against the description: nothing that it forbids is taken, bent or left out.


def path_of(rule: str) -> str:
    """Return the path under ``api/`` of a route's rule, as the description writes it."""
    return re.sub(r"<(?:\w+:)?(\w+)>", r"{\1}", rule.partition("/api/")[2])


def check_query() -> Response | None:
    """Refuse a request of the REST API whose query is against its description."""
    endpoint = (request.endpoint or "").rpartition(".")[2]
    if request.method not in ("GET", "HEAD") or request.url_rule is None or not endpoint.startswith("api_"):
        return None
    _summary, _answer, query = verbs.OPERATIONS[path_of(request.url_rule.rule), "GET"]
    for name, schema in query.items():
        problem = _problem(request.args.getlist(name), schema)
        if problem:
            return json_error(RequestRefused(f"{name} {problem}."), 400)
    return None


def _problem(texts: list[str], schema: Schema) -> str:
    """Return what is wrong with a parameter, or nothing."""
    if schema["type"] != "array":
        if len(texts) > 1:
            return "may be given once"
        return next((_wrong(text, schema) for text in texts), "")
    if len(texts) > schema["maxItems"]:
        return f"may be given {schema['maxItems']} times"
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
