"""Registers certificates and renewals in the agent."""

from ..core.node.agent import Agent
from .manager import RenewalManager


def register(agent: Agent) -> None:
    agent.add(RenewalManager(agent, lambda: agent.status.get_core_status()["alarms"]))
