"""Tells ``hsmx-cluster migrate`` whether the failover at its end would work, before anything is paused or changed."""

from ...core.i18n.sentence import join_sentences
from ...core.node.manager import Manager
from ...core.node.part import AgentCore, AgentPart
from ...core.node.readiness import ReadinessManager
from ...core.rpc.dispatch import handles
from ...errors import ClusterError, RequestRefused
from ..in_agent.process import ReplicatorProcess
from ..worker_api import GetReport
from .api import FindMigrationObstacle, Obstacle
from .worker_api import PreviewMigration


class MigrationPreflight(AgentPart, Manager):
    """Only the first gateway of a release fails over, so no other has an obstacle."""

    def __init__(self, core: AgentCore, readiness: ReadinessManager, worker: ReplicatorProcess) -> None:
        super().__init__(core)
        self._readiness = readiness
        self._worker = worker

    @handles(FindMigrationObstacle)
    def find_obstacle(self, request: FindMigrationObstacle) -> Obstacle:
        return {"text": join_sentences(self._list_obstacles(request.restarts_agent))}

    def _list_obstacles(self, restarts_agent: bool) -> list[str]:
        if self._cluster.peer() is None or not self._worker.shared or self._cluster.role() == "active":
            return []
        try:
            plan = self._worker.send(PreviewMigration(follows=self._worker.send(GetReport())["follows"]))
        except RequestRefused:  # waiting would not help, and the first step gives the advice
            return []
        except ClusterError as error:  # a database does not answer
            return [error.message]
        if plan["mode"] != "lead":
            return []
        return plan["obstacles"][:1] or self._readiness.list_obstacles_to_release(restarts_agent)
