"""What the two agents tell each other about their databases: ports, shared tables, alarms and the fork point."""

from collections.abc import Callable

from ...core.i18n.sentence import Sentence
from ...core.linux.clock import boot_time_s
from ...core.node.part import AgentCore, AgentPart
from ...core.rpc.dispatch import handles
from ...errors import PeerUnavailable
from .. import peer_api, worker_api
from ..config import load_credentials
from ..peer_api import PeerDatabaseInfo, PeerForkPoint
from ..scope.pair_scope import PairScope
from .alarms import ReplicationAlarms
from .monitor import DatabaseMonitor
from .process import ReplicatorProcess
from .supervisor import ReplicatorSupervisor

#: How often the peer's database info is requested, in seconds. Alarms are sent immediately.
PEER_INFO_INTERVAL_S = 10.0


class PeerExchange(AgentPart):
    """Exchanges alarms and the databases' details with the peer, and tells it from where to replicate.

    :param may_follow: returns whether this gateway's own writes may be replaced by the active gateway's data.
    """

    def __init__(
        self,
        core: AgentCore,
        worker: ReplicatorProcess,
        supervisor: ReplicatorSupervisor,
        monitor: DatabaseMonitor,
        pair_scope: PairScope,
        alarms: ReplicationAlarms,
        may_follow: Callable[[], bool],
    ) -> None:
        super().__init__(core)
        self._worker = worker
        self._supervisor = supervisor
        self._monitor = monitor
        self._pair_scope = pair_scope
        self._alarms = alarms
        self._may_follow = may_follow
        self._peer_info_at = float("-inf")

    def exchange_alarms_and_scope_with_peer(self) -> str:
        """Send this gateway's alarms to the peer, and fetch the peer's current list of shared tables."""
        if self._supervisor.peer is None:
            self._alarms.clear_peer_alarms(gone=True)
            return Sentence("no other gateway")
        try:
            if (alarms := self._alarms.list_alarms_for_peer(self._monitor.problem)) != self._alarms.last_sent:
                self._alarms.last_sent = alarms
                self._rpc.send(peer_api.SendAlarms(alarms=alarms))
            if (now := boot_time_s()) - self._peer_info_at < PEER_INFO_INTERVAL_S:
                return Sentence("OK")
            self._peer_info_at = now
            info = self._rpc.send(peer_api.GetDatabaseInfo())
        except PeerUnavailable as error:
            self._alarms.clear_peer_alarms()
            return error.message
        self._alarms.observe_peer_info(info)
        self._supervisor.update_peer_info(info)
        return Sentence("OK")

    @handles(peer_api.GetDatabaseInfo)
    def get_database_info(self) -> PeerDatabaseInfo:
        credentials = load_credentials(self._config.state_dir)
        server = self._worker.send(worker_api.GetServerInfo(dsn=credentials.dsn, certificate=credentials.certificate))
        self._pair_scope.prepare()
        return {
            **server,
            "scope": self._pair_scope.digests(),
            "alarms": self._alarms.list_alarms_for_peer(self._monitor.problem),
        }

    @handles(peer_api.SendAlarms)
    def receive_alarms(self, request: peer_api.SendAlarms) -> None:
        self._alarms.set_peer_alarms(request.alarms)

    @handles(peer_api.GetPeerForkPoint)
    def get_fork_point_for_peer(self, request: peer_api.GetPeerForkPoint) -> PeerForkPoint:
        role = self._cluster.role()
        if request.fetches and role == "passive" and not self._may_follow():
            return {**self._worker.send(worker_api.GetForkPoint(is_passive=True)), "role": role}
        if role != "active":
            return {"role": role, "term": 0, "lsn": "0/0", "bulk_lsn": "0/0", "own_lsn": "0/0", "system": "0"}
        self._peer_info_at = float("-inf")  # the peer may return with another database
        return {**self._worker.send(worker_api.GetForkPoint()), "role": role}
