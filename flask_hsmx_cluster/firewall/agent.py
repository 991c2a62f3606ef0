"""Registers the firewall in the agent."""

from ..core.node.agent import Agent
from ..replication.in_agent.manager import ReplicationManager
from .manager import FirewallManager


def register(agent: Agent) -> None:
    replication = agent.find(ReplicationManager)
    firewall = agent.add(FirewallManager(agent, lambda: bool(replication and replication.shared)))
    agent.cluster.address_listeners.append(firewall)
