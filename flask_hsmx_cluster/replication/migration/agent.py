"""Registers the host's migrations in the agent."""

from __future__ import annotations

from ...core.node.agent import Agent
from ..manager import ReplicationManager
from ..process import ReplicatorProcess
from .manager import MigrationManager
from .readiness import TableReadiness


def register(agent: Agent) -> None:
    if worker := agent.find(ReplicatorProcess):
        migrations = agent.add(MigrationManager(agent.cluster, agent.store, agent.rpc, worker))
        agent.add(TableReadiness(agent.cluster, agent.get(ReplicationManager), migrations, agent.rpc, worker))
