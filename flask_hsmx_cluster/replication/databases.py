"""The replicator's current configuration, and its connections to both gateways' databases.

The replicator is the agent's child process for PostgreSQL. All its request handlers share one :class:`Databases`.
"""

import threading
from collections.abc import Sequence
from dataclasses import replace
from typing import Any

from ..core.i18n.sentence import Sentence
from ..errors import RequestRefused
from .config import PeerDatabase, ReplicatorConfig
from .failover.continuity import DatabaseReplacementDetector
from .postgres.connections import Connection, connect
from .prepare import access
from .scope.scope import Scope


class Databases:
    """Opens connections, and keeps one to this gateway's database for each thread.

    :ivar continuity: notices, at each new connection, if this gateway's database has been replaced.
    :ivar peer_dsn: how this process reaches the peer's database, or "" while that is unknown.
    :ivar subscription_dsn: how this gateway's PostgreSQL reaches it. The server has its own copy of the certificate.
    """

    def __init__(self) -> None:
        self.continuity = DatabaseReplacementDetector()
        self._setup: ReplicatorConfig | None = None
        self._connections = threading.local()
        self._generation = 0
        self._pinned = ("", "")  #: paths of the peer's certificate, for the server and for this process
        self.subscription_dsn = self.peer_dsn = ""

    @property
    def setup(self) -> ReplicatorConfig:
        if self._setup is None:
            raise RequestRefused(Sentence("Replication is not set up yet."), Sentence("Try again in a moment."))
        return self._setup

    def configure(self, setup: ReplicatorConfig) -> None:
        """Adopt a configuration. Each thread then connects again."""
        self.continuity.inspect(setup)
        self._setup = setup
        self._generation += 1

    def configure_if_unset(self, setup: ReplicatorConfig) -> None:
        self._setup = self._setup or setup

    def restrict_scope(self, scope: Scope) -> ReplicatorConfig:
        """Narrow the configuration to the tables that can be shared now, and return it."""
        self._setup = replace(self.setup, scope=scope)
        return self._setup

    def connection(self) -> Connection:
        """Return this thread's connection. It is reopened after a loss or a configuration change."""
        kept = self._connections
        if getattr(kept, "generation", None) != self._generation or kept.connection.closed:
            if getattr(kept, "connection", None) is not None:
                kept.connection.close()
            kept.connection = self.open()
            kept.generation = self._generation
        connection: Connection = kept.connection
        return connection

    def open(self, name: str = "hsmx_cluster agent") -> Connection:
        return self.continuity.connect(self.setup.dsn, name)

    def open_peer(self, name: str, **parameters: Any) -> Connection:
        self.require_peer()
        return connect(self.peer_dsn, name, **parameters)

    def require_peer(self) -> PeerDatabase:
        peer = self._setup.peer if self._setup else None
        if peer is None or not self.peer_dsn:
            raise RequestRefused(
                Sentence("The other gateway's database is not known yet."), Sentence("Try again in a moment.")
            )
        return peer

    def pin_peer_certificate(self, connection: Connection, certificate: str) -> None:
        self._pinned = (
            access.pin_certificate(connection, certificate),
            access.pin_certificate_for_client(certificate),
        )

    def set_peer_addresses(self, peer: PeerDatabase, addresses: Sequence[str]) -> None:
        self.subscription_dsn, self.peer_dsn = (
            access.build_peer_dsn(addresses, peer.port, peer.database, peer.password, path) for path in self._pinned
        )

    def forget_peer(self) -> None:
        self.subscription_dsn = self.peer_dsn = ""
