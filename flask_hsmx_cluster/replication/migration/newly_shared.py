"""Refuses an operator's failover to a gateway whose firmware newly shares a table that has more rows on this one.

A table is copied only once both gateways share it, and always from the active one. After a failover, that would be the
spare with its empty table. Such a firmware must reach the active gateway without a failover.
"""

from __future__ import annotations

import re

from ...core.i18n.sentence import Sentence
from ...core.linux.clock import boot_time_s
from ...core.node.api import FAILOVER_TIMEOUT_S
from ...core.node.manager import Manager
from ...core.node.part import AgentCore, AgentPart
from ...core.rpc.dispatch import handles
from ...errors import ClusterError, RequestRefused
from ..prepare.preflight import listed
from ..process import ReplicatorProcess
from . import worker_api
from .peer_api import NewlyShared, PeerListNewlyShared


class NewlySharedTables(AgentPart, Manager):
    """The active gateway asks, and the passive one answers. In doubt, the failover is allowed."""

    def __init__(self, core: AgentCore, worker: ReplicatorProcess) -> None:
        super().__init__(core)
        self._worker = worker
        self._waived_until = 0.0

    def waive(self) -> None:
        """Let the next failover to this gateway pass, because the operator has said that the hotel's rows are here."""
        self._waived_until = boot_time_s() + FAILOVER_TIMEOUT_S

    @handles(PeerListNewlyShared)
    def list_newly_shared(self) -> NewlyShared:
        is_asked = self._worker.shared and boot_time_s() > self._waived_until
        return self._worker.send(worker_api.ListNewlyShared()) if is_asked else {"tables": []}

    def check_requested_failover(self) -> None:
        peer = self._cluster.peer()
        if peer is None or not self._worker.shared or self._is_rollback():
            return
        try:
            tables = self._rpc.send(PeerListNewlyShared())["tables"]
            unsent = self._worker.send(worker_api.SelectUnsent(tables=tables))["tables"] if tables else []
        except ClusterError:  # a database has failed, or the peer has version 0.8.0 or older
            return
        if unsent:
            # The message has the advice, because `maintenance on --wait` prints no remedy.
            raise RequestRefused(
                Sentence(
                    "%(peer)s newly shares these tables, but lacks their rows: %(tables)s. Install the firmware on "
                    "%(name)s without maintenance or a failover. Then restart its app, and run "
                    "`flask cluster agent restart` there.",
                    peer=peer.name,
                    tables=listed(unsent),
                    name=self._config.node_name,
                ),
                Sentence("Restarting the agent with systemctl would move the role."),
            )

    def _is_rollback(self) -> bool:
        peer = self._store.peer()
        return peer is not None and _list_numbers(peer.firmware) < _list_numbers(self._config.firmware_version)


def _list_numbers(version: str) -> list[int]:
    """Return the first dotted numbers of a version. A suffix, such as ``rc1`` or a commit's hash, has no order."""
    found = re.search(r"[0-9]+(\.[0-9]+)*", version)
    return [int(number) for number in found[0].split(".")] if found else []
