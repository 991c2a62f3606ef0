"""Finds Flask's current app and request without importing Flask. A process that has not imported it has neither."""

import sys
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from flask import Flask, Request


def find_request() -> Request | None:
    if not sys.modules.get("flask"):
        return None
    import flask

    return flask.request if flask.has_request_context() else None


def get_app() -> Flask:
    """Return the current app. Call this only where there is one, as during a request."""
    import flask

    return flask.current_app
