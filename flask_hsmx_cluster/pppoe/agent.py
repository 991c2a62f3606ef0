"""Registers PPPoE in the agent."""

from __future__ import annotations

from ..core.node.agent import Agent
from ..services.manager import ServicesManager
from .manager import PPPoEManager


def register(agent: Agent) -> None:
    if services := agent.find(ServicesManager):
        agent.add(PPPoEManager(agent.cluster, agent.rpc, services))
