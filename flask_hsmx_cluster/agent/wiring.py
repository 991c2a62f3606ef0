"""Puts the features into the agent."""

from pathlib import Path

from .. import features
from ..core.agent_config import AgentConfig
from ..core.node.agent import Agent
from ..core.store.store import NodeStore
from ..files.config import Files, read_files_config
from ..renewal.store import RenewalStore
from ..sharing.ledger import Ledger
from ..startup.config import read_saved_config
from ..upgrade.manager import UpgradeHandlers


def register_features(agent: Agent) -> None:
    features.load("api")
    for feature in features.load("agent"):
        feature.register(agent)
    agent.add(UpgradeHandlers(agent))
    agent.get(Ledger).read_former_files = lambda: _read_former_files(agent.config)


def _read_former_files(config: AgentConfig) -> Files:
    """Return the directories that the last agent declared. This one replaces that configuration once it is up."""
    former = read_saved_config(Path(config.state_dir))
    return read_files_config(former.agent.files if former else config.files)


def open_store(config: AgentConfig) -> NodeStore:
    """Open the node store, and read everything in it on which the agent depends.

    :raises StoreError: it cannot be opened, or a part is unreadable or invalid.
    """
    store = NodeStore.open(config)
    store.check_integrity()
    RenewalStore(store.file).load()
    return store
