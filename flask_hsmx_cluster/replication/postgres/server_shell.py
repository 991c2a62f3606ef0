"""Shell tests that PostgreSQL runs as its own user, because the agent may not read the server's directories."""

from typing import Literal

import psycopg
from psycopg import sql

from .connections import Connection


def run_test_on_server(connection: Connection, command: str) -> bool:
    """Run a shell command as the server's user in its data directory, and return whether it has succeeded."""
    try:
        connection.execute(sql.SQL("COPY (SELECT WHERE false) TO PROGRAM {}").format(sql.Literal(command)))
    except psycopg.errors.ExternalRoutineException:
        return False
    return True


def has_less_free_space(connection: Connection, size: int, folder: Literal["pg_wal", "base"] = "pg_wal") -> bool:
    """Return whether the WAL's or the tables' disk is known to have fewer than ``size`` bytes free.

    The server is asked, because only its user can follow ``pg_wal`` to a disk of its own.
    """
    test = f"free=$(stat --file-system --format='%a * %S' {folder}/) && test $(($free)) -lt {size}"
    return run_test_on_server(connection, test)
