"""The agent's side of *following*: decides when this gateway's database starts to replicate from the peer's.

A periodic job asks the peer for the fork point, where the two databases diverged, and passes it to the replicator
process (:mod:`..in_replicator.follower`). :mod:`..resync.rejoin` lists all steps of a rejoin.
"""

from collections.abc import Callable

from ...core.backoff import Backoff, describe_situation
from ...core.health.snapshot import Snapshot
from ...core.i18n.sentence import Sentence
from ...core.linux.clock import boot_time_s, poll
from ...core.node.part import AgentCore, AgentPart
from ...errors import Finding
from .. import peer_api, worker_api
from .monitor import DatabaseMonitor
from .peer_database import PeerDatabaseLocator
from .process import ReplicatorProcess
from .supervisor import ReplicatorSupervisor

FOLLOW_INTERVAL_S = 1.0
#: How long a join waits for replication to begin, in seconds.
REPLICATION_START_TIMEOUT_S = 15.0
REPLICATION_START_INTERVAL_S = 0.5


class FollowerControl(AgentPart):
    """Has the replicator begin a copy or a rejoin, and tells it which link to use.

    :param may_follow: returns whether this gateway's own writes may be replaced by the active gateway's data.
    """

    def __init__(
        self,
        core: AgentCore,
        worker: ReplicatorProcess,
        supervisor: ReplicatorSupervisor,
        monitor: DatabaseMonitor,
        peer_database: PeerDatabaseLocator,
        may_follow: Callable[[], bool],
    ) -> None:
        super().__init__(core)
        self._worker = worker
        self._supervisor = supervisor
        self._monitor = monitor
        self._peer_database = peer_database
        self._may_follow = may_follow
        self._starts = Backoff(FOLLOW_INTERVAL_S)  # spaces out the attempts to start a copy or a rejoin
        # Each new agent runs one rejoin, although subscriptions resume by themselves after a boot. Only a rejoin checks
        # the tables, and replaces a large backlog in bulk.
        self._has_begun_resync = False
        self._situation: object = None

    def follow(self) -> str:
        """Start replication unless it is running: on the passive gateway, or on an active one that lacks rows."""
        if self._supervisor.peer is None:
            return Sentence("no other gateway")
        fetches = self._heartbeat.may_fetch_peer_data()
        if self._cluster.role() != "passive" and not fetches:
            return Sentence("this gateway is not passive")
        report = self._monitor.report
        if report.get("following", {}).get("under_way"):
            return str(report["following"]["step"])
        if self._has_begun_resync and report.get("follows") and not report["following"]["error"]:
            self._starts.reset()
            return Sentence("replicating")
        if not (fetches or self._may_follow()):
            return Sentence("this gateway may have the newer data")
        if not self._starts.begin_attempt_if_due(boot_time_s()):
            return Sentence("starting replication")
        fork = self._rpc.send(peer_api.GetPeerForkPoint(fetches=True) if fetches else peer_api.GetPeerForkPoint())
        if fork["role"] != "active" and not fork["term"]:
            return Sentence("the other gateway is not active")
        point = peer_api.ForkPositions(
            term=fork["term"],
            lsn=fork["lsn"],
            bulk_lsn=fork["bulk_lsn"],
            own_lsn=fork["own_lsn"],
            system=fork["system"],
        )
        self._worker.send(worker_api.Follow(fork=point))
        self._has_begun_resync = True
        self._monitor.fetch_report()
        return Sentence("starting replication")

    def end_back_off_after_change(self, snapshot: Snapshot) -> None:
        """Retry at once if a role, a link, a shared table or the replicator's configuration has changed."""
        outgoing = self._monitor.report.get("outgoing")
        situation = describe_situation(snapshot), outgoing and outgoing["tables_digest"], self._supervisor.applied
        if situation != self._situation:
            self._starts.reset()
            self._worker.send(worker_api.RetryNow())
            self._situation = situation

    def await_replication_start(self) -> list[Finding]:
        """After joining a cluster, wait for the initial copy to start. Return the problem that prevents it, if any."""
        if not self._supervisor.notice():
            return []
        for _attempt in poll(REPLICATION_START_TIMEOUT_S, REPLICATION_START_INTERVAL_S):
            if self._monitor.report.get("follows") or self._monitor.report.get("following", {}).get("tables"):
                return []
        problem = self._monitor.problem
        following = self._monitor.report.get("following", {})
        why = (problem and problem.message) or following.get("error") or following.get("step")
        why = why or Sentence("nothing has been copied yet")
        retried = Sentence("The gateway retries automatically. `flask cluster status` shows the progress.")
        return [
            Finding(
                "not_following",
                Sentence("The other gateway's data is not replicated to this gateway yet: %(why)s", why=why),
                (problem and problem.remedy) or following.get("remedy") or retried,
                blocking=False,
            )
        ]

    def choose_replication_link(self) -> str:
        """On the passive gateway: route replication over a link that carries heartbeats and large packets."""
        peer = self._supervisor.peer
        if peer is None:
            return Sentence("no other gateway")
        order = self._peer_database.order_addresses(peer)
        if self._cluster.role() == "passive" or self._heartbeat.may_fetch_peer_data():
            self._worker.send(worker_api.OrderPeerAddresses(addresses=order))
        return Sentence("via %(address)s", address=order[0])
