"""Keeps the cluster's views working on the passive gateway, for a host that writes at every request.

The host's function must go on after its write, because it may check the login next. So it must get no exception. Each
write is first tried in a savepoint, and left out if the write fence refuses it there. psycopg has no events, so the
methods of its cursors are wrapped.
"""

from __future__ import annotations

import re
import sys
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from contextvars import ContextVar
from functools import cache, partial, wraps
from typing import TYPE_CHECKING, Any

from flask import Flask, appcontext_pushed, has_request_context, request_tearing_down
from sqlalchemy import Connection, Engine, event, inspect
from sqlalchemy.engine.interfaces import DBAPICursor
from sqlalchemy.exc import DBAPIError, InvalidRequestError, SQLAlchemyError

from ..replication.may_write import may_write
from ..replication.scope.host_app import host_database
from .read_only import is_cluster_view, is_refused_write

if TYPE_CHECKING:
    from psycopg import Cursor
    from sqlalchemy.orm import Session

_WRITE = re.compile(r"\b(INSERT|UPDATE|DELETE|MERGE|TRUNCATE|CALL)\b", re.IGNORECASE)
#: Statements with RETURNING. An INSERT of this form always gives a row. The others name one table, outside of WHERE.
_INSERT = re.compile(
    r"\s*INSERT\s+INTO\s+(?P<table>[^\s(]+(?:\s+AS\s+\w+)?)(?:(?!\b(?:SELECT|NOTHING|WHERE)\b).)*"
    r"\sRETURNING\s(?P<columns>[^?%]+)",
    re.IGNORECASE | re.DOTALL,
)
_CHANGE = re.compile(
    r"\s*(?:UPDATE|DELETE\s+FROM)\s+(?P<table>[^\s(]+(?:\s+(?:AS\s+)?\w+)??)"
    r"(?P<values>(?:\s+SET\s(?:(?!\b(?:SELECT|FROM|WHERE)\b).)*)?)(?P<where>(?:\s+WHERE\s.*)?)"
    r"\s+RETURNING\s(?P<columns>[^?%]+)",
    re.IGNORECASE | re.DOTALL,
)

_raises_refusals = ContextVar("raises_refusals", default=False)


def register(app: Flask) -> None:
    """Drop the host's refused writes during requests for the cluster's views."""
    request_tearing_down.connect(_drop_unflushed_changes, app)
    appcontext_pushed.connect(_watch_loaded_libraries, app)
    if not event.contains(Engine, "commit", _drop_transaction):
        event.listen(Engine, "commit", _drop_transaction)
        for name in ("do_execute", "do_executemany", "do_execute_no_params"):
            event.listen(Engine, name, _drop_statement)


def _watch_loaded_libraries(_app: Flask) -> None:
    """Each would cost a web worker megabytes, and the host may not use it."""
    if orm := sys.modules.get("sqlalchemy.orm"):
        _watch_flushes(orm.Session)
    if cursor_class := getattr(sys.modules.get("psycopg"), "Cursor", None):
        _watch_cursors(cursor_class)


@cache
def _watch_flushes(session_class: type[Session]) -> None:
    event.listen(session_class, "before_flush", _drop_changes)


@cache
def _watch_cursors(cursor_class: type[Cursor]) -> None:
    for name in ("execute", "executemany"):
        setattr(cursor_class, name, _wrap_execute(getattr(cursor_class, name)))


def _wrap_execute(execute: Callable[..., Any]) -> Callable[..., Any]:
    """Return a method of psycopg's cursor that drops a refused write."""
    from psycopg import Error, pq, sql

    @wraps(execute)
    def run(cursor: Cursor, query: Any, *arguments: Any, **options: Any) -> Any:
        if not _is_dropping():
            return execute(cursor, query, *arguments, **options)
        text = query.as_string(cursor) if isinstance(query, sql.Composable) else query
        text = text.decode(errors="replace") if isinstance(text, bytes) else str(text)
        if not _WRITE.search(text):
            return execute(cursor, query, *arguments, **options)
        connection = cursor.connection
        if not connection.autocommit and connection.info.transaction_status == pq.TransactionStatus.IDLE:
            connection.execute("SELECT")  # begins the host's transaction, so that the block below commits nothing
        try:
            with connection.transaction():
                return execute(cursor, query, *arguments, **options)
        except Error as error:
            if not is_refused_write(error):
                raise
        parameters = next(iter(arguments), options.get("params"))
        return cursor.execute(*_build_substitute(text if execute.__name__ == "execute" else "", parameters))

    return run


def _build_substitute(statement: str, parameters: Any) -> tuple[Any, ...]:
    """Return the query that runs instead of a refused write, with its parameters. The host may expect rows from it.

    It gives the rows that the write would have changed, as they are, or NULLs for a new row. It invents no match,
    because the host may take that for a valid login.
    """
    if match := _INSERT.fullmatch(statement):
        return (match.expand(r"SELECT \g<columns> FROM (SELECT 1) AS one LEFT JOIN \g<table> ON 1 = 0"),)
    if match := _CHANGE.fullmatch(statement):
        query = match.expand(r"SELECT \g<columns> FROM \g<table> \g<where>")
        if isinstance(parameters, Sequence):
            parameters = parameters[len(re.findall(r"\?|%[sbt]", match["values"])) :]
        return (query,) if parameters is None else (query, parameters)
    return ("SELECT NULL WHERE 1 = 0",)


@contextmanager
def raise_refusals() -> Iterator[None]:
    """Drop no write during a ``with`` block."""
    token = _raises_refusals.set(True)
    try:
        yield
    finally:
        _raises_refusals.reset(token)


def _is_dropping() -> bool:
    return has_request_context() and not _raises_refusals.get() and is_cluster_view()


def _is_refused(connection: Connection, write: Callable[[], object]) -> bool:
    """Return whether the write fence would refuse a write, or the commit after it. Nothing is changed."""
    with raise_refusals(), ExitStack() as undo:
        try:
            if may_write(connection):
                return False
            if getattr(connection.connection.dbapi_connection, "autocommit", None) is True:
                connection.exec_driver_sql("BEGIN")
                undo.callback(connection.exec_driver_sql, "ROLLBACK")
            undo.callback(connection.begin_nested().rollback)
            write()
            if connection.dialect.name == "postgresql":
                connection.exec_driver_sql("SET CONSTRAINTS ALL IMMEDIATE")
        except DBAPIError as error:  # the host gets any other error from the write itself
            if error.connection_invalidated:
                raise
            return is_refused_write(error)
        except InvalidRequestError:  # an object with a changed write-only collection cannot be copied
            return True
    return False


def _drop_statement(cursor: DBAPICursor, statement: str, *arguments: Any) -> bool:
    """Return True if the statement is refused, and its substitute has run."""
    *parameters, context = arguments
    if context is None or not _is_dropping() or not _WRITE.search(statement):
        return False
    connection: Connection = context.root_connection
    run = partial(connection.exec_driver_sql, statement, execution_options={"no_parameters": not parameters})
    if not _is_refused(connection, lambda: run(*parameters).close()):
        return False
    cursor.execute(*_build_substitute("" if context.executemany else statement, next(iter(parameters), None)))
    return True


def _drop_transaction(connection: Connection) -> None:
    """Drop what was written before a failover, and is committed after it."""
    if _is_dropping() and _is_refused(connection, lambda: None):
        connection.connection.rollback()


def _drop_changes(session: Session, *_arguments: object) -> None:
    """Take refused changes out of a flush, because the ORM fails if one of its statements matches no row."""
    if not _is_dropping():
        return
    for instance in (*session.dirty, *session.deleted, *session.new):
        connection = session.connection(bind_arguments={"mapper": inspect(instance).mapper})
        is_deleted = instance in session.deleted
        if instance in session and _is_refused(connection, partial(_flush_copy, connection, instance, is_deleted)):
            forget = session.add if is_deleted else session.expunge if instance in session.new else session.expire
            forget(instance)


def _flush_copy(connection: Connection, instance: object, is_deleted: bool) -> None:
    from sqlalchemy.orm import Session

    with Session(connection, join_transaction_mode="create_savepoint") as session:
        copy = session.merge(instance)
        if is_deleted:
            session.delete(copy)
        session.flush()


def _drop_unflushed_changes(_app: Flask, **_extra: object) -> None:
    """Look at the changes while the request is known. The host may commit them as the app context ends."""
    if _is_dropping() and (session := getattr(host_database().db, "session", None)) is not None:
        with suppress(SQLAlchemyError):  # a teardown must not fail
            _drop_changes(session)
