"""The connections to both gateways' databases, and a snapshot of the active one."""

import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from typing import Final

import psycopg
from psycopg import sql

from ...core.i18n.sentence import Sentence
from ...core.linux.clock import wait_until
from .connections import Connection, fetch_first_value
from .failures import DatabaseFailure

#: Timeout for waiting on a slot or on the active gateway's WAL flush.
SLOT_TIMEOUT_S: Final = 15.0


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
