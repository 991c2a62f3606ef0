"""Registers the gateways' own addresses in the agent."""

from ..core.node.agent import Agent
from .manager import InterfaceManager


def register(agent: Agent) -> None:
    agent.add(InterfaceManager(agent.cluster))
