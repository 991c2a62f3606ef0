"""Registers certificates and renewals in the agent."""

from __future__ import annotations

from ..core.node.agent import Agent
from ..replication.manager import ReplicationManager
from .manager import RenewalManager


def register(agent: Agent) -> None:
    replication = agent.find(ReplicationManager)
    list_data_alarms = replication.alarms if replication else list
    agent.add(
        RenewalManager(
            agent.cluster, agent.store, agent.heartbeat, agent.config, agent.rpc, list_data_alarms, agent.wake
        )
    )
