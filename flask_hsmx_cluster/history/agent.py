"""Registers the history and the support file in the agent."""

from __future__ import annotations

from ..core.node.agent import Agent
from ..core.rpc.dispatch import handles
from ..settings.manager import SettingsManager
from ..values import Json
from . import api
from .manager import HistoryManager
from .support import Support


def register(agent: Agent) -> None:
    history = agent.add(HistoryManager(agent.cluster, agent.rpc, agent.wake))
    settings = agent.get(SettingsManager)
    support = agent.add(Support(agent.cluster, agent.rpc, history, agent.status.get_status, settings.get_settings))
    agent.add(_Handlers(history, support))


class _Handlers:
    def __init__(self, history: HistoryManager, support: Support) -> None:
        self._history = history
        self._support = support

    @handles(api.GetHistory)
    def get_history(self, request: api.GetHistory) -> Json:
        return self._history.history(request.span, request.limit, request.before)

    @handles(api.GetIncident)
    def get_incident(self, request: api.GetIncident) -> Json:
        return self._history.incident(request.id)

    @handles(api.GetGraphs)
    def get_graphs(self, request: api.GetGraphs) -> Json:
        return self._history.graphs(request.span)

    @handles(api.GetSupportPart)
    def get_support_part(self, request: api.GetSupportPart) -> Json:
        return self._support.part(request.part, request.peer, request.after)
