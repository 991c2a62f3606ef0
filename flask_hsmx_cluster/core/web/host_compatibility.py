"""Compatibility with the host's other extensions: shares the request body, exempts the peer's endpoints."""

from __future__ import annotations

from contextlib import suppress
from io import BytesIO
from typing import Any

from flask import current_app, request
from werkzeug.exceptions import ClientDisconnected, RequestEntityTooLarge
from werkzeug.wsgi import get_input_stream

from ..rpc.client import MAX_MESSAGE
from .access import is_relay, is_short


def keep_body(endpoint: str | None, values: dict[str, Any] | None) -> None:
    """Read the body before the host's ``before_request`` functions do, and leave them a copy."""
    if request.method != "POST" or not (is_relay() or is_short()):
        return
    with suppress(ClientDisconnected, RequestEntityTooLarge):  # the view reports these in its own format
        if is_relay() and "stream" not in vars(request):
            # The host's MAX_CONTENT_LENGTH is for its users. One byte more shows that a message is too long.
            request.stream = get_input_stream(request.environ, max_content_length=MAX_MESSAGE + 1)
        request.stream = BytesIO(request.get_data())


def complete_body() -> bytes | None:
    """Return the body; None if it is truncated, which must not be taken for "no arguments"."""
    try:
        data = request.get_data()
    except ClientDisconnected:
        return None
    return data if len(data) >= (request.content_length or 0) else None


def exempt_peer(endpoint: str | None, values: dict[str, Any] | None) -> None:
    """Exempt the view from checks meant for browsers. Done per request: hosts set up extensions in any order."""
    view = current_app.view_functions.get(endpoint or "")
    if view is None:
        return
    # Flask-WTF's CSRFProtect would refuse the REST API, too. Our views check CSRF themselves.
    if (protection := current_app.extensions.get("csrf")) is not None:
        protection.exempt(view)
    if not is_relay():
        return
    # The agent limits their rate itself. Flask-Limiter keeps a set here; its old versions the one limiter.
    limiters = current_app.extensions.get("limiter", set())
    for limiter in limiters if isinstance(limiters, set) else [limiters]:
        if hasattr(limiter, "exempt"):
            limiter.exempt(view)
