"""Registers the shared database in the agent."""

from __future__ import annotations

from ..core.node.agent import Agent
from ..settings.sync import SettingsSync
from .manager import NoReplication, ReplicationManager
from .process import ReplicatorProcess
from .server_proofs import ServerReadinessChecks


def register(agent: Agent) -> None:
    worker = agent.find(ReplicatorProcess)
    if worker is None:
        agent.add(NoReplication())
        return
    manager = ReplicationManager(
        agent.cluster, agent.config, agent.store, agent.heartbeat, agent.rpc, worker, agent.heartbeat.listen_to_workers
    )
    agent.add(manager)
    agent.add(ServerReadinessChecks(agent.cluster, manager, agent.config.synchronous))
    agent.get(SettingsSync).link_checks.append(manager.check_links)
