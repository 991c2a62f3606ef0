"""Registers the host's migrations in the agent."""

from __future__ import annotations

from ...core.node.agent import Agent
from ..process import ReplicatorProcess
from .manager import MigrationManager


def register(agent: Agent) -> None:
    if worker := agent.find(ReplicatorProcess):
        agent.add(MigrationManager(agent.cluster, agent.store, agent.rpc, worker))
