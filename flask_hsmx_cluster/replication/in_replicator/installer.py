"""Installs the cluster's objects in this gateway's database, and removes them when the gateway leaves.

These are the schema ``hsmx_cluster``, the publications and slots, the write fence's triggers, and the peer's access.
This runs in the replicator process, at the requests of :mod:`..in_agent.supervisor`.
"""

from contextlib import suppress
from dataclasses import replace

from ...core.i18n.sentence import Sentence
from ...core.rpc.dispatch import handles
from .. import worker_api
from ..checks.audit import ServerAudit
from ..checks.table_watch import TableWatch
from ..config import PeerDatabase, ReplicatorConfig, parse_config
from ..databases import Databases
from ..failover import commit_mode, promotion, write_fence
from ..failover.slot_guard import SlotGuard
from ..migration.migrator import Migrator
from ..postgres.connections import Connection, connect
from ..postgres.failures import DatabaseFailure, translate_errors
from ..prepare import access, table_checks
from ..prepare.prepare import move_certificate, upgrade_server_settings
from ..resync import preservation
from ..scope.scope import Scope, build_mirror_trigger_sql
from ..storage import schema
from ..streams import publications, slots, subscriptions
from .follower import Follower
from .reversal import Reversal
from .role import DEMOTE_TIMEOUT_S, DatabaseRole


class Installer:
    """Makes the database match the agent's configuration.

    :ivar declared: all the tables that the host declares as shared, including those that cannot be shared yet.
    :ivar tables: notices when the shared tables no longer match what was installed.
    """

    def __init__(
        self,
        databases: Databases,
        role: DatabaseRole,
        follower: Follower,
        migrator: Migrator,
        reversal: Reversal,
        audit: ServerAudit,
    ) -> None:
        self._databases = databases
        self._role = role
        self._follower = follower
        self._migrator = migrator
        self._reversal = reversal
        self._audit = audit
        self.declared = Scope(())
        self.tables = TableWatch()
        self.slot_guard = SlotGuard(databases.open)

    @handles(worker_api.SetConfig)
    def set_config(self, request: worker_api.SetConfig) -> None:
        self.configure(parse_config(request.setup), request.keep_lease)

    def configure(self, setup: ReplicatorConfig, keep_lease: bool) -> None:
        """Set up the cluster's schema, publications, write fence, slots and peer access for a configuration."""
        self._audit.suspend()
        self._reversal.cancel()
        self._databases.configure(setup)
        self._role.close_promotion_connection()
        connection = self._databases.connection()
        # A recreated node store gives this gateway a new node id. The existing slots belong to the old id.
        former = schema.read_node_id(connection), schema.read_peer_id(connection)
        if former[0] not in ("", setup.node_id) or former[1] not in ("", setup.peer_id):
            self._remove_peer(connection)
        upgrade_server_settings(connection)
        schema.install(connection, setup.node_id, setup.peer_id)
        self._migrator.load(connection)
        self.declared = setup.scope
        setup = self._databases.restrict_scope(table_checks.restrict_scope_to_existing_tables(connection, setup.scope))
        if not (keep_lease and schema.is_writable(connection)):
            self._role.make_read_only(connection, end_writes=True)
        publications.publish(connection, setup.scope)
        access.grant_apply_privileges(connection)  # also covers tables and partitions that were created meanwhile
        for statement in build_mirror_trigger_sql(setup.scope):
            connection.execute(statement.encode())
        write_fence.arm(connection, setup.scope)
        if setup.peer is None:  # the next peer shares no history with this database
            connection.execute("UPDATE hsmx_cluster.node SET joined_system = NULL")
        self._databases.continuity.bind(connection, setup)
        if setup.peer is not None:
            self._admit_peer(connection, setup.peer)
            slots.create_initial_slots(connection, setup.scope, setup.peer_id)
        self._role.load_sequences(connection, setup.scope)
        self.tables.needs_repair = self._migrator.awaits_setup = False
        self._audit.resume(connection, setup)

    def share_present_tables(self, force: bool) -> None:
        """Configure again if a migration has changed the shared tables, or in any case with ``force``."""
        connection = self._databases.connection()
        if force or self.tables.inspect(connection, self.declared, self._databases.setup.scope):
            self.configure(replace(self._databases.setup, scope=self.declared), keep_lease=True)
        else:  # a takeover may follow at once, and the inspection misses a sequence's new range
            self._role.refresh_sequences(connection)

    def _admit_peer(self, connection: Connection, peer: PeerDatabase) -> None:
        """Grant the peer access, and pin its certificate."""
        access.grant_peer_access(connection, [*peer.addresses, *peer.former], password=peer.own_password)
        access.grant_peer_privileges(connection)
        if peer.certificate:
            self._databases.pin_peer_certificate(connection, peer.certificate)
            self._databases.set_peer_addresses(peer, peer.addresses)

    def _remove_peer(self, connection: Connection) -> None:
        """Remove the former peer's subscriptions, slots and access."""
        self._role.commits.request(connection, False)
        self._follower.stop_tasks(connection)
        subscriptions.drop_local_subscriptions(connection)
        slots.drop_all_slots(connection)
        self.slot_guard.has_dropped = False
        access.revoke_peer_access(connection)
        self._databases.forget_peer()

    @handles(worker_api.StandBy)
    def stand_by(self, request: worker_api.StandBy) -> None:
        self._audit.suspend()
        self._role.commits.suspend()
        with connect(request.dsn) as connection:
            if schema.read_node_id(connection) == request.node_id:
                promotion.demote(connection, DEMOTE_TIMEOUT_S)
                self._follower.stop_tasks(connection)
                subscriptions.disable(connection)

    @handles(worker_api.LeaveCluster)
    def leave_cluster(self, request: worker_api.LeaveCluster) -> None:
        """Remove the cluster's database objects.

        Another node's objects (a cloned disk) stay: they may hold a quarantine.
        """
        self._audit.suspend()
        self._databases.continuity.release()
        with connect(request.dsn) as login:
            # Do this upgrade step here, because a standalone gateway is never configured.
            with suppress(DatabaseFailure):
                move_certificate(login)
            if schema.read_node_id(login) != request.node_id:
                return
        self._databases.configure_if_unset(ReplicatorConfig(request.dsn, request.node_id, None, Scope(())))
        connection = self._databases.connection()
        self._remove_peer(connection)
        self._role.commits.suspend()
        with translate_errors(Sentence("The commit mode cannot be set")):
            commit_mode.set_standby_name(connection, "")  # nothing cancels waiting commits from now on
        write_fence.disarm(connection)
        with connection.transaction():
            preservation.keep_quarantine(connection)
            publications.unpublish(connection)
            schema.remove(connection)
        self._role.close_promotion_connection()
        self._follower.task.abandon()
        self._role.forget_cluster()
