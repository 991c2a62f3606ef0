"""PPPoE in the agent: records events, and reports the active gateway's sessions to the peer.

If the active gateway dies, the peer can then terminate these sessions at the provider. The passive gateway also asks
for them regularly, because it forgets them when it restarts.
"""

from __future__ import annotations

import os
import shutil
from collections.abc import Iterator
from contextlib import closing, suppress
from pathlib import Path

from ..core.agent_config import AgentConfig
from ..core.health.alarms import Alarm
from ..core.health.proofs import MAX_AGE_S, Proof
from ..core.health.status import provides
from ..core.i18n.sentence import Sentence
from ..core.linux.clock import boot_time_s
from ..core.linux.netlink import RequestSocket
from ..core.node.cluster import Cluster
from ..core.node.manager import DORMANT_INTERVAL_S, Manager
from ..core.node.peer import PeerRPC
from ..core.node.scheduler import Periodic
from ..core.rpc.dispatch import UnknownRequest, handles
from ..core.settings.model import Settings
from ..core.settings.pppoe import Connection
from ..core.store.store import NodeStore
from ..core.values import write
from ..errors import ClusterError, RequestRefused
from ..services.manager import ServicesManager
from ..services.planner import ParticipantPlan, compute_watchdog_timeout_s
from . import api, pppd
from .peer_api import GetSessions, PeerSetConnection, Session, SessionReport, StoreSessions
from .worker_api import PPPOE, PPPoESetup, WorkerSetConnection

PPPOE_JOB = "PPPoE: look"
POLL_INTERVAL_S = 1.0
#: Retry delay after a failed report to the peer, in seconds.
REPORT_RETRY_INTERVAL_S = 10.0
#: The interval for resending the sessions to a peer whose version is too old to fetch them, in seconds.
REPORT_INTERVAL_S = 30.0
#: The passive gateway asks for the sessions and checks its ports this often, in seconds.
STANDBY_INTERVAL_S = 5.0
_SESSIONS_UNKNOWN = Sentence("This gateway does not know which PPPoE sessions it must end after a failover.")


class PPPoEManager(Manager):
    """Watches the connections and runs operators' commands.

    :param services: the manager of the services worker, which is the process that dials.
    """

    DORMANT_JOBS = (PPPOE_JOB,)

    def __init__(
        self, cluster: Cluster, config: AgentConfig, store: NodeStore, rpc: PeerRPC, services: ServicesManager
    ) -> None:
        self._cluster = cluster
        self._config = config
        self._store = store
        self._rpc = rpc
        self._services = services
        self._states: dict[str, str] = {}
        self._sent_sessions: list[Session] = []
        self._retry_at = 0.0
        self._sent_at = float("-inf")
        #: Since when this gateway is passive with an enabled connection; None otherwise.
        self._standby_since: float | None = None
        self._checked_at = float("-inf")
        self._obstacle: Alarm | None = None
        #: When the peer last reported its sessions.
        self._reported_at: float | None = None
        #: The sessions that the peer reported last.
        self._peer_sessions: list[Session] = []

    def plan_participant(self, settings: Settings) -> ParticipantPlan | None:
        if not settings.pppoe:
            return None
        setup = PPPoESetup(
            connections=settings.pppoe,
            program=self._config.pppd,
            directory=str(Path(self._config.state_dir, "pppoe")),
            bound_s=compute_watchdog_timeout_s(settings),
            others=tuple(self._peer_sessions),
        )
        return ParticipantPlan(setup, delays_handover=True)

    def periodic_jobs(self) -> Periodic:
        return {PPPOE_JOB: (self._choose_job_interval_s, self.poll)}

    def _choose_job_interval_s(self) -> float:
        settings = self._cluster.settings()
        awake = self._services.is_needed() or self._states or self._sent_sessions or (settings and settings.pppoe)
        return POLL_INTERVAL_S if awake else DORMANT_INTERVAL_S

    @provides(api.STATUS)
    def status(self) -> list[api.ConnectionStatus]:
        report = self._services.get_participant_report(PPPOE)
        return report["connections"] if report else []

    def poll(self) -> str:
        """Record state changes, and exchange the sessions with the peer."""
        rows = self.status()
        for row in rows:
            self._record_state_change(row)
        self._states = {row["name"]: row["state"] for row in rows}
        sessions = _extract_sessions(rows)
        connections = self._list_enabled_connections()
        role = self._cluster.role() if connections or sessions or self._sent_sessions else ""
        if role != "active":
            self._sent_sessions = []
        elif sessions != self._sent_sessions or (sessions and boot_time_s() - self._sent_at >= REPORT_INTERVAL_S):
            self._send_sessions_to_peer(sessions)
        if role == "passive" and connections:
            self._check_takeover_readiness(connections)
        else:
            self._standby_since = None
        return f"{len(sessions)} of {len(rows)} up"

    def proofs(self) -> Iterator[Proof]:
        if not self._list_enabled_connections() or self._cluster.role() != "passive":
            return
        subject = Sentence("PPPoE")
        if self._standby_since is None or self._reported_at is None:
            yield Proof("pppoe", subject)
        elif self._obstacle:
            yield Proof("pppoe", subject, False, self._obstacle.text, self._checked_at)
        else:
            holds = self._worker_has_peer_sessions()
            text = Sentence("This gateway is ready to dial.") if holds else _SESSIONS_UNKNOWN
            yield Proof("pppoe", subject, holds, text, min(self._reported_at, self._checked_at))

    def alarms(self) -> Iterator[Alarm]:
        since = self._standby_since
        if since is None:
            return
        if self._obstacle:
            yield self._obstacle
        elif boot_time_s() - (self._reported_at or since) > MAX_AGE_S:
            remedy = Sentence("Check that the other gateway's web app answers over the links.")
            yield Alarm("pppoe", "warning", _SESSIONS_UNKNOWN, remedy)

    @handles(api.SetConnection)
    def set_connection(self, request: api.SetConnection) -> api.ConnectionResult:
        """Connect or disconnect on whichever gateway is active."""
        self._cluster.require_settings()
        forwarded = PeerSetConnection(name=request.name, connect=request.connect)
        return self.peer_set_connection(forwarded) if self._cluster.role() == "active" else self._rpc.send(forwarded)

    @handles(PeerSetConnection)
    def peer_set_connection(self, request: PeerSetConnection) -> api.ConnectionResult:
        name = request.name
        connect = request.connect
        if self._cluster.role() != "active":
            raise RequestRefused(
                Sentence("Connections are dialled on the active gateway only."),
                Sentence("Do this on the active gateway."),
            )
        self._services.send(WorkerSetConnection(participant="pppoe", name=name, connect=connect))
        text = (
            Sentence("An operator connected PPPoE connection %(name)s.", name=name)
            if connect
            else Sentence("An operator disconnected PPPoE connection %(name)s.", name=name)
        )
        self._store.record("pppoe_command", "info", text)
        return {"name": name, "connect": connect}

    def _record_state_change(self, row: api.ConnectionStatus) -> None:
        before = self._states.get(row["name"], "down")
        now = row["state"]
        if now == "up" and before != "up":
            text = Sentence(
                "PPPoE connection %(name)s is up with %(address)s on %(interface)s.",
                name=row["name"],
                address=row["address"],
                interface=row["interface"],
            )
            self._store.record("pppoe_up", "info", text)
        elif before == "up" and now != "up":
            why = row["fault"] or Sentence("Status: %(text)s", text=row["text"])
            severity = "warning" if row["fault"] else "info"
            self._store.record(
                "pppoe_down",
                severity,
                Sentence("PPPoE connection %(name)s has ended. %(why)s", name=row["name"], why=why),
            )

    def _send_sessions_to_peer(self, sessions: list[Session]) -> None:
        if boot_time_s() < self._retry_at or self._cluster.peer() is None:
            return
        try:
            self._rpc.send(StoreSessions(sessions=sessions))
        except ClusterError:
            self._retry_at = boot_time_s() + REPORT_RETRY_INTERVAL_S
            return
        self._sent_sessions = sessions
        self._sent_at = boot_time_s()

    @handles(GetSessions)
    def get_sessions(self) -> SessionReport:
        return SessionReport(self._cluster.role() == "active", _extract_sessions(self.status()))

    @handles(StoreSessions)
    def store_sessions(self, request: StoreSessions) -> None:
        self._peer_sessions = request.sessions

    def _list_enabled_connections(self) -> list[Connection]:
        settings = self._cluster.settings()
        if settings is None or self._cluster.peer() is None:
            return []
        return [connection for connection in settings.pppoe if connection.enabled]

    def _check_takeover_readiness(self, connections: list[Connection]) -> None:
        """Check that this gateway could dial after a takeover: it needs pppd, the ports, and the peer's session ids."""
        now = boot_time_s()
        if self._standby_since is None:
            self._reported_at = None
            self._standby_since = now
        if self._reported_at is None or now - self._checked_at >= STANDBY_INTERVAL_S:
            self._obstacle = _find_dial_problem(self._config.pppd, connections)
            self._checked_at = now
            self._fetch_peer_sessions()
        if not self._worker_has_peer_sessions():
            with suppress(ClusterError):  # Errors are ignored, because a failing services worker raises its own alarm.
                self._services.set_up()

    def _worker_has_peer_sessions(self) -> bool:
        report = self._services.get_participant_report(PPPOE)
        return report is not None and report.get("others") == write(self._peer_sessions)

    def _fetch_peer_sessions(self) -> None:
        known = self._peer_sessions
        try:
            report = self._rpc.send(GetSessions())
        except UnknownRequest:
            pass  # an older peer sends its sessions without a request
        except ClusterError:
            return
        else:
            # Accept only an active peer's reply, as a rebooted peer has forgotten its sessions. Keep any newer report.
            if report.active and self._peer_sessions is known:
                self._peer_sessions = report.sessions
        self._reported_at = boot_time_s()


def _extract_sessions(rows: list[api.ConnectionStatus]) -> list[Session]:
    return [
        Session(row["name"], row["session"], row["concentrator_mac"], row["mac"])
        for row in rows
        if row["state"] == "up"
    ]


def _find_dial_problem(program: str, connections: list[Connection]) -> Alarm | None:
    """Return why this gateway could not dial now."""
    if shutil.which(program) is None:
        return Alarm(
            "pppoe",
            "warning",
            Sentence("This gateway could not dial after a failover, because it cannot run %(path)s.", path=program),
            Sentence("Install the Debian package ppp, or correct HSMX_CLUSTER_PPPD."),
        )
    needs_route = any(connection.default_route for connection in connections)
    if needs_route and os.geteuid() != 0 and pppd.pppd_refuses_defaultroute_option(program):
        return Alarm(
            "pppoe",
            "warning",
            Sentence(
                "This gateway could not dial after a failover, because %(path)s is outdated.", path=str(pppd.PEER_PATH)
            ),
            Sentence("Run as root: flask cluster agent install --pppoe"),
        )
    with closing(RequestSocket()) as requests:
        links = requests.carriers()
    for port in (connection.port for connection in connections):
        if port not in links or not links[port].carrier:
            return Alarm(
                "pppoe",
                "warning",
                Sentence("This gateway could not dial after a failover, because %(port)s has no carrier.", port=port),
                Sentence("Bring the interface up, and connect it to the modem."),
            )
    return None
