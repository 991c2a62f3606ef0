"""Adds the comparison of definitions to the agent."""

from ...core.node.agent import Agent
from ..manager import ReplicationManager
from ..process import ReplicatorProcess
from .manager import DefinitionsManager


def register(agent: Agent) -> None:
    agent.add(DefinitionsManager(agent, agent.find(ReplicationManager), agent.find(ReplicatorProcess)))
