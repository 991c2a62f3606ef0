"""Replication in the agent: its parts, their periodic jobs, and what they add to the status.

The agent runs no SQL. The parts in this folder decide what is due, and send requests to the replicator, a child
process (:mod:`..in_replicator.worker`). A database counts as *shared* once ``flask cluster database prepare`` has run.
"""

from collections.abc import Callable, Iterable, Iterator, Mapping

from ...core.decision.model import Cause, CauseKind
from ...core.health.alarms import Alarm, AlarmRegistry
from ...core.health.proofs import Proof
from ...core.health.snapshot import Snapshot
from ...core.health.status import provides
from ...core.i18n.sentence import Sentence, join_sentences
from ...core.node.manager import Manager
from ...core.node.part import AgentCore, AgentPart
from ...core.node.scheduler import Periodic
from ...core.rpc.dispatch import handles
from ...core.rpc.http_client import PeerRoute
from ...errors import Finding, RequestRefused
from .. import api, worker_api
from ..api import DatabaseReport, DataStatus
from ..config import NOT_PREPARED
from ..failover.condition import ROWS_LOST, DatabaseCondition
from ..postgres import disk_space
from ..prepare import preflight
from ..scope.pair_scope import PairScope
from ..scope.scope import Scope
from .alarms import ReplicationAlarms
from .follower import FOLLOW_INTERVAL_S, FollowerControl
from .handover import HandoverPreparation
from .inspection import DatabaseInspection
from .monitor import DatabaseMonitor
from .peer_database import PeerDatabaseLocator
from .peer_exchange import PeerExchange
from .process import ReplicatorProcess
from .server_proofs import assess_server
from .supervisor import ReplicatorSupervisor

SET_UP_INTERVAL_S = 2.0
#: Interval of the check whether the database has been prepared, in seconds.
UNSHARED_POLL_INTERVAL_S = 5.0
POLL_INTERVAL_S = 1.0
FOLLOW_JOB = Sentence("replication: follow")
CHECK_INTERVAL_S = 60.0
PEER_SYNC_INTERVAL_S = 1.0
LINK_INTERVAL_S = 0.5


class ReplicationManager(AgentPart, Manager):
    """Builds the parts of replication, and connects them to the agent's hooks.

    :param may_follow: returns whether this gateway's own writes may be replaced by the active gateway's data.
    """

    def __init__(
        self,
        core: AgentCore,
        worker: ReplicatorProcess,
        started: Callable[[], None] = lambda: None,
        may_follow: Callable[[], bool] = lambda: True,
        registry: AlarmRegistry | None = None,
    ) -> None:
        super().__init__(core)
        self._worker = worker
        self.pair_scope = scope = PairScope(Scope.from_json(core.config.scope) if core.config.scope else Scope())
        self._alarms = ReplicationAlarms(core, worker, scope, registry or AlarmRegistry())
        self._peer_database = PeerDatabaseLocator(core)
        self.supervisor = ReplicatorSupervisor(core, worker, started, scope, self._peer_database, self._alarms)
        self._monitor = DatabaseMonitor(core, worker, self.supervisor)
        self.inspection = DatabaseInspection(core, worker, self.supervisor, scope)
        self.follower = FollowerControl(core, worker, self.supervisor, self._monitor, self._peer_database, may_follow)
        self.exchange = PeerExchange(core, worker, self.supervisor, self._monitor, scope, self._alarms, may_follow)
        self._handover = HandoverPreparation(core, worker, self.supervisor, self._peer_database)

    @property
    def shared(self) -> bool:
        """Whether the database was shared at the last check."""
        return self._worker.shared

    def start(self) -> None:
        self.supervisor.start()

    def prepare_handover(self) -> None:
        self._handover.prepare()

    def on_join(self) -> None:
        self._monitor.forget_report()  # it may belong to a former cluster

    def on_leave(self) -> None:
        self.set_up()

    # -- jobs -------------------------------------------------------------------------------------------------

    def schedule_jobs(self, schedule: Callable[[Periodic], None]) -> None:
        self.supervisor.when_shared(lambda: schedule(self.data_jobs()))
        schedule(self.periodic_jobs())

    def periodic_jobs(self) -> Periodic:
        name = Sentence("replication: set-up")
        return {name: (lambda: SET_UP_INTERVAL_S if self.shared else UNSHARED_POLL_INTERVAL_S, self.set_up)}

    def data_jobs(self) -> Periodic:
        """Return the jobs that start once the database is shared."""
        return {
            Sentence("replication: positions"): (POLL_INTERVAL_S, self.poll),
            FOLLOW_JOB: (FOLLOW_INTERVAL_S, self.follower.follow),
            Sentence("replication: checks"): (CHECK_INTERVAL_S, self.check),
            Sentence("replication: compare declarations"): (
                PEER_SYNC_INTERVAL_S,
                self.exchange.exchange_alarms_and_scope_with_peer,
            ),
            Sentence("replication: link"): (LINK_INTERVAL_S, self.follower.choose_replication_link),
        }

    def set_up(self) -> str:
        return self.supervisor.set_up(self._monitor.report)

    def poll(self) -> str:
        """Run the replicator's periodic work for the role, and fetch its report."""
        if self.supervisor.applied is None:
            self._monitor.fetch_condition()
            return self.supervisor.problem.message if self.supervisor.problem else Sentence("not set up yet")
        snapshot = self._heartbeat.snapshot()
        peer = snapshot["peer"]
        role = self._cluster.role()
        with self._monitor.record_poll():
            self.follower.end_back_off_after_change(snapshot)
            if role == "passive" or self._heartbeat.may_fetch_peer_data():
                self._worker.send(worker_api.MaintainPassive())
            elif (stale := snapshot["data"]["stale"]) and stale["waits"]:
                self._worker.send(worker_api.PauseSubscriptions())  # the peer may come back with older data
            elif role == "active":
                self._worker.send(worker_api.MaintainActive())
                self._handover.prepare_failback_if_near(snapshot)
            names = self._monitor.report.get("names_digest")
            self._monitor.fetch_report()
            if self._monitor.report.get("names_digest") != names:
                self.pair_scope.notice_tables()
            if self._monitor.report.get("follows"):
                self._heartbeat.report_complete_copy()
            self._alarms.observe_report(self._monitor.report, role, peer["role"] if peer else "")
        # Report a restored database without the grace period that a restart gets: waiting does not cure it. The peer
        # has all rows, so a failover loses none.
        if self._monitor.condition is DatabaseCondition.RESTORED and not self.is_healthy():
            self._heartbeat.report_health(Cause(CauseKind.DATABASE), True, has_grace=False)
        return Sentence("synchronous") if self._monitor.report["synchronous_standby"] else Sentence("OK")

    def check(self) -> str:
        """Check the database for effects of a migration, an operator or a full disk."""
        if self.supervisor.applied is None:
            return Sentence("not set up yet")
        result = self._alarms.run(self._cluster.role())
        if result["error"]:
            raise RequestRefused(result["error"])
        findings = Sentence("findings: %(n)s", n=len(result["findings"])) if result["findings"] else ""
        return join_sentences([*result["done"], findings], "; ") or Sentence("OK")

    # -- health and status ------------------------------------------------------------------------------------

    def last_report(self) -> DatabaseReport:
        """Return the replicator's last report; empty before the first."""
        return self._monitor.report

    def get_peer_scope(self) -> Mapping[str, str] | None:
        """Return the digest of each table that the peer shares, as last heard; None if that is not known."""
        return self._alarms.peer_scope

    @provides(api.STATUS)
    def section(self, snapshot: Snapshot) -> DataStatus | None:
        if not self.shared:
            return None
        problem = self._monitor.problem
        return {
            **self._monitor.report,
            "set_up": self.supervisor.applied is not None,
            "problem": problem.message if problem else "",
            "remedy": problem.remedy if problem else "",
            **snapshot["data"],
            "quarantine": [],
        }

    def proofs(self) -> Iterator[Proof]:
        if self.shared:
            if self._cluster.peer() is not None:
                yield from self._alarms.proofs()
            yield from assess_server(self._monitor.report, self._cluster.role(), self._config.synchronous)

    def alarms(self) -> Iterable[Alarm]:
        return self._alarms.alarms(self._monitor.problem) if self.shared and self._cluster.revision_state() else ()

    def is_healthy(self) -> bool:
        """Return whether the replicator last reported the database as usable. This call never blocks."""
        peer_lost_rows = any(alarm.key == f"peer_{ROWS_LOST.key}" for alarm in self._alarms.peer_alarms)
        return self._monitor.condition.is_healthy(peer_lost_rows)

    def directories(self) -> list[str]:
        return [directory] if (directory := self._monitor.report.get("directory")) else []

    def is_database_disk_full(self) -> bool:
        return any(map(disk_space.is_full, self.directories()))

    def find_database_fault(self) -> str:
        return "" if self.is_healthy() else Sentence("it answers, but its shared data cannot be used")

    def check_links(self, routes: Mapping[str, PeerRoute], peer: str) -> Iterator[Finding]:
        """Check that both databases are reachable over the links that will change.

        :param routes: the new addresses for each kind of link.
        :param peer: name of the other gateway.
        """
        if not routes or self.supervisor.applied is None or self._peer_database.info is None:
            return
        yield from preflight.check_peer_database_port(routes, self._peer_database.info["port"], peer)
        own = {kind: PeerRoute(route.local, route.local) for kind, route in routes.items()}
        yield from preflight.check_peer_database_port(
            own, self.exchange.get_database_info()["port"], self._config.node_name
        )


class NoReplication:
    """Stands in for :class:`ReplicationManager` if the host's database cannot be replicated."""

    @handles(api.GetScope)
    def get_scope(self) -> api.ExpandedReplicationScope:
        raise RequestRefused(NOT_PREPARED)

    @handles(api.GetColumns)
    def get_columns(self) -> api.StoredColumns:
        raise RequestRefused(NOT_PREPARED)
