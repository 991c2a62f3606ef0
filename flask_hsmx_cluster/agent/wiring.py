"""Puts the features into the agent."""

from __future__ import annotations

from .. import features
from ..core.agent_config import AgentConfig
from ..core.node.agent import Agent
from ..core.store.store import NodeStore
from ..renewal.store import RenewalStore
from ..upgrade.manager import UpgradeHandlers


def register_features(agent: Agent) -> None:
    features.load("api")
    for feature in features.load("agent"):
        feature.register(agent)
    agent.add(UpgradeHandlers(agent))


def open_store(config: AgentConfig) -> NodeStore:
    """Open the node store, and read everything in it on which the agent depends.

    :raises StoreError: it cannot be opened, or a part is unreadable or invalid.
    """
    store = NodeStore.open(config)
    store.check_integrity()
    RenewalStore(store.file).load()
    return store
