"""Adds the managers of database replication to the agent, when it starts."""

from ..core.node.agent import Agent
from ..settings.sync import SettingsSync
from .in_agent.divergence import DivergenceCheck
from .in_agent.local_tables import LocalTables
from .in_agent.manager import FOLLOW_JOB, NoReplication, ReplicationManager
from .in_agent.process import ReplicatorProcess
from .in_agent.unshared import UnsharedDataMonitor


def register(agent: Agent) -> None:
    worker = agent.find(ReplicatorProcess)
    agent.add(UnsharedDataMonitor(agent.config, agent.cluster.role, lambda: worker is not None and worker.shared))
    if worker is None:
        agent.add(NoReplication())
        return
    newest = agent.newest_data
    manager = agent.add(
        ReplicationManager(agent, worker, agent.heartbeat.listen_to_workers, newest.may_follow, agent.status.registry)
    )
    agent.add(LocalTables(agent, manager))
    agent.add(manager.inspection)
    agent.add(manager.exchange)
    newest.compare_rows = agent.add(DivergenceCheck(agent, worker)).compare
    newest.waiting_jobs.append(FOLLOW_JOB)
    agent.get(SettingsSync).link_checks.append(manager.check_links)
