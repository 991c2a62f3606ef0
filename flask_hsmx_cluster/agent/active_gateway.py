"""Which gateway is active, since when and why. Heartbeats carry only the role, so the passive gateway asks for more."""

from __future__ import annotations

import threading
from collections.abc import Callable
from contextlib import suppress
from typing import NamedTuple

from ..core.health.snapshot import Snapshot
from ..core.health.status import ActiveStatus, NodeStatus, PeerStatus
from ..core.node import api
from ..core.rpc.dispatch import handles
from ..errors import ClusterError
from ..linux.clock import boot_time_s
from ..peer.rpc import PeerRPC

#: How long an answer is used, and how long until a failed request is repeated, s.
KEPT_S = 60.0
RETRY_S = 10.0
#: How long the status waits for the first answer of a term, s.
WAIT_S = 0.25


class _Known(NamedTuple):
    """What is known about one term of one gateway. Times are boot time in s."""

    term: tuple[str, int] | None = None
    ask_at: float = 0.0
    since: float | None = None
    why: str = ""


class ActiveGateway:
    """Describes the active gateway. It asks only while somebody reads the status, so an idle agent does nothing.

    :param snapshot: returns the heartbeat's part of the status.
    """

    def __init__(self, rpc: PeerRPC, snapshot: Callable[[], Snapshot]) -> None:
        self._rpc = rpc
        self._snapshot = snapshot
        self._lock = threading.Lock()
        self._known = _Known()

    def status(self, node: NodeStatus, peer: PeerStatus | None) -> ActiveStatus | None:
        """Return the key ``active`` of the status. ``since_s`` is None while the other gateway has not answered."""
        if node["role"] == "active":
            return {"id": node["id"], "name": node["name"], "since_s": node["since_s"], "why": node["why"]}
        if peer is None or peer["role"] != "active":
            return None
        known = self._about((peer["id"], peer["term"])) if peer.get("term") else _Known()
        since_s = None if known.since is None else round(boot_time_s() - known.since, 1)
        return {"id": peer["id"], "name": peer["name"], "since_s": since_s, "why": known.why}

    def _about(self, term: tuple[str, int]) -> _Known:
        with self._lock:
            known = self._known if self._known.term == term else _Known(term)
            if boot_time_s() < known.ask_at:
                return known
            self._known = known._replace(ask_at=boot_time_s() + RETRY_S)
        asking = threading.Thread(target=self._ask, args=(term,), name="active gateway", daemon=True)
        asking.start()
        if not known.ask_at:
            asking.join(WAIT_S)
        return latest if (latest := self._known).term == term else known

    def _ask(self, term: tuple[str, int]) -> None:
        with suppress(ClusterError):  # it is unreachable, or version 0.1.0
            answer = self._rpc.send(api.GetActiveTerm())
            now = boot_time_s()
            with self._lock:
                if self._known.term == term and answer.term == term[1]:
                    self._known = _Known(term, now + KEPT_S, now - answer.since_s, answer.why)

    @handles(api.GetActiveTerm)
    def get_active_term(self) -> api.ActiveTerm:
        node = self._snapshot()["node"]
        return api.ActiveTerm(node["term"] if node["role"] == "active" else 0, node["since_s"], node["why"])
