"""The body of a request. It can be read once only, and the host may want it, too: to log it, or to find a token."""

from __future__ import annotations

from contextlib import suppress
from io import BytesIO
from typing import Any

from flask import request
from werkzeug.exceptions import ClientDisconnected, RequestEntityTooLarge
from werkzeug.wsgi import get_input_stream

from ..control import MAX_MESSAGE
from .access import is_relay, is_short


def keep(endpoint: str | None, values: dict[str, Any] | None) -> None:
    """Read the body before the host's ``before_request`` functions do, and leave them a copy."""
    if request.method != "POST" or not (is_relay() or is_short()):
        return
    with suppress(ClientDisconnected, RequestEntityTooLarge):  # the view says so, in its own form
        if is_relay() and "stream" not in vars(request):
            # The host's MAX_CONTENT_LENGTH is for its users. One byte more shows that a message is too long.
            request.stream = get_input_stream(request.environ, max_content_length=MAX_MESSAGE + 1)
        request.stream = BytesIO(request.get_data())


def whole() -> bytes | None:
    """Return the body; None if less is there than was announced, which must not pass for "no arguments"."""
    try:
        data = request.get_data()
    except ClientDisconnected:
        return None
    return data if len(data) >= (request.content_length or 0) else None
