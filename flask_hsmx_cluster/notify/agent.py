"""Registers notifications in the agent."""

from ..core.node.agent import Agent
from .manager import NotifyManager


def register(agent: Agent) -> None:
    agent.add(NotifyManager(agent, agent.status.get_summary, agent.status.get_verdict))
