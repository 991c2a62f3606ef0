"""The response to a write that the write fence refused on a passive gateway: it links to the active gateway."""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterator
from functools import partial
from ipaddress import ip_interface
from typing import Any

from flask import Flask, Response, current_app, make_response, render_template, request, request_started, url_for
from sqlalchemy.exc import DBAPIError, SQLAlchemyError

from ..errors import ClusterError, NotActive
from ..extension import state
from ..replication.migration.config import PAUSED_MESSAGE
from ..signals import write_refused
from ..translate import gettext as _
from .page import http_status, json_error, wants_json

log = logging.getLogger(__name__)

#: The write fence's errors are recognised by their SQLSTATE and message prefix.
SQLSTATE = "25006"
MESSAGE_PREFIX = "This gateway is not the active one"

ErrorHandler = Callable[[Any], Any]


def is_refusal(error: BaseException) -> bool:
    """Return whether an error of SQLAlchemy, or of psycopg or psycopg2 itself, comes from the write fence."""
    original = getattr(error, "orig", None) or error
    code = getattr(original, "sqlstate", None) or getattr(original, "pgcode", None)
    return code == SQLSTATE and str(original).startswith((MESSAGE_PREFIX, PAUSED_MESSAGE))


def refused_write(error: BaseException) -> Response | None:
    """Return the response to a write that the write fence refused; None for any other error.

    The host's session is rolled back: PostgreSQL has ended its transaction, and the host's layout may want to read.
    """
    if not is_refusal(error):
        return None
    _roll_back()
    refused = _not_active_error()
    write_refused.send(current_app._get_current_object(), active=refused.active)  # type: ignore[attr-defined]
    if request.is_json or wants_json() or _is_resource():
        answer = json_error(refused)
    else:
        answer = make_response(_page(refused), http_status(refused))
    answer.headers["Cache-Control"] = "no-store"
    return answer


def register(app: Flask) -> None:
    """Show the page for refused writes, where the host has no handler of its own for these errors."""

    def handle(error: Exception) -> Any:
        answer = refused_write(error)
        if answer is not None:
            return answer
        handler = _host_handler(app, error, handle)
        if handler is None:
            raise error
        return app.ensure_sync(handler)(error)

    for kind in _kinds():
        if kind not in app.error_handler_spec[None][None]:
            app.register_error_handler(kind, handle)
    request_started.connect(_wrap_error_handling, app)


def _wrap_error_handling(app: Flask, **_extra: Any) -> None:
    """Wrap the app's error handling at request time, because an ``Api`` created after ``init_app`` wraps it, too."""
    if not isinstance(app.handle_user_exception, _FallbackHandler):
        app.handle_user_exception = _FallbackHandler(app.handle_user_exception)  # type: ignore[method-assign, assignment]
        app.handle_exception = partial(_handle_late, app.handle_exception)  # type: ignore[method-assign]


def _handle_late(handle: ErrorHandler, error: Exception) -> Any:
    """Replace the 500 response to a write that was refused after the view, as Flask-Security's commits are."""
    refusal = _refusal_behind(error)
    if refusal is None or (answer := refused_write(refusal)) is None:
        return handle(error)
    return current_app.finalize_request(answer, from_error_handler=True)


def _refusal_behind(error: BaseException) -> BaseException | None:
    """Return the write fence's error, also if the host has raised another one from it."""
    return next((found for found in (error, error.__cause__) if found is not None and is_refusal(found)), None)


class _FallbackHandler:
    """Replaces the 500 response to a refused write if the app's error handlers were bypassed.

    Flask-RESTful and Flask-RESTX do so for their resources, and so does a blueprint's handler of all exceptions.
    """

    def __init__(self, handle: ErrorHandler) -> None:
        self._handle = handle

    def __call__(self, error: Exception) -> Any:
        answer = self._handle(error)
        refusal = _refusal_behind(error)
        if refusal is None or (_host_expects(error) and not _is_resource()):
            return answer
        response = current_app.make_response(answer)
        return refused_write(refusal) if response.status_code == 500 else response


def _host_expects(error: Exception) -> bool:
    """Return whether the host handled the error on purpose, and not in a blueprint's catch-all handler."""
    for name in request.blueprints:
        handlers = current_app.error_handler_spec[name][None]
        if kind := next((kind for kind in type(error).__mro__ if kind in handlers), None):
            return kind is not Exception
    return True


def _is_resource() -> bool:
    """Return whether the view is a ``Resource`` of Flask-RESTful or Flask-RESTX, whose callers are programs."""
    view = current_app.view_functions.get(request.endpoint or "")
    return hasattr(getattr(view, "view_class", None), "representations")


def _kinds() -> Iterator[type[Exception]]:
    yield DBAPIError
    try:
        from psycopg.errors import ReadOnlySqlTransaction
    except ImportError:  # its C library is missing: then the host does not use it either
        return
    yield ReadOnlySqlTransaction


def _host_handler(app: Flask, error: Exception, ours: ErrorHandler) -> ErrorHandler | None:
    """Return the handler that would have got the error if ours were not there."""
    handlers = app.error_handler_spec[None][None]
    found = (handlers.get(kind) for kind in type(error).__mro__)
    return next((handler for handler in found if handler is not None and handler is not ours), None)


def _roll_back() -> None:
    session = getattr(state().database, "session", None)
    if session is None:
        return
    try:
        session.rollback()
    except SQLAlchemyError as error:
        log.warning("The session of a refused write cannot be rolled back: %s", error)


def _not_active_error() -> NotActive:
    try:
        status = state().call("status")
    except ClusterError:
        status = {"node": {"role": "unknown"}, "virtual_ips": []}
    if status["node"]["role"] == "active":
        return NotActive(
            _("This gateway is active, but its database does not accept changes at the moment. Nothing was saved."),
            _("Wait a few seconds, then try again."),
        )
    return NotActive(
        _("This gateway is passive. Shared data can only be changed on the active gateway. Nothing was saved."),
        _("Open the active gateway and try again there."),
        [_url(vip["address"]) for vip in status["virtual_ips"]],
    )


def _url(address: str) -> str:
    ip = ip_interface(address).ip
    return f"http://[{ip}]/" if ip.version == 6 else f"http://{ip}/"


def _page(refused: NotActive) -> str:
    context = {"error": refused, "_": _, "stylesheet": _stylesheet()}
    layout = state().config.base_template
    try:
        return render_template("hsmx_cluster/not_active.html", hsmx_base=layout, **context)
    except Exception:  # the host's layout may fail in any way, and may itself write
        log.warning("%s cannot be shown around the page of a refused write", layout, exc_info=True)
        return render_template("hsmx_cluster/not_active.html", hsmx_base="hsmx_cluster/base.html", **context)


def _stylesheet() -> str:
    """Return the URL of our style sheet, wherever the host has put the blueprint; empty if nowhere."""
    for endpoint, view in current_app.view_functions.items():
        if getattr(view, "hsmx_relay", None) == "peer":
            return url_for(f"{endpoint.rpartition('.')[0]}.static", filename="cluster.css")
    return ""
