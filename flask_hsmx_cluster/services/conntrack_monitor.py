"""Whether the two conntrackd reach each other, and the alarms if they do not.

Each gateway knows what arrives at its own. The two compare notes only while one of them misses something.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import asdict, dataclass
from typing import Any

from ..agent.cluster import Cluster
from ..agent.manager import Manager
from ..agent.scheduler import Periodic
from ..alarms import Alarm, AlarmRegistry
from ..errors import ClusterError, RequestRefused
from ..firewall.rules import CONNTRACKD
from ..linux.clock import boot_time_s
from ..peer.rpc import PeerRPC
from ..readiness import Proof
from ..sentence import Sentence, joined
from .participant_config import CABLES, conntrack_setup

LOOK_INTERVAL_S = 5.0
#: A fault is an alarm when it has lasted so long, s. A start of conntrackd, or a change of its link, is shorter.
ALARM_AFTER_S = 15.0
#: The other gateway's report outlasts one lost request, s.
BELIEVED_S = 8.0
#: A gateway that does not know the request is of an older version. It is asked again after this time, s.
REFUSED_S = 60.0
#: The last message that arrived counts for this long, s. The worker looks for them every 5 s.
MAX_MESSAGE_AGE_S = 20.0


@dataclass(frozen=True)
class ConntrackReport:
    """The state of a gateway's conntrackd; healthy by default.

    :param hears: the peer's messages arrive.
    :param blocked: the links that carry heartbeats but nothing for conntrackd.
    """

    runs: bool = True
    hears: bool = True
    blocked: tuple[str, ...] = ()

    @classmethod
    def parsed(cls, report: dict[str, Any]) -> ConntrackReport:
        """Validate the peer's report.

        :raises RequestRefused: it is malformed.
        """
        match report:
            case {"runs": bool(runs), "hears": bool(hears), "blocked": [*blocked]}:
                return cls(runs, hears, tuple(kind for kind in CABLES if kind in blocked))
        raise RequestRefused(
            Sentence("The other gateway's report on conntrackd cannot be read."),
            Sentence("Install the same version on both gateways."),
        )


def fault(name: str, here: ConntrackReport, peer: str, there: ConntrackReport | None) -> Alarm | None:
    """Return the worst fault between two gateways.

    :param there: None if the peer does not report. It may send no probes either, so single links are not judged.
    """
    remedy = Sentence(
        "Open %(port)s/udp between the gateways on the sync and the backup link, in both directions.", port=CONNTRACKD
    )
    if there is not None and not there.runs:
        return Alarm(
            "conntrack_sync",
            "warning",
            Sentence("conntrackd is not running on %(peer)s: guests' connections will break at a failover.", peer=peer),
            Sentence(
                "Run `flask cluster services` on %(peer)s. Check that conntrackd is installed and enabled.", peer=peer
            ),
        )
    ways = [
        (Sentence("from %(sender)s to %(receiver)s", sender=sender, receiver=receiver), report)
        for sender, receiver, report in ((peer, name, here), (name, peer, there or ConntrackReport()))
    ]
    if lost := [way for way, report in ways if not report.hears]:
        text = Sentence(
            "conntrackd's messages do not arrive (%(directions)s): guests' connections will break at a failover.",
            directions=joined(lost, ", "),
        )
        if not there:
            remedy = Sentence("%(remedy)s Check that conntrackd is running on %(peer)s.", remedy=remedy, peer=peer)
        return Alarm("conntrack_sync", "warning", text, remedy)
    blocked = [
        Sentence("on the sync link %(direction)s", direction=way)
        if kind == "sync"
        else Sentence("on the backup link %(direction)s", direction=way)
        for way, report in ways
        for kind in report.blocked
    ]
    if there and blocked:
        text = Sentence(
            "conntrackd is blocked %(where)s: guests' connections depend on the other link.",
            where=joined(blocked, ", "),
        )
        return Alarm("conntrack_link", "warning", text, remedy)
    return None


class ConntrackMonitor(Manager):
    """Raises the same alarm on both gateways, whichever of them misses the messages.

    :param shown: returns what a participant showed last.
    """

    def __init__(self, cluster: Cluster, rpc: PeerRPC, shown: Callable[[str], dict[str, Any]]) -> None:
        self._cluster = cluster
        self._rpc = rpc
        self._shown = shown
        self._there = ConntrackReport()
        self._reported_at = self._refused_at = float("-inf")
        self._suspected = AlarmRegistry()
        self.registry = AlarmRegistry(cluster.store.record)
        rpc.handle("conntrack_report", self._on_report)

    def periodic_jobs(self) -> Periodic:
        return {"services: conntrackd": (LOOK_INTERVAL_S, self.look)} if self._cluster.config.conntrack else {}

    def look(self) -> str:
        """Bring the alarms up to date."""
        found = self._fault()
        now = boot_time_s()
        self._suspected.update([found] if found else [], now)
        lasting = [found] if found and self._suspected.age_s(found.key, now) >= ALARM_AFTER_S else []
        self.registry.update(lasting, now)
        return found.text if found else "no fault"

    def proofs(self) -> list[Proof]:
        """The passive gateway's conntrackd must run, and get the active gateway's messages."""
        shown = self._shown("conntrack")
        runs = shown.get("state") == "running"
        if (
            self._cluster.role() != "passive"
            or self._cluster.revision_state() is None
            or not (runs or conntrack_setup(self._cluster))
        ):
            return []
        now = boot_time_s()
        if runs and not self._there.runs and now - self._reported_at < BELIEVED_S:
            return []  # a fault of the active gateway, which has an alarm
        if runs and now - self._refused_at < REFUSED_S + 2 * LOOK_INTERVAL_S:
            return []  # an older version cannot say whether its conntrackd runs, and its upgrade needs a failover
        heard_at = shown.get("heard_at")
        holds = False
        if not runs:
            text = Sentence("conntrackd is not running on the passive gateway.")
        elif heard_at is None or now - heard_at > MAX_MESSAGE_AGE_S:
            text = Sentence("conntrackd's messages do not reach the passive gateway.")
        else:
            holds = True
            text = Sentence("conntrackd's messages reach the passive gateway.")
        return [Proof("conntrack", Sentence("Guests' connections"), holds, text, heard_at, MAX_MESSAGE_AGE_S)]

    def _fault(self) -> Alarm | None:
        here = self._report()
        if not here.runs or here == self._there == ConntrackReport():  # a stopped conntrackd has its own alarm
            return None
        peer = self._cluster.heartbeat.snapshot()["peer"]
        if peer is None or not self._living_links():  # so has a gateway that is away
            return None
        return fault(self._cluster.config.node_name, here, peer["name"], self._ask(here))

    def _report(self) -> ConntrackReport:
        shown = self._shown("conntrack")
        if shown.get("state") != "running":
            return ConntrackReport(runs=False)
        links = self._living_links() if shown["silent"] else {}
        return ConntrackReport(
            True, shown["hears"], tuple(kind for kind, port in links.items() if port in shown["silent"])
        )

    def _living_links(self) -> dict[str, str]:
        """Return the port of each link that brings heartbeats."""
        paths = self._cluster.heartbeat.snapshot()["paths"]
        return {path["kind"]: path["port"] for path in paths if path["kind"] in CABLES and path["state"] == "up"}

    def _ask(self, here: ConntrackReport) -> ConntrackReport | None:
        if boot_time_s() - self._refused_at > REFUSED_S:
            try:
                self._take(self._rpc.ask("conntrack_report", timeout_s=2.0, **asdict(here)))
            except ClusterError as error:
                if isinstance(error, RequestRefused):
                    self._refused_at = boot_time_s()
        return self._there if boot_time_s() - self._reported_at < BELIEVED_S else None

    def _on_report(self, _sender: str, arguments: dict[str, Any]) -> dict[str, Any]:
        self._take(arguments)
        return asdict(self._report())

    def _take(self, report: dict[str, Any]) -> None:
        self._there = ConntrackReport.parsed(report)
        self._reported_at = boot_time_s()
