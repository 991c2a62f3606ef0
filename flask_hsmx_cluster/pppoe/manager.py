"""PPPoE in the agent: records events, and reports the active gateway's sessions to the peer.

If the active gateway dies, the peer can then terminate these sessions at the provider.
"""

from __future__ import annotations

import re
from typing import Any

from ..agent.cluster import Cluster
from ..agent.manager import DORMANT_S, Manager
from ..agent.scheduler import Periodic
from ..errors import ClusterError, PeerUnavailable, RequestRefused
from ..linux.clock import boot_time_s
from ..peer.rpc import PeerRPC
from ..sentence import Sentence
from ..services.manager import ServicesManager
from . import config

PPPOE_JOB = "PPPoE: look"
LOOK_INTERVAL_S = 1.0
#: Retry delay after a failed report to the peer, s.
SHARE_AGAIN_S = 10.0
_MAC = re.compile(r"[0-9a-f]{2}(:[0-9a-f]{2}){5}")
_SESSION_KEYS = ("name", "session", "concentrator_mac", "mac")


class PPPoEManager(Manager):
    """Watches the connections and runs operators' commands.

    :param services: knows the process that dials.
    """

    def __init__(self, cluster: Cluster, rpc: PeerRPC, services: ServicesManager) -> None:
        self._cluster, self._rpc, self._services = cluster, rpc, services
        self._states: dict[str, str] = {}
        self._shared: list[dict[str, Any]] = []
        self._share_at = 0.0
        rpc.handle("pppoe", lambda _sender, wish: self._here(str(wish.get("name")), wish.get("connect") is True))
        rpc.handle("pppoe_sessions", lambda _sender, report: self._on_sessions(report.get("sessions")))

    def periodic_jobs(self) -> Periodic:
        return {PPPOE_JOB: (self._period_s, self.look)}

    def _period_s(self) -> float:
        heads = self._cluster.heads()
        awake = self._services.needed() or self._states or self._shared or (heads and heads.applied.settings.pppoe)
        return LOOK_INTERVAL_S if awake else DORMANT_S

    def status(self) -> list[dict[str, Any]]:
        """Return how the connections are on this gateway."""
        found: list[dict[str, Any]] = self._services.shown("pppoe").get("connections", [])
        return found

    def look(self) -> str:
        """Record state changes, and report the sessions to the peer."""
        rows = self.status()
        for row in rows:
            self._note(row)
        self._states = {row["name"]: row["state"] for row in rows}
        sessions = [{key: row[key] for key in _SESSION_KEYS} for row in rows if row["state"] == "up"]
        if sessions != self._shared:
            if self._cluster.role() == "active":
                self._share(sessions)
            else:
                self._shared = []
        return f"{len(sessions)} of {len(rows)} up"

    def command(self, name: str, connect: bool) -> dict[str, Any]:
        """Connect or disconnect on the active gateway.

        :raises ClusterError: it is refused.
        """
        if self._cluster.role() == "active":
            return self._here(name, connect)
        return self._rpc.ask("pppoe", timeout_s=5.0, name=name, connect=connect)

    def _here(self, name: str, connect: bool) -> dict[str, Any]:
        if self._cluster.role() != "active":
            raise RequestRefused(
                Sentence("Connections are dialled on the active gateway only."),
                Sentence("Do this on the active gateway."),
            )
        self._services.command("pppoe", name=name, connect=connect)
        text = (
            Sentence("An operator connected PPPoE connection %(name)s.", name=name)
            if connect
            else Sentence("An operator disconnected PPPoE connection %(name)s.", name=name)
        )
        self._cluster.store.record("pppoe_command", "info", text)
        return {"name": name, "connect": connect}

    def _note(self, row: dict[str, Any]) -> None:
        before, now = self._states.get(row["name"], "down"), row["state"]
        if now == "up" and before != "up":
            text = Sentence(
                "PPPoE connection %(name)s is up with %(address)s on %(interface)s.",
                name=row["name"],
                address=row["address"],
                interface=row["interface"],
            )
            self._cluster.store.record("pppoe_up", "info", text)
        elif before == "up" and now != "up":
            why = row["fault"] or Sentence("Status: %(text)s", text=row["text"])
            severity = "warning" if row["fault"] else "info"
            self._cluster.store.record(
                "pppoe_down",
                severity,
                Sentence("PPPoE connection %(name)s has ended. %(why)s", name=row["name"], why=why),
            )

    def _share(self, sessions: list[dict[str, Any]]) -> None:
        if boot_time_s() < self._share_at or not self._cluster.has_peer(self._cluster.require_heads()):
            return
        try:
            self._rpc.ask("pppoe_sessions", timeout_s=2.0, sessions=sessions)
            self._shared = sessions
        except PeerUnavailable:
            self._share_at = boot_time_s() + SHARE_AGAIN_S
        except ClusterError:  # an older version: it has no need to know
            self._shared = sessions

    def _on_sessions(self, sessions: Any) -> dict[str, Any]:
        if (
            not isinstance(sessions, list)
            or len(sessions) > config.MAX_CONNECTIONS
            or not all(map(_is_session, sessions))
        ):
            raise RequestRefused(Sentence("The list of PPPoE sessions cannot be read."))
        self._cluster.peer_sessions = [{key: row[key] for key in _SESSION_KEYS} for row in sessions]
        return {}


def _is_session(row: Any) -> bool:
    return (
        isinstance(row, dict)
        and set(row) == set(_SESSION_KEYS)
        and isinstance(row["name"], str)
        and len(row["name"]) <= 32
        and type(row["session"]) is int
        and 0 < row["session"] < 0xFFFF
        and all(isinstance(row[key], str) and _MAC.fullmatch(row[key]) for key in ("concentrator_mac", "mac"))
    )
