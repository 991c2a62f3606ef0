"""Registers the shared database in the agent."""

from __future__ import annotations

from ..core.node.agent import Agent
from ..settings.sync import SettingsSync
from .manager import FOLLOW_JOB, NoReplication, ReplicationManager
from .process import ReplicatorProcess
from .row_comparison import RowComparison
from .server_proofs import ServerReadinessChecks
from .unshared import UnsharedDataMonitor


def register(agent: Agent) -> None:
    worker = agent.find(ReplicatorProcess)
    agent.add(UnsharedDataMonitor(agent.config, agent.cluster.role, lambda: worker is not None and worker.shared))
    if worker is None:
        agent.add(NoReplication())
        return
    heartbeat = agent.heartbeat
    newest = agent.newest_data
    manager = ReplicationManager(
        agent.cluster,
        agent.config,
        agent.store,
        heartbeat,
        agent.rpc,
        worker,
        heartbeat.listen_to_workers,
        newest.may_follow,
        agent.status.registry,
    )
    agent.add(manager)
    newest.compare_rows = agent.add(RowComparison(agent.cluster, agent.rpc, worker)).compare
    newest.waiting_jobs.append(FOLLOW_JOB)
    agent.add(ServerReadinessChecks(agent.cluster, manager, agent.config.synchronous))
    agent.get(SettingsSync).link_checks.append(manager.check_links)
