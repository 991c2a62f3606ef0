"""Turns the driver's errors into :class:`DatabaseFailure`, with a cause and a remedy, and without secrets."""

import re
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

import psycopg

from ...core.i18n.sentence import Sentence, join_sentences
from ...core.redaction import REDACTED
from ...errors import ClusterError
from .apply_errors import describe_apply_error, find_apply_remedy, parse_table_from_error_context
from .names import AGENT_ROLE

#: Causes of connection errors, by a pattern of the driver's message. The first match wins.
_CAUSES: Final = {
    "Connection refused|No such file or directory": Sentence("the server is not running or not listening"),
    "timeout expired|timed out": Sentence("the server did not answer in time"),
    "No route to host|Network is unreachable": Sentence("the network is unreachable"),
    "certificate": Sentence("the server's TLS certificate was rejected"),
    "does not support SSL": Sentence("the server does not offer TLS"),
    "Permission denied": Sentence("permission was denied"),
    (
        "connection is (closed|lost)|closed the connection|has been closed|EOF detected|Connection reset|Broken pipe"
    ): Sentence("the connection was closed unexpectedly"),
}
_QUOTED: Final = re.compile(r'["»«“「].*', re.DOTALL)
_SERVER: Final = re.compile(r'server (?:at|on socket) "([^"]+)"')


class DatabaseFailure(ClusterError):
    """PostgreSQL is unreachable or has rejected a statement."""

    code = "database"


def refuses_agent(error: psycopg.OperationalError) -> bool:
    """Return whether the agent's login was refused. That has no SQLSTATE, but it names the role in any language."""
    return not error.sqlstate and AGENT_ROLE in str(error)


@contextmanager
def translate_errors(what: str) -> Iterator[None]:
    """Convert driver errors to :class:`DatabaseFailure`, without leaking passwords from connection strings."""
    try:
        yield
    except psycopg.OperationalError as error:
        line = _first_line(error)
        remedy = Sentence("Check that PostgreSQL is running, and check its log.")
        if refuses_agent(error):  # pg_hba.conf was replaced, or a power cut interrupted a change of the password
            remedy = Sentence("Run `flask cluster database prepare` as root.")
        raise DatabaseFailure(
            _format_failure(what, line) if error.sqlstate else _build_connection_error(what, line), remedy
        ) from None
    except psycopg.Error as error:
        line = describe_apply_error(
            _first_line(error), parse_table_from_error_context(error.diag.context or "") or error.diag.table_name or ""
        )
        raise DatabaseFailure(
            _format_failure(what, line), find_apply_remedy(line) or Sentence("Check the PostgreSQL log.")
        ) from None


def _format_failure(what: str, detail: str) -> str:
    return Sentence("%(what)s. PostgreSQL reports: %(detail)s.", what=what, detail=detail.rstrip("."))


def _build_connection_error(what: str, line: str) -> str:
    """Replace the driver's message with its cause in words, or with the server's reason for refusing the login."""
    if refusal := line.partition("FATAL:")[2]:
        return _format_failure(what, refusal.strip())
    for pattern, cause in _CAUSES.items():
        if re.search(pattern, line):
            server = _SERVER.search(line)
            return Sentence(
                "%(what)s: %(cause)s.", what=what, cause=join_sentences([cause, f"({server[1]})" if server else ""])
            )
    return _format_failure(what, line)


def _first_line(error: psycopg.Error) -> str:
    text = error.diag.message_primary or str(error)
    # PostgreSQL's message for a data error quotes the invalid value, which must not leak.
    if isinstance(error, psycopg.DataError):
        text = _QUOTED.sub(REDACTED, text)
    return text.strip().partition("\n")[0][:300] or f"SQLSTATE {error.sqlstate}"
