"""Registers file synchronisation in the agent."""

from __future__ import annotations

from ..agent.workers import FilesProcess
from ..core.node.agent import Agent
from ..core.rpc.dispatch import handles
from ..errors import RequestRefused
from ..sentence import Sentence
from ..values import Json
from . import api
from .manager import FilesManager


def register(agent: Agent) -> None:
    worker = agent.find(FilesProcess)
    manager = None
    if worker and agent.config.files:
        manager = agent.add(FilesManager(agent.cluster, agent.rpc, worker, agent.wake))
    agent.add(_Handlers(manager))


class _Handlers:
    def __init__(self, manager: FilesManager | None) -> None:
        self._manager = manager

    def _declared(self) -> FilesManager:
        if self._manager is None:
            raise RequestRefused(Sentence("This gateway declares no files."), Sentence("Set HSMX_CLUSTER_FILES."))
        return self._manager

    @handles(api.SyncFiles)
    def sync_files(self) -> Json:
        return self._declared().sync_now()

    @handles(api.AllowDeletions)
    def allow_deletions(self, request: api.AllowDeletions) -> Json:
        return self._declared().allow(request.tree)
