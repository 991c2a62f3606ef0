"""The agents' requests for reapplying quarantined changes, which only the active gateway can write.

:class:`ReapplyClient` runs on the gateway that holds the changes, and :class:`ReapplyHandlers` on the active one, which
may be the same. The latter passes the work to its replicator process (:mod:`.reapply_runner`).
"""

from __future__ import annotations

from contextlib import suppress
from typing import Final

from ...core.i18n.sentence import Sentence
from ...core.linux.clock import wait_until
from ...core.node.cluster import Cluster
from ...core.node.peer import UnreadableReply
from ...core.rpc.dispatch import UnknownRequest, handles
from ...errors import ClusterError, RequestRefused
from ..process import ReplicatorProcess
from . import peer_api, worker_api
from .router import GatewayRouter
from .worker_api import ReapplyProgress, ReapplyResults, RejectedTransaction

#: Pause between batches, so that other requests reach the database, in seconds.
BATCH_DELAY_S: Final = 0.02
#: How long one request waits for the replicator to apply transactions, in seconds.
WORKER_TIMEOUT_S: Final = 1.0
#: If reapplying one transaction takes more than this many seconds, a background job finishes it.
REAPPLY_TIMEOUT_S = 12.0
#: Rows that an active gateway on a version before 0.3 is asked to apply at once.
LEGACY_BATCH_ROWS: Final = 100


class ReapplyClient:
    """Asks the active gateway to apply changes from this gateway's quarantine."""

    def __init__(self, router: GatewayRouter, worker: ReplicatorProcess) -> None:
        self._router = router
        self._worker = worker

    def reapply_change(self, change: worker_api.ReapplyChangeArguments) -> int | None:
        """Apply the transaction of one change, and record it as applied.

        Return the number of changes in the transaction, or None if it is still being applied.
        """
        ids = [change.row_id]
        request = peer_api.ReapplyChangeOnActiveGateway(row_id=ids[0], overwrite=change.overwrite, seen=change.seen)
        try:
            if not wait_until(lambda: self._router.send_to_active(request)["made"], REAPPLY_TIMEOUT_S, BATCH_DELAY_S):
                return None
        except UnknownRequest:
            self._router.send_to_active(peer_api.LegacyReapplyChange(**request.to_json()))
            return self._mark_changes_reapplied(ids)
        marked = self._mark_transactions_reapplied(ids)
        self.end_reapply()
        return marked

    def reapply_changes(self, ids: list[int]) -> ReapplyResults:
        """Apply the transactions of these changes. The caller must record them as applied.

        The results may cover only the first few transactions.
        """
        try:
            return _validate_results(self._router.send_to_active(peer_api.ReapplyChangesOnActiveGateway(ids=ids)), ids)
        except UnknownRequest:
            return self._reapply_row_by_row(ids[0])

    def record_already_applied_changes(self) -> int:
        """Record as applied the changes that an interrupted reapply wrote, and return their number."""
        ids = self._router.send_to_active(peer_api.ListUnrecordedAppliedChanges())["ids"]
        return self._mark_transactions_reapplied(ids) if ids else 0

    def end_reapply(self) -> None:
        with suppress(ClusterError):  # If this request fails, the active gateway's hourly job cleans up instead.
            self._router.send_to_active(peer_api.EndReapplyOnActiveGateway())

    def _reapply_row_by_row(self, transaction: int) -> ReapplyResults:
        """Reapply a transaction one row at a time, for an active gateway that runs a version before 0.3."""
        after = 0
        rejections: list[RejectedTransaction] = []
        while ids := self._list_change_ids(transaction, after):
            results = _validate_results(self._router.send_to_active(peer_api.LegacyReapplyChanges(ids=ids)), ids)
            self._mark_changes_reapplied(require_result(results)["made"])
            if results["unfit"] and not rejections:
                rejections.append({**results["unfit"][0], "id": transaction})
            after = max(_collect_applied_and_rejected_ids(results))
        return {"made": [] if rejections else [transaction], "unfit": rejections}

    def _list_change_ids(self, transaction: int, after: int) -> list[int]:
        request = worker_api.ListChangeIds(transaction=transaction, after=after, limit=LEGACY_BATCH_ROWS)
        return self._worker.send(request)["ids"]

    def _mark_transactions_reapplied(self, ids: list[int]) -> int:
        return self._worker.send(worker_api.SetTransactionStates(ids=ids, before="kept", after="reapplied"))["marked"]

    def _mark_changes_reapplied(self, ids: list[int]) -> int:
        return self._worker.send(worker_api.SetChangeStates(ids=ids, before="kept", after="reapplied"))["marked"]


def _collect_applied_and_rejected_ids(results: ReapplyResults) -> set[int]:
    return {*results["made"], *(rejection["id"] for rejection in results["unfit"])}


def require_result(results: ReapplyResults) -> ReapplyResults:
    """Refuse a reply that names no transaction, because asking again would never end."""
    if not results["made"] and not results["unfit"]:
        raise RequestRefused(
            Sentence("The active gateway did not report the result of the changes."), Sentence("Try again.")
        )
    return results


def _validate_results(results: ReapplyResults, requested_ids: list[int]) -> ReapplyResults:
    if not _collect_applied_and_rejected_ids(results) <= set(requested_ids):
        raise UnreadableReply()
    return results


class ReapplyHandlers:
    """Serves reapply requests on the active gateway. A request from the peer refers to the peer's quarantine."""

    def __init__(self, cluster: Cluster, worker: ReplicatorProcess) -> None:
        self._cluster = cluster
        self._worker = worker

    @handles(peer_api.ReapplyChangeOnActiveGateway)
    @handles(peer_api.LegacyReapplyChange)
    def reapply_change(
        self, request: peer_api.ReapplyChangeOnActiveGateway | peer_api.LegacyReapplyChange
    ) -> ReapplyProgress:
        self._require_active()
        return self._worker.send(
            worker_api.WorkerReapplyChange(
                row_id=request.row_id,
                there=bool(request.sender),
                overwrite=request.overwrite,
                seen=request.seen,
                wait_s=None if isinstance(request, peer_api.LegacyReapplyChange) else WORKER_TIMEOUT_S,
            )
        )

    @handles(peer_api.ReapplyChangesOnActiveGateway)
    @handles(peer_api.LegacyReapplyChanges)
    def reapply_changes(
        self, request: peer_api.ReapplyChangesOnActiveGateway | peer_api.LegacyReapplyChanges
    ) -> ReapplyResults:
        self._require_active()
        wait_s = None if isinstance(request, peer_api.LegacyReapplyChanges) else WORKER_TIMEOUT_S
        return self._worker.send(
            worker_api.WorkerReapplyChanges(ids=request.ids, there=bool(request.sender), wait_s=wait_s)
        )

    @handles(peer_api.ListUnrecordedAppliedChanges)
    def list_unmarked(self, request: peer_api.ListUnrecordedAppliedChanges) -> worker_api.IdList:
        self._require_active()
        return self._worker.send(worker_api.WorkerListUnrecordedAppliedChanges(there=bool(request.sender)))

    @handles(peer_api.EndReapplyOnActiveGateway)
    def end_reapply(self) -> None:
        self._require_active()
        self._worker.send(worker_api.WorkerEndReapply())

    def _require_active(self) -> None:
        if self._cluster.role() != "active":
            raise RequestRefused(
                Sentence("This gateway is not active."), Sentence("Try again when the failover has finished.")
            )
