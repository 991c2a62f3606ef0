"""Keeps the replicator, the agent's child process for PostgreSQL, running and configured.

A periodic job builds the configuration from the cluster's settings, and sends it whenever it has changed
(:mod:`..in_replicator.installer`). A database counts as *shared* once ``flask cluster database prepare`` has run.
"""

import logging
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

from ...core.i18n.sentence import Sentence
from ...core.linux.clock import boot_time_s
from ...core.node.manager import WorkerManager
from ...core.node.part import AgentCore, AgentPart
from ...errors import ClusterError
from .. import worker_api
from ..api import DatabaseReport
from ..config import CREDENTIALS, PeerDatabase, ReplicatorConfigJson, database_is_prepared, load_credentials
from ..failover.condition import CENSUS_FILE
from ..peer_api import PeerDatabaseInfo
from ..scope.pair_scope import PairScope
from .alarms import ReplicationAlarms
from .links import list_link_addresses
from .peer_database import PeerDatabaseLocator
from .process import ReplicatorProcess

log = logging.getLogger(__name__)
#: A failed set-up is retried after this multiple of its duration, because each attempt may block writers.
RETRY_FACTOR = 5
MAX_RETRY_DELAY_S = 60.0


class ReplicatorSupervisor(WorkerManager[ReplicatorProcess], AgentPart):
    """Starts and configures the replicator. It also notices a database that is prepared after the agent's start."""

    NOT_READY = logging.WARNING, "The database is not ready yet"

    def __init__(
        self,
        core: AgentCore,
        worker: ReplicatorProcess,
        started: Callable[[], None],
        pair_scope: PairScope,
        peer_database: PeerDatabaseLocator,
        alarms: ReplicationAlarms,
    ) -> None:
        WorkerManager.__init__(self, worker, started)
        AgentPart.__init__(self, core)
        self._pair_scope = pair_scope
        self._peer_database = peer_database
        self._alarms = alarms
        self.applied: ReplicatorConfigJson | None = None  # the configuration that the replicator has accepted
        self._when_shared: list[Callable[[], None]] = []
        self._configured_at = float("-inf")
        # The error of the last set-up; the replicator runs no audit after a failed set-up.
        self._failure: ClusterError | None = None
        self._retry_at = 0.0
        self._creating = False
        # The clean-up request that was already sent to the replicator while outside of a cluster.
        self._leave_request: type | None = None
        self._reapply_due = False  # the heartbeat loop does not know yet that the database is shared

    @property
    def peer(self) -> PeerDatabase | None:
        """The peer's database, as the replicator knows it."""
        return self.applied["peer"] if self.applied else None

    @property
    def problem(self) -> ClusterError | None:
        """The error of the last set-up."""
        return self._problem

    def when_shared(self, call: Callable[[], None]) -> None:
        """Register a callback for when the database becomes shared. No other job runs before the callback."""
        if self._worker.shared:
            call()
        else:
            self._when_shared.append(call)

    def notice(self) -> bool:
        """Check whether the database has been prepared by now, and return whether it is shared."""
        if not self._worker.shared and database_is_prepared(self._config.state_dir):
            log.info("The database has been prepared and is now shared")
            self._worker.shared = self._reapply_due = True
            for call in self._when_shared:
                call()
        return self._worker.shared

    def _set_up_at_start(self) -> None:
        if self._worker.shared:
            self.set_up(report={})

    def set_up(self, report: DatabaseReport) -> str:
        """Start the replicator if necessary, and send it the changed configuration.

        :param report: its last report, which shows whether the shared tables were altered.
        """
        if not self.notice():
            return Sentence("the database is not shared")
        with self._lock_worker_for_setup():
            result = self._configure_replicator(report)
        if self._reapply_due:
            self._cluster.reapply()  # from now on, becoming active must also grant the write lease
            self._reapply_due = False
        return result

    def _configure_replicator(self, report: DatabaseReport) -> str:
        dsn = load_credentials(self._config.state_dir).dsn
        self._ensure_running()
        self._pair_scope.prepare()
        revision_state = self._cluster.revision_state()
        if revision_state is None:
            if self._creating:
                return Sentence("a cluster is being created")
            # A member may be excluded only for now, for example until its network cards appear. It then stands by, and
            # keeps its replication state.
            has_left = self._store.revision_state() is None
            request_type: type[worker_api.LeaveCluster | worker_api.StandBy] = (
                worker_api.LeaveCluster if has_left else worker_api.StandBy
            )
            if self._leave_request is not request_type:  # an earlier process may not have finished the clean-up
                if has_left:
                    Path(self._config.state_dir, CENSUS_FILE).unlink(missing_ok=True)
                self._worker.send(request_type(dsn=dsn, node_id=self._cluster.node_id))
                self.applied = None
                self._peer_database.forget()
                self._leave_request = request_type
            self._alarms.forget()
            return Sentence("not in a cluster")
        wanted = self._build_replicator_config(
            dsn,
            self._peer_database.describe(),
            list_link_addresses(revision_state.applied.settings, self._cluster.node_id),
        )
        if wanted != self.applied:
            keep = self._cluster.role() == "active" or self.applied is None
            self._leave_request = None
            self._send_config(wanted, keep_lease=keep)
            self._worker.send(worker_api.StartChecks(passive=self._cluster.role() == "passive"))
        elif self._failure is not None:
            if boot_time_s() < self._retry_at:
                raise self._failure
            self._send_config(wanted, keep_lease=True)
        self._repair_tables(wanted, report)
        return Sentence("OK")

    def _ensure_running(self) -> bool:
        if self._worker.alive():
            return False
        self.applied = None
        return super()._ensure_running()

    def _send_config(self, setup: ReplicatorConfigJson, keep_lease: bool) -> None:
        began = boot_time_s()
        try:
            self._worker.send(worker_api.SetConfig(setup=setup, keep_lease=keep_lease))
        except ClusterError as error:
            now = boot_time_s()
            self._failure = error
            self._retry_at = now + min(RETRY_FACTOR * (now - began), MAX_RETRY_DELAY_S)
            raise
        self.applied = setup
        self._failure = None
        self._configured_at = boot_time_s()

    def _repair_tables(self, setup: ReplicatorConfigJson, report: DatabaseReport) -> None:
        """Configure the replicator again if the shared tables, their triggers or the publications were changed."""
        outgoing = report.get("outgoing")
        is_fresh = outgoing is not None and outgoing["observed_at"] > self._configured_at
        if outgoing and is_fresh and (outgoing["altered"] or report["checks"]["renew"]):
            self._send_config(setup, keep_lease=True)

    @contextmanager
    def set_up_database_for_new_cluster(self) -> Iterator[None]:
        """Set up a shared database before this gateway becomes active in a cluster that it creates.

        :raises ClusterError: the database does not meet the requirements.
        """
        if not self.notice():
            yield
            return
        with self._lock:
            self._renew_secrets()
            wanted = self._build_replicator_config(load_credentials(self._config.state_dir).dsn, None, [])
            self._leave_request = None
            self._send_config(wanted, keep_lease=False)
            self._creating = True  # the periodic set-up job would find no cluster yet
        try:
            yield
        finally:
            self._creating = False

    def _build_replicator_config(self, dsn: str, peer: PeerDatabase | None, listen: list[str]) -> ReplicatorConfigJson:
        return {
            "dsn": dsn,
            "node_id": self._cluster.node_id,
            "name": self._config.node_name,
            "peer": peer,
            "declared": self._pair_scope.current.to_json(),
            "synchronous": self._config.synchronous,
            "listen": listen,
            "host_url": self._config.database_url or "",
            "state_dir": str(self._config.state_dir),
        }

    def update_peer_info(self, info: PeerDatabaseInfo) -> None:
        """Let the next set-up use these details of the peer's database."""
        with self._lock:
            self._peer_database.refresh(info)

    def renew_secrets(self) -> None:
        """Give the database a new certificate and password before it joins a cluster.

        The ones that came with a firmware image are not secret.

        :raises ClusterError: the database does not answer.
        """
        if self.notice():
            with self._lock:
                self._renew_secrets()

    def _renew_secrets(self) -> None:
        self._ensure_running()
        path = Path(self._config.state_dir) / CREDENTIALS
        self._worker.send(worker_api.RenewSecrets(dsn=load_credentials(self._config.state_dir).dsn, path=str(path)))

    @contextmanager
    def run_without_config(self) -> Iterator[tuple[str, str]]:
        """Keep the replicator running for a request that needs no configuration.

        Yield the database's DSN and the declaration of shared tables.
        """
        with self._lock:
            self._ensure_running()
            self._pair_scope.prepare()
            yield load_credentials(self._config.state_dir).dsn, self._pair_scope.current.to_json()
