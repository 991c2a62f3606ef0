"""Registers notifications in the agent."""

from __future__ import annotations

from ..core.node.agent import Agent
from .manager import NotifyManager


def register(agent: Agent) -> None:
    status = agent.status
    agent.add(NotifyManager(agent, status.get_summary, status.get_verdict))
