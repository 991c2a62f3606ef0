"""Adds to the agent the managers that coordinate and check the host app's schema migrations."""

from ...core.node.agent import Agent
from ...core.node.readiness import ReadinessManager
from ..in_agent.manager import ReplicationManager
from ..in_agent.process import ReplicatorProcess
from .manager import MigrationManager
from .preflight import MigrationPreflight
from .readiness import TableReadiness


def register(agent: Agent) -> None:
    if worker := agent.find(ReplicatorProcess):
        migrations = agent.add(MigrationManager(agent, worker))
        agent.add(TableReadiness(agent, agent.get(ReplicationManager), migrations, worker))
        agent.add(MigrationPreflight(agent, agent.get(ReadinessManager), worker))
