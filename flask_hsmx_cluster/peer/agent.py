"""Registers creating, joining, leaving and their checks in the agent."""

from __future__ import annotations

from ..arbiter.manager import ArbiterManager
from ..core.node.agent import Agent
from ..firewall.manager import FirewallManager
from ..networks.manager import NetworksManager
from ..preflight.runner import LocalPreflight
from ..replication.manager import ReplicationManager
from .invitation import Creator
from .join import Joining
from .leave import Leaving
from .manager import MembershipChanges
from .path_mtu import PathMtu


def register(agent: Agent) -> None:
    cluster = agent.cluster
    replication = agent.find(ReplicationManager)
    path_mtu = agent.add(PathMtu(cluster, agent.rpc, agent.wake))
    preflight = LocalPreflight(
        cluster,
        agent.get(FirewallManager),
        path_mtu,
        replication,
        agent.find(ArbiterManager),
        agent.get(NetworksManager),
    )
    creator = agent.add(Creator(cluster, agent.rpc, replication))
    joining = agent.add(Joining(cluster, agent.rpc, agent.post, replication))
    leaving = agent.add(Leaving(cluster, agent.rpc, creator, agent.failover.hand_over))
    agent.add(MembershipChanges(cluster, preflight, creator, joining, leaving, path_mtu, replication, agent.managers))
