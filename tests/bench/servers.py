"""Two PostgreSQL servers for a bench that needs no network: empty, or with our replication."""

import contextlib
import shutil
import tempfile
from collections.abc import Iterator, Sequence
from pathlib import Path

from flask_hsmx_cluster.replication.scope.scope import Scope, TableScope
from sample_app.lab.postgres import READY, PostgresServer, free_port
from tests.replication.conftest import create_follower_role
from tests.replication.gateway_database import NODE_IDS, GatewayDatabase

#: Durable as a gateway's: every commit reaches the disk.
SETTINGS = {**READY, "shared_buffers": "128MB", "max_connections": "60", "autovacuum": "off"}


@contextlib.contextmanager
def two_servers() -> Iterator[tuple[PostgresServer, PostgresServer]]:
    """Two empty servers that are running; nothing of them stays."""
    directory = Path(tempfile.mkdtemp(prefix="pg-hsmx-"))
    directory.chmod(0o755)
    with contextlib.ExitStack() as undo:
        undo.callback(shutil.rmtree, directory, ignore_errors=True)
        a, b = (PostgresServer(directory / name, port=free_port(), settings=SETTINGS) for name in "ab")
        for server in (a, b):
            undo.callback(server.remove)
            server.create()
            server.start()
            create_follower_role(server)
        yield a, b


@contextlib.contextmanager
def two_sides(
    servers: Sequence[PostgresServer], scope: Scope, tables: str
) -> Iterator[tuple[GatewayDatabase, GatewayDatabase]]:
    """An active gateway, and one that follows it synchronously.

    :param tables: SQL that makes the tables of the scope.
    """
    with contextlib.ExitStack() as undo:
        a, b = (
            undo.enter_context(contextlib.closing(GatewayDatabase(server, own, other, scope, tables)))
            for server, own, other in zip(servers, NODE_IDS, reversed(NODE_IDS), strict=True)
        )
        a.promote(1)
        b.follow(a)
        a.enable_synchronous_commits()
        yield a, b


def numbered_tables(names: Sequence[str], bulk: Sequence[str] = ()) -> tuple[Scope, str]:
    """Return the scope and the SQL of tables that have a numbered key and a text."""
    scope = Scope(
        (
            *(TableScope("public", name, "shared") for name in names),
            *(TableScope("public", name, "bulk") for name in bulk),
            TableScope("public", "own", "local"),
        )
    )
    every = (*names, *bulk, "own")
    return scope, "".join(f"CREATE TABLE {name} (id bigserial PRIMARY KEY, v text);" for name in every)
