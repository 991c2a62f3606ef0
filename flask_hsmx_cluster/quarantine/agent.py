"""Adds to the agent the managers for quarantined writes and archived tables."""

from ..core.node.agent import Agent
from ..replication.in_agent.manager import ReplicationManager
from ..replication.in_agent.process import ReplicatorProcess
from ..replication.verify.manager import ComparisonManager
from .manager import QuarantineManager
from .reapply_requests import ReapplyHandlers
from .router import GatewayRouter, NoDatabaseRequestHandler


def register(agent: Agent) -> None:
    replication = agent.find(ReplicationManager)
    if replication is None:
        agent.add(NoDatabaseRequestHandler())
        return
    worker = agent.get(ReplicatorProcess)
    router = agent.add(GatewayRouter(agent, worker))
    agent.add(QuarantineManager(agent, replication, router, worker, agent.get(ComparisonManager).differences))
    agent.add(ReapplyHandlers(agent.cluster, worker))
