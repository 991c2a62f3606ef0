"""Registers the DHCP uplink in the agent."""

from ..core.node.agent import Agent
from .manager import LeaseManager


def register(agent: Agent) -> None:
    if agent.config.dhcp_uplink:
        agent.add(LeaseManager(agent))
