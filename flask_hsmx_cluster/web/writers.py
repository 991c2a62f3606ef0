"""Marks the host's views and signal receivers, whose writes must fail instead of being dropped.

On a read-only database, :mod:`.dropped_writes` drops the writes of the host's request hooks. It learns here which of
the host's code is running.
"""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import wraps
from typing import Any

from flask import Flask, Response, request, request_started
from sqlalchemy import inspect

from ..core.web.access import is_own_view
from ..replication.may_write import may_write
from ..replication.scope.host_app import host_database
from . import dropped_writes
from .dropped_writes import Writer
from .read_only import HOST_STREAM, is_refused_write, is_static_file, roll_back


def register(app: Flask) -> None:
    request_started.connect(_wrap_static_view, app)


@contextmanager
def run_as(writer: Writer) -> Iterator[None]:
    """Run the host's code under a writer's rule.

    That code shares its session with the request hooks. So their pending changes are dropped before it, and its own are
    flushed after it.
    """
    if not dropped_writes.is_watching():
        yield
        return
    if _has_changes_to_refuse(writer):
        dropped_writes.drop_unflushed_changes()
    with dropped_writes.set_writer(writer):
        try:
            yield
            if _has_changes_to_refuse(writer):
                host_database().db.session.flush()
        except Exception as error:
            if is_refused_write(error):
                roll_back()
            raise


def _has_changes_to_refuse(writer: Writer) -> bool:
    """Return whether the database is read-only, and the session has changes that this writer must not lose."""
    session = getattr(host_database().db, "session", None)
    if session is None or not session.is_active:
        return False
    changed = (*session.dirty, *session.deleted, *session.new)
    mappers = {inspect(instance).mapper for instance in changed if writer.relies_on_change(session, instance)}
    return not all(may_write(session.connection(bind_arguments={"mapper": mapper})) for mapper in mappers)


def _wrap_static_view(app: Flask, **_extra: object) -> None:
    """A host's view named ``static`` may serve a theme's files, or do anything else. Flask signals no view's start."""
    if not is_static_file() or is_own_view():
        return
    view = app.view_functions[str(request.endpoint)]
    if hasattr(view, "hsmx_writer") or (_is_from_flask(view) and _is_from_flask(app.send_static_file)):
        return

    @wraps(view)
    def run(*arguments: Any, **values: Any) -> Any:
        with run_as(Writer.VIEW_OR_RECEIVER):
            answer = app.ensure_sync(view)(*arguments, **values)
        response: Response = app.make_response(answer)
        request.environ[HOST_STREAM] = response.is_streamed and not response.direct_passthrough
        return response

    vars(run)["hsmx_writer"] = True
    app.view_functions[str(request.endpoint)] = run


def _is_from_flask(function: Callable[..., Any]) -> bool:
    """``__module__`` would not do, because a decorator copies it."""
    return getattr(function, "__globals__", {}).get("__package__") == "flask"
