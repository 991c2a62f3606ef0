"""Registers rehearsals in the agent."""

from __future__ import annotations

from ..core.node.agent import Agent
from ..core.rpc.dispatch import handles
from ..replication.quarantine.admin import DataAdmin
from ..values import Json
from . import api
from .manager import RehearsalManager


def register(agent: Agent) -> None:
    manager = RehearsalManager(
        agent.cluster, agent.rpc, agent.status.get_status, agent.failover.hand_over, agent.find(DataAdmin), agent.wake
    )
    agent.add(manager)
    agent.add(_Handlers(manager))


class _Handlers:
    def __init__(self, manager: RehearsalManager) -> None:
        self._manager = manager

    @handles(api.GetRehearsals)
    def get_rehearsals(self) -> Json:
        return self._manager.overview()

    @handles(api.GetSheet)
    def get_sheet(self, request: api.GetSheet) -> Json:
        return self._manager.sheet(request.id)

    @handles(api.BeginRehearsal)
    def begin_rehearsal(self, request: api.BeginRehearsal) -> Json:
        return self._manager.begin(request.fail_back)

    @handles(api.StopRehearsal)
    def stop_rehearsal(self) -> Json:
        return self._manager.stop()

    @handles(api.AllowWindow)
    def allow_window(self, request: api.AllowWindow) -> Json:
        return self._manager.allow(request.day, request.time, request.zone, request.fail_back)

    @handles(api.DisallowWindow)
    def disallow_window(self) -> Json:
        return self._manager.disallow()

    @handles(api.DismissFailure)
    def dismiss_failure(self) -> Json:
        return self._manager.dismiss()
