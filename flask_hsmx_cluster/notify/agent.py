"""Registers notifications in the agent."""

from __future__ import annotations

from ..core.node.agent import Agent
from .manager import NotifyManager


def register(agent: Agent) -> None:
    agent.add(NotifyManager(agent.cluster, agent.store, agent.config, agent.rpc, agent.status.get_summary))
