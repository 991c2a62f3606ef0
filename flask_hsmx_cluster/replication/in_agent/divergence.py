"""Finds out which gateway has written rows that the other one lacks.

This runs in both agents when a gateway returns, before a rejoin overwrites its rows. No table is read: the agents
exchange the LSNs that they have received, and each database searches its WAL beyond them
(:mod:`..failover.own_writes`). ``core/node/newest_data.py`` acts on the result.
"""

from ...core.node.newest_data import Rows
from ...core.node.part import AgentCore, AgentPart
from ...core.rpc.dispatch import UnknownRequest, handles
from ..peer_api import CompareRows, RowsReply
from ..worker_api import FindOwnWrites, GetReceivedPositions
from .process import ReplicatorProcess


class DivergenceCheck(AgentPart):
    """The passive gateway calls :meth:`compare`, and the active one replies in :meth:`answer`."""

    def __init__(self, core: AgentCore, worker: ReplicatorProcess) -> None:
        super().__init__(core)
        self._worker = worker

    def compare(self) -> Rows:
        """Compare this passive gateway's rows with the active gateway's.

        Its rows can be newer in three cases:

        - It has been active since it last followed the peer, and its data is complete (``may_be_newest``).
        - It was in the cluster first and has served alone, and the peer never got its initial copy (``is_original``).
        - It has been active, but its data is incomplete (``has_served``). That counts only if the peer refuses writes
          until it has this data (``awaits``).

        :raises ClusterError: a database or the other gateway does not answer yet.
        """
        if not self._worker.shared:
            return Rows.SAME
        try:
            own = self._worker.send(GetReceivedPositions())
            if own.get("is_delivered"):
                return Rows.DELIVERED
            is_original = own.get("copy") == "served alone" and self._is_first_node()
            if not (own["may_be_newest"] or is_original or own.get("has_served")):
                return Rows.OUTDATED
            request = CompareRows(lsn=own["lsn"], bulk_lsn=own["bulk_lsn"])
            peer = self._rpc.send(request)
        except UnknownRequest:  # the peer shares no database
            return Rows.OUTDATED
        if is_original and peer.get("lacks_copy"):  # the peer has joined the cluster, but never got its initial copy
            return Rows.NEWER
        if peer["has_own_writes"] or not (own["may_be_newest"] or peer.get("awaits")):
            return Rows.OUTDATED
        found = self._worker.send(FindOwnWrites(received={"lsn": peer["lsn"], "bulk_lsn": peer["bulk_lsn"]}))
        if found["has_gone_back"]:  # this database has lost writes that the peer has received
            return Rows.OUTDATED
        if found["has_own_writes"] and not found.get("only_bulk"):
            return Rows.NEWER
        # An empty search proves nothing while the peer is fetching our rows, because its rejoin empties our slot first.
        # The peer isn't whole until that rejoin ends. Ask again, since it may have begun during the search.
        if peer.get("awaits") and not self._rpc.send(request).get("is_whole"):
            return Rows.NEWER
        if peer.get("has_earlier_writes"):  # leftovers of its earlier term count, as we have at most bulk writes
            return Rows.OUTDATED
        return Rows.NEWER_IN_BULK if found["has_own_writes"] else Rows.SAME

    def _is_first_node(self) -> bool:
        settings = self._cluster.settings()
        return settings is not None and settings.nodes[0].node_id == self._cluster.node_id

    @handles(CompareRows)
    def answer(self, request: CompareRows) -> RowsReply:
        own = self._worker.send(GetReceivedPositions())
        found = self._worker.send(FindOwnWrites(received={"lsn": request.lsn, "bulk_lsn": request.bulk_lsn}))
        # If the peer was active more recently, its writes win over leftovers of this gateway's earlier term, such as an
        # unconfirmed commit.
        awaits = self._heartbeat.awaits_peer_data()
        has_non_bulk_writes = found["has_own_writes"] and not found.get("only_bulk")
        return {
            "lsn": own["lsn"],
            "bulk_lsn": own["bulk_lsn"],
            "has_own_writes": found["has_own_writes"] and not awaits,
            "has_earlier_writes": has_non_bulk_writes,
            "lacks_copy": own.get("copy", "joined") != "joined",
            "awaits": awaits,
            "is_whole": own.get("is_whole", True),
        }
