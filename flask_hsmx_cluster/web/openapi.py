"""The OpenAPI 3.1 document of the REST API, derived from the declarations of requests and replies.

Later versions may add keys to a reply.
"""

import re
from typing import Literal, NotRequired, TypedDict

from flask import Blueprint, Response, jsonify, url_for

from ..core.health.status import SECTIONS
from ..core.rpc.request import Verb
from ..core.rpc.schema import Schema, SchemaComponents
from ..core.values import named
from ..core.web import rest
from ..core.web.access import requires_permission
from ..errors import FindingJson
from ..version import __version__
from .api import OPERATIONS

# The decorator is applied here, because the module that defines FindingJson cannot import it.
named("Finding")(FindingJson)
RowValues = dict[str, str | None] | None


class ConflictDetails(TypedDict, total=False):
    """The keys that a :class:`.DataConflict` adds to an error."""

    kind: Literal["changed", "exists", "gone", "unique", "reference", "rule", "schema", ""]
    wanted: RowValues
    present: RowValues
    base: RowValues
    can_overwrite: bool
    seen: str


class ErrorJson(ConflictDetails):
    code: str
    message: str
    remedy: str
    findings: NotRequired[list[FindingJson]]


@named("Error")
class ErrorReply(TypedDict):
    error: ErrorJson


class AcceptedReply(TypedDict):
    """The 202 reply that is sent before running a request that will disconnect the client."""

    accepted: bool
    ignored_keys: NotRequired[list[str]]


#: Errors that any request may get.
_ERRORS = {
    "403": "Not allowed, or it could have been made by another site.",
    "409": "Not possible now; the code `conflict` says that a change does not fit any more.",
    "422": "Checks failed: `findings` says which.",
    "502": "The other gateway or the kernel refused.",
    "503": "The agent does not run.",
}
_ACCEPTED = "Carried out after this answer, because it takes away the address to which it was sent."
_MALFORMED = {"400": "The body, or the query, is not what this path takes."}
_TOO_LONG = {"413": "The body is far too long, or its length is not stated."}
_CSRF_HEADER = {
    "name": "X-HSMX-Cluster",
    "in": "header",
    "required": True,
    "schema": {"type": "string"},
    "description": "Any value, or a CSRF token in X-CSRFToken instead.",
}


def register(blueprint: Blueprint) -> None:
    """Add the route that serves the OpenAPI document."""
    blueprint.add_url_rule("/api/openapi.json", "api_get_openapi", serve_document, methods=["GET"])


@requires_permission("view")
def serve_document() -> Response:
    """Return the OpenAPI document of the REST API."""
    components = SchemaComponents()
    paths: dict[str, Schema] = {}
    for (path, method), verb in sorted(OPERATIONS.items()):
        paths.setdefault(f"/{path}", {})[method.lower()] = _describe_operation(path, method, verb, components)
    _add_status_sections(components)
    return jsonify(
        openapi="3.1.0",
        info={"title": "Cluster of two gateways", "version": __version__},
        servers=[{"url": url_for(".api_get_openapi").removesuffix("/openapi.json")}],
        paths=paths,
        components={"schemas": components.schemas},
    )


def _add_status_sections(components: SchemaComponents) -> None:
    """Add the features' parts to the schema of the status."""
    status = components.schemas["Status"]
    for key, section in SECTIONS.items():
        status["properties"][key] = components.build_schema(section.content_type)
        status["required"].append(key)


def _describe_operation(path: str, method: str, verb: Verb, components: SchemaComponents) -> Schema:
    query = (verb.query or verb.arguments) if method == "GET" else {}
    path_names = re.findall(r"{(\w+)}", path)
    operation: Schema = {
        "summary": verb.summary,
        "x-permission": verb.permission,
        "operationId": f"{method.lower()}-{re.sub('[^a-z]+', '-', path).strip('-')}",
        "parameters": [
            *(
                {"name": name, "in": "path", "required": True, "schema": verb.arguments[name].schema}
                for name in path_names
            ),
            *({"name": name, "in": "query", "schema": argument.schema} for name, argument in query.items()),
        ],
    }

    def describe_response(description: str, reply_type: object) -> Schema:
        return {
            "description": description,
            "content": {"application/json": {"schema": components.build_schema(reply_type)}},
        }

    errors = dict(_ERRORS)
    if query:
        errors |= _MALFORMED
    if method == "POST":
        errors |= _MALFORMED | _TOO_LONG
        operation["parameters"].append(_CSRF_HEADER)
        operation["requestBody"] = {"required": True, "content": {"application/json": {"schema": _describe_body(verb)}}}
    responses = {code: describe_response(text, ErrorReply) for code, text in errors.items()}
    responses["200"] = describe_response("Done.", verb.reply)
    if "format" in query:
        responses["200"]["content"]["text/csv"] = {"schema": {"type": "string"}}
    if verb.name in rest.DISCONNECT_CHECKS:
        responses["202"] = describe_response(_ACCEPTED, AcceptedReply)
    if path_names:
        responses["404"] = {"description": "That is no id."}
    return operation | {"responses": dict(sorted(responses.items()))}


def _describe_body(verb: Verb) -> Schema:
    properties = {name: argument.schema for name, argument in verb.arguments.items()}
    required = [name for name, argument in verb.arguments.items() if argument.required]
    return {"type": "object", "properties": properties, "required": required, "additionalProperties": False}
