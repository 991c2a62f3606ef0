"""Breaks a deadlock on the passive gateway, when an upgrade makes a table local that the app writes at start-up.

The agent learns that a table is no longer replicated by loading the app. But the app cannot load while the write fence
keeps that table read-only. The active gateway has no such problem. So once that has stopped sharing the table, the
passive gateway assumes the same declaration and lifts the fence, until its own app confirms or contradicts it.
"""

import logging
from contextlib import suppress

from ...core.node.part import AgentCore, AgentPart
from ...core.rpc.dispatch import handles
from ...errors import ClusterError
from .. import peer_api
from ..scope.patterns import is_local
from ..scope.scope import Scope
from .manager import ReplicationManager

log = logging.getLogger(__name__)
Names = frozenset[tuple[str, str]]


class LocalTables(AgentPart):
    """Exchanges the names of local tables with the other gateway."""

    def __init__(self, core: AgentCore, replication: ReplicationManager) -> None:
        super().__init__(core)
        self._replication = replication
        self._scope = replication.pair_scope
        self._contradicted: Names = frozenset()
        #: The tables that had no fence at some time since the app last loaded.
        self._unfenced: Names = frozenset()

    @handles(peer_api.GetLocalTables)
    def get_local_tables(self) -> peer_api.LocalTablesReply:
        data = self._replication.section(self._heartbeat.snapshot())
        if not data or not data["set_up"]:  # the publications may be those of former declarations
            return {"tables": [], "is_delivered": False}
        follower = data["follower"]
        is_delivered = self._cluster.role() == "active" and follower is not None and follower["caught_up"]
        scope = self._scope.current
        if any(pattern.kind == "local" for pattern in scope.patterns):
            scope = Scope.from_json(self._replication.inspection.get_scope()["scope"])
        tables = sorted((table.schema, table.table) for table in scope.tables if table.kind == "local")
        return {"tables": tables, "is_delivered": is_delivered}

    def assume_those_of_peer(self) -> None:
        """Lift the write fence of the tables that the active gateway has made local, and restore the others."""
        try:
            reply = self._rpc.send(peer_api.GetLocalTables())
        except ClusterError as error:
            log.debug("The other gateway's local tables are unknown: %s", error.message)
            self._assume(frozenset())
            return
        assumed = self._scope.assumed_local
        tables = frozenset(reply["tables"]) - self._contradicted
        tables -= _select_local(tables - assumed, self._scope.current)
        # Lift no further fence while replicated rows are still in transit. They could collide with the app's rows.
        self._assume(tables if reply["is_delivered"] else tables & assumed)

    @property
    def is_fence_lifted(self) -> bool:
        return bool(self._scope.assumed_local)

    def confirm(self, scope_json: str) -> bool:
        """Return whether the loaded app declares all that was assumed. The other tables get their fence back."""
        assumed, self._unfenced = self._unfenced, frozenset()
        confirmed = _select_local(assumed, Scope.from_json(scope_json) if scope_json else Scope())
        self._contradicted |= assumed - confirmed
        self._assume(confirmed & self._scope.assumed_local)
        return confirmed == assumed

    def _assume(self, tables: Names) -> None:
        self._unfenced |= tables
        if tables != self._scope.assumed_local:
            names = ", ".join(map(".".join, sorted(tables))) or "none"
            log.info("Tables that count as local, as on the active gateway, until the app has loaded: %s", names)
            self._scope.assumed_local = tables
            with suppress(ClusterError):  # its periodic job tries again
                self._replication.set_up()


def _select_local(names: Names, scope: Scope) -> Names:
    return frozenset(name for name in names if is_local(scope, *name))
