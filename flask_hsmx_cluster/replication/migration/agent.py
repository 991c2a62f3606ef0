"""Registers the host's migrations in the agent."""

from __future__ import annotations

from ...agent.workers import ReplicatorProcess
from ...core.node.agent import Agent
from .manager import Migrations


def register(agent: Agent) -> None:
    if worker := agent.find(ReplicatorProcess):
        agent.add(Migrations(agent.cluster, agent.rpc, worker))
