"""Compatibility with the host's other extensions: shares the request body, exempts the peer's endpoints."""

import sys
from contextlib import suppress
from io import BytesIO
from typing import Any

from flask import current_app, request
from werkzeug.exceptions import ClientDisconnected, RequestEntityTooLarge
from werkzeug.wsgi import get_input_stream

from ..rpc.client import MAX_MESSAGE
from .access import is_body_within_limit, is_own_view, is_peer_request


def buffer_body(endpoint: str | None, values: dict[str, Any] | None) -> None:
    """Read the request body before the host's ``before_request`` functions can consume it, and give them a copy."""
    if request.method != "POST" or not (is_peer_request() or is_body_within_limit()):
        return
    with suppress(ClientDisconnected, RequestEntityTooLarge):  # the view reports these errors in its own format
        if is_peer_request() and "stream" not in vars(request):
            # Use the peer message limit instead of the host's MAX_CONTENT_LENGTH.
            # The extra byte reveals a message that is too long.
            request.stream = get_input_stream(request.environ, max_content_length=MAX_MESSAGE + 1)
        request.stream = BytesIO(request.get_data())


def read_complete_body() -> bytes | None:
    """Return the request body, or None if it is truncated. A truncated body must not count as an empty one."""
    try:
        data = request.get_data()
    except ClientDisconnected:
        return None
    return data if len(data) >= (request.content_length or 0) else None


def exempt_from_browser_checks(endpoint: str | None, values: dict[str, Any] | None) -> None:
    """Exempt the current view from the host's CSRF protection and similar checks meant for browsers.

    This runs for each request, because a host may set up its extensions in any order.
    """
    view = current_app.view_functions.get(endpoint or "")
    if not is_own_view() and not is_peer_request():
        return
    # Flask-WTF's CSRFProtect would refuse the REST API, too. Our views check CSRF themselves.
    if exempt := getattr(current_app.extensions.get("csrf"), "exempt", None):
        exempt(view)
    if request.method not in ("GET", "HEAD", "OPTIONS"):
        _exempt_from_seasurf(view)
    if not is_peer_request():
        return
    # Exempt peer requests from Flask-Limiter, because the agent limits their rate itself.
    # Flask-Limiter stores a set of limiters, or a single limiter in old versions.
    limiters = current_app.extensions.get("limiter", set())
    for limiter in limiters if isinstance(limiters, set) else [limiters]:
        if hasattr(limiter, "exempt"):
            limiter.exempt(view)


def _exempt_from_seasurf(view: object) -> None:
    """Flask-SeaSurf is not in ``app.extensions``, so it is found by its request hook."""
    if module := sys.modules.get("flask_seasurf"):
        for hook in current_app.before_request_funcs.get(None, ()):
            seasurf: Any = getattr(hook, "__self__", None)
            if isinstance(seasurf, module.SeaSurf):
                seasurf.exempt(view)
                seasurf.set_cookie(view)  # the forms in the host's layout still need their token
