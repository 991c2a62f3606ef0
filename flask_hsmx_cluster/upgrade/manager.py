"""The agent's part of ``hsmx-cluster upgrade``: it tells what it runs, and expects the failover."""

from __future__ import annotations

from contextlib import suppress

from ..core.node.agent import Agent
from ..core.node.part import AgentPart
from ..core.rpc.dispatch import handles
from ..core.values import write
from ..errors import ClusterError
from ..replication.migration.worker_api import FindMisfits, ReadRevision
from ..replication.process import ReplicatorProcess
from ..sharing.manager import SharingManager
from ..version import __version__
from . import api
from .release import Release


class UpgradeHandlers(AgentPart):
    """Keeps no state of an upgrade: only root may begin or continue one."""

    def __init__(self, agent: Agent) -> None:
        super().__init__(agent)
        self._worker = agent.find(ReplicatorProcess)
        self._sharing = agent.get(SharingManager)

    @handles(api.GetRunning)
    def get_running(self, request: api.GetRunning) -> api.Running:
        return self._rpc.send(api.PeerGetRunning()) if request.on_peer else self.describe_running()

    @handles(api.PeerGetRunning)
    def describe_running(self) -> api.Running:
        revision = None
        if self._worker and self._worker.shared:
            with suppress(ClusterError):
                revision = self._worker.send(ReadRevision())["revision"]
        return api.Running(Release.from_config(write(self._config), __version__), revision)

    @handles(api.FindMissingColumns)
    def find_missing_columns(self, request: api.FindMissingColumns) -> api.MissingColumns:
        missing = []
        if self._worker and self._worker.shared:
            with suppress(ClusterError):  # the release may be meant to cure the database's fault
                missing = self._worker.send(FindMisfits(models=request.models))["missing"]
        tables = {f"{model.schema}.{model.table}" for model in request.models}
        return {"columns": [name for name in missing if name not in tables]}

    @handles(api.AnnounceUpgrade)
    def expect_failover(self, request: api.AnnounceUpgrade) -> None:
        self._store.attribution.expect_upgrade()
        if request.leads:
            self._sharing.lead()
