"""Registers creating, joining, leaving and their checks in the agent."""

from __future__ import annotations

from ..arbiter.manager import ArbiterManager
from ..core.node.agent import Agent
from ..firewall.manager import FirewallManager
from ..network.manager import NetworksManager
from ..replication.manager import ReplicationManager
from .create import CreateHandler
from .invitation import InvitationManager
from .join import JoinManager
from .leave import LeaveHandler
from .path_mtu import PathMtuMonitor
from .preflight import LocalPreflight


def register(agent: Agent) -> None:
    cluster = agent.cluster
    store = agent.store
    heartbeat = agent.heartbeat
    config = agent.config
    replication = agent.find(ReplicationManager)
    firewall = agent.get(FirewallManager)
    arbiter = agent.find(ArbiterManager)
    networks = agent.get(NetworksManager)

    path_mtu = agent.add(PathMtuMonitor(cluster, heartbeat, config, agent.rpc, agent.wake))
    preflight = agent.add(
        LocalPreflight(cluster, heartbeat, config, firewall, path_mtu, replication, arbiter, networks)
    )
    invitations = agent.add(InvitationManager(cluster, store, heartbeat, config, replication))
    agent.add(CreateHandler(cluster, store, config, preflight, invitations, replication))
    agent.add(JoinManager(cluster, store, heartbeat, config, agent.rpc, agent.post, path_mtu, replication))
    agent.add(
        LeaveHandler(
            cluster, store, heartbeat, config, agent.rpc, invitations, agent.managers, agent.failover.hand_over
        )
    )
