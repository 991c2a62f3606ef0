"""Makes this gateway's database writable or read-only, as the gateway's role demands.

This runs in the replicator process; the SQL is in :mod:`..failover.promotion`. Both servers are primaries to
PostgreSQL. Triggers refuse writes to shared tables unless the database has the *write lease*, which expires unless the
agent renews it. A *term* numbers one period as the active gateway.
"""

import threading
from contextlib import nullcontext

from ...core.i18n.sentence import Sentence
from ...core.linux.clock import boot_time_s
from ...core.rpc import worker_api as failover_api
from ...core.rpc.dispatch import handles
from ...errors import Finding, RequestRefused
from ..databases import Databases
from ..failover import promotion, timelines, write_fence
from ..failover.commit_control import CommitControl
from ..migration.migrator import Migrator
from ..postgres.connections import Connection, fetch_first_value
from ..postgres.failures import DatabaseFailure
from ..scope.scope import Scope
from ..sequences.sequences import SharedSequences
from ..storage import schema
from .reversal import Reversal

#: A demotion terminates sessions whose transactions are still open after this many seconds.
DEMOTE_TIMEOUT_S = 0.0
#: After a planned failover, periodic work pauses for this many seconds, so that it does not compete with the peer's
#: starting apply workers for slots and processors.
PEER_START_S = 0.5


class DatabaseRole:
    """Promotes and demotes the database, and keeps its write lease and its sequences up to date.

    :ivar promotion_lock: is held during a promotion, and while a handover waits for the peer to confirm the last
        write. Work on another thread takes it if it must overlap with neither. Take it before ``_run_number_lock``.
    """

    def __init__(self, databases: Databases, migrator: Migrator, reversal: Reversal) -> None:
        self._databases = databases
        self._migrator = migrator
        self._reversal = reversal
        self.commits = CommitControl(databases.open)
        self.promotion_lock = threading.Lock()
        self._promoter: Connection | None = None
        self._sequences: SharedSequences | None = None
        self._prepared_for: SharedSequences | None = None
        self._has_run_number = False
        self._run_number_lock = threading.Lock()
        self._writes_stopped = False  #: writes are fenced, and no commit is still waiting
        self._peer_starts_until = 0.0
        self.fenced_lsn: str | None = None  #: no shared row was written here after this WAL position
        self.findings: list[Finding] = []  #: why the last promotion failed

    def load_sequences(self, connection: Connection, scope: Scope) -> None:
        self._sequences = SharedSequences(connection, scope)

    def refresh_sequences(self, connection: Connection) -> None:
        if self._sequences is not None:
            self._sequences = self._sequences.refreshed(connection)

    def forget_cluster(self) -> None:
        self._sequences = None
        self._has_run_number = False  # the next cluster must give this server run a new identifying number

    # -- promotion ---------------------------------------------------------------------------------------------

    @handles(failover_api.Promote)
    def promote(self, request: failover_api.Promote) -> failover_api.Promotion:
        synchronous = request.synchronous and not self._migrator.running
        commits_wait = False

        def prepare_first_write() -> None:
            nonlocal commits_wait
            # Not earlier, because ALTER SYSTEM makes psycopg discard the promotion's prepared statements.
            if synchronous:
                self._peer_starts_until = boot_time_s() + PEER_START_S
                self.commits.request(connection, True)
            self.assign_server_run_number(connection)
            commits_wait = synchronous and self.commits.await_waiting_commits()

        with self.promotion_lock:
            self.fenced_lsn = None
            self._reversal.cancel()
            connection = self._get_promotion_connection()
            sequences = self._sequences or SharedSequences(connection, self._databases.setup.scope)
            try:
                with promotion.hold_writes(connection) if synchronous else nullcontext():
                    fork = promotion.promote(connection, sequences, request.term, request.until_s, prepare_first_write)
            except DatabaseFailure as error:
                text = Sentence("Shared data is read-only on the active gateway. %(why)s", why=error.message)
                self.findings = [] if connection.closed else [Finding("database_read_only", text, error.remedy)]
                if synchronous and not connection.closed:  # the next renewal promotes again, and keeps this mode
                    self.commits.request(connection, True)
                raise
            self._writes_stopped = False
            self.findings = []
        return {"term": request.term, "lsn": fork.lsn, "commits_wait": commits_wait}

    def _get_promotion_connection(self) -> Connection:
        return self._databases.connection() if self._promoter is None or self._promoter.closed else self._promoter

    def _prepare_promotion_connection(self, sequences: SharedSequences) -> None:
        """Keep a connection with prepared promotion statements, which take longer to plan than to run."""
        with self.promotion_lock:
            if self._promoter is not None and self._prepared_for not in (None, sequences):
                self._promoter.close()  # it would keep the plans for the former tables
            self._prepared_for = sequences
            if self._promoter is None or self._promoter.closed:
                self._promoter = self._databases.open()
                sequences.forget_polls()
            # Only a read-only database is warmed up, because the sequences of a writable one are in use.
            if not schema.is_writable(self._promoter):
                promotion.prepare_promotion_statements(self._promoter, sequences)

    def close_promotion_connection(self) -> None:
        with self.promotion_lock:
            if self._promoter is not None:
                self._promoter.close()

    def assign_server_run_number(self, connection: Connection) -> None:
        """Assign a new incarnation number after each start of this process or the server (:mod:`.timelines`).

        Call this only after the promotion. The peer must receive the number, and replicates only from that point on.
        """
        with self._run_number_lock:
            if not self._has_run_number or not timelines.has_server_run_number(connection):
                timelines.assign_server_run_number(connection, self._databases.setup.node_id)
                self._has_run_number = True

    def is_peer_starting(self) -> bool:
        """Return whether a planned handover has only just ended, so that the peer's apply workers are starting."""
        return boot_time_s() < self._peer_starts_until

    # -- while active ------------------------------------------------------------------------------------------

    @handles(failover_api.RenewWriteLease)
    def renew_write_lease(self, request: failover_api.RenewWriteLease) -> failover_api.LeaseRenewal:
        """Extend the write lease. Promote instead if a server crash or outage has left this gateway without one."""
        if write_fence.renew_lease(self._databases.connection(), request.term, request.until_s):
            promotion.prepare_handover_statements(self._databases.connection())
            return {"renewed": True}
        self._databases.continuity.accept_restored_database_if_due(self._databases.connection(), self._databases.setup)
        promoted = self.promote(failover_api.Promote(term=request.term, until_s=request.until_s))
        mode = self.get_commit_mode(failover_api.GetCommitMode(term=request.term))
        return {"renewed": False, "term": request.term, "lsn": promoted["lsn"], "synchronous": mode["synchronous"]}

    @handles(failover_api.ExtendWriteLease)
    def extend_write_lease(self, request: failover_api.ExtendWriteLease) -> failover_api.LeaseExtension:
        return {"kept": write_fence.renew_lease(self._databases.connection(), request.term, request.until_s)}

    @handles(failover_api.GetCommitMode)
    def get_commit_mode(self, request: failover_api.GetCommitMode) -> failover_api.CommitMode:
        """Return whether synchronous commits are requested.

        A new replicator reads that from PostgreSQL's configuration.
        """
        with self.promotion_lock:  # a new connection would take processor time from the first writes
            return {"term": request.term, "synchronous": self.commits.adopt(self._get_promotion_connection())}

    @handles(failover_api.SetSynchronous)
    def set_synchronous(self, request: failover_api.SetSynchronous) -> failover_api.CommitModeChange:
        self.commits.request(self._databases.connection(), request.on)
        return {"on": request.on}

    def maintain_active(self, connection: Connection) -> None:
        """Do what a promotion has left for later, and send the sequences' positions and the count of writes."""
        setup = self._databases.setup
        if self.is_peer_starting() or not promotion.complete_promotion(connection, setup.scope, setup.peer_id):
            return
        self.assign_server_run_number(connection)
        if self._sequences is not None:
            self.refresh_sequences(connection)
            with self.promotion_lock:  # nothing may follow the last write of a handover
                if schema.is_writable(connection):
                    self._sequences.publish_positions(connection)
        if connection.execute(b"DELETE FROM hsmx_cluster.commit_check", prepare=True).rowcount:
            with self.promotion_lock:
                if schema.is_writable(connection):
                    timelines.count_writes(connection, setup.node_id)

    # -- demotion ----------------------------------------------------------------------------------------------

    def stop_writes(self, patience_s: float) -> bool:
        """Refuse new writes, and return whether the open ones have ended in time."""
        self.commits.suspend()
        self._writes_stopped = promotion.stop_writes(self._databases.connection(), patience_s)
        return self._writes_stopped

    def publish_final_sequence_positions(self) -> None:
        """Send the sequences' positions to the peer. Its rows would not show a jump of the last second."""
        if self._sequences is not None:
            self._sequences.publish_final_positions(self._databases.connection())

    @handles(failover_api.Demote)
    def demote(self) -> None:
        self._databases.continuity.cancel_takeover_wait()
        self._reversal.on_demoted()
        self.make_read_only(self._databases.connection(), end_writes=not self._writes_stopped)

    def make_read_only(self, connection: Connection, end_writes: bool) -> None:
        if end_writes:
            self.commits.suspend()
            promotion.fence_writes(connection, DEMOTE_TIMEOUT_S)
        self.commits.request(connection, False)
        self.fenced_lsn = fetch_first_value(connection, "SELECT pg_current_wal_insert_lsn()::text")

    # -- while passive -----------------------------------------------------------------------------------------

    def maintain_passive(self, connection: Connection) -> None:
        """Make up for a missed demotion, and prepare the next promotion."""
        timelines.record_start_lsn(connection)
        self.findings = []
        with self.promotion_lock:
            is_demoted = self.commits.synchronous is False and self.fenced_lsn is not None
            if not is_demoted and not schema.is_writable(connection):
                self.demote()  # the server missed its demotion; commits would wait indefinitely
        if self._sequences is not None and not self._migrator.admits_sessions:
            self.refresh_sequences(connection)
            self._prepare_promotion_connection(self._sequences)

    def require_read_only(self, connection: Connection) -> None:
        with self.promotion_lock:
            if schema.is_writable(connection):
                raise RequestRefused(Sentence("This gateway has become active."))
