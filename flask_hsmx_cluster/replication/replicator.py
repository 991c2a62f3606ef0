"""Operates this gateway's PostgreSQL for the agent, with one connection per thread."""

from __future__ import annotations

import threading
import time
from collections.abc import Sequence
from contextlib import nullcontext, suppress
from dataclasses import replace
from functools import partial
from typing import Any

from ..core.i18n.sentence import Sentence
from ..core.linux.clock import boot_time_s
from ..core.rpc import worker_api as failover_api
from ..core.rpc.dispatch import handles
from ..core.values import write
from ..errors import Finding, RequestRefused
from . import worker_api
from .api import Comparison, CopyOrResyncStatus, DatabaseReport
from .checks import schema_comparison
from .checks.audit import ServerAudit
from .checks.checks import CheckTask
from .checks.stream_monitor import StreamMonitor
from .checks.stream_stalls import ApplyStallDetector
from .checks.table_watch import TableWatch
from .checks.verify_task import ComparisonTask
from .config import PeerDatabase, ReplicatorConfig, parse_config
from .failover import commit_mode, own_writes, promotion, timelines, write_fence
from .failover.apply_flush import ApplyFlushController
from .failover.commit_control import CommitControl
from .failover.condition import FINDINGS, DatabaseCondition
from .failover.continuity import DatabaseReplacementDetector
from .failover.follower_monitor import FollowerMonitor
from .failover.slot_guard import SlotGuard
from .migration import set_aside
from .migration.migrator import Migrator
from .migration.views import VIEWS_SESSION, ViewRefresher
from .peer_api import ReceivedPositions
from .postgres import identity, owner_rights
from .postgres.connections import (
    FAST_KEEPALIVES,
    Connection,
    DatabaseFailure,
    connect,
    fetch_first_value,
    translate_errors,
)
from .postgres.names import FOLLOWING, SCHEMA, SUBSCRIPTION, SUBSCRIPTION_BULK, TURNAROUND
from .prepare import access, table_checks
from .prepare.prepare import move_certificate, upgrade_server_settings
from .prepare.requirements import check_server_listens_on_links
from .quarantine.reapply_runner import ReapplyRunner
from .quarantine.view import QuarantineView
from .resync import follow
from .resync.follow import CopyOrRejoinTask, ReplicationSource
from .scope.scope import Scope, build_mirror_trigger_sql
from .storage import archived_copies, migration_state, quarantine_store, schema
from .streams import publications, slots, subscriptions
from .streams.launcher import ReplicationLauncherWatchdog
from .streams.sequences import SharedSequences
from .turnaround import Turnaround

#: A demotion terminates sessions whose transactions are still open after this many seconds.
DEMOTE_TIMEOUT_S = 0.0
#: Seconds to wait for a background copy or resync to end after its sessions were terminated.
STOP_FOLLOWING_TIMEOUT_S = 1.0
#: After a planned handover, the slots and the processors are left to the peer's starting workers for this many seconds.
PEER_START_S = 0.5


class Replicator:
    """Manages this gateway's database for the agent."""

    def __init__(self) -> None:
        self._setup: ReplicatorConfig | None = None
        self._declared = Scope(())
        self._connections = threading.local()
        self._generation = 0
        self._sequences: SharedSequences | None = None
        self._promoter_lock = threading.Lock()
        self._promoter: Connection | None = None
        self._has_incarnation = False
        self._incarnation_lock = threading.Lock()
        self._writes_drained = False  #: writes are fenced, and no commit is still waiting
        self._fenced_lsn: str | None = None  #: no shared row was written here after this WAL position
        self._peer_received = ReceivedPositions(lsn="0/0", bulk_lsn="0/0")  #: at the last comparison
        self._pinned = ("", "")  #: paths of the peer's certificate, for the server and for this process
        self._peer_dsn = self._peer_here = ""  #: the peer's DSN as PostgreSQL uses it, and as this process uses it
        self._stalls = ApplyStallDetector()
        self._stalled = False
        self._peer_starts_until = 0.0
        self._read_only: list[Finding] = []  #: why the last promotion failed
        self.continuity = DatabaseReplacementDetector()
        self.commits = CommitControl(self._open)
        self.audit = ServerAudit(
            self._open, lambda: self._open_peer("hsmx_cluster audit", replication="database"), self.continuity
        )
        self.follower_monitor = FollowerMonitor(
            self.connection, lambda: self.setup, self.commits.notice_name, self.continuity.note_received
        )
        self.outgoing = StreamMonitor()
        self.tables = TableWatch()
        self.views = ViewRefresher(lambda: self._open(VIEWS_SESSION))
        self._slot_guard = SlotGuard(self._open)
        self.comparison = ComparisonTask()
        self._flush_control = ApplyFlushController(
            self._open,
            lambda: connect(self._peer_here, "hsmx_cluster flush control", **FAST_KEEPALIVES),
            lambda: [
                subscriptions.get_slot_name(name, self.setup.node_id)
                for name in subscriptions.list_subscription_names(self.setup.scope)
            ],
            lambda: self.setup.peer_id,
        )
        self._launcher = ReplicationLauncherWatchdog(lambda: self._open_peer("hsmx_cluster launcher"))
        self.following = CopyOrRejoinTask(
            lambda: self._open(FOLLOWING),
            lambda: self.setup.scope,
            self._require_fit_to_follow,
            self._on_replication_started,
            lambda took_s: self._stalls.record_failed_resync(took_s, boot_time_s()),
        )
        self._turnaround = Turnaround(
            lambda: self._open(TURNAROUND),
            lambda: self._open_peer("hsmx_cluster follow", **FAST_KEEPALIVES),
            self.following.record_turnaround,
        )
        self.checking = CheckTask(lambda: self._open(FOLLOWING))
        self.migrator = Migrator(self, lambda: self._open_peer("hsmx_cluster migration"), self._stop_following)
        self.quarantine = QuarantineView(self.connection, lambda: self.setup)
        self.applying = ReapplyRunner(
            self._open, lambda: self.setup, lambda: self._open_peer("hsmx_cluster quarantine")
        )

    # -- set-up -----------------------------------------------------------------------------------------------

    @handles(worker_api.SetConfig)
    def set_config(self, request: worker_api.SetConfig) -> None:
        self.configure(parse_config(request.setup), request.keep_lease)

    def configure(self, setup: ReplicatorConfig, keep_lease: bool) -> None:
        """Set up the cluster's schema, publications, write fence, slots and peer access for a configuration."""
        self.audit.suspend()
        self._turnaround.cancel()
        self.continuity.inspect(setup)
        self._setup = setup
        self._generation += 1
        self._close_promotion_connection()
        connection = self.connection()
        # A recreated node store gives this gateway a new node id. The existing slots belong to the old id.
        former = schema.read_node_id(connection), schema.read_peer_id(connection)
        if former[0] not in ("", setup.node_id) or former[1] not in ("", setup.peer_id):
            self._remove_peer(connection)
        upgrade_server_settings(connection)
        schema.install(connection, setup.node_id, setup.peer_id)
        self.migrator.load(connection)
        self._declared = setup.scope
        setup = self._setup = replace(
            setup, scope=table_checks.restrict_scope_to_existing_tables(connection, setup.scope)
        )
        if not (keep_lease and schema.is_writable(connection)):
            self._demote(connection, end_writes=True)
        publications.publish(connection, setup.scope)
        access.grant_apply_privileges(connection)  # also covers tables and partitions that were created meanwhile
        for statement in build_mirror_trigger_sql(setup.scope):
            connection.execute(statement.encode())
        write_fence.arm(connection, setup.scope)
        if setup.peer is None:  # the next peer shares no history with this database
            connection.execute("UPDATE hsmx_cluster.node SET joined_system = NULL")
        self.continuity.bind(connection, setup)
        if setup.peer is not None:
            self._admit_peer(connection, setup.peer)
            slots.create_initial_slots(connection, setup.scope, setup.peer_id)
        self._sequences = SharedSequences(connection, setup.scope)
        self.tables.needs_repair = False
        self.audit.resume(connection, setup)

    def share_present_tables(self, force: bool = False) -> None:
        """Configure again if a migration has changed the shared tables."""
        if force or self.tables.inspect(self.connection(), self._declared, self.setup.scope):
            self.configure(replace(self.setup, scope=self._declared), keep_lease=True)

    def _on_replication_started(self) -> None:
        self.retry_now()
        self._flush_control.ensure_running(restart=True)
        self.audit.wake()  # the audit records which tables have rows now
        with translate_errors(Sentence("Replication cannot be started")), self._open(FOLLOWING) as connection:
            set_aside.restore_local_columns(connection, self.setup.scope)

    def _close_promotion_connection(self) -> None:
        with self._promoter_lock:
            if self._promoter is not None:
                self._promoter.close()

    def _admit_peer(self, connection: Connection, peer: PeerDatabase) -> None:
        """Grant the peer access, and pin its certificate."""
        access.grant_peer_access(connection, [*peer.addresses, *peer.former], password=peer.own_password)
        access.grant_peer_privileges(connection)
        if peer.certificate:
            self._pinned = (
                access.pin_certificate(connection, peer.certificate),
                access.pin_certificate_for_client(peer.certificate),
            )
            self._set_peer_addresses(peer, peer.addresses)

    def _set_peer_addresses(self, peer: PeerDatabase, addresses: Sequence[str]) -> None:
        self._peer_dsn, self._peer_here = (
            access.build_peer_dsn(addresses, peer.port, peer.database, peer.password, path) for path in self._pinned
        )

    @handles(worker_api.OrderPeerAddresses)
    def order_peer_addresses(self, request: worker_api.OrderPeerAddresses) -> None:
        peer = self.setup.peer
        if (
            peer is None
            or not self._peer_dsn
            or set(request.addresses) != set(peer.addresses)
            or self.following.under_way()
        ):
            return
        self._set_peer_addresses(peer, request.addresses)
        if subscriptions.set_conninfo(self.connection(), self._peer_dsn):
            self._flush_control.ensure_running(restart=True)

    def _remove_peer(self, connection: Connection) -> None:
        """Remove the former peer's subscriptions, slots and access."""
        self.commits.request(connection, False)
        self._stop_following(connection)
        subscriptions.drop_local_subscriptions(connection)
        slots.drop_all_slots(connection)
        self._slot_guard.has_dropped = False
        access.revoke_peer_access(connection)
        self._peer_dsn = self._peer_here = ""

    def _stop_following(self, connection: Connection) -> None:
        """Stop the background tasks that follow the peer. A task that has just started may have no session yet."""
        deadline = time.monotonic() + STOP_FOLLOWING_TIMEOUT_S
        self._turnaround.cancel()
        promotion.terminate_resync_sessions(connection)
        while (self.following.under_way() or self.checking.under_way()) and time.monotonic() < deadline:
            time.sleep(STOP_FOLLOWING_TIMEOUT_S / 50)
            promotion.terminate_resync_sessions(connection)

    @handles(worker_api.StandBy)
    def stand_by(self, request: worker_api.StandBy) -> None:
        self.audit.suspend()
        self.commits.suspend()
        with connect(request.dsn) as connection:
            if schema.read_node_id(connection) == request.node_id:
                promotion.demote(connection, DEMOTE_TIMEOUT_S)
                self._stop_following(connection)
                subscriptions.disable(connection)

    @handles(worker_api.LeaveCluster)
    def leave_cluster(self, request: worker_api.LeaveCluster) -> None:
        """Remove the cluster's database objects.

        Another node's objects (a cloned disk) stay: they may hold a quarantine.
        """
        self.audit.suspend()
        self.continuity.release()
        with connect(request.dsn) as login:
            with suppress(DatabaseFailure):  # a gateway outside of a cluster gets no other configuration
                move_certificate(login)
            if schema.read_node_id(login) != request.node_id:
                return
        self._setup = self._setup or ReplicatorConfig(request.dsn, request.node_id, None, Scope(()))
        connection = self.connection()
        self._remove_peer(connection)
        self.commits.suspend()
        with translate_errors(Sentence("The commit mode cannot be set")):
            commit_mode.set_standby_name(connection, "")  # nothing cancels waiting commits from now on
        write_fence.disarm(connection)
        follow.rebuild_indexes(connection)
        with connection.transaction():
            if quarantine_store.count_waiting_changes(connection):
                owner_rights.install(connection)  # the schema may still be that of an older version
                archived_copies.archive_tables(
                    connection, [(SCHEMA, "quarantine")], archived_copies.make_timestamp(connection)
                )
            publications.unpublish(connection)
            schema.remove(connection)
        self._close_promotion_connection()
        self.following.abandon()
        self._sequences = None
        self._has_incarnation = False  # the next cluster must give this server run a new identifying number

    @handles(worker_api.StartChecks)
    def start_checks(self, request: worker_api.StartChecks) -> worker_api.CheckRunNumber:
        if self.migrator.running:
            return {"number": self.checking.state()["number"]}
        return {"number": self.checking.begin(self.setup, self._declared, self._peer_here if request.passive else "")}

    def _require_read_only(self, connection: Connection) -> None:
        with self._promoter_lock:
            if schema.is_writable(connection):
                raise RequestRefused(Sentence("This gateway has become active."))

    def _require_fit_to_follow(self, connection: Connection, peer: Connection) -> None:
        self._require_read_only(connection)  # a promotion ends only the sessions that are open when it begins
        schema_comparison.require_compatible_schema(
            connection, peer, self.setup.scope, self.setup.name, self.setup.peer_name
        )

    @property
    def setup(self) -> ReplicatorConfig:
        if self._setup is None:
            raise RequestRefused(Sentence("Replication is not set up yet."), Sentence("Try again in a moment."))
        return self._setup

    def connection(self) -> Connection:
        """Return this thread's connection. It is reopened after a loss or a configuration change."""
        kept = self._connections
        if getattr(kept, "generation", None) != self._generation or kept.connection.closed:
            if getattr(kept, "connection", None) is not None:
                kept.connection.close()
            kept.connection = self._open()
            kept.generation = self._generation
        connection: Connection = kept.connection
        return connection

    def close(self) -> None:
        """Close this thread's connection and the promotion connection."""
        self.connection().close()
        self._close_promotion_connection()

    def _open(self, name: str = "hsmx_cluster agent") -> Connection:
        return self.continuity.connect(self.setup.dsn, name)

    def _open_peer(self, name: str, **parameters: Any) -> Connection:
        self._require_peer()
        return connect(self._peer_here, name, **parameters)

    def _require_peer(self) -> PeerDatabase:
        peer = self._setup.peer if self._setup else None
        if peer is None or not self._peer_here:
            raise RequestRefused(
                Sentence("The other gateway's database is not known yet."), Sentence("Try again in a moment.")
            )
        return peer

    # -- the failover path -------------------------------------------------------------------------------------

    @handles(failover_api.Promote)
    def promote(self, request: failover_api.Promote) -> failover_api.Promotion:
        synchronous = request.synchronous and not self.migrator.running
        commits_wait = False

        def prepare_first_write() -> None:
            nonlocal commits_wait
            if synchronous:  # Any earlier, ALTER SYSTEM would make psycopg discard the prepared statements.
                self._peer_starts_until = boot_time_s() + PEER_START_S
                self.commits.request(connection, True)
            self._assign_server_run_number(connection)
            commits_wait = synchronous and self.commits.await_waiting_commits()

        with self._promoter_lock:
            self._fenced_lsn = None
            self._turnaround.cancel()
            connection = self._get_promotion_connection()
            sequences = self._sequences or SharedSequences(connection, self.setup.scope)
            try:
                with promotion.hold_writes(connection) if synchronous else nullcontext():
                    fork = promotion.promote(connection, sequences, request.term, request.until_s, prepare_first_write)
            except DatabaseFailure as error:
                text = Sentence("Shared data is read-only on the active gateway. %(why)s", why=error.message)
                self._read_only = [] if connection.closed else [Finding("database_read_only", text, error.remedy)]
                if synchronous and not connection.closed:  # the next renewal promotes again, and keeps this mode
                    self.commits.request(connection, True)
                raise
            self._writes_drained = False
            self._read_only = []
        return {"term": request.term, "lsn": fork.lsn, "commits_wait": commits_wait}

    @handles(failover_api.GetCommitMode)
    def get_commit_mode(self, request: failover_api.GetCommitMode) -> failover_api.CommitMode:
        """Return whether synchronous commits are requested.

        A new replicator reads that from PostgreSQL's configuration.
        """
        with self._promoter_lock:  # a new connection would take processor time from the first writes
            return {"term": request.term, "synchronous": self.commits.adopt(self._get_promotion_connection())}

    def _get_promotion_connection(self) -> Connection:
        return self.connection() if self._promoter is None or self._promoter.closed else self._promoter

    def _prepare_promotion_connection(self, sequences: SharedSequences) -> None:
        """Keep a connection with prepared promotion statements, which take longer to plan than to run."""
        with self._promoter_lock:
            if self._promoter is None or self._promoter.closed:
                self._promoter = self._open()
            # Only a read-only database is warmed up, because the sequences of a writable one are in use.
            if not schema.is_writable(self._promoter):
                promotion.prepare_promotion_statements(self._promoter, sequences)

    @handles(failover_api.RenewWriteLease)
    def renew_write_lease(self, request: failover_api.RenewWriteLease) -> failover_api.LeaseRenewal:
        """Extend the write lease. Promote instead if a server crash or outage has left this gateway without one."""
        if write_fence.renew_lease(self.connection(), request.term, request.until_s):
            promotion.prepare_handover_statements(self.connection())
            return {"renewed": True}
        self.continuity.accept_restored_database_if_due(self.connection(), self.setup)
        promoted = self.promote(failover_api.Promote(term=request.term, until_s=request.until_s))
        mode = self.get_commit_mode(failover_api.GetCommitMode(term=request.term))
        return {"renewed": False, "term": request.term, "lsn": promoted["lsn"], "synchronous": mode["synchronous"]}

    @handles(failover_api.ExtendWriteLease)
    def extend_write_lease(self, request: failover_api.ExtendWriteLease) -> failover_api.LeaseExtension:
        return {"kept": write_fence.renew_lease(self.connection(), request.term, request.until_s)}

    @handles(failover_api.StopWrites)
    def stop_writes(self, request: failover_api.StopWrites) -> failover_api.WritesStopped:
        until = time.monotonic() + request.within_s
        self.commits.suspend()
        self._writes_drained = promotion.drain_writes(self.connection(), request.patience_s)
        if request.search:
            with self._open() as connection:
                if own_writes.has_own_writes(connection, [SUBSCRIPTION], self.setup.peer_id, self._peer_received):
                    raise RequestRefused(Sentence("its database is not replicating"))
            return {"orderly": self._writes_drained, "confirmed": True}
        if self._sequences is not None and not self._sequences.all_positions_derivable_from_rows:
            self._sequences.refreshed(self.connection()).publish_positions(self.connection())
        with self._promoter_lock:
            last_write = self._wait_for_confirmation(until - time.monotonic(), request.bulk)
        reverses = self._turnaround.on_delivered(last_write if request.bulk else None)
        return {"orderly": self._writes_drained, "confirmed": last_write is not None, "reverses_streams": reverses}

    @handles(worker_api.PrepareTurnaround)
    def prepare_turnaround(self, request: worker_api.PrepareTurnaround) -> None:
        setup = self.setup
        if not self.migrator.running and promotion.complete_promotion(self.connection(), setup.scope, setup.peer_id):
            self.order_peer_addresses(worker_api.OrderPeerAddresses(addresses=request.addresses))
            self._turnaround.prepare(setup, self._peer_dsn, request.patience_s)

    @handles(worker_api.ConfirmWrites)
    def confirm_writes(self, request: worker_api.ConfirmWrites) -> worker_api.WriteConfirmation:
        writable = schema.is_writable(self.connection())  # a test write before the promotion never reaches the peer
        began = time.monotonic()
        confirmed = writable and self._wait_for_confirmation(request.patience_s, bulk=True) is not None
        return {"confirmed": confirmed, "took_s": time.monotonic() - began, "writable": writable}

    def _wait_for_confirmation(self, patience_s: float, bulk: bool) -> int | None:
        slot = subscriptions.get_slot_name(SUBSCRIPTION, self.setup.peer_id)
        bulk_slot = None
        if bulk and subscriptions.has_bulk_tables(self.setup.scope):
            bulk_slot = subscriptions.get_slot_name(SUBSCRIPTION_BULK, self.setup.peer_id)
        return promotion.wait_until_peer_confirms_writes(self.connection(), slot, patience_s, bulk_slot)

    @handles(failover_api.Demote)
    def demote(self) -> None:
        self.continuity.cancel_takeover_wait()
        self._turnaround.on_demoted()
        self._demote(self.connection(), end_writes=not self._writes_drained)

    def _demote(self, connection: Connection, end_writes: bool) -> None:
        if end_writes:
            self.commits.suspend()
            promotion.fence_writes(connection, DEMOTE_TIMEOUT_S)
        self.commits.request(connection, False)
        self._fenced_lsn = fetch_first_value(connection, "SELECT pg_current_wal_insert_lsn()::text")

    @handles(failover_api.SetSynchronous)
    def set_synchronous(self, request: failover_api.SetSynchronous) -> failover_api.CommitModeChange:
        self.commits.request(self.connection(), request.on)
        return {"on": request.on}

    def _assign_server_run_number(self, connection: Connection) -> None:
        """Assign a new identifying (incarnation) number after each start of this process or of the server.

        The peer must receive the number. It resumes at the position of the promotion, so never call this earlier.
        """
        with self._incarnation_lock:
            if not self._has_incarnation or not timelines.has_server_run_number(connection):
                timelines.assign_server_run_number(connection, self.setup.node_id)
                self._has_incarnation = True

    # -- periodic work -----------------------------------------------------------------------------------------

    @handles(worker_api.RetryNow)
    def retry_now(self) -> None:
        self._stalls.retry_now()
        self._flush_control.logins.reset()

    @handles(worker_api.MaintainActive)
    def maintain_active(self) -> None:
        connection = self.connection()
        setup = self.setup
        self._stalls.observe((), boot_time_s())
        is_early = boot_time_s() < self._peer_starts_until
        if is_early or not promotion.complete_promotion(connection, setup.scope, setup.peer_id):
            return
        self._assign_server_run_number(connection)
        if self._sequences is not None:
            self._sequences = self._sequences.refreshed(connection)
            with self._promoter_lock:  # nothing may follow the last write of a handover
                if schema.is_writable(connection):
                    self._sequences.publish_positions(connection)
        connection.execute(b"DELETE FROM hsmx_cluster.commit_check", prepare=True)

    @handles(worker_api.PauseSubscriptions)
    def pause_subscriptions(self) -> None:
        if self.following.under_way():  # a resync checks the peer's history itself
            return
        with self._promoter_lock:
            if any(stream.enabled for stream in subscriptions.read_subscription_states(self.connection())):
                subscriptions.pause(self.connection())
                promotion.terminate_apply_workers(self.connection())  # a blocked one would hold up the peer's shutdown
        timelines.record_start_lsn(self.connection())  # the wait may outlast the next checkpoint

    @handles(worker_api.MaintainPassive)
    def maintain_passive(self) -> None:
        self._turnaround.await_outcome()
        connection = self.connection()
        setup = self.setup
        timelines.record_start_lsn(connection)
        self._read_only = []
        with self._promoter_lock:
            is_demoted = self.commits.synchronous is False and self._fenced_lsn is not None
            if not is_demoted and not schema.is_writable(connection):
                self.demote()  # the server missed its demotion; commits would wait indefinitely
        if self._sequences is not None and not self.migrator.admits_sessions:
            self._sequences = self._sequences.refreshed(connection)
            self._prepare_promotion_connection(self._sequences)
        # Read before the subscriptions, so that the slots skip no write of a promotion that comes in between.
        passive_until = fetch_first_value(connection, "SELECT pg_current_wal_flush_lsn()::text")
        streams = subscriptions.read_subscription_states(connection)
        if not (self._stalls.stall and self.following.under_way()):  # a resync stops the stream, but not its stall
            self._stalled = self._stalls.observe(streams, boot_time_s())
        # Until this gateway replicates from its peer, its slots may hold writes that must be quarantined.
        if self._are_all_subscriptions_enabled(connection, streams) and not self.following.under_way():
            slots.replace_lost_slots(connection, setup.scope, setup.peer_id)
            slots.advance_slots(connection, setup.scope, setup.peer_id, passive_until)
            if self._peer_here:
                self._flush_control.logins.reset_if_changed(self._stalls.stall)
                self._flush_control.ensure_running()
                self._launcher.observe(connection, streams, time.monotonic(), self._stalls.retries.delay_s)

    def _are_all_subscriptions_enabled(
        self, connection: Connection, streams: Sequence[subscriptions.SubscriptionState]
    ) -> bool:
        """Return whether all required subscriptions are enabled. An interrupted rejoin leaves some of them disabled."""
        enabled = {stream.name for stream in streams if stream.enabled and not stream.altered}
        needed = set(subscriptions.list_subscription_names(self.setup.scope))
        # A running migration gets a looser check, because it marks rows for a resync and may drop the last bulk table.
        if self.migrator.running:
            return enabled >= needed
        return enabled == needed and not fetch_first_value(
            connection, "SELECT EXISTS (SELECT FROM hsmx_cluster.dirty_key)"
        )

    @handles(worker_api.GetForkPoint)
    def get_divergence_point(self, request: worker_api.GetForkPoint) -> worker_api.OwnDivergencePositions:
        connection = self.connection()
        setup = self.setup
        if not (request.is_passive or promotion.complete_promotion(connection, setup.scope, setup.peer_id)):
            raise RequestRefused(
                Sentence("The active gateway's database is not writable yet."),
                Sentence("The gateway retries automatically."),
            )
        self._assign_server_run_number(connection)
        [(term, lsn, bulk_lsn, own_lsn, peer_id)] = connection.execute(
            "SELECT term, coalesce(fork_lsn, '0/0')::text, coalesce(fork_bulk_lsn, '0/0')::text, "
            "coalesce(own_lsn, '0/0')::text, peer_id FROM hsmx_cluster.node"
        )
        return {
            "term": term,
            "lsn": lsn,
            "bulk_lsn": bulk_lsn,
            "own_lsn": own_lsn,
            "peer_id": peer_id,
            "system": identity.read_system_id(connection),
        }

    @handles(worker_api.GetReceivedPositions)
    def get_received_positions(self) -> worker_api.OwnReceivedPositions:
        is_delivered = self._turnaround.await_outcome()
        connection = self.connection()
        is_whole = not self.following.under_way() and own_writes.is_whole(connection, self._require_peer().system)
        has_served = own_writes.has_served(connection)
        copy = own_writes.read_copy_state(connection)
        return {
            **own_writes.read_received_positions(connection),
            "may_be_newest": has_served and is_whole and not self.migrator.running,
            "has_served": has_served and copy != "none" and self.continuity.poll(connection) is DatabaseCondition.SOUND,
            "is_whole": is_whole and not migration_state.is_pending(connection),
            "copy": copy,
            "is_delivered": is_delivered and not has_served,
        }

    @handles(worker_api.FindOwnWrites)
    def find_own_writes(self, request: worker_api.FindOwnWrites) -> worker_api.OwnWrites:
        self._peer_received = request.received
        main, *bulk = subscriptions.list_subscription_names(self.setup.scope)
        with self._open() as connection:
            search = partial(
                own_writes.has_own_writes,
                connection,
                peer_id=self.setup.peer_id,
                received=request.received,
                fenced_lsn=None if schema.is_writable(connection) else self._fenced_lsn,
            )
            has_gone_back = own_writes.has_gone_back(connection, request.received)
            in_main = migration_state.is_pending(connection) or search([main])
            only_bulk = not in_main and search(bulk)
        return {"has_gone_back": has_gone_back, "has_own_writes": in_main or only_bulk, "only_bulk": only_bulk}

    @handles(worker_api.Follow)
    def follow(self, request: worker_api.Follow) -> CopyOrResyncStatus:
        setup = self.setup
        self._require_peer()
        self._require_read_only(self.connection())
        self.migrator.resume(cut_off=False)  # the other gateway has taken over
        if self._turnaround.await_outcome() and self.get_report()["follows"]:  # the agent's report was older
            return self.following.state()
        self._turnaround.cancel()
        self.continuity.request_resync_if_ahead_of_peer(self.connection(), request.fork.get("system", ""))
        # A stalled stream is not resynced while the last copy or rejoin still reports an error.
        due = self._stalled and not self.following.state()["error"]
        self._stalled = False
        stalled = self._stalls.take_streams_due_for_resync(boot_time_s()) if due else frozenset[str]()
        other = ReplicationSource(setup.node_id, setup.peer_id, self._peer_dsn, self._peer_here, request.fork, stalled)
        return self.following.begin(other)

    @handles(worker_api.StartComparison)
    def start_comparison(self, request: worker_api.StartComparison) -> Comparison:
        setup = self.setup
        self._require_peer()
        if self.migrator.running and request.mode == "scheduled":
            return self.comparison.state()
        self.migrator.require_no_running_migration()
        return self.comparison.begin(self._open_peer, self._open, setup.scope, setup.node_id, request.mode)

    @handles(worker_api.GetCondition)
    def get_database_condition(self) -> worker_api.DatabaseConditionReply:
        return {"condition": self.continuity.condition}

    @handles(worker_api.GetReport)
    def get_report(self) -> DatabaseReport:
        connection = self.connection()
        with translate_errors(Sentence("The state of the database cannot be read")):
            [(writable, standby_name, version, size_bytes, directory, reloaded_at, retry_ms)] = connection.execute(
                b"SELECT hsmx_cluster.writable(), current_setting('synchronous_standby_names'), "
                b"current_setting('server_version'), pg_database_size(current_database()), "
                b"current_setting('data_directory'), pg_conf_load_time()::text, "
                b"(1000 * date_part('epoch', current_setting('wal_retrieve_retry_interval')::interval))::int"
            )
        self._stalls.pace_workers(connection, retry_ms, boot_time_s())
        self.commits.notice_name(standby_name)
        if boot_time_s() >= self._peer_starts_until:
            self.audit.audit_if_config_reloaded(reloaded_at)
        self.migrator.expire(active=writable)
        # The state is read first, or a copy or rejoin that ends meanwhile would be restarted.
        following = self.following.state()
        streams = subscriptions.read_subscription_states(connection)
        follows = self._are_all_subscriptions_enabled(connection, streams) and not self._stalled
        checked = self.checking.state()
        if self.migrator.running:
            checked["findings"] = []
        else:
            self.tables.poll(connection, self._declared, self.setup.scope)
            checked["renew"] = self.tables.needs_repair
            if writable or (follows and not following["under_way"]):
                self.views.poll(connection)
        listening = check_server_listens_on_links(connection, self.setup.listen)
        condition = self.continuity.poll(connection)
        unproven = [FINDINGS[condition]] if condition in FINDINGS else self._read_only
        outgoing = self.outgoing.poll(connection, self.setup, writable, self.tables.digest)
        dropped = self._slot_guard.poll(connection, all(each["has_slot"] for each in outgoing["deliveries"]))
        findings = (
            *unproven,
            *listening,
            *self.audit.findings(),
            *self.commits.findings(),
            *self.views.findings(),
            *dropped,
        )
        urgent = [finding.as_dict() for finding in findings]
        return {
            "writable": writable,
            "synchronous_standby": standby_name,
            "version": version,
            "size_bytes": size_bytes,
            "directory": directory,
            "condition": condition,
            "commit": self.commits.observation(),
            "audit": self.audit.result,
            "streams": write(streams),
            "follows": follows,
            "stall": self._stalls.stall,
            "following": following,
            "outgoing": outgoing,
            "quarantined": quarantine_store.count_waiting_changes(connection),
            "kept_last": quarantine_store.read_newest_id(connection),
            "verify": self.comparison.state(),
            "checks": {**checked, "findings": [*checked["findings"], *urgent]},
        }
