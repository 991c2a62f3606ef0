"""Registers the settings in the agent."""

from ..core.node.agent import Agent
from .manager import SettingsManager
from .sync import SettingsSync
from .trial import SettingsTrialManager


def register(agent: Agent) -> None:
    sync = agent.add(SettingsSync(agent))
    trials = SettingsTrialManager(agent, sync)
    agent.add(SettingsManager(agent, sync, trials))
    agent.add(trials)
