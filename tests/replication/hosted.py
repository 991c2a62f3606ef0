"""Two guarded databases whose tables belong to a plain user, and which reach each other with the cluster's roles."""

from typing import Any

from psycopg.conninfo import make_conninfo

from flask_hsmx_cluster.replication.failover import timelines, write_fence
from flask_hsmx_cluster.replication.failover.promotion import ForkPoint
from flask_hsmx_cluster.replication.postgres.connections import Connection, connect
from flask_hsmx_cluster.replication.postgres.gateways import Gateways
from flask_hsmx_cluster.replication.postgres.names import PEER_ROLE
from flask_hsmx_cluster.replication.prepare import access, table_checks
from flask_hsmx_cluster.replication.resync import follow
from flask_hsmx_cluster.replication.scope.scope import Scope
from flask_hsmx_cluster.replication.streams import publications, subscriptions
from tests.support.waiting import wait_until

from .conftest import BY_PASSWORD, HASHED_PASSWORD, OWNER, PASSWORD, Pair
from .gateways import Gateway, TwoGateways


class HostSchemaPair(TwoGateways):
    """Gateway ``a`` is active. A gateway that was active stays writable, as in a split-brain.

    :param tables: SQL as the app's user; ``before``: as the superuser.
    """

    def __init__(self, pair: Pair, tables: str, scope: Scope, before: str = "") -> None:
        for server in (pair.a, pair.b):
            for user, statements in (("postgres", before), (OWNER, tables)):
                with server.connect(user=user) as connection:
                    connection.execute(statements.encode())
        super().__init__(pair, "", scope)
        for gateway in (self.a, self.b):
            write_fence.arm(gateway.connection, self.scope)
        self.promote(self.a, self.b)

    @staticmethod
    def conninfo(gateway: Gateway) -> str:
        gateway.execute(f"GRANT {BY_PASSWORD} TO {PEER_ROLE}; ALTER ROLE {PEER_ROLE} PASSWORD '{HASHED_PASSWORD}'")
        access.grant_peer_privileges(gateway.connection)
        return make_conninfo(gateway.server.dsn, user=PEER_ROLE, password=PASSWORD)

    def between(self, own: Gateway, peer: Connection, active: Gateway) -> Gateways:
        dsn = self.conninfo(active)
        return Gateways(
            own.connection,
            peer,
            lambda: connect(own.server.dsn),
            lambda **parameters: connect(dsn, **parameters),
            dsn,
            own.id,
            active.id,
        )

    def promote(self, new: Gateway, old: Gateway) -> ForkPoint:
        fork = super().promote(new, old)
        timelines.assign_server_run_number(new.connection, new.id)
        return fork

    def first_copy(self, own: Gateway, active: Gateway) -> None:
        subscriptions.drop_local_subscriptions(own.connection)
        wait_until(lambda: not active.execute("SELECT 1 FROM pg_replication_slots WHERE active"))
        with connect(self.conninfo(active)) as peer:
            follow.first_copy(self.between(own, peer, active), self.scope, "1", follow.NOT_BEGUN.copy())

    def renew(self, declared: Scope) -> None:
        """Renew publications and write fences, as both agents do when their checks detect a migration."""
        for gateway in (self.a, self.b):
            self.scope = table_checks.restrict_scope_to_existing_tables(gateway.connection, declared)
            publications.publish(gateway.connection, self.scope)
            write_fence.arm(gateway.connection, self.scope)
            access.grant_peer_privileges(gateway.connection)

    def migrate(self, statements: str) -> None:
        for gateway in (self.b, self.a):
            self.app(gateway, statements)

    def arrives(self, query: str, rows: list[tuple[Any, ...]]) -> None:
        """Wait until a query on gateway ``b`` returns the expected result."""
        wait_until(
            lambda: self.b.execute(query) == rows, why=lambda: f"{self.b.execute(query)}\n{self.b.server.log()[-1500:]}"
        )

    @staticmethod
    def app(gateway: Gateway, statements: str) -> list[tuple[Any, ...]]:
        with gateway.server.connect(user=OWNER) as connection:
            cursor = connection.execute(statements.encode())
            return cursor.fetchall() if cursor.description is not None else []
