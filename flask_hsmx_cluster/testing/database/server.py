"""The state of one gateway's database server. It outlives the agent and a loss of power."""

from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, field
from datetime import UTC, datetime
from typing import NamedTuple

from sqlalchemy import Connection, Engine

from ...replication.definitions.listing import Entry
from ..machine.machine import Machine
from .quarantine import Quarantine
from .tables import RowChange, SharedTable

#: The key of ``Connection.info`` that lets the replicator's own statements pass the fence.
REPLICA = "hsmx_cluster_replica"


class Transaction(NamedTuple):
    changes: list[RowChange]
    term: int
    committed_at: datetime


@dataclass(eq=False)
class Server:
    """A gateway's PostgreSQL.

    :param is_fenced: the gateway is in a cluster, so a write needs the lease.
    :param peer_addresses: where it reaches the other server.
    :param follows: it subscribes to the other server.
    :param is_streaming: the other server received its changes at the last look.
    :param unreplicated: its transactions that the other server has not received.
    :param definitions: its functions, triggers and the like, as far as the gateways compare them.
    """

    machine: Machine
    engine: Engine
    tables: Sequence[SharedTable]
    find_test_connection: Callable[[], Connection | None]
    peer: Server = field(init=False)
    node_id: str = ""
    is_fenced: bool = False
    term: int = 0
    lease_until: float = 0.0
    is_synchronous: bool = False
    peer_addresses: Sequence[str] = ()
    has_copy: bool = False
    follows: bool = False
    is_streaming: bool = False
    unreplicated: list[Transaction] = field(default_factory=list)
    definitions: list[Entry] = field(default_factory=list)
    quarantine: Quarantine = field(default_factory=Quarantine)

    @property
    def has_lease(self) -> bool:
        return self.machine.stack.is_on and self.machine.scheduler.now < self.lease_until

    @property
    def is_writable(self) -> bool:
        return self.has_lease or not self.is_fenced

    @property
    def reaches_peer(self) -> bool:
        return any(self.machine.find_host(address) for address in self.peer_addresses)

    @property
    def wall_time(self) -> datetime:
        return datetime.fromtimestamp(self.machine.scheduler.epoch + self.machine.scheduler.now, UTC)

    @contextmanager
    def begin(self) -> Iterator[Connection]:
        """Yield the replicator's transaction. It is a savepoint if the host's test has one transaction for all."""
        with ExitStack() as stack:
            tests = self.find_test_connection()
            connection = tests or stack.enter_context(self.engine.connect())
            connection.info[REPLICA] = True
            stack.callback(connection.info.pop, REPLICA)
            with connection.begin_nested() if connection.in_transaction() else connection.begin():
                yield connection

    def record(self, changes: list[RowChange]) -> None:
        """Note a committed transaction. Any thread may call this."""
        self.unreplicated.append(Transaction(changes, self.term, self.wall_time))

    def replicate(self) -> bool:
        """Send the transactions to the other server, and return whether it receives them."""
        self.is_streaming = self.peer.follows and self.peer.reaches_peer
        if self.is_streaming:
            self.unreplicated.clear()
        return self.is_streaming
