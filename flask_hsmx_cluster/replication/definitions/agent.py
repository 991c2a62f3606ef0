"""Adds the comparison of definitions to the agent."""

from ...core.node.agent import Agent
from ..in_agent.manager import ReplicationManager
from ..in_agent.process import ReplicatorProcess
from .manager import DefinitionsManager


def register(agent: Agent) -> None:
    agent.add(DefinitionsManager(agent, agent.find(ReplicationManager), agent.find(ReplicatorProcess)))
