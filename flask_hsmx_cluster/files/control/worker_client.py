"""Configures the files worker and reads its reports, on behalf of the parts of :mod:`.manager` in the agent."""

from ...core.i18n.sentence import Sentence
from ...core.linux.clock import boot_time_s
from ...core.node.part import AgentCore, AgentPart
from ...core.node.peer import list_peer_routes
from ...core.rpc.http_client import PeerRoute
from ...core.settings.model import DIRECT_LINKS
from ...core.values import read
from ..config import Files
from ..peer_api import (
    Credentials,
)
from ..process import FilesProcess, FilesWorkerDown
from ..worker_api import (
    Configure,
    GetReport,
    OwnKeys,
    PeerKeys,
    WorkerReport,
)
from .sync_state import SyncState
from .transport import TransportChoice

#: The worker's configuration is resent at this interval, in seconds, which also restarts a dead rsync daemon.
RECONFIGURE_INTERVAL_S = 10.0


class WorkerClient(AgentPart):
    """Sends requests to the worker, and keeps its last report in ``state``."""

    def __init__(self, core: AgentCore, worker: FilesProcess, state: SyncState) -> None:
        super().__init__(core)
        self.worker = worker
        self._state = state
        self.files = Files.from_json(core.config.files)  #: what the worker is to replicate
        self.choice = TransportChoice(self.files.uses_daemon)
        self.configuration: Configure | None = None  #: the last configuration that the worker has accepted
        self._configured_at = float("-inf")
        #: The worker's digests are ignored until it has checked the directories after this time on the boot clock.
        self.digests_valid_from = float("-inf")
        self._recorded: set[str] = set()  # the archives and conflict files for which an event has been recorded

    def build_configuration(self, role: str, peer: Credentials | None) -> Configure:
        routes = self._list_peer_routes()
        credentials = peer or Credentials(key="", host_key="", secret="")
        known = self._store.peer()
        firmwares = self._config.firmware_version, known.firmware if known else ""
        self.choice.update(firmwares, self._state.report.ssh_connects)
        return Configure(
            files=self.files.to_json(),
            state_dir=self._config.state_dir,
            role=role,
            way=self.choice.transport,
            serves_daemon=self.choice.serves_daemon,
            probes_ssh=self.choice.needs_probe and self._is_peer_heard_directly(),
            own=[route.local for route in routes],
            peer=PeerKeys(**credentials, addresses=tuple(route.remote for route in routes)),
        )

    def is_configured(self, wanted: Configure) -> bool:
        return wanted == self.configuration and boot_time_s() - self._configured_at < RECONFIGURE_INTERVAL_S

    def send_configuration(self, wanted: Configure) -> OwnKeys:
        try:
            return self.worker.send(wanted)
        except FilesWorkerDown:
            self.worker.stop()  # The worker hangs. Stop it, so that the next run of set_up() restarts it.
            raise

    def record_configuration(self, configuration: Configure | None) -> None:
        self.configuration = configuration
        self._configured_at = boot_time_s()

    def expire_configuration(self) -> None:
        """Have the configuration sent again at the next set-up, even if it is unchanged."""
        self._configured_at = float("-inf")

    def list_addresses(self) -> list[tuple[str, str]]:
        """Return the local and the peer's address of each link, best first."""
        return [(route.local, route.remote) for route in self._list_peer_routes()]

    def _is_peer_heard_directly(self) -> bool:
        """While the peer or the cables are gone, it means nothing that ssh fails."""
        return any(
            path["kind"] in DIRECT_LINKS and path["state"] == "up" for path in self._heartbeat.snapshot()["paths"]
        )

    def _list_peer_routes(self) -> list[PeerRoute]:
        """Return the routes to the peer, best first."""
        settings = self._cluster.require_settings()
        node_id = self._cluster.node_id
        peer = settings.peer_of(node_id)
        routes = list_peer_routes(settings, node_id, peer.node_id) if peer else {}
        kinds = [kind for kind in DIRECT_LINKS if kind in routes]
        return [routes[kind] for kind in self._cluster.sort_links_by_health(kinds, self._heartbeat.snapshot()["paths"])]

    def fetch_report(self, peer_digests: dict[str, str] | None = None, timeout_s: float | None = None) -> WorkerReport:
        report = read(WorkerReport, self.worker.send(GetReport(there=peer_digests), timeout_s))
        if any(at < self.digests_valid_from for at in report.checked_at.values()):
            report.trees = {}  # as before the first scan: the digests may lack the term's last write
        self._state.report = report
        self._record_archive_events(report)
        self._record_conflict_events(report)
        return report

    def _record_archive_events(self, report: WorkerReport) -> None:
        """Record one event for each set of archived files."""
        for name, result in report.results.items():
            if result.aside and result.aside not in self._recorded:
                self._recorded.add(result.aside)
                text = Sentence(
                    "Files in directory %(name)s that differed from the other gateway's, or existed only "
                    "on this gateway, were archived.",
                    name=name,
                )
                self._store.record("files_aside", "info", text, [result.aside])

    def _record_conflict_events(self, report: WorkerReport) -> None:
        for path in {path for result in report.results.values() for path in result.conflicts} - self._recorded:
            self._recorded.add(path)
            text = Sentence(
                "A program saved a file just as the other gateway's changes were fetched. What it saved is in "
                "%(path)s. Rename that file to use it, or delete it.",
                path=path,
            )
            self._store.record("files_conflict", "warning", text)
