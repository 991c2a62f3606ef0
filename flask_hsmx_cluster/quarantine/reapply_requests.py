"""The agents' requests for reapplying quarantined changes, which only the active gateway can write.

:class:`ReapplyClient` runs on the gateway that holds the changes, and :class:`ReapplyHandlers` on the active one, which
may be the same. The latter passes the work to its replicator process (:mod:`.reapply_runner`).
"""

from contextlib import suppress
from typing import Final

from ..core.i18n.sentence import Sentence
from ..core.linux.clock import wait_until
from ..core.node.cluster import Cluster
from ..core.node.peer import UnreadableReply
from ..core.rpc.dispatch import handles
from ..errors import ClusterError, RequestRefused
from ..replication.in_agent.process import ReplicatorProcess
from . import peer_api, worker_api
from .router import GatewayRouter
from .worker_api import ReapplyProgress, ReapplyResults

#: Pause between batches, so that other requests reach the database, in seconds.
BATCH_DELAY_S: Final = 0.02
#: How long one request waits for the replicator to apply transactions, in seconds.
WORKER_TIMEOUT_S: Final = 1.0
#: If reapplying one transaction takes more than this many seconds, a background job finishes it.
REAPPLY_TIMEOUT_S = 12.0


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
        if not wait_until(lambda: self._router.send_to_active(request)["made"], REAPPLY_TIMEOUT_S, BATCH_DELAY_S):
            return None
        marked = self._mark_transactions_reapplied(ids)
        self.end_reapply()
        return marked

    def reapply_changes(self, ids: list[int]) -> ReapplyResults:
        """Apply the transactions of these changes. The caller must record them as applied.

        The results may cover only the first few transactions.
        """
        return _validate_results(self._router.send_to_active(peer_api.ReapplyChangesOnActiveGateway(ids=ids)), ids)

    def record_already_applied_changes(self) -> int:
        """Record as applied the changes that an interrupted reapply wrote, and return their number."""
        ids = self._router.send_to_active(peer_api.ListUnrecordedAppliedChanges())["ids"]
        return self._mark_transactions_reapplied(ids) if ids else 0

    def end_reapply(self) -> None:
        with suppress(ClusterError):  # If this request fails, the active gateway's hourly job cleans up instead.
            self._router.send_to_active(peer_api.EndReapplyOnActiveGateway())

    def _mark_transactions_reapplied(self, ids: list[int]) -> int:
        return self._worker.send(worker_api.SetTransactionStates(ids=ids, before="kept", after="reapplied"))["marked"]


def require_result(results: ReapplyResults) -> ReapplyResults:
    """Refuse a reply that names no transaction, because asking again would never end."""
    if not results["made"] and not results["unfit"]:
        raise RequestRefused(
            Sentence("The active gateway did not report the result of the changes."), Sentence("Try again.")
        )
    return results


def _validate_results(results: ReapplyResults, requested_ids: list[int]) -> ReapplyResults:
    if not {*results["made"], *(rejection["id"] for rejection in results["unfit"])} <= set(requested_ids):
        raise UnreadableReply()
    return results


class ReapplyHandlers:
    """Serves reapply requests on the active gateway. A request from the peer refers to the peer's quarantine."""

    def __init__(self, cluster: Cluster, worker: ReplicatorProcess) -> None:
        self._cluster = cluster
        self._worker = worker

    @handles(peer_api.ReapplyChangeOnActiveGateway)
    def reapply_change(self, request: peer_api.ReapplyChangeOnActiveGateway) -> ReapplyProgress:
        self._require_active()
        return self._worker.send(
            worker_api.WorkerReapplyChange(
                row_id=request.row_id,
                there=bool(request.sender),
                overwrite=request.overwrite,
                seen=request.seen,
                wait_s=WORKER_TIMEOUT_S,
            )
        )

    @handles(peer_api.ReapplyChangesOnActiveGateway)
    def reapply_changes(self, request: peer_api.ReapplyChangesOnActiveGateway) -> ReapplyResults:
        self._require_active()
        return self._worker.send(
            worker_api.WorkerReapplyChanges(ids=request.ids, there=bool(request.sender), wait_s=WORKER_TIMEOUT_S)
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
