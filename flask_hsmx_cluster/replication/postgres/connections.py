"""Connections to both gateways' PostgreSQL, their errors, and access to the server's files.

Only the server's account may write its files. They are therefore accessed through a superuser connection, and the
caller needs no file permissions.
"""

from __future__ import annotations

import posixpath
import re
import shlex
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from hashlib import sha256
from typing import Any, Final

import psycopg
from psycopg import sql
from psycopg.conninfo import conninfo_to_dict
from psycopg.rows import TupleRow

from ...core.i18n.sentence import Sentence, join_sentences, replace_unprintable
from ...core.linux.clock import wait_until
from ...core.redaction import REDACTED, remove_row_values
from ...errors import ClusterError, RequestRefused
from .names import AGENT_ROLE, SCHEMA

#: Remedies for apply errors, by a pattern of PostgreSQL's message. The first match wins.
_APPLY_REMEDIES: Final = {
    "duplicate key|conflict detected|conflicting key": Sentence(
        "A row on the passive gateway conflicts with the change. The PostgreSQL log there names the row. "
        "Delete it as the user postgres after SET session_replication_role = replica, or drop an index that "
        "only the passive gateway has."
    ),
    "no partition of relation": Sentence("Create that partition on the passive gateway too."),
    "cannot truncate|must be owner of sequence": Sentence(
        "No action is needed: the table's rows are replaced automatically."
    ),
    "violates .{0,20}constraint": Sentence(
        "Give both gateways the same constraints, and the rows that the constraints depend on."
    ),
    "permission denied for (table|view|function|schema|sequence)": Sentence(
        "Grant that privilege to the role hsmx_cluster_apply on the passive gateway."
    ),
    "invalid byte sequence|has no equivalent in encoding": Sentence(
        "Convert that value to UTF-8 on the active gateway."
    ),
    "No space left": Sentence("Free some space on the disk of the passive gateway's database."),
    "replicated column|target relation|invalid input|out of range|too long for type": Sentence(
        "Run the firmware's migration on the passive gateway (for example: flask db upgrade)."
    ),
}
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
_FOREIGN_OWNER: Final = f"""SELECT rolname::text FROM pg_namespace JOIN pg_roles r ON r.oid = nspowner
WHERE nspname = '{SCHEMA}' AND NOT rolsuper AND rolname <> '{AGENT_ROLE}'"""
_QUOTED: Final = re.compile(r'["»«“「].*', re.DOTALL)
_SERVER: Final = re.compile(r'server (?:at|on socket) "([^"]+)"')
#: In the server's log, an ``ERROR`` line is followed by detail lines with these labels.
_LOG_ERROR: Final = re.compile(r"ERROR:\s+(.+)")
_LOG_DETAIL: Final = re.compile(r"(DETAIL|HINT|QUERY|CONTEXT|STATEMENT):")
_APPLY_CONTEXT: Final = "processing remote data for replication origin"
_WORKER_EXIT: Final = re.compile(r"logical replication .{0,30}\(PID ([0-9]+)\)")
_CONTEXT_TABLE: Final = re.compile(r'target relation "(.{1,130}?)"(?: |$)|COPY (.{1,63}?), line [0-9]')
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
#: Timeout for waiting on a slot or on the active gateway's WAL flush.
SLOT_TIMEOUT_S: Final = 15.0
#: Largest file that is read or written, in bytes.
MAX_FILE_BYTES = 1024 * 1024
# This script writes a file. It verifies a checksum first, because a killed server truncates the input.
_WRITE = """
umask 077
target=$(readlink -f -- "$1")
new=$target.hsmx_cluster
rm -f -- "$new"
trap 'rm -f -- "$new"' EXIT
base64 -d >"$new"
[ "$(sha256sum <"$new" | cut -c 1-64)" = "$2" ]
if [ -e "$target" ]; then chmod --reference="$target" -- "$new"; fi
sync -- "$new"
mv -f -- "$new" "$target"
sync -- "$(dirname -- "$target")"
"""


def describe_apply_error(reason: str, table: str) -> str:
    """Return PostgreSQL's message as one line that names the table, and quotes none of its values."""
    reason = remove_row_values(reason)
    text = reason[:300] + (f" (table {table})" if table not in reason else "")
    return replace_unprintable(text).strip()


def find_apply_remedy(failure: str) -> str:
    """Return the remedy for an apply error; "" if it is unknown."""
    return next((remedy for pattern, remedy in _APPLY_REMEDIES.items() if re.search(pattern, failure)), "")


def parse_table_from_error_context(context: str) -> str:
    """Return the table that an error's context names; "" if none."""
    match = _CONTEXT_TABLE.search(context)
    return match[1] or match[2] if match else ""


def find_last_apply_error(log: str) -> str:
    """Return the last failure of a replication worker in a server log.

    The log also contains user data, so parsing is a single pass whatever the content.
    """
    last_error = reason = table = prefix = part = ""
    for line in log.split("\n"):
        if not line.startswith("\t"):  # a tab marks a continuation line
            if begins := _LOG_ERROR.search(line):
                reason = begins[1]
                table = ""
                prefix = line[: begins.start()]
                part = "ERROR"
            else:
                part = belongs[1] if part and (belongs := _LOG_DETAIL.search(line)) else ""
        if part == "CONTEXT":
            table = parse_table_from_error_context(line) or table
            last_error = describe_apply_error(reason, table) if _APPLY_CONTEXT in line else last_error
        elif (ended := _WORKER_EXIT.search(line)) and f"[{ended[1]}]" in prefix:  # a table synchronisation worker
            last_error = describe_apply_error(reason, table)
    return last_error


class DatabaseFailure(ClusterError):
    """PostgreSQL is unreachable or has rejected a statement."""

    code = "database"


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
        if _refuses_agent(error) and conninfo_to_dict(dsn).get("user") == AGENT_ROLE:
            with suppress(psycopg.OperationalError):  # the socket's refusal says more
                return psycopg.connect(dsn, **(parameters | _LOOPBACK))
        raise


def _refuses_agent(error: psycopg.OperationalError) -> bool:
    """Return whether the agent's login was refused. That has no SQLSTATE, but it names the role in any language."""
    return not error.sqlstate and AGENT_ROLE in str(error)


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


@contextmanager
def translate_errors(what: str) -> Iterator[None]:
    """Convert driver errors to :class:`DatabaseFailure`, without leaking passwords from connection strings."""
    try:
        yield
    except psycopg.OperationalError as error:
        line = _first_line(error)
        remedy = Sentence("Check that PostgreSQL is running, and check its log.")
        if _refuses_agent(error):  # pg_hba.conf was replaced, or a power cut interrupted a change of the password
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


def _first_line(error: psycopg.Error) -> str:
    text = error.diag.message_primary or str(error)
    # PostgreSQL's message for a data error quotes the invalid value, which must not leak.
    if isinstance(error, psycopg.DataError):
        text = _QUOTED.sub(REDACTED, text)
    return text.strip().partition("\n")[0][:300] or f"SQLSTATE {error.sqlstate}"


@dataclass(frozen=True)
class Gateways:
    """The connections for an initial copy or a rejoin, all in autocommit mode.

    :param own: a superuser's connection to this gateway's database.
    :param open_own: opens another such connection.
    :param peer: a connection to the active gateway's database, which may read shared tables and peek at slots.
    :param open_peer: opens another such connection, with extra libpq parameters.
    :param conninfo: the subscription's connection string to the active gateway.
    """

    own: Connection
    peer: Connection
    open_own: Callable[[], Connection]
    open_peer: Callable[..., Connection]
    conninfo: str = field(repr=False)
    own_id: str
    peer_id: str


@dataclass(frozen=True)
class Snapshot:
    """An exported snapshot of the active gateway, and its WAL position."""

    position: str
    name: str

    def enter(self, peer: Connection) -> None:
        """Import the snapshot into the transaction that ``peer`` has just begun."""
        peer.execute("SET TRANSACTION ISOLATION LEVEL REPEATABLE READ READ ONLY")
        peer.execute(sql.SQL("SET TRANSACTION SNAPSHOT {}").format(sql.Literal(self.name)))


@contextmanager
def export_snapshot(gateways: Gateways, slot: str, timeout_s: float) -> Iterator[Snapshot]:
    """Export a snapshot of the active gateway, valid within the context.

    It comes from a temporary slot. Streaming later resumes from the permanent slot, which also has all changes after
    the snapshot's position.

    :param slot: name of the temporary slot.
    :param timeout_s: how many seconds to wait for the peer's open transactions.
    :raises psycopg.errors.LockNotAvailable: a transaction stayed open for longer.
    """
    deadline = time.monotonic() + timeout_s
    creation = sql.SQL("CREATE_REPLICATION_SLOT {} TEMPORARY LOGICAL pgoutput (SNAPSHOT 'export')")
    with gateways.open_peer(replication="database") as replication:
        while True:
            try:
                [(_slot, position, name, _plugin)] = replication.execute(creation.format(sql.Identifier(slot)))
                break
            except psycopg.errors.LockNotAvailable:
                if time.monotonic() > deadline:
                    raise
        yield Snapshot(str(position), str(name))


def wait_for_peer_wal_flush(peer: Connection, position: str) -> None:
    """Wait until the peer has flushed its WAL: a snapshot may include commits that a crash could still lose."""
    query = "SELECT pg_current_wal_flush_lsn() >= %s::pg_lsn"
    if not wait_until(lambda: fetch_first_value(peer, query, position), SLOT_TIMEOUT_S, 0.02):
        raise DatabaseFailure(
            Sentence("The active gateway does not flush its WAL to disk."),
            Sentence("Check its disk and its PostgreSQL log."),
        )


def read_file(connection: Connection, path: str) -> bytes | None:
    """Read a file on the server, or None if it does not exist.

    :raises DatabaseFailure: the server may not read it.
    :raises RequestRefused: it is larger than :data:`MAX_FILE_BYTES`.
    """
    with translate_errors(Sentence("PostgreSQL cannot read %(path)s", path=path)):
        content = fetch_first_value(connection, "SELECT pg_read_binary_file(%s, 0, %s, true)", path, MAX_FILE_BYTES + 1)
    if content is None:
        return None
    if len(content) > MAX_FILE_BYTES:
        raise RequestRefused(
            Sentence("%(path)s is larger than %(limit)s bytes.", path=path, limit=MAX_FILE_BYTES),
            Sentence("Check the file's content."),
        )
    return bytes(content)


def write_file(connection: Connection, path: str, content: bytes) -> None:
    """Replace a file on the server atomically. A new file is only readable by the server's account.

    The content may be a private key, so it is never part of a statement, which could be logged.

    :param path: the file's absolute path. For a symlink, the target is replaced.
    :raises DatabaseFailure: the write failed; the old file is unchanged.
    :raises RequestRefused: the path is invalid, or the content is too large.
    """
    if not path.startswith("/") or not path.isprintable():
        raise RequestRefused(
            Sentence("%(path)s is not an absolute path.", path=f"{path!r:.100}"),
            Sentence("Check PostgreSQL's settings."),
        )
    if len(content) > MAX_FILE_BYTES:
        raise RequestRefused(
            Sentence("%(path)s would be larger than %(limit)s bytes.", path=path, limit=MAX_FILE_BYTES),
            Sentence("Check the file's content."),
        )
    program = shlex.join(["sh", "-euc", _WRITE, "sh", path, sha256(content).hexdigest()])
    with translate_errors(Sentence("PostgreSQL cannot write %(path)s", path=path)), connection.transaction():
        connection.execute("CREATE TEMPORARY TABLE hsmx_cluster_file (content bytea) ON COMMIT DROP")
        with connection.cursor() as cursor:
            with cursor.copy("COPY pg_temp.hsmx_cluster_file FROM STDIN") as copy:
                copy.write_row((content,))
            cursor.execute(
                sql.SQL(
                    "COPY (SELECT translate(encode(content, 'base64'), E'\\n', '') FROM pg_temp.hsmx_cluster_file) "
                    "TO PROGRAM {}"
                ).format(sql.Literal(program))
            )


def remove_file(connection: Connection, path: str) -> bool:
    """Remove a file on the server; return whether it existed.

    :raises DatabaseFailure: the removal failed.
    """
    if read_file(connection, path) is None:
        return False
    # The program must consume its input, or PostgreSQL may get a broken pipe.
    program = shlex.join(["sh", "-euc", 'cat >/dev/null; rm -- "$1"', "sh", path])
    with translate_errors(Sentence("PostgreSQL cannot remove %(path)s", path=path)):
        connection.execute(sql.SQL("COPY (SELECT) TO PROGRAM {}").format(sql.Literal(program)))
    return True


def resolve_server_file_path(connection: Connection, name: str) -> str:
    """Return the absolute path of a file on the server. A relative name refers to PostgreSQL's data directory."""
    return posixpath.join(str(fetch_first_value(connection, "SHOW data_directory")), name)


def file_exists(connection: Connection, name: str) -> bool:
    """Return whether a file exists on the server. A relative name refers to PostgreSQL's data directory."""
    return fetch_first_value(connection, "SELECT size FROM pg_stat_file(%s, true)", name) is not None
