"""The agent without its heartbeat loop. Each feature's ``agent.py`` registers its parts here."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any, TypeVar

from ..agent_config import AgentConfig
from ..health.status import JobStatus
from ..heartbeat.interface import HeartbeatService
from ..rpc import http_client
from ..rpc.dispatch import Dispatcher
from ..rpc.request import ControlRequest
from ..store.store import NodeStore
from .cluster import Cluster
from .failover import FailoverManager
from .handlers import NodeHandlers
from .health_checks import HealthChecks
from .manager import Manager
from .membership import MembershipManager
from .own_addresses import AddressSetter
from .peer import PeerRPC
from .readiness import ReadinessManager
from .state_disk import StateDiskManager
from .status import StatusReporter

Part = TypeVar("Part")


class Agent:
    """Holds the parts of the core and of the features, and routes requests to them.

    Only ``register`` functions ask it for parts. A manager gets what it needs through its constructor.

    :param parts: what exists before the agent does, such as the workers that the heartbeat loop uses, by type.
    :param wake: runs a job now.
    :param job_status: returns the periodic jobs as the status shows them.
    :param exit_process: ends this process without a handover.
    :param post: sends bytes to the peer.
    :param address_setter: sets own addresses in the kernel.
    """

    def __init__(
        self,
        config: AgentConfig,
        store: NodeStore,
        heartbeat: HeartbeatService,
        *,
        parts: Mapping[type, object],
        wake: Callable[[str], None],
        job_status: Callable[[], list[JobStatus]],
        exit_process: Callable[[], None],
        post: http_client.Post,
        address_setter: AddressSetter | None = None,
    ) -> None:
        self.config = config
        self.store = store
        self.heartbeat = heartbeat
        self.wake = wake
        self.post = post
        self._parts: dict[type, Any] = dict(parts)
        #: The order of the managers is the order of their alarms and proofs.
        self.managers: list[Manager] = []
        self.control: Dispatcher[ControlRequest[Any]] = Dispatcher(ControlRequest)
        self.cluster = Cluster(config, store, heartbeat, address_setter)
        self.rpc = PeerRPC(self.cluster, config, store, heartbeat, post)
        self.membership = MembershipManager(self.cluster, store, heartbeat, self.managers, wake)
        readiness = ReadinessManager(config, store, heartbeat, self.rpc, self.managers, wake)
        self.failover = FailoverManager(
            self.cluster, store, heartbeat, self.rpc, readiness, self.managers, exit_process
        )
        self.status = StatusReporter(
            config,
            store,
            heartbeat,
            self.rpc,
            self.membership,
            readiness,
            self.failover.peer_maintenance,
            self.managers,
            job_status,
        )
        for part in (
            self.membership,
            HealthChecks(config, heartbeat, self.managers),
            StateDiskManager(store, heartbeat),
            readiness,
            self.failover,
            self.failover.peer_maintenance,
            self.status,
            self.status.active_gateway,
            NodeHandlers(store, heartbeat, self.rpc),
        ):
            self.add(part)

    def add(self, part: Part) -> Part:
        """Serve the requests that a part handles and the sections that it provides. Run it if it is a manager."""
        self._parts[type(part)] = part
        self.control.add(part)
        self.rpc.handlers.add(part)
        self.status.add_provider(part)
        if isinstance(part, Manager):
            self.managers.append(part)
        return part

    def get(self, kind: type[Part]) -> Part:
        """Return the part of a type. The feature that adds it comes earlier in the list of features."""
        part: Part = self._parts[kind]
        return part

    def find(self, kind: type[Part]) -> Part | None:
        """Return the part of a type; None if this gateway runs without it."""
        return self.get(kind) if kind in self._parts else None
