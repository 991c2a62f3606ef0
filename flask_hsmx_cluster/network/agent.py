"""Registers the guest networks in the agent."""

from ..core.node.agent import Agent
from .manager import NetworksManager


def register(agent: Agent) -> None:
    agent.add(NetworksManager(agent))
