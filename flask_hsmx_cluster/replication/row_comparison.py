"""Finds out which gateway has written rows that the other one lacks."""

from __future__ import annotations

from ..core.linux.clock import boot_time_s
from ..core.node.newest_data import Rows
from ..core.node.part import AgentCore, AgentPart
from ..core.rpc.dispatch import UnknownRequest, handles
from .peer_api import CompareRows, RowsReply
from .process import ReplicatorProcess
from .worker_api import FindOwnWrites, GetReceivedPositions

#: A peer with 0.5.0 and newer bulk rows awaits a handover until the first write, also in an idle hotel.
#: It is told to follow after this many seconds, in which its files can be fetched. Those rows go to quarantine.
HANDOVER_WAIT_TIMEOUT_S = 60.0


class RowComparison(AgentPart):
    """The passive gateway asks, and each database searches its own WAL."""

    def __init__(self, core: AgentCore, worker: ReplicatorProcess) -> None:
        super().__init__(core)
        self._worker = worker
        self._peer_waits_since = self._asked_at = float("-inf")

    def compare(self) -> Rows:
        """Compare this passive gateway's rows with the active gateway's.

        :raises ClusterError: a database or the other gateway does not answer yet.
        """
        if not self._worker.shared:
            return Rows.SAME
        try:
            own = self._worker.send(GetReceivedPositions())
            if own.get("is_delivered"):
                return Rows.DELIVERED
            is_original = own.get("copy") == "served alone" and self._was_here_first()
            if not (own["may_be_newest"] or is_original or own.get("has_served")):
                return Rows.OUTDATED
            request = CompareRows(lsn=own["lsn"], bulk_lsn=own["bulk_lsn"])
            peer = self._rpc.send(request)
        except UnknownRequest:  # a version up to 0.3.0 does not hand its role over for newer data
            return Rows.OUTDATED
        if is_original and peer.get("lacks_copy"):  # a gateway that has only joined has none of the hotel's data
            return Rows.NEWER
        if peer["has_own_writes"] or not (own["may_be_newest"] or peer.get("awaits")):
            return Rows.OUTDATED
        found = self._worker.send(FindOwnWrites(received={"lsn": peer["lsn"], "bulk_lsn": peer["bulk_lsn"]}))
        if found["has_gone_back"]:
            return Rows.OUTDATED
        if found["has_own_writes"] and not found.get("only_bulk"):
            return Rows.NEWER
        # A rejoin of the peer empties the slot before it has the rows, even during the search.
        if peer.get("awaits") and not self._rpc.send(request).get("is_whole"):
            return Rows.NEWER
        if peer.get("has_earlier_writes"):
            return Rows.OUTDATED
        return Rows.NEWER_IN_BULK if found["has_own_writes"] else Rows.SAME

    def _was_here_first(self) -> bool:
        settings = self._cluster.settings()
        return settings is not None and settings.nodes[0].node_id == self._cluster.node_id

    def _has_peer_waited_in_vain(self) -> bool:
        """Return whether the peer keeps comparing, although this gateway accepts writes and does not hand over."""
        now = boot_time_s()
        standing = self._heartbeat.read_standing()
        if (
            not (standing.accepts_writes and standing.takes_newer_data)
            or now - self._asked_at > HANDOVER_WAIT_TIMEOUT_S
        ):
            self._peer_waits_since = now
        self._asked_at = now
        return now - self._peer_waits_since >= HANDOVER_WAIT_TIMEOUT_S

    @handles(CompareRows)
    def answer(self, request: CompareRows) -> RowsReply:
        own = self._worker.send(GetReceivedPositions())
        found = self._worker.send(FindOwnWrites(received={"lsn": request.lsn, "bulk_lsn": request.bulk_lsn}))
        # What is left of an earlier term, such as a commit that nobody confirmed, must not outweigh the peer's writes.
        awaits = self._heartbeat.awaits_peer_data()
        has_writes = found["has_own_writes"] and not found.get("only_bulk")
        return {
            "lsn": own["lsn"],
            "bulk_lsn": own["bulk_lsn"],
            "has_own_writes": found["has_own_writes"] and not awaits,
            "has_earlier_writes": self._has_peer_waited_in_vain() or has_writes,
            "lacks_copy": own.get("copy", "joined") != "joined",
            "awaits": awaits,
            "is_whole": own.get("is_whole", True),
        }
