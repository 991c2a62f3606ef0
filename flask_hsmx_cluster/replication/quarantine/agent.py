"""Registers the quarantine, the archives and the comparison in the agent."""

from __future__ import annotations

from ...core.node.agent import Agent
from ..checks.differences import DifferenceMonitor
from ..manager import ReplicationManager
from ..process import ReplicatorProcess
from .comparison import ComparisonManager
from .manager import QuarantineManager
from .reapply_requests import ReapplyHandlers
from .router import GatewayRouter, NoDatabaseRequestHandler


def register(agent: Agent) -> None:
    replication = agent.find(ReplicationManager)
    if replication is None:
        agent.add(NoDatabaseRequestHandler())
        return
    cluster = agent.cluster
    worker = agent.get(ReplicatorProcess)
    router = agent.add(GatewayRouter(cluster, agent.rpc, worker))
    differences = DifferenceMonitor(cluster, agent.config.state_dir)
    last_report = replication.last_report
    when_shared = replication.when_shared
    agent.add(ComparisonManager(cluster, agent.store, router, worker, differences, last_report, when_shared))
    agent.add(QuarantineManager(cluster, agent.store, agent.rpc, router, worker, differences, last_report, when_shared))
    agent.add(ReapplyHandlers(cluster, worker))
