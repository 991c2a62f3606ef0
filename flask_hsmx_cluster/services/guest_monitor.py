"""Turns the results of guest checks into alarms, and into a failover if the peer would do better.

A passive gateway runs no DHCP, so it would always look healthier. Hence a failing check counts as ill health only if
the active gateway fails a self-test that the passive one passes. A fault that both have moves nothing.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping

from ..alarms import Alarm
from ..core.health.status import HealthStatus
from ..core.rpc.dispatch import handles
from ..decision.model import Cause, CauseKind
from ..errors import ClusterError
from ..heartbeat.interface import HeartbeatService
from ..linux.clock import boot_time_s
from ..peer.rpc import PeerRPC
from ..sentence import Sentence
from .api import GuestCheckStatus, ProbeResult
from .config import GuestCheck, ServicesConfig
from .peer_api import GetGuestChecks, PeerGuestCheck, PeerGuestChecks

#: Findings are judged this often while something fails, and while all is well, s.
LOOK_INTERVAL_S = 1.0
IDLE_INTERVAL_S = 5.0
#: The passive gateway is asked this often while all is well, s; else at each look.
ASK_INTERVAL_S = 10.0
#: A finding takes this long from one gateway's probe to the other one's judgement, s.
LAG_S = 3.0
#: A gateway that failed a check while it was active gets another try once guests have been served for this long, s.
FORGIVEN_AFTER_S = 600.0

#: A gateway's results, by name of the check.
Rows = Mapping[str, GuestCheckStatus]
PeerRows = Mapping[str, PeerGuestCheck]
Faults = Mapping[str, ProbeResult]

_LOOK_AT = {
    "portal": Sentence("Check the portal's web server and the firewall."),
    "dhcp": Sentence("Check the DHCP server, its pool of free addresses and the firewall."),
    "dns": Sentence("Check the DNS server, its upstream servers and the firewall."),
    "uplink": Sentence("Check the WAN connection, the default route, forwarding and NAT."),
}


def faults(mine: Rows, theirs: PeerRows) -> Faults:
    """Return what guests do not get from the active gateway, whichever gateway has found it."""
    return {
        name: row["served"]
        for rows in (theirs, mine)
        for name, row in rows.items()
        if name in mine and row["served"]["state"] == "bad"
    }


def why_stay(check: GuestCheck, found: Faults, mine: Rows, theirs: PeerRows) -> str:
    """Return why there is no failover for a fault; empty if there is one.

    :param found: all :func:`faults`.
    """
    there = theirs.get(check.name)
    if check.moves_role is False:
        return Sentence("this check only raises an alarm")
    if there is None:
        return Sentence("the other gateway is not ready, or does not have this check")
    if check.has_self_test and there["standby"]["state"] != "good":
        return Sentence("the other gateway does not pass this check either")
    if mine[check.name]["standby"]["state"] != "bad":
        if found[check.name]["upstream"]:
            return Sentence("the cause is upstream of both gateways")
        if not check.moves_role and check.has_self_test:
            return Sentence("both gateways pass this check's self-test, so the other gateway may have the same fault")
        if not check.moves_role:
            return Sentence("the passive gateway cannot run this check, so it may have the same fault")
    if there["failed"]:
        return Sentence("the other gateway also failed this check when it was active")
    for name, row in theirs.items():
        if name not in found and row["standby"]["state"] == "bad":
            return Sentence("the other gateway fails the check %(name)s", name=name)
        if name not in found and row["failed"]:
            return Sentence("the other gateway failed the check %(name)s when it was active", name=name)
    return ""


class GuestMonitor:
    """Judges on the active gateway, and answers on the passive one.

    :param shown: returns this gateway's findings.
    """

    def __init__(
        self,
        declared: ServicesConfig,
        heartbeat: HeartbeatService,
        rpc: PeerRPC,
        shown: Callable[[], list[GuestCheckStatus]],
    ) -> None:
        self._heartbeat = heartbeat
        self._rpc = rpc
        self._shown = shown
        self._checks = {check.name: check for check in declared.guest_checks}
        self._numbers = declared.role_moving_checks
        self._theirs: PeerRows = {}
        self._ask_at = boot_time_s() + ASK_INTERVAL_S  # the peer saw the services down while this agent restarted
        self._worth_since: dict[str, float] = {}  #: since when a failover promises to fix a check
        self._moving: set[str] = set()
        self._reported: set[str] = set()  #: checks ever reported to the decision core
        self._failed: dict[str, float] = {}  #: checks that failed here while active, and when guests last suffered
        self._standby_bad: set[str] = set()

    def every_s(self) -> float:
        """Return the time until the next look."""
        troubled = self._failed or any(row["served"]["problem"] for row in self._shown())
        return LOOK_INTERVAL_S if troubled else IDLE_INTERVAL_S

    def look(self) -> str:
        """Compare both gateways' findings, and tell the decision core what is worth a failover."""
        now = boot_time_s()
        mine = self._rows(active=True)
        if not mine:
            self._theirs = {}
            self._ask_at = now + ASK_INTERVAL_S
        elif (failing := bool(faults(mine, self._theirs))) or now >= self._ask_at:
            self._theirs = self._ask(failing)
            self._ask_at = now + ASK_INTERVAL_S
        found = faults(mine, self._theirs)
        self._remember(mine, found, now)
        self._worth_since = {
            name: self._worth_since.get(name, now)
            for name in found
            if not why_stay(self._checks[name], found, mine, self._theirs)
        }
        self._moving = {name for name, since in self._worth_since.items() if now - since >= self._round_s(name)}
        self._reported |= self._moving
        for name in self._reported:
            self._heartbeat.report_health(Cause(CauseKind.SERVICE, self._numbers.index(name)), name in self._moving)
        return f"{len(found)} of {len(self._checks)} fail"

    def status(self) -> list[GuestCheckStatus]:
        """Return this gateway's findings, and on the active one the faults that only the passive one sees."""
        found = faults(self._rows(active=True), self._theirs)
        return [{**row, "served": found.get(row["name"], row["served"])} for row in self._shown()]

    def health(self) -> list[HealthStatus]:
        """Return the faults that count as ill health but are not reported to the decision core."""
        return [
            {"key": f"guests_{name}", "text": Sentence("failed check %(name)s", name=name), "moves": False}
            for name in faults(self._rows(active=True), self._theirs)
            if name not in self._moving
        ]

    def alarms(self) -> Iterator[Alarm]:
        mine = self._rows(active=True)
        theirs = self._theirs
        found = faults(mine, theirs)
        for name, fault in found.items():
            check = self._checks[name]
            if why := why_stay(check, found, mine, theirs):
                remedy = Sentence(
                    "%(remedy)s There is no automatic failover: %(why)s. You can fail over manually.",
                    remedy=_LOOK_AT[check.kind],
                    why=why,
                )
            else:
                remedy = Sentence("%(remedy)s A failover follows if the fault persists.", remedy=_LOOK_AT[check.kind])
            yield Alarm(
                f"guests_{name}",
                "critical",
                Sentence("Guests are not served (%(name)s): %(problem)s", name=name, problem=fault["problem"]),
                remedy,
            )
        for row in (row for row in self._shown() if row["standby"]["state"] == "bad"):
            name = row["name"]
            problem = row["standby"]["problem"]
            if not row["active"]:
                text = Sentence(
                    "This gateway could not serve guests after a failover (%(name)s): %(problem)s",
                    name=name,
                    problem=problem,
                )
            elif name not in found and row["served"]["state"] == "good":
                text = Sentence(
                    "Guests are still served, but a self-test fails (%(name)s): %(problem)s", name=name, problem=problem
                )
            else:
                continue
            yield Alarm(f"standby_{name}", "warning", text, _LOOK_AT[self._checks[name].kind])

    def _round_s(self, name: str) -> float:
        """Return the time in which both gateways probe again. One sees a common fault, or its end, first."""
        check = self._checks[name]
        return check.every_s + (3 if check.command and check.runs_on == "both" else 2) * check.limit_s + LAG_S

    def _rows(self, active: bool) -> Rows:
        return {row["name"]: row for row in self._shown() if row["active"] is active}

    def _remember(self, mine: Rows, found: Faults, now: float) -> None:
        """Keep what failed here, so that the role does not come back for the same fault."""
        standby = {name: row["standby"] for name, row in self._rows(active=False).items()}
        repaired = {name for name in self._standby_bad if name in standby and standby[name]["state"] == "good"}
        self._standby_bad = {name for name, finding in standby.items() if finding["problem"]}
        if self._theirs:  # otherwise nobody probes from the guests' network, as during a handover
            repaired |= {name for name, row in mine.items() if row["served"]["state"] == "good"}
        kept = {name: at for name, at in self._failed.items() if name not in repaired and now - at < FORGIVEN_AFTER_S}
        self._failed = kept | {name: now for name, fault in found.items() if not fault["upstream"]}

    def _ask(self, failing: bool) -> PeerRows:
        peer = self._heartbeat.snapshot()["peer"]
        if not peer or peer["role"] != "passive":
            return {}
        try:
            return self._rpc.send(GetGuestChecks(failing=failing))["checks"]
        except ClusterError:  # an older version does not know the question
            return {}

    @handles(GetGuestChecks)
    def get_guest_checks(self, request: GetGuestChecks) -> PeerGuestChecks:
        self._failed = failed = {name: boot_time_s() if request.failing else at for name, at in self._failed.items()}
        return {"checks": {name: {**row, "failed": name in failed} for name, row in self._rows(active=False).items()}}
