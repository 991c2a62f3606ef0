"""Which gateway is active, since when and why. Heartbeats carry only the role, so the passive gateway asks for more."""

from __future__ import annotations

import threading
from collections.abc import Callable
from contextlib import suppress
from typing import NamedTuple

from ...errors import ClusterError
from ..health.snapshot import Snapshot
from ..health.status import ActiveStatus, NodeStatus, PeerStatus
from ..linux.clock import boot_time_s
from ..rpc.dispatch import handles
from . import api
from .peer import PeerRPC

#: How long the peer's reply is cached, in seconds.
MAX_REPLY_AGE_S = 60.0
RETRY_INTERVAL_S = 10.0
#: How many seconds a status request waits for the peer's first reply after a change of role.
FIRST_REPLY_TIMEOUT_S = 0.25


class _ActivePeriodInfo(NamedTuple):
    """When and why one gateway became active for one term (a period as the active gateway).

    Times are seconds on the boot clock.
    """

    term: tuple[str, int] | None = None
    refresh_at: float = 0.0
    since: float | None = None
    why: str = ""


class ActiveGateway:
    """Reports which gateway is active, since when and why.

    The peer is queried only while the status is read, so an idle agent does nothing.

    :param snapshot: a function that returns the current state of the heartbeat loop.
    """

    def __init__(self, rpc: PeerRPC, snapshot: Callable[[], Snapshot]) -> None:
        self._rpc = rpc
        self._snapshot = snapshot
        self._lock = threading.Lock()
        self._cached = _ActivePeriodInfo()

    def status(self, node: NodeStatus, peer: PeerStatus | None) -> ActiveStatus | None:
        """Return which gateway is active, since when and why. ``since_s`` is None until the peer has answered."""
        if node["role"] == "active":
            return {"id": node["id"], "name": node["name"], "since_s": node["since_s"], "why": node["why"]}
        if peer is None or peer["role"] != "active":
            return None
        info = self._get_active_period_info((peer["id"], peer["term"])) if peer.get("term") else _ActivePeriodInfo()
        since_s = None if info.since is None else round(boot_time_s() - info.since, 1)
        return {"id": peer["id"], "name": peer["name"], "since_s": since_s, "why": info.why}

    def _get_active_period_info(self, term: tuple[str, int]) -> _ActivePeriodInfo:
        with self._lock:
            info = self._cached if self._cached.term == term else _ActivePeriodInfo(term)
            if boot_time_s() < info.refresh_at:
                return info
            self._cached = info._replace(refresh_at=boot_time_s() + RETRY_INTERVAL_S)
        thread = threading.Thread(
            target=self._fetch_active_period_from_peer, args=(term,), name="active gateway", daemon=True
        )
        thread.start()
        if not info.refresh_at:
            thread.join(FIRST_REPLY_TIMEOUT_S)
        return latest if (latest := self._cached).term == term else info

    def _fetch_active_period_from_peer(self, term: tuple[str, int]) -> None:
        with suppress(ClusterError):  # the peer is unreachable, or runs version 0.1.0
            reply = self._rpc.send(api.GetActiveTerm())
            now = boot_time_s()
            with self._lock:
                if self._cached.term == term and reply.term == term[1]:
                    self._cached = _ActivePeriodInfo(term, now + MAX_REPLY_AGE_S, now - reply.since_s, reply.why)

    @handles(api.GetActiveTerm)
    def get_active_term(self) -> api.ActiveTerm:
        node = self._snapshot()["node"]
        return api.ActiveTerm(node["term"] if node["role"] == "active" else 0, node["since_s"], node["why"])
