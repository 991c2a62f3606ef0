"""Opens the cluster's own sessions with PostgreSQL."""

from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import Any, Final

import psycopg
from psycopg import sql
from psycopg.conninfo import conninfo_to_dict
from psycopg.rows import TupleRow

from ...core.i18n.sentence import Sentence
from .failures import DatabaseFailure, refuses_agent, translate_errors
from .names import AGENT_ROLE, SCHEMA

_FOREIGN_OWNER: Final = f"""SELECT rolname::text FROM pg_namespace JOIN pg_roles r ON r.oid = nspowner
WHERE nspname = '{SCHEMA}' AND NOT rolsuper AND rolname <> '{AGENT_ROLE}'"""
Connection = psycopg.Connection[TupleRow]
#: A database that accepts no connection within this many seconds counts as down.
CONNECT_TIMEOUT_S = 2
#: Options of the cluster's own database sessions.
#: These sessions never wait for the peer at commit, because they control synchronous commit.
#: They run as superuser, so their search path keeps the host's objects from shadowing built-in ones.
SESSION_OPTIONS = (
    "-c synchronous_commit=local -c lock_timeout=5s -c client_min_messages=warning "
    "-c search_path=pg_catalog,pg_temp "
    # JIT-compiling a catalog query takes longer than running it.
    "-c jit=off "
    # The host's timeouts would abort every copy of a large database.
    "-c statement_timeout=0 -c idle_in_transaction_session_timeout=0 -c idle_session_timeout=0 "
    # Override the host's other defaults. Row security must raise an error instead of hiding rows.
    r"-c default_transaction_isolation=read\ committed -c default_transaction_read_only=off -c row_security=off "
    "-c standard_conforming_strings=on -c quote_all_identifiers=off -c array_nulls=on -c xmloption=content "
    # These settings make both servers format every value identically.
    "-c TimeZone=UTC -c DateStyle=ISO,MDY -c IntervalStyle=postgres -c extra_float_digits=1 -c bytea_output=hex "
    "-c xmlbinary=base64 -c lc_monetary=C"
)
#: This session option suppresses the three lines that PostgreSQL logs whenever a slot is advanced.
QUIET_OPTIONS = " -c log_min_messages=fatal"
#: Connection parameters that quickly detect a peer that has lost power.
FAST_KEEPALIVES: dict[str, Any] = {
    "keepalives_idle": 1,
    "keepalives_interval": 1,
    "keepalives_count": 3,
    "tcp_user_timeout": 3000,
}
#: A path that cannot exist. It keeps libpq from reading ``~/.postgresql``, which fails if access is denied.
NO_FILE: Final = "/dev/null/none"
#: The agent's second way in. Any program may listen there, so channel binding makes it prove that it is the server.
_LOOPBACK: Final[dict[str, Any]] = {
    "host": "127.0.0.1",
    "sslmode": "require",
    "channel_binding": "require",
    "gssencmode": "disable",
    **dict.fromkeys(("sslcert", "sslkey", "sslrootcert", "sslcrl"), NO_FILE),
}


def connect(dsn: str, name: str = "hsmx_cluster agent", quiet: bool = False, **parameters: Any) -> Connection:
    """Return a connection in autocommit mode.

    :param dsn: a libpq connection string.
    :param name: shown as ``application_name``.
    :param quiet: whether to keep the session out of the server's log. Only a superuser may do that.
    :param parameters: further libpq parameters, for example ``replication="database"``.
    :raises DatabaseFailure: the server does not answer within :data:`CONNECT_TIMEOUT_S` or refuses the login, or an
        ordinary role has created the cluster's schema.
    """
    with translate_errors(Sentence("PostgreSQL cannot be reached")):
        connection = _log_in(
            dsn,
            autocommit=True,
            connect_timeout=CONNECT_TIMEOUT_S,
            client_encoding="UTF8",  # otherwise psycopg returns bytes from a SQL_ASCII server
            application_name=name,
            options=SESSION_OPTIONS + (QUIET_OPTIONS if quiet else ""),
            **parameters,
        )
        use_plain_cursors(connection)
        try:
            _require_superuser_owns_cluster_schema(connection)
        except BaseException:
            connection.close()
            raise
        return connection


def _log_in(dsn: str, **parameters: Any) -> Connection:
    """Connect. If the Unix socket refuses the agent, try the loopback address.

    That works only while ``pg_hba.conf`` lacks the cluster's block, which the agent's audit then restores.
    """
    try:
        return psycopg.connect(dsn, **parameters)
    except psycopg.OperationalError as error:
        if refuses_agent(error) and conninfo_to_dict(dsn).get("user") == AGENT_ROLE:
            with suppress(psycopg.OperationalError):  # the socket's refusal says more
                return psycopg.connect(dsn, **(parameters | _LOOPBACK))
        raise


def use_plain_cursors(connection: Connection) -> None:
    """Bypass the host's instrumentation of psycopg: OpenTelemetry's SQL commenter garbles statements in bytes."""
    connection.cursor_factory = psycopg.Cursor


def _require_superuser_owns_cluster_schema(connection: Connection) -> None:
    """Refuse the session if an ordinary role owns the cluster's schema, whose code would then run as superuser."""
    if connection.info.parameter_status("is_superuser") == "on" and (
        owner := fetch_first_value(connection, _FOREIGN_OWNER)
    ):
        raise DatabaseFailure(
            Sentence("The schema hsmx_cluster belongs to the role %(role)s, not to the cluster.", role=owner),
            Sentence("If it comes from a restored dump, run: DROP SCHEMA hsmx_cluster CASCADE"),
        )


def fetch_first_value(connection: Connection, query: str, *parameters: object) -> Any:
    """Return the first field of the first row, None if there is none."""
    row = connection.execute(query.encode(), parameters or None).fetchone()
    return None if row is None else row[0]


@contextmanager
def nonblocking_transaction(connection: Connection, lock_timeout_ms: int = 5) -> Iterator[None]:
    """Open a transaction that hardly waits for other sessions' locks, and raises ``LockNotAvailable`` instead."""
    with connection.transaction():
        connection.execute(f"SET LOCAL lock_timeout = '{lock_timeout_ms}ms'".encode())
        yield


def reload_configuration(connection: Connection) -> None:
    with translate_errors(Sentence("PostgreSQL cannot reload its configuration")):
        connection.execute("SELECT pg_reload_conf()")


def table(schema: str, name: str) -> sql.Identifier:
    """Return the schema-qualified, quoted name of a table."""
    return sql.Identifier(schema, name)
