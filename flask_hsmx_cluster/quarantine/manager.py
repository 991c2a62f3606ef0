"""The agent's part of the quarantine and the archives: it lists, reapplies, discards and deletes what they hold.

Each gateway has its own quarantine (writes that never reached the peer) and archives (its tables from before a copy).
An operator's request (:mod:`.api`) therefore goes to the gateway that holds the data (:mod:`.peer_api`), whose
replicator process runs the SQL (:mod:`.worker_api`).
"""

from collections.abc import Callable
from contextlib import suppress
from typing import Final

from ..core import values
from ..core.health.alarms import Alarm
from ..core.health.status import Status
from ..core.i18n.sentence import Sentence
from ..core.node.manager import Manager
from ..core.node.part import AgentCore, AgentPart
from ..core.node.peer import UnreadableReply
from ..core.node.scheduler import Periodic
from ..core.rpc.dispatch import handles
from ..core.rpc.request import cast_reply
from ..errors import ClusterError, RequestRefused
from ..replication.api import STATUS, QuarantineCount
from ..replication.events import derive_archive_events
from ..replication.in_agent.manager import ReplicationManager
from ..replication.in_agent.process import ReplicatorProcess
from ..replication.storage.archive_info import Archive
from ..replication.storage.quarantine_filter import RETENTION_DAYS, Filter
from ..replication.verify.differences import DifferenceMonitor
from ..replication.verify.peer_api import PeerGetReport
from . import api, peer_api, worker_api
from .bulk import BulkJob, build_bulk_event
from .label import format_change_name
from .reapply_requests import ReapplyClient
from .router import GatewayRouter

#: Interval and timeout of the requests for the peer's quarantine count and findings, in seconds.
PEER_POLL_INTERVAL_S: Final = 10.0
PEER_POLL_TIMEOUT_S: Final = 5.0
#: Interval between deletions of changes that are past their retention, in seconds.
EXPIRE_INTERVAL_S: Final = 3600.0
#: Interval of the search for tables that were too large for the quarantine, in seconds.
ARCHIVED_INTERVAL_S: Final = 10.0


class QuarantineManager(AgentPart, Manager):
    """Forwards each quarantine request to the gateway that holds the changes, which serves it and records an event."""

    def __init__(
        self,
        core: AgentCore,
        replication: ReplicationManager,
        router: GatewayRouter,
        worker: ReplicatorProcess,
        differences: DifferenceMonitor,
    ) -> None:
        super().__init__(core)
        self._replication = replication
        self._router = router
        self._worker = worker
        self._differences = differences
        # The count is keyed by node id, so that a new peer does not inherit it.
        self._peer_waiting: dict[str, int] = {}
        self._active_gateway = ReapplyClient(router, worker)
        self._bulk = BulkJob(worker, self._active_gateway, lambda state: self._store.record(*build_bulk_event(state)))

    # -- jobs and status --------------------------------------------------------------------------------------

    def schedule_jobs(self, schedule: Callable[[Periodic], None]) -> None:
        jobs: Periodic = {
            Sentence("data: other gateway"): (PEER_POLL_INTERVAL_S, self.poll_peer),
            Sentence("data: quarantine"): (EXPIRE_INTERVAL_S, self.expire),
            Sentence("data: archives"): (ARCHIVED_INTERVAL_S, self.report_archived_tables),
        }
        self._replication.supervisor.when_shared(lambda: schedule(jobs))

    def poll_peer(self) -> str:
        """Fetch the number of changes that wait in the peer's quarantine, and what its comparisons have found."""
        self._differences.maintain()
        peer = self._cluster.peer()
        if peer is None or not self._worker.shared:
            self._peer_waiting = {}
            return Sentence("no other gateway") if self._worker.shared else Sentence("the database is not shared")
        try:
            report = self._rpc.send(PeerGetReport(), PEER_POLL_TIMEOUT_S)
        except ClusterError as error:
            return error.message
        self._peer_waiting = {peer.node_id: report["quarantined"]}
        self._differences.merge(report["findings"])
        return Sentence("Now in quarantine: %(n)s", n=report["quarantined"])

    def expire(self) -> str:
        """Delete changes whose retention period has ended, and clean up after any interrupted reapply."""
        deleted = 0
        more = self._worker.shared and bool(self._replication.last_report())
        while more:
            try:
                reply = self._worker.send(worker_api.ExpireChanges())
            except ClusterError as error:  # The database alarms already report this failure.
                return error.message
            deleted += reply["deleted"]
            more = reply["more"]
        text = Sentence(
            "Changes deleted from quarantine %(days)s days after they were applied or discarded: %(n)s",
            days=RETENTION_DAYS,
            n=f"{deleted:,}",
        )
        if deleted:
            self._store.record("quarantine_deleted", "info", text)
        if self._worker.shared and not self._bulk.under_way():
            self._record_interrupted_reapply()
        if self._worker.shared and self._cluster.role() == "active":
            self._active_gateway.end_reapply()
        return text

    def report_archived_tables(self) -> str:
        """Record events that say where archived rows are."""
        if self._replication.supervisor.applied is None:
            return Sentence("not set up yet")
        try:
            tables = self._worker.send(worker_api.TakeOnlyArchived())["tables"]
        except ClusterError as error:  # The database alarms already report this failure.
            return error.message
        for event in derive_archive_events(tables, self._config.node_name):
            self._store.record(event.kind, event.severity, event.text, event.evidence)
        return Sentence("OK")

    def waiting_counts(self) -> list[QuarantineCount]:
        """Return for each gateway how many changes wait in its quarantine."""
        waiting = {**self._peer_waiting, self._cluster.node_id: self._replication.last_report().get("quarantined")}
        return [
            {"node": node_id, "name": name, "waiting": waiting.get(node_id)}
            for node_id, name in self._router.gateway_names().items()
        ]

    def amend_status(self, status: Status) -> None:
        if data := STATUS.of(status):
            data["quarantine"] = self.waiting_counts()

    def alarms(self) -> list[Alarm]:
        return [
            Alarm(
                "quarantine_*",
                "warning",
                Sentence(
                    "Changes in quarantine on %(name)s: %(n)s. They never reached the other gateway.",
                    name=gateway["name"],
                    n=f"{gateway['waiting']:,}",
                ),
                Sentence("Open the Quarantine page, then apply each change again or discard it."),
                subject=gateway["node"][:8],
            )
            for gateway in self.waiting_counts()
            if gateway["waiting"]
        ]

    # -- reading ----------------------------------------------------------------------------------------------

    @handles(api.ListChanges)
    def list_changes(self, request: api.ListChanges) -> api.ChangePage:
        only = Filter(**request.to_json())
        page = self._router.send_to(only.node, peer_api.PeerListChanges(**only.page_arguments()))
        if not only.whole and not self._router.is_local(only.node):
            try:
                self._peer_waiting = {only.node: values.read(api.ChangeCounts, page)["waiting"]}
            except ValueError:
                raise UnreadableReply() from None
        # The cast is needed because the declared reply type always has counts, but an export page has none.
        return cast_reply(request, {**page, "node": only.node or self._cluster.node_id})

    @handles(peer_api.PeerListChanges)
    def list_local_changes(self, request: peer_api.PeerListChanges) -> api.ChangeList:
        arguments = request.to_filter().page_arguments()
        most = api.EXPORT_ROWS if request.whole else api.MAX_ROWS
        arguments["limit"] = most if request.limit >= api.MAX_ROWS else max(1, request.limit)
        return self._worker.send(worker_api.WorkerListChanges(names=self._router.gateway_names(), **arguments))

    @handles(peer_api.PeerGetChange)
    def get_local_change(self, request: peer_api.PeerGetChange | peer_api.PeerReapplyChange) -> api.Change:
        return self._worker.send(worker_api.WorkerGetChange(row_id=request.row_id, names=self._router.gateway_names()))

    @handles(peer_api.PeerGetColumnValueChunk)
    def get_local_value(self, request: peer_api.PeerGetColumnValueChunk) -> api.ColumnValueChunk:
        return self._worker.send(worker_api.WorkerGetColumnValueChunk(**request.to_json()))

    # -- discarding and reapplying ----------------------------------------------------------------------------

    @handles(peer_api.PeerDiscardChanges)
    def discard_local_changes(self, request: peer_api.PeerDiscardChanges) -> api.Discarded:
        self._record_interrupted_reapply()
        marked = self._worker.send(worker_api.SetChangeStates(ids=request.ids, before="kept", after="discarded"))
        if discarded := marked["marked"]:
            text = Sentence("Quarantined changes discarded: %(n)s", n=f"{discarded:,}")
            self._store.record("discarded", "info", text)
        return {"discarded": discarded}

    @handles(peer_api.PeerReapplyChange)
    def reapply_local_change(self, request: peer_api.PeerReapplyChange) -> api.ReapplyReply:
        change = self.get_local_change(request)
        if change["state"] == "reapplied" and change.get("transaction_changes", 1) > 1:
            # A program may name each change of a transaction in turn. The first request has applied them all.
            return {"made": True, "name": format_change_name(change), "changes": 0}
        size = self._active_gateway.reapply_change(request)
        if size is None:
            self._bulk.begin("reapply", Filter(ids=[request.row_id]))
            raise RequestRefused(
                Sentence("This transaction takes long, and goes on as a bulk action."),
                Sentence("The Quarantine page shows its result."),
            )
        # The event does not name the row, because users without access to row values can read events.
        text = Sentence(
            "Quarantined change %(id)s to the table %(table)s was applied again on the active gateway",
            id=request.row_id,
            table=change["table_name"],
        )
        evidence = [Sentence("Changes in its transaction: %(n)s", n=f"{size:,}")] if size > 1 else []
        evidence += [Sentence("The current row was overwritten")] if request.overwrite else []
        self._store.record("reapplied", "info", text, tuple(evidence))
        return {"made": True, "name": format_change_name(change), "changes": size}

    def _record_interrupted_reapply(self) -> None:
        """Record as applied the changes that an interrupted reapply wrote, so that they cannot be discarded."""
        with suppress(ClusterError):  # discarding must work without an active gateway
            if marked := self._active_gateway.record_already_applied_changes():
                text = Sentence("Quarantined changes applied again: %(n)s", n=f"{marked:,}")
                self._store.record("reapplied", "info", text)

    # -- bulk actions -----------------------------------------------------------------------------------------

    @handles(api.StartBulkAction)
    def start_bulk_action(self, request: api.StartBulkAction) -> api.BulkActionState:
        only = Filter(
            table=request.table, batch=request.batch, ids=request.ids or (), upto=request.upto or 0, row=request.row
        )
        _require_ids_or_id_limit(only)
        selection = only.selection()
        if request.action == "delete":
            selection["state"] = request.state
        elif request.state not in ("", api.TRANSITIONS[request.action].before):
            raise RequestRefused(Sentence("There is no such change in quarantine."), Sentence("Reload the list."))
        return self._router.send_to(request.node, peer_api.PeerStartBulkAction(action=request.action, only=selection))

    @handles(peer_api.PeerStartBulkAction)
    def start_local_bulk_action(self, request: peer_api.BulkArguments) -> api.BulkActionState:
        only = Filter(**request.only)
        _require_ids_or_id_limit(only)
        if request.action == "discard":
            self._record_interrupted_reapply()
        return self._bulk.begin(request.action, only)

    @handles(peer_api.PeerGetBulkAction)
    def get_local_bulk_action(self) -> api.BulkActionState:
        return self._bulk.state()

    @handles(peer_api.PeerStopBulkAction)
    def stop_local_bulk_action(self) -> api.BulkActionState:
        return self._bulk.stop()

    # -- archives ---------------------------------------------------------------------------------------------

    @handles(api.ListArchives)
    def list_archives(self, request: api.ListArchives) -> api.GatewayArchives:
        archives = self._router.send_to(request.node, peer_api.PeerListArchives())
        return {**archives, "node": request.node or self._cluster.node_id}

    @handles(peer_api.PeerListArchives)
    def list_local_archives(self) -> api.ArchiveList:
        return self._worker.send(worker_api.WorkerListArchives())

    @handles(peer_api.PeerDeleteArchive)
    def delete_local_archive(self, request: peer_api.PeerDeleteArchive) -> Archive:
        archive = self._worker.send(worker_api.WorkerDeleteArchive(name=request.name))
        text = Sentence(
            "Archived data was deleted on this gateway (tables: %(tables)s, rows: %(rows)s)",
            tables=archive["tables"],
            rows=f"{archive['rows']:,}",
        )
        evidence = [Sentence("schema %(name)s", name=request.name)]
        if archive["kept_at"]:
            evidence.append(Sentence("Archived on %(at)s", at=archive["kept_at"]))
        self._store.record("aside_deleted", "info", text, tuple(evidence))
        return archive


def _require_ids_or_id_limit(only: Filter) -> None:
    """Refuse a bulk action without ``ids`` or ``upto``: it could affect changes that the operator has not seen."""
    if only.ids and (only.table or only.batch or only.row):
        raise RequestRefused(
            Sentence("Changes cannot be selected both by id and by a filter."), Sentence("Leave out one of the two.")
        )
    if not only.ids and not only.upto:
        raise RequestRefused(
            Sentence("No change was selected."),
            Sentence("Pass the ids of the changes, or pass the newest id that you have seen as `upto`."),
        )
