"""Logs in to PostgreSQL as the host app does, for a backup or a restore, and runs ``pg_dump`` and ``pg_restore``."""

import os
import re
import shutil
import subprocess
import tempfile
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager, nullcontext
from dataclasses import dataclass
from typing import IO, Final

import psycopg
from psycopg.conninfo import make_conninfo
from sqlalchemy.engine import make_url

from ..core.database_address import parse_database_url
from ..errors import ConfigError, RequestRefused
from ..replication.postgres.connections import Connection, use_plain_cursors
from ..replication.postgres.failures import DatabaseFailure
from ..replication.storage import schema

#: These settings replace the host's. Unlike the agent's sessions, this one keeps the host's search path, which the
#: functions in its constraints may need, and waits for the peer at commit.
_SETTINGS: Final = {
    "statement_timeout": "0",
    "transaction_timeout": "0",
    "idle_in_transaction_session_timeout": "0",
    "idle_session_timeout": "0",
    "client_connection_check_interval": "1s",  # a killed command gives up its locks, even during a long statement
    "default_transaction_isolation": "read committed",
    "row_security": "off",
    "jit": "off",
    "constraint_exclusion": "off",  # it would run functions of a CHECK as the owner who validates a foreign key
    # Values are read as pg_dump wrote them, and different values have different texts.
    "DateStyle": "ISO",
    "IntervalStyle": "postgres",
    "extra_float_digits": "1",
    "array_nulls": "on",
    "xmloption": "content",
}
_APPLY_SETTINGS: Final = b"""
SELECT set_config(name, wanted, false) FROM unnest(%s::text[], %s::text[]) AS given (name, wanted)
JOIN pg_settings USING (name)
"""


@dataclass(frozen=True)
class Member:
    """The node ids of a gateway and of its peer. They are empty outside a cluster."""

    node_id: str = ""
    peer_id: str = ""

    def is_same_side(self, other: Member) -> bool:
        """Return whether the two are one gateway, or one has replaced the other."""
        return self.node_id == other.node_id or (bool(self.peer_id) and self.peer_id == other.peer_id)

    def is_opposite(self, other: Member) -> bool:
        """Return whether the two are on different sides of one pair, even if a gateway was replaced since."""
        return bool(self.node_id and other.node_id) and (self.node_id == other.peer_id or self.peer_id == other.node_id)


class Login:
    """A session in the host's database, as the role that its SQLAlchemy URL names.

    :param as_app: gives this process the app's system user and variables for a while. Only logins happen in there, so
        files are read and written with the caller's rights.
    :raises ClusterError: the database is not PostgreSQL, or refuses the login.
    """

    def __init__(self, url: str | None, as_app: Callable[[], AbstractContextManager[None]] = nullcontext) -> None:
        with as_app():  # the app's PGHOST and PGPORT count, not the caller's
            address = parse_database_url(url) if url else None
        if not (url and address and address.backend == "postgresql"):
            raise ConfigError("The app has no PostgreSQL database.", "Back up its database with that database's tools.")
        parsed = make_url(url)
        given = {**parsed.translate_connect_args(username="user", database="dbname"), **parsed.query}
        given.update(host=address.host, port=address.port)
        known = {option.keyword.decode() for option in psycopg.pq.Conninfo.get_defaults()}
        parameters = {name: str(value) for name, value in given.items() if name in known}
        # Every user can read a program's arguments, but not its environment.
        password = parameters.pop("password", None)
        self._variables = {"PGPASSWORD": password} if password else {}
        self._as_app = as_app
        self._dsn = make_conninfo("", **{**parameters, "application_name": "flask cluster database"})
        try:
            with as_app():
                self.connection: Connection = psycopg.connect(
                    self._dsn, password=password, autocommit=True, client_encoding="UTF8"
                )
        except psycopg.OperationalError as error:
            raise DatabaseFailure(
                f"The app's login to PostgreSQL has failed: {str(error).splitlines()[0]}",
                "Check that PostgreSQL is running, and run the command as the app's system user.",
            ) from None
        use_plain_cursors(self.connection)
        self.database = self.connection.info.dbname
        #: The name of ``pg_dump``'s session. It differs from that of any other backup.
        self.dump_session = f"flask cluster database backup {self.connection.info.backend_pid}"
        self.connection.execute(_APPLY_SETTINGS, (list(_SETTINGS), list(_SETTINGS.values())))

    def close(self) -> None:
        self.connection.close()

    def read_member(self) -> Member:
        return Member(schema.read_node_id(self.connection), schema.read_peer_id(self.connection))

    def dump(self, *arguments: str) -> AbstractContextManager[IO[bytes]]:
        """Run ``pg_dump`` with this login, and give its output."""
        dsn = make_conninfo(self._dsn, application_name=self.dump_session)
        return self.run("pg_dump", "--no-password", f"--dbname={dsn}", *arguments, logs_in=True)

    @contextmanager
    def run(
        self, name: str, *arguments: str, logs_in: bool = False, given: IO[bytes] | None = None
    ) -> Iterator[IO[bytes]]:
        """Run one of PostgreSQL's client programs, and give its output. The block must read all of it.

        :param given: the file that is its standard input.
        :raises RequestRefused: the program is missing or has failed.
        """
        # Debian may have several versions. An older one refuses the server, and a newer one writes a newer format.
        debian = f"/usr/lib/postgresql/{self.connection.info.server_version // 10000}/bin"
        program = shutil.which(name, path=debian) or shutil.which(name)
        if program is None:
            raise RequestRefused(f"{name} is not installed.", "Install the package postgresql-client.")

        def start(errors: IO[bytes]) -> subprocess.Popen[bytes]:
            with self._as_app() if logs_in else nullcontext():
                environment = {**os.environ, **self._variables}
                return subprocess.Popen(
                    [program, *arguments], stdin=given, stdout=subprocess.PIPE, stderr=errors, env=environment
                )

        with tempfile.TemporaryFile() as errors, start(errors) as process:
            assert process.stdout is not None
            try:
                yield process.stdout
            except EOFError:  # the program's own message says why its output ends early
                if not process.wait():
                    raise RequestRefused(f"The output of {name} is incomplete.", "Nothing was changed.") from None
            except BaseException:
                process.kill()
                raise
            if process.wait():
                errors.seek(0)
                said = " ".join(errors.read(2000).decode(errors="replace").split())
                if name == "pg_restore" and re.search(r"\(1\.\d+\)", said):  # "unsupported version", in any language
                    raise RequestRefused(
                        f"The archive is from a newer pg_dump than this gateway's PostgreSQL: {said}.",
                        "Nothing was changed. Convert it with the newer version's `pg_restore --file=dump.sql FILE`, "
                        "and restore dump.sql.",
                    )
                raise RequestRefused(f"{name} has failed with status {process.returncode}: {said}")
