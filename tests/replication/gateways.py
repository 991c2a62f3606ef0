"""Two gateways with real databases, as the tests of quarantine, rejoin and verify need them."""

from typing import Any

from psycopg.conninfo import make_conninfo

from flask_hsmx_cluster.replication.api import RejoinSummary
from flask_hsmx_cluster.replication.failover import promotion
from flask_hsmx_cluster.replication.failover.promotion import ForkPoint
from flask_hsmx_cluster.replication.postgres.catalog import read_shared_tables
from flask_hsmx_cluster.replication.postgres.connections import Connection, connect, fetch_first_value
from flask_hsmx_cluster.replication.postgres.gateways import Gateways
from flask_hsmx_cluster.replication.postgres.names import PEER_ROLE
from flask_hsmx_cluster.replication.prepare import access, table_checks
from flask_hsmx_cluster.replication.prepare.prepare import create_roles
from flask_hsmx_cluster.replication.resync.rejoin import rejoin
from flask_hsmx_cluster.replication.scope.scope import Scope, TableScope, build_mirror_trigger_sql
from flask_hsmx_cluster.replication.sequences.sequences import SharedSequences
from flask_hsmx_cluster.replication.storage import schema
from flask_hsmx_cluster.replication.storage.quarantine_filter import Filter
from flask_hsmx_cluster.replication.storage.quarantine_store import QuarantinedRow, stream_rows
from flask_hsmx_cluster.replication.streams import slots, subscriptions, synced_tables
from flask_hsmx_cluster.replication.streams.publications import publish
from flask_hsmx_cluster.replication.verify.comparison import VerifyResult, verify
from sample_app.lab.postgres import PostgresServer
from tests.support.waiting import wait_until

from .conftest import FOLLOWER, PASSWORD, Pair

TABLES = """
CREATE TABLE voucher (
    id bigint PRIMARY KEY, code text UNIQUE, minutes int, used boolean NOT NULL DEFAULT false, photo text);
ALTER TABLE voucher ALTER photo SET STORAGE EXTERNAL;
CREATE TABLE room (building text, number int, guest uuid UNIQUE, PRIMARY KEY (building, number));
CREATE TABLE guest (id uuid PRIMARY KEY, name text, local_note text DEFAULT 'none');
CREATE TABLE stay (
    id int GENERATED ALWAYS AS IDENTITY PRIMARY KEY, guest uuid REFERENCES guest, voucher bigint REFERENCES voucher,
    nights numrange, double_nights int GENERATED ALWAYS AS (id * 2) STORED);
CREATE TABLE setting (scope text, name text, value text, PRIMARY KEY (scope, name));
CREATE TABLE link (name text PRIMARY KEY, own_ip inet, peer_ip inet);
CREATE TABLE log (id bigint PRIMARY KEY, line text);
CREATE TABLE licence (id int PRIMARY KEY, text text);
"""
SCOPE = Scope(
    (
        TableScope("public", "voucher", "shared"),
        TableScope("public", "room", "shared"),
        TableScope("public", "guest", "shared", columns=("id", "name")),
        TableScope("public", "stay", "shared"),
        TableScope("public", "setting", "shared", rows="scope = 'shared'", key=("scope", "name")),
        TableScope("public", "link", "shared", mirrored=(("own_ip", "peer_ip"),)),
        TableScope("public", "log", "bulk"),
        TableScope("public", "licence", "local"),
    )
)


class Gateway:
    """One gateway's database."""

    def __init__(self, name: str, server: PostgresServer) -> None:
        self.name = name
        self.id = name * 32
        self.server = server
        self.connection = connect(server.dsn)

    def execute(self, statement: str, *parameters: object) -> list[tuple[Any, ...]]:
        self.connection.execute("SET search_path = public")  # the same setting as in the host's sessions
        try:
            cursor = self.connection.execute(statement.encode(), parameters or None)
            return cursor.fetchall() if cursor.description is not None else []
        finally:
            self.connection.execute("RESET search_path")

    def restart(self) -> None:
        """Simulate a power cut, and restart the server."""
        self.connection.close()
        self.server.kill()
        self.server.start()
        self.connection = connect(self.server.dsn)

    def quarantine(self) -> tuple[QuarantinedRow, ...]:
        return tuple(stream_rows(self.connection, Filter(state="", after=0, limit=500), max_length=10_000_000))


class TwoGateways:
    """Gateway ``a`` is active, ``b`` follows it."""

    def __init__(self, pair: Pair, tables: str = TABLES, scope: Scope = SCOPE) -> None:
        self.a = Gateway("a", pair.a)
        self.b = Gateway("b", pair.b)
        declared = scope
        self.term = 1
        for own, other in ((self.a, self.b), (self.b, self.a)):
            own.execute(tables)
            create_roles(own.connection, [])
            schema.install(own.connection, own.id, other.id)
            self.scope = scope = table_checks.restrict_scope_to_existing_tables(own.connection, declared)
            publish(own.connection, scope)
            for statement in build_mirror_trigger_sql(scope):
                own.connection.execute(statement.encode())
            slots.create_slots(own.connection, scope, other.id)
        subscriptions.subscribe(self.b.connection, self.conninfo(self.a), scope, self.b.id)
        publications = sum(subscriptions.PUBLICATIONS_OF.values(), ())
        synced_tables.record_synced_tables(
            self.b.connection, read_shared_tables(self.a.connection, publications).values()
        )

    def close(self) -> None:
        self.a.connection.close()
        self.b.connection.close()

    @staticmethod
    def conninfo(gateway: Gateway) -> str:
        return make_conninfo(gateway.server.dsn, user=FOLLOWER, password=PASSWORD)

    def settle(self, active: Gateway, passive: Gateway, most_s: float = 30) -> None:
        """Wait until everything written is applied."""
        position = fetch_first_value(active.connection, "SELECT pg_current_wal_insert_lsn()::text")
        wait_until(
            lambda: bool(
                fetch_first_value(
                    active.connection,
                    "SELECT count(*) = %s FROM pg_replication_slots WHERE slot_name = ANY(%s) AND active "
                    "AND confirmed_flush_lsn >= %s::pg_lsn",
                    len(subscriptions.list_subscription_names(self.scope)),
                    [
                        subscriptions.get_slot_name(name, passive.id)
                        for name in subscriptions.list_subscription_names(self.scope)
                    ],
                    position,
                )
            ),
            lambda: passive.server.log()[-3000:],
            most_s,
        )

    def promote(self, new: Gateway, old: Gateway) -> ForkPoint:
        """Promote a gateway, regardless of the peer's state."""
        self.term += 1
        fork = promotion.promote(new.connection, SharedSequences(new.connection, self.scope), self.term, 1e9)
        promotion.complete_promotion(new.connection, self.scope, old.id)
        return fork

    def rejoin(self, own: Gateway, active: Gateway, fork: ForkPoint, **parameters: Any) -> RejoinSummary:
        access.grant_peer_privileges(active.connection)
        with connect(active.server.dsn) as peer:
            peer.execute(f"SET ROLE {PEER_ROLE}")
            return rejoin(self.between(own, peer, active), self.scope, fork, **parameters)

    def between(self, own: Gateway, peer: Connection, active: Gateway) -> Gateways:
        return Gateways(
            own.connection,
            peer,
            lambda: connect(own.server.dsn),
            lambda **parameters: connect(active.server.dsn, **parameters),
            self.conninfo(active),
            own.id,
            active.id,
        )

    def verify(self, active: Gateway, passive: Gateway, **parameters: Any) -> VerifyResult:
        with connect(active.server.dsn) as one_side, connect(passive.server.dsn) as other_side:
            return verify(one_side, other_side, self.scope, passive.id, **parameters)
