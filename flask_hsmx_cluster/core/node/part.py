"""What most parts of the agent work with, and the base class that receives it."""

from __future__ import annotations

from collections.abc import Callable

from ..agent_config import AgentConfig
from ..heartbeat.interface import HeartbeatService
from ..store.store import NodeStore
from .cluster import Cluster
from .manager import Manager
from .peer import PeerRPC


class AgentCore:
    """The side of the agent that its parts see. They cannot look each other up through it."""

    config: AgentConfig
    store: NodeStore
    heartbeat: HeartbeatService
    cluster: Cluster
    rpc: PeerRPC
    wake: Callable[[str], None]
    managers: list[Manager]


class AgentPart:
    """Base class of a manager or a request handler that works with much of the core."""

    def __init__(self, core: AgentCore) -> None:
        self._config = core.config
        self._store = core.store
        self._heartbeat = core.heartbeat
        self._cluster = core.cluster
        self._rpc = core.rpc
        self._wake = core.wake
        self._managers = core.managers
