"""Registers rehearsals in the agent."""

from ..core.node.agent import Agent
from ..replication.verify.manager import ComparisonManager
from .local_gateway import LocalGateway
from .manager import RehearsalManager


def register(agent: Agent) -> None:
    local = agent.add(LocalGateway(agent, agent.status.get_status, agent.failover.hand_over))
    comparer = agent.find(ComparisonManager)
    agent.add(RehearsalManager(agent, local, comparer, agent.status.get_status))
