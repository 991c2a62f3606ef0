"""Replication origins, in which PostgreSQL records how far each subscription has applied the peer's changes."""

from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import Final

from psycopg import errors

from ...core.linux.clock import wait_until
from ..postgres.connections import Connection
from ..postgres.gateways import SLOT_TIMEOUT_S

_SUBSCRIPTION: Final = """pg_subscription WHERE subname = %(name)s
AND subdbid = (SELECT oid FROM pg_database WHERE datname = current_database())"""
_ADVANCE: Final = f"""SELECT pg_replication_origin_advance('pg_' || oid, %(position)s::pg_lsn) FROM {_SUBSCRIPTION}
AND coalesce(pg_replication_origin_progress('pg_' || oid, true), '0/0') < %(position)s::pg_lsn AND NOT subenabled"""
_SET_UP: Final = f"SELECT pg_replication_origin_session_setup('pg_' || oid) FROM {_SUBSCRIPTION}"


def advance_origin(connection: Connection, subscription: str, position: str) -> None:
    """Advance a disabled subscription's replication origin to a WAL position. The origin never moves back.

    Without this, a promotion before the first replicated change would not know how far this gateway had come.
    """
    _execute_when_origin_is_free(connection, _ADVANCE, name=subscription, position=position)


@contextmanager
def write_under_origin(connection: Connection, subscription: str) -> Iterator[None]:
    """Mark writes with the subscription's origin, so that they are never mistaken for local writes."""
    _execute_when_origin_is_free(connection, _SET_UP, name=subscription)
    try:
        yield
    finally:
        if not connection.closed:
            connection.execute("SELECT pg_replication_origin_session_reset()")


def _execute_when_origin_is_free(connection: Connection, statement: str, **parameters: str) -> None:
    """An apply worker that exits holds its origin for a moment after it has left ``pg_stat_subscription``."""

    def attempt() -> bool:
        with suppress(errors.ObjectInUse), connection.transaction():
            connection.execute(statement.encode(), parameters)
            return True
        return False

    if not wait_until(attempt, SLOT_TIMEOUT_S, 0.1):
        connection.execute(statement.encode(), parameters)  # its error names the process that has the origin
