"""Registers the settings in the agent."""

from __future__ import annotations

from ..core.node.agent import Agent
from .manager import SettingsManager
from .sync import SettingsSync
from .trial import SettingsTrialManager


def register(agent: Agent) -> None:
    sync = agent.add(SettingsSync(agent.cluster, agent.store, agent.heartbeat, agent.config, agent.rpc))
    trials = SettingsTrialManager(agent.cluster, agent.store, agent.heartbeat, agent.rpc, sync, agent.wake)
    agent.add(SettingsManager(agent.cluster, agent.store, agent.config, agent.rpc, sync, trials))
    agent.add(trials)
