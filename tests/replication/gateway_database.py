"""One gateway's database with all that the replicator puts into it, but without its agent."""

import time

from psycopg.conninfo import make_conninfo

from flask_hsmx_cluster.replication.failover import commit_mode, promotion, timelines, write_fence
from flask_hsmx_cluster.replication.failover.promotion import ForkPoint
from flask_hsmx_cluster.replication.postgres.connections import Connection, connect, fetch_first_value
from flask_hsmx_cluster.replication.postgres.names import SUBSCRIPTION
from flask_hsmx_cluster.replication.prepare.prepare import create_roles
from flask_hsmx_cluster.replication.scope.scope import Scope, build_mirror_trigger_sql
from flask_hsmx_cluster.replication.sequences.sequences import SharedSequences
from flask_hsmx_cluster.replication.storage import schema
from flask_hsmx_cluster.replication.streams import publications, subscriptions
from flask_hsmx_cluster.replication.streams.slots import advance_slots, create_slots
from sample_app.lab.postgres import PostgresServer
from tests.support.waiting import wait_until

from .conftest import BY_PASSWORD, FOLLOWER, HASHED_PASSWORD, PASSWORD

NODE_IDS = ("a" * 32, "b" * 32)
#: Timeout of the waits, s. They take under a second unless the machine is loaded.
TIMEOUT_S = 60.0


def boot_time_s() -> float:
    return time.clock_gettime(time.CLOCK_BOOTTIME)


class GatewayDatabase:
    """A gateway database that is set up for a cluster, but has no role yet.

    :param tables: SQL that makes the host's tables.
    :param guarded: with the write fence on the shared tables.
    """

    def __init__(
        self, server: PostgresServer, node_id: str, peer_id: str, scope: Scope, tables: str, guarded: bool = True
    ) -> None:
        self.server = server
        self.node_id = node_id
        self.peer_id = peer_id
        self.scope = scope
        self._guarded = guarded
        with server.connect() as connection:
            connection.execute(tables)
        self.connection: Connection
        self.promoter: Connection
        self.sequences: SharedSequences
        self.connect()

    def connect(self) -> None:
        """Connect and set up the database as a replicator does. Also works after a server restart."""
        self.connection = connect(self.server.dsn, quiet=True)
        self.promoter = connect(self.server.dsn, quiet=True)
        create_roles(self.connection, [])
        self.connection.execute("SET search_path = public")  # tests also write as the host's user
        schema.install(self.connection, self.node_id, self.peer_id)
        publications.publish(self.connection, self.scope)
        for statement in build_mirror_trigger_sql(self.scope):
            self.connection.execute(statement.encode())
        if self._guarded:
            write_fence.arm(self.connection, self.scope)
        create_slots(self.connection, self.scope, self.peer_id)
        self.sequences = SharedSequences(self.connection, self.scope)

    def close(self) -> None:
        self.connection.close()
        self.promoter.close()

    @property
    def slot(self) -> str:
        """The slot from which the other gateway's synchronous subscription reads."""
        return subscriptions.get_slot_name(SUBSCRIPTION, self.peer_id)

    def promote(self, term: int, lease_s: float = 1000) -> ForkPoint:
        fork = promotion.promote(self.promoter, self.sequences, term, boot_time_s() + lease_s)
        timelines.assign_server_run_number(self.connection, self.node_id)
        return fork

    def follow(self, active: GatewayDatabase, role: str = FOLLOWER) -> None:
        """Subscribe to the other gateway, and wait until both streams run.

        :param role: the role that logs in.
        """
        advance_slots(self.connection, self.scope, self.peer_id)
        if role != FOLLOWER:
            by_password = f"GRANT {BY_PASSWORD} TO {role}; ALTER ROLE {role} PASSWORD '{HASHED_PASSWORD}'"
            active.connection.execute(by_password.encode())
        conninfo = make_conninfo(active.server.dsn, user=role, password=PASSWORD)
        subscriptions.subscribe(self.connection, conninfo, self.scope, self.node_id)
        slots = [
            subscriptions.get_slot_name(name, self.node_id)
            for name in subscriptions.list_subscription_names(self.scope)
        ]
        streaming = (
            "SELECT count(*) FROM pg_replication_slots s JOIN pg_stat_replication r ON r.pid = s.active_pid "
            "WHERE r.state = 'streaming' AND s.slot_name = ANY(%s)"
        )
        wait_until(lambda: fetch_first_value(active.connection, streaming, slots) == len(slots))

    def enable_synchronous_commits(self) -> None:
        """Make commits wait for the peer."""
        commit_mode.set_standby_name(self.connection, SUBSCRIPTION)
        wait_until(lambda: fetch_first_value(self.connection, "SHOW synchronous_standby_names") == SUBSCRIPTION)

    def maintain_active(self) -> None:
        """Do once what the agent does every second while this gateway is active."""
        promotion.complete_promotion(self.connection, self.scope, self.peer_id)
        self.sequences.publish_positions(self.connection)

    def maintain_passive(self) -> None:
        """Do once what the agent does every second while this gateway is passive."""
        promotion.prepare_promotion_statements(self.promoter, self.sequences)
        advance_slots(self.connection, self.scope, self.peer_id)
        subscriptions.read_subscription_states(self.connection)

    def wait_for(self, active: GatewayDatabase) -> None:
        """Wait until all writes of the active gateway are applied here."""
        if not promotion.wait_until_peer_confirms_writes(active.connection, active.slot, TIMEOUT_S):
            raise TimeoutError("not confirmed")
