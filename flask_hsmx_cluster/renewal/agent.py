"""Registers certificates and renewals in the agent."""

from __future__ import annotations

from ..core.node.agent import Agent
from ..core.rpc.dispatch import handles
from ..replication.manager import ReplicationManager
from ..values import Json
from . import api
from .manager import RenewalManager


def register(agent: Agent) -> None:
    replication = agent.find(ReplicationManager)
    renewal = agent.add(
        RenewalManager(agent.cluster, agent.rpc, replication.alarms if replication else list, agent.wake)
    )
    agent.add(_Handlers(renewal))


class _Handlers:
    def __init__(self, manager: RenewalManager) -> None:
        self._manager = manager

    @handles(api.ReadCertificates)
    def read_certificates(self) -> Json:
        return self._manager.look_now()

    @handles(api.BeginRenewal)
    def begin_renewal(self, request: api.BeginRenewal) -> Json:
        return self._manager.begin(request.kind)

    @handles(api.EndRenewal)
    def end_renewal(self) -> Json:
        return self._manager.end()
