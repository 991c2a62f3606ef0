"""Implements ``flask cluster database prepare``, ``unprepare`` and ``check``, as PostgreSQL's superuser."""

import os
import pwd
from collections.abc import Iterator, Sequence
from contextlib import closing, contextmanager, nullcontext
from pathlib import Path

from psycopg.conninfo import make_conninfo

from ..core.database_address import SOCKET_DIRECTORY, parse_database_url
from ..errors import ConfigError, Finding, RequestRefused
from .config import Credentials
from .in_replicator.replicator import Replicator
from .postgres.connections import Connection, connect
from .prepare import requirements
from .prepare.access import parse_addresses
from .prepare.prepare import PreparationResult, UnprepareResult
from .prepare.prepare import prepare as prepare_server
from .prepare.prepare import unprepare as unprepare_server
from .scope.scope import Scope
from .storage import schema
from .worker_api import LeaveCluster

#: Debian's superuser account.
SUPERUSER = "postgres"


def prepare(dsn: str | None, url: str | None, listen: Sequence[str], credentials: Path) -> PreparationResult:
    """Prepare the server and store the agent's credentials.

    :param dsn: a superuser's connection string for the host's database. With None, the Unix socket is used.
    :param url: the host's database, as an SQLAlchemy URL.
    :param listen: this gateway's addresses on the cluster's network links.
    :param credentials: the file in which the agent's password is stored.
    :raises ClusterError: the server is unsuitable, or has refused a change.
    """
    stored = Credentials.load(credentials)
    with closing(connect_as_superuser(dsn, url)) as connection:
        done = prepare_server(connection, listen, stored)
    if done.credentials != stored:
        done.credentials.save(credentials)
    return done


def unprepare(dsn: str | None, url: str | None, credentials: Path, force: bool) -> UnprepareResult:
    """Undo :func:`prepare`.

    :param force: proceed even if the database belongs to a cluster, which ends its membership.
    :raises RequestRefused: the database belongs to a cluster, and ``force`` is not set.
    """
    with nullcontext() if dsn else _switch_to_superuser_account():
        dsn = dsn or build_local_dsn(url)
        with closing(connect(dsn, "flask cluster database")) as connection:
            if node_id := schema.read_node_id(connection):
                if not force:
                    raise RequestRefused(
                        "This gateway's database still belongs to a cluster.",
                        "Run `flask cluster leave` while the agent is running. If the agent can no "
                        "longer run, use `flask cluster database unprepare --force`.",
                    )
                with closing(Replicator()) as replicator:
                    replicator.installer.leave_cluster(LeaveCluster(dsn=dsn, node_id=node_id))
            done = unprepare_server(connection)
    credentials.unlink(missing_ok=True)
    return done


def check(dsn: str | None, url: str | None, listen: Sequence[str], scope: str = "") -> list[Finding]:
    """Check the server and the shared tables without changing anything.

    :param scope: the declaration of shared tables as JSON, or an empty string.
    """
    declared = Scope.from_json(scope) if scope else Scope()
    with closing(connect_as_superuser(dsn, url)) as connection:
        return requirements.check(connection, declared.shared_table_names(), parse_addresses(listen), declared)


def connect_as_superuser(dsn: str | None, url: str | None) -> Connection:
    """Log in with a superuser's connection string, or else as ``postgres`` to the database of the host's URL."""
    if dsn is not None:
        return connect(dsn, "flask cluster database")
    with _switch_to_superuser_account():
        return connect(build_local_dsn(url), "flask cluster database")


def build_local_dsn(url: str | None) -> str:
    """Return the superuser's DSN for the host's database, over the Unix socket.

    :raises ConfigError: the host has no database, or it is not PostgreSQL.
    """
    address = parse_database_url(url) if url else None
    if address is None or address.backend != "postgresql" or not address.database:
        raise ConfigError("The app has no PostgreSQL database.", "Set HSMX_CLUSTER_DATABASE_URL, or pass --dsn.")
    socket = address.host if address.host.startswith("/") else SOCKET_DIRECTORY
    return make_conninfo(host=socket, port=address.port, dbname=address.database, user=SUPERUSER)


@contextmanager
def _switch_to_superuser_account() -> Iterator[None]:
    """If running as root, temporarily switch to the superuser's account for peer authentication."""
    if os.geteuid() != 0:
        yield
        return
    try:
        user = pwd.getpwnam(SUPERUSER)
    except KeyError:
        raise ConfigError(
            f"This system has no user {SUPERUSER}.", "Pass a superuser's connection string with --dsn."
        ) from None
    os.seteuid(user.pw_uid)
    try:
        yield
    finally:
        os.seteuid(0)
