"""Registers the settings in the agent."""

from __future__ import annotations

from ..core.node.agent import Agent
from .manager import SettingsManager
from .sync import SettingsSync


def register(agent: Agent) -> None:
    sync = agent.add(SettingsSync(agent.cluster, agent.rpc))
    settings = agent.add(SettingsManager(agent.cluster, agent.rpc, sync, agent.wake))
    agent.add(settings.trials)
