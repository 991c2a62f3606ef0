"""Registers creating, joining, leaving and their checks in the agent."""

from ..arbiter.manager import ArbiterManager
from ..core.node.agent import Agent
from ..firewall.manager import FirewallManager
from ..network.manager import NetworksManager
from ..replication.definitions.manager import DefinitionsManager
from ..replication.in_agent.manager import ReplicationManager
from .create import CreateHandler
from .invitation import InvitationManager
from .join import JoinManager
from .leave import LeaveHandler
from .path_mtu import PathMtuMonitor
from .preflight import LocalPreflight


def register(agent: Agent) -> None:
    replication = agent.find(ReplicationManager)
    firewall = agent.get(FirewallManager)
    arbiter = agent.find(ArbiterManager)
    networks = agent.get(NetworksManager)

    path_mtu = agent.add(PathMtuMonitor(agent))
    preflight = agent.add(LocalPreflight(agent, firewall, path_mtu, replication, arbiter, networks))
    definitions = agent.get(DefinitionsManager)
    invitations = agent.add(InvitationManager(agent, replication, definitions))
    agent.add(CreateHandler(agent, preflight, invitations, replication))
    agent.add(JoinManager(agent, agent.post, path_mtu, replication, definitions))
    agent.add(LeaveHandler(agent, invitations, agent.failover.hand_over))
