"""Adds the comparison of both databases to the agent."""

from ...core.node.agent import Agent
from ..in_agent.manager import ReplicationManager
from ..in_agent.process import ReplicatorProcess
from .manager import ComparisonManager, NoComparison


def register(agent: Agent) -> None:
    if replication := agent.find(ReplicationManager):
        agent.add(ComparisonManager(agent, replication, agent.get(ReplicatorProcess)))
    else:
        agent.add(NoComparison())
