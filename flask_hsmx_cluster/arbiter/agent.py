"""Registers the arbiter in the agent."""

from ..core.heartbeat.worker_clients import ArbiterClient
from ..core.node.agent import Agent
from .config import ArbiterConfig
from .manager import ArbiterManager


def register(agent: Agent) -> None:
    if agent.config.arbiter:
        config = ArbiterConfig.from_json(agent.config.arbiter)
        client = agent.get(ArbiterClient)
        agent.add(
            ArbiterManager(
                config, client, agent.heartbeat.listen_to_workers, lambda: agent.cluster.settings() is not None
            )
        )
