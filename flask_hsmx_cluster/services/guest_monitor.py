"""Turns the results of guest checks into alarms, and into a failover if the peer would do better.

A passive gateway runs no DHCP, so it would always look healthier. Hence a failing check counts as ill health only if
the active gateway fails a self-test that the passive one passes. A fault that both have moves nothing.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping

from ..core.decision.model import Cause, CauseKind
from ..core.health.alarms import Alarm
from ..core.health.status import HealthStatus
from ..core.heartbeat.interface import HeartbeatService
from ..core.i18n.sentence import Sentence
from ..core.linux.clock import boot_time_s
from ..core.node.peer import PeerRPC
from ..core.rpc.dispatch import handles
from ..errors import ClusterError
from .api import GuestCheckStatus, ProbeResult
from .config import GuestCheck, ServicesConfig
from .peer_api import GetGuestChecks, PeerGuestCheck, PeerGuestChecks

#: The poll interval while a check fails, and while all checks pass, in seconds.
POLL_INTERVAL_S = 1.0
IDLE_INTERVAL_S = 5.0
#: While all checks pass, the passive gateway's results are fetched at this interval, in seconds.
PEER_POLL_INTERVAL_S = 10.0
#: At most this many seconds pass between a probe on one gateway and the evaluation of its result on the other.
MAX_LAG_S = 3.0
#: A gateway's failed check is forgotten once guests have been served for this many seconds.
FAILURE_EXPIRY_S = 600.0

#: A gateway's guest check results, keyed by the name of the check.
Results = Mapping[str, GuestCheckStatus]
PeerResults = Mapping[str, PeerGuestCheck]
Faults = Mapping[str, ProbeResult]

_REMEDIES = {
    "portal": Sentence("Check the portal's web server and the firewall."),
    "dhcp": Sentence("Check the DHCP server, its pool of free addresses and the firewall."),
    "dns": Sentence("Check the DNS server, its upstream servers and the firewall."),
    "uplink": Sentence("Check the WAN connection, the default route, forwarding and NAT."),
}


def find_failing_guest_checks(own_results: Results, peer_results: PeerResults) -> Faults:
    """Return the guest checks that fail on the active gateway, as probed by either gateway."""
    return {
        name: row["served"]
        for rows in (peer_results, own_results)
        for name, row in rows.items()
        if name in own_results and row["served"]["state"] == "bad"
    }


def find_failover_obstacle(check: GuestCheck, faults: Faults, own_results: Results, peer_results: PeerResults) -> str:
    """Return why a fault must not cause a failover; empty if it should cause one.

    :param faults: the result of :func:`find_failing_guest_checks`.
    """
    peer_result = peer_results.get(check.name)
    if check.moves_role is False:
        return Sentence("this check only raises an alarm")
    if peer_result is None:
        return Sentence("the other gateway is not ready, or does not have this check")
    if check.has_self_test and peer_result["standby"]["state"] != "good":
        return Sentence("the other gateway does not pass this check either")
    if own_results[check.name]["standby"]["state"] != "bad":
        if faults[check.name]["upstream"]:
            return Sentence("the cause is upstream of both gateways")
        if not check.moves_role and check.has_self_test:
            return Sentence("both gateways pass this check's self-test, so the other gateway may have the same fault")
        if not check.moves_role:
            return Sentence("the passive gateway cannot run this check, so it may have the same fault")
    if peer_result["failed"]:
        return Sentence("the other gateway also failed this check when it was active")
    for name, row in peer_results.items():
        if name not in faults and row["standby"]["state"] == "bad":
            return Sentence("the other gateway fails the check %(name)s", name=name)
        if name not in faults and row["failed"]:
            return Sentence("the other gateway failed the check %(name)s when it was active", name=name)
    return ""


class GuestMonitor:
    """Evaluates the guest checks: the active gateway decides about a failover, the passive one reports its results.

    :param get_results: returns the results of this gateway's guest checks.
    """

    def __init__(
        self,
        declared: ServicesConfig,
        heartbeat: HeartbeatService,
        rpc: PeerRPC,
        get_results: Callable[[], list[GuestCheckStatus]],
    ) -> None:
        self._heartbeat = heartbeat
        self._rpc = rpc
        self._get_results = get_results
        self._checks = {check.name: check for check in declared.guest_checks}
        self._role_moving_checks = declared.failover_check_names
        self._peer_results: PeerResults = {}
        # Delay the first fetch, because the peer's probes have failed while this agent was restarting.
        self._next_fetch_at = boot_time_s() + PEER_POLL_INTERVAL_S
        #: For each failing check, the time since which a failover is expected to fix it.
        self._fixable_since: dict[str, float] = {}
        self._moving: set[str] = set()
        #: The names of the checks that were ever reported to the failover decision logic.
        self._reported: set[str] = set()
        #: The checks that failed while this gateway was active, each with the time when guests were last affected.
        self._failed: dict[str, float] = {}
        self._standby_bad: set[str] = set()

    def get_poll_interval_s(self) -> float:
        """Return the time until the next poll."""
        troubled = self._failed or any(row["served"]["problem"] for row in self._get_results())
        return POLL_INTERVAL_S if troubled else IDLE_INTERVAL_S

    def poll(self) -> str:
        """Compare both gateways' results, and report the faults that a failover would fix."""
        now = boot_time_s()
        own_results = self._get_own_results(active=True)
        if not own_results:
            self._peer_results = {}
            self._next_fetch_at = now + PEER_POLL_INTERVAL_S
        elif (
            failing := bool(find_failing_guest_checks(own_results, self._peer_results))
        ) or now >= self._next_fetch_at:
            self._peer_results = self._fetch_peer_results(failing)
            self._next_fetch_at = now + PEER_POLL_INTERVAL_S
        faults = find_failing_guest_checks(own_results, self._peer_results)
        self._record_failures(own_results, faults, now)
        self._fixable_since = {
            name: self._fixable_since.get(name, now)
            for name in faults
            if not find_failover_obstacle(self._checks[name], faults, own_results, self._peer_results)
        }
        self._moving = {
            name for name, since in self._fixable_since.items() if now - since >= self._compute_failover_delay_s(name)
        }
        self._reported |= self._moving
        for name in self._reported:
            self._heartbeat.report_health(
                Cause(CauseKind.SERVICE, self._role_moving_checks.index(name)), name in self._moving
            )
        return f"{len(faults)} of {len(self._checks)} fail"

    def status(self) -> list[GuestCheckStatus]:
        """Return this gateway's results. The active gateway adds the faults that only the passive gateway detects."""
        faults = find_failing_guest_checks(self._get_own_results(active=True), self._peer_results)
        return [{**row, "served": faults.get(row["name"], row["served"])} for row in self._get_results()]

    def health(self) -> list[HealthStatus]:
        """Return the failed checks that the health status shows but that cause no failover."""
        return [
            {"key": f"guests_{name}", "text": Sentence("failed check %(name)s", name=name), "moves": False}
            for name in find_failing_guest_checks(self._get_own_results(active=True), self._peer_results)
            if name not in self._moving
        ]

    def alarms(self) -> Iterator[Alarm]:
        own_results = self._get_own_results(active=True)
        peer_results = self._peer_results
        faults = find_failing_guest_checks(own_results, peer_results)
        for name, fault in faults.items():
            check = self._checks[name]
            if why := find_failover_obstacle(check, faults, own_results, peer_results):
                remedy = Sentence(
                    "%(remedy)s There is no automatic failover: %(why)s. You can fail over manually.",
                    remedy=_REMEDIES[check.kind],
                    why=why,
                )
            else:
                remedy = Sentence("%(remedy)s A failover follows if the fault persists.", remedy=_REMEDIES[check.kind])
            yield Alarm(
                f"guests_{name}",
                "critical",
                Sentence("Guests are not served (%(name)s): %(problem)s", name=name, problem=fault["problem"]),
                remedy,
            )
        for row in (row for row in self._get_results() if row["standby"]["state"] == "bad"):
            name = row["name"]
            problem = row["standby"]["problem"]
            if not row["active"]:
                text = Sentence(
                    "This gateway could not serve guests after a failover (%(name)s): %(problem)s",
                    name=name,
                    problem=problem,
                )
            elif name not in faults and row["served"]["state"] == "good":
                text = Sentence(
                    "Guests are still served, but a self-test fails (%(name)s): %(problem)s", name=name, problem=problem
                )
            else:
                continue
            yield Alarm(f"standby_{name}", "warning", text, _REMEDIES[self._checks[name].kind])

    def _compute_failover_delay_s(self, name: str) -> float:
        """Return how long to wait before a fault causes a failover: until both gateways have probed again.

        A fault that affects both gateways is always noticed by one of them first.
        """
        check = self._checks[name]
        return check.every_s + (3 if check.command and check.runs_on == "both" else 2) * check.limit_s + MAX_LAG_S

    def _get_own_results(self, active: bool) -> Results:
        return {row["name"]: row for row in self._get_results() if row["active"] is active}

    def _record_failures(self, own_results: Results, faults: Faults, now: float) -> None:
        """Remember the checks that failed on this gateway, so that the same fault causes no failover back to it."""
        standby = {name: row["standby"] for name, row in self._get_own_results(active=False).items()}
        repaired = {name for name in self._standby_bad if name in standby and standby[name]["state"] == "good"}
        self._standby_bad = {name for name, finding in standby.items() if finding["problem"]}
        # Without the peer's results, as during a handover, it is unknown whether guests are being served.
        if self._peer_results:
            repaired |= {name for name, row in own_results.items() if row["served"]["state"] == "good"}
        unrepaired = {
            name: at for name, at in self._failed.items() if name not in repaired and now - at < FAILURE_EXPIRY_S
        }
        self._failed = unrepaired | {name: now for name, fault in faults.items() if not fault["upstream"]}

    def _fetch_peer_results(self, failing: bool) -> PeerResults:
        peer = self._heartbeat.snapshot()["peer"]
        if not peer or peer["role"] != "passive":
            return {}
        try:
            return self._rpc.send(GetGuestChecks(failing=failing))["checks"]
        except ClusterError:  # a peer of an older version does not know this request
            return {}

    @handles(GetGuestChecks)
    def get_guest_checks(self, request: GetGuestChecks) -> PeerGuestChecks:
        self._failed = failed = {name: boot_time_s() if request.failing else at for name, at in self._failed.items()}
        return {
            "checks": {
                name: {**row, "failed": name in failed} for name, row in self._get_own_results(active=False).items()
            }
        }
