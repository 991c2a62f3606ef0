"""The agent's part of ``hsmx-cluster upgrade``: it tells what the gateway runs, and expects the failover."""

from __future__ import annotations

from contextlib import suppress

from ..core.node.agent import Agent
from ..core.node.app_probe import Probe, probe_web_app
from ..core.node.part import AgentPart
from ..core.rpc.dispatch import handles
from ..core.values import write
from ..errors import ClusterError
from ..installation.processes import select_running
from ..replication.migration.worker_api import FindMisfits, ReadRevision
from ..replication.process import ReplicatorProcess
from ..sharing.manager import SharingManager
from ..version import __version__
from . import api, front_page
from .release import Release


class UpgradeHandlers(AgentPart):
    """Keeps no progress of an upgrade: only root may begin or continue one."""

    def __init__(self, agent: Agent) -> None:
        super().__init__(agent)
        self._worker = agent.find(ReplicatorProcess)
        self._sharing = agent.get(SharingManager)
        self._outdated: api.Units = {}
        self.probe: Probe = probe_web_app

    @handles(api.GetRunning)
    def get_running(self, request: api.GetRunning) -> api.Running:
        return self._rpc.send(api.PeerGetRunning()) if request.on_peer else self.describe_running()

    @handles(api.PeerGetRunning)
    def describe_running(self) -> api.Running:
        revision = None
        if self._worker and self._worker.shared:
            with suppress(ClusterError):
                revision = self._worker.send(ReadRevision())["revision"]
        return api.Running(
            Release.from_config(write(self._config), __version__), revision, select_running(self._outdated)
        )

    @handles(api.ReportOutdated)
    def note_outdated(self, request: api.ReportOutdated) -> None:
        self._outdated = request.units

    @handles(api.AskFrontPage)
    def ask_front_page(self) -> api.FrontPage:
        """The app need not listen on every link."""
        port, routes = self._config.http_port, self._rpc.peer().routes
        address = next((each.local for each in routes if self.probe(each.local, port, self._config.peer_path)), "")
        return {"status": front_page.fetch_status(address, port) if address else None, "is_app_up": bool(address)}

    @handles(api.FindMissing)
    def find_missing(self, request: api.FindMissing) -> api.Missing:
        missing = []
        if self._worker and self._worker.shared:
            with suppress(ClusterError):  # the release may be meant to cure the database's fault
                missing = self._worker.send(FindMisfits(models=request.models))["missing"]
        tables = {f"{model.schema}.{model.table}" for model in request.models}
        return {"columns": sorted(set(missing) - tables), "tables": sorted(tables.intersection(missing))}

    @handles(api.AnnounceUpgrade)
    def expect_failover(self, request: api.AnnounceUpgrade) -> None:
        self._store.attribution.expect_upgrade()
        if request.leads:
            self._sharing.lead()
