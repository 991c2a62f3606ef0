"""Registers the quarantine and the comparison in the agent."""

from __future__ import annotations

from ...agent.workers import ReplicatorProcess
from ...core.node.agent import Agent
from ..manager import ReplicationManager
from .admin import DataAdmin, DataVerbs


def register(agent: Agent) -> None:
    admin = None
    if replication := agent.find(ReplicationManager):
        worker = agent.get(ReplicatorProcess)
        admin = agent.add(DataAdmin(agent.cluster, agent.rpc, worker, replication.seen, replication.when_shared))
    agent.add(DataVerbs(admin))
