"""Registers the shared database in the agent."""

from __future__ import annotations

from ..agent.workers import ReplicatorProcess
from ..core.node.agent import Agent
from ..core.rpc.dispatch import handles
from ..errors import RequestRefused
from ..sentence import Sentence
from ..settings.sync import SettingsSync
from ..values import Json
from . import api
from .manager import ReplicationManager
from .server_proofs import ServerProofs


def register(agent: Agent) -> None:
    manager = None
    if worker := agent.find(ReplicatorProcess):
        manager = agent.add(ReplicationManager(agent.cluster, agent.rpc, worker, agent.heartbeat.listen_to_children))
        agent.add(ServerProofs(agent.cluster, manager))
        agent.get(SettingsSync).link_checks.append(manager.check_links)
    agent.add(_Handlers(manager))


class _Handlers:
    def __init__(self, manager: ReplicationManager | None) -> None:
        self._manager = manager

    @handles(api.GetScope)
    def get_scope(self) -> Json:
        if self._manager is None or not self._manager.notice():
            raise RequestRefused(Sentence("This gateway's database has not been prepared."))
        return self._manager.expanded_scope()
