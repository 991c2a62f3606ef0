"""The services that the agent gives to its managers and request handlers, and a base class that stores them."""

from collections.abc import Callable

from ..agent_config import AgentConfig
from ..heartbeat.interface import HeartbeatService
from ..store.store import NodeStore
from .cluster import Cluster
from .manager import Manager
from .peer import PeerRPC


class AgentCore:
    """The subset of :class:`.Agent` that its parts may use. It omits the lookup of other parts by type."""

    config: AgentConfig
    store: NodeStore
    heartbeat: HeartbeatService
    cluster: Cluster
    rpc: PeerRPC
    wake: Callable[[str], None]
    managers: list[Manager]


class AgentPart:
    """Base class of a manager or request handler that needs the settings, the node store or the peer."""

    def __init__(self, core: AgentCore) -> None:
        self._config = core.config
        self._store = core.store
        self._heartbeat = core.heartbeat
        self._cluster = core.cluster
        self._rpc = core.rpc
        self._wake = core.wake
        self._managers = core.managers
