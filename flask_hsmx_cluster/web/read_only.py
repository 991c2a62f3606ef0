"""The response to a write that the write fence refused on a passive gateway: it links to the active gateway."""

import logging
from collections.abc import Callable, Iterable, Iterator
from typing import Any
from wsgiref.types import StartResponse, WSGIEnvironment

from blinker import Signal
from flask import (
    Flask,
    Response,
    after_this_request,
    current_app,
    got_request_exception,
    has_request_context,
    make_response,
    request,
    request_started,
    url_for,
)
from sqlalchemy import Engine, event
from sqlalchemy.engine import ExceptionContext
from sqlalchemy.exc import DBAPIError, SQLAlchemyError
from werkzeug.routing import RequestRedirect

from ..core.health.status import Status
from ..core.i18n.translate import gettext as _
from ..core.i18n.translate import language
from ..core.node.api import GetStatus
from ..core.web.access import is_own_view
from ..core.web.layout import render_page
from ..core.web.page import build_json_error, get_http_status, wants_json
from ..core.web.state import EXTENSION_KEY, get_app, state
from ..errors import ClusterError, NotActive
from ..replication.scope.host_app import host_database
from ..replication.storage.migration_config import PAUSED_MESSAGE
from ..signals import send_safely, write_refused
from .app_config import get_config
from .retry_links import build_http_url, find_retry_links

log = logging.getLogger(__name__)

#: A write that the passive gateway refused is recognised by this SQLSTATE and message prefix.
SQLSTATE = "25006"
MESSAGE_PREFIX = "This gateway is not the active one"
#: The key of the WSGI environment under which a refused write is recorded.
_REFUSAL = "hsmx_cluster.refusal"
#: The key that is true once SQLAlchemy has raised a refusal in this request. The error would keep its frames alive.
_MET_REFUSAL = "hsmx_cluster.met_refusal"
#: The key for a response that the cluster has made. It stands, whatever the host's database does afterwards.
_ANSWER = "hsmx_cluster.answer"
#: The key that is true if that response takes the place of a host's view. It then stands after any error.
_REPLACES_VIEW = "hsmx_cluster.replaces_view"
#: The key that is true if a view of the host goes on running while its response is sent.
HOST_STREAM = "hsmx_cluster.host_stream"
_OWN_LAYOUT = "hsmx_cluster/base.html"

#: Sent with the ``error`` of a refused write that gets its page. This signal is internal.
refusal_answered = Signal()
#: Sent in a request that has met a refused write, perhaps several times. This signal is internal too.
refusal_met = Signal()

ErrorHandler = Callable[[Any], Any]


def is_refused_write(error: BaseException) -> bool:
    """Return whether a SQLAlchemy or psycopg error means that a write was refused because this gateway is passive."""
    original = getattr(error, "orig", None) or error
    code = getattr(original, "sqlstate", None) or getattr(original, "pgcode", None)
    return code == SQLSTATE and str(original).startswith((MESSAGE_PREFIX, PAUSED_MESSAGE))


def is_cluster_view() -> bool:
    """Return whether the request is for a view of the extension, or for a static file, which its pages may need."""
    if EXTENSION_KEY not in current_app.extensions or request.environ.get(HOST_STREAM):
        return False
    # The first page's path without its last slash is redirected.
    return isinstance(request.routing_exception, RequestRedirect) or is_own_view() or is_static_file()


def is_static_file() -> bool:
    return request.method in ("GET", "HEAD") and (request.endpoint or "").rpartition(".")[2] == "static"


def refused_write(error: BaseException) -> Response | None:
    """Return the response for a write that the passive gateway's database refused, or None for any other error.

    The host's session is rolled back: PostgreSQL has ended its transaction, and the host's layout may want to read.
    """
    if not is_refused_write(error):
        return None
    roll_back()
    refusal_met.send(get_app())
    refusal_answered.send(get_app(), error=error)
    return build_answer(_fetch_status())


def answer_caught_refusal() -> Response | None:
    """Return the response for a write that was refused earlier in this request, or None if there was none.

    The cluster's own views keep their answers: a write of the host is only a side effect there.
    """
    if not has_request_context() or not request.environ.get(_MET_REFUSAL) or is_cluster_view():
        return None
    roll_back()
    return build_answer(_fetch_status())


def build_answer(status: Status | None) -> Response:
    """Return the response that sends the user to the active gateway."""
    refused = _build_not_active_error(status)
    send_safely(write_refused, get_app(), active=refused.active)
    if request.is_json or wants_json() or _is_flask_restful_view():
        answer = build_json_error(refused)
    else:
        answer = make_response(_render_refused_write_page(refused, status), get_http_status(refused))
    answer.headers["Cache-Control"] = "no-store"
    return answer


def register(app: Flask) -> None:
    """Show the page for refused writes, where the host has no handler of its own for these errors.

    Flask's error handlers miss refusals that happen after the view, such as in Flask-Security's commits. They also miss
    refusals that Flask-RESTful, Flask-RESTX or a blueprint's catch-all handler catch. Such refusals are recorded, and
    their page replaces the 500 response.
    """

    def handle(error: Exception) -> Any:
        answer = refused_write(error)
        if answer is not None:
            return answer
        handler = next(
            (handler for _kind, handler in _find_error_handlers(app, None, type(error)) if handler is not handle), None
        )
        if handler is None:
            raise error
        return app.ensure_sync(handler)(error)

    for kind in _list_database_error_types():
        if kind not in dict(_find_error_handlers(app, None, kind)):
            app.register_error_handler(kind, handle)
    request_started.connect(_watch_response_for_refused_write, app)
    got_request_exception.connect(_record_unhandled_write_refusal, app)
    if not event.contains(Engine, "handle_error", _record_caught_write_refusal):
        event.listen(Engine, "handle_error", _record_caught_write_refusal)
    if app.config["PROPAGATE_EXCEPTIONS"] or app.testing or app.debug:
        app.wsgi_app = _RefusedWriteMiddleware(app)  # type: ignore[method-assign]


def _find_error_handlers(app: Flask, blueprint: str | None, kind: type) -> list[tuple[type, ErrorHandler]]:
    """Return the app's or a blueprint's handlers of an error class, the most specific first."""
    registered = app.error_handler_spec.get(blueprint, {}).get(None, {})
    return [(base, registered[base]) for base in kind.__mro__ if base in registered]


def _watch_response_for_refused_write(_app: Flask, **_extra: Any) -> None:
    """Check the response for a refused write before other ``after_request`` functions run and fail too."""
    after_this_request(_replace_server_error)


def _record_unhandled_write_refusal(_app: Flask, exception: BaseException, **_extra: Any) -> None:
    """Record the refused write that caused an unhandled error, even if the host wrapped it in another error."""
    causes = (exception, exception.__cause__)
    request.environ[_REFUSAL] = next((cause for cause in causes if cause and is_refused_write(cause)), None)
    is_of_database = any(isinstance(cause, DBAPIError) for cause in causes)  # a failover can also close the connection
    if _ANSWER in request.environ and (is_of_database or _REPLACES_VIEW in request.environ):
        request.environ[_REFUSAL] = exception


def keep_answer(answer: Response) -> Response:
    """Let an answer in place of a host's view stand, even if the host's ``after_request`` functions then fail."""
    request.environ.update({_ANSWER: answer, _REPLACES_VIEW: True})
    after_this_request(_replace_server_error)
    return answer


def _record_caught_write_refusal(context: ExceptionContext) -> None:
    """Record a refused write that a view or a catch-all error handler may catch. Flask sends no signal then."""
    error = context.sqlalchemy_exception
    if error and has_request_context() and is_refused_write(error):
        request.environ[_MET_REFUSAL] = True
        refusal_met.send(get_app())
        if _is_flask_restful_view() or _blueprint_has_catch_all_handler(error):
            request.environ[_REFUSAL] = error


def _blueprint_has_catch_all_handler(error: Exception) -> bool:
    kinds = (
        kind for name in request.blueprints for kind, _handler in _find_error_handlers(current_app, name, type(error))
    )
    return next(kinds, None) is Exception


def _replace_server_error(response: Any) -> Any:
    """Change a 500 response in place: Flask drops a new one if a later ``after_request`` function fails."""
    if response.status_code != 500:
        # A stream holds the request, which would never end.
        if _REPLACES_VIEW in request.environ or (is_own_view() and not response.is_streamed):
            request.environ[_ANSWER] = response
    elif (refusal := request.environ.get(_REFUSAL)) is not None:
        roll_back()
        if answer := request.environ.get(_ANSWER) or refused_write(refusal):
            response.status_code, response.response = answer.status_code, answer.response
            response.headers.remove("Content-Length")
            response.headers.update(answer.headers)
    return response


class _RefusedWriteMiddleware:
    """WSGI middleware that shows the page for a refused write if the app lets its exceptions propagate."""

    def __init__(self, app: Flask) -> None:
        self._app = app
        self._wrapped = app.wsgi_app

    def __call__(self, environ: WSGIEnvironment, start_response: StartResponse) -> Iterable[bytes]:
        try:
            return self._wrapped(environ, start_response)
        except Exception:
            if environ.get(_REFUSAL) is None:
                raise
            with self._app.request_context(environ):
                answer: Response = _replace_server_error(Response(status=500))
            return answer(environ, start_response)

    def __getattr__(self, name: str) -> Any:
        """Forward attribute access to the wrapped WSGI app, which may be the host's own middleware."""
        return getattr(self._wrapped, name)


def _is_flask_restful_view() -> bool:
    """Return whether the view is a ``Resource`` of Flask-RESTful or Flask-RESTX, whose callers are programs."""
    view = current_app.view_functions.get(request.endpoint or "")
    return hasattr(getattr(view, "view_class", None), "representations")


def _list_database_error_types() -> Iterator[type[Exception]]:
    yield DBAPIError
    try:
        from psycopg.errors import ReadOnlySqlTransaction
    except ImportError:  # the driver's C library is missing, so the host cannot use it either
        return
    yield ReadOnlySqlTransaction


def roll_back() -> None:
    session = getattr(host_database().db, "session", None)
    if session is None:
        return
    try:
        session.rollback()
    except SQLAlchemyError as error:
        log.warning("The session of a refused write cannot be rolled back: %s", error)


def _fetch_status() -> Status | None:
    try:
        return state().send(GetStatus())
    except ClusterError:
        return None


def _build_not_active_error(status: Status | None) -> NotActive:
    if status and status["node"]["role"] == "active":
        return NotActive(
            _("This gateway is active, but its database does not accept changes at the moment. Nothing was saved."),
            _("Try again later. If this lasts, the cluster's status says why."),
        )
    return NotActive(
        _("This gateway is passive. Shared data can only be changed on the active gateway. Nothing was saved."),
        _("Open the active gateway and try again there."),
        [build_http_url(vip["address"]) for vip in status["virtual_ips"]] if status else [],
    )


def _render_refused_write_page(refused: NotActive, status: Status | None) -> str:
    is_stranger = _is_stranger()
    context = {
        "error": refused,
        "_": _,
        "hsmx_stranger": is_stranger,
        "hsmx_language": language(),
        "hsmx_retry": find_retry_links(status, is_guest=is_stranger),
    }
    stylesheet = _find_stylesheet_url()
    for layout in (get_config().base_template, _OWN_LAYOUT):
        try:
            return render_page("not_active", hsmx_base=layout, stylesheet=stylesheet, **context)
        except Exception:  # the host's layout and context processors may fail in any way, and may themselves write
            log.warning("%s cannot be shown around the page of a refused write", layout, exc_info=True)
    return current_app.jinja_env.get_template("hsmx_cluster/not_saved.html").render(context)


def _is_stranger() -> bool:
    try:
        return not state().allows("view")
    except Exception:  # the host's callable may abort, expect a login, or itself write
        roll_back()
        return True


def _find_stylesheet_url() -> str:
    """Return the URL of our style sheet, wherever the host has put the blueprint. The result is empty if nowhere."""
    for endpoint, view in current_app.view_functions.items():
        if getattr(view, "hsmx_relay", None) == "peer":
            return url_for(f"{endpoint.rpartition('.')[0]}.static", filename="cluster.css")
    return ""
