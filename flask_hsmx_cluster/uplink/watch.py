"""Judges the traces of one path against what it has achieved before, and against the other gateway.

A site may have no uplink, no NAT, or a firewall that stops unknown guests. So most steps count only once they have
worked, on either gateway, in the same role.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Annotated

from ..core.values import max_length
from .model import GuestInternetPath, Step, UplinkTestResult

#: Number of consecutive failed traces after which a path counts as faulty.
FAILURE_THRESHOLD = 4
#: The peer must do better in this many consecutive comparisons. Once may only mean that a common outage has ended.
COMPARISON_THRESHOLD = 2
#: Seconds without a fault report from the peer before a gateway that failed while active counts as healthy again.
RETRY_DELAY_S = 600.0
#: Steps that must work in both roles, unless the firmware changes its rules with the role.
_ROLE_INDEPENDENT = frozenset({Step.ROUTE, Step.FORWARD, Step.NAT, Step.TCP})

#: Names of test steps. Unknown names are ignored, because a later version may have more steps.
_Steps = Annotated[tuple[str, ...], max_length(64)]


@dataclass(frozen=True)
class UplinkPathReport:
    """The test results of one uplink path, as they are sent to the peer.

    :param active: the steps that have worked on an active gateway.
    :param passive: the steps that have worked on a passive gateway.
    :param failed: the steps that failed in the last test.
    :param fit: whether the path was tested without a fault.
    :param portal: whether the last test found a captive portal.
    :param captures_web: the gateway itself answered the web request of the last trace.
    """

    key: str
    active: _Steps = ()
    passive: _Steps = ()
    failed: _Steps = ()
    fit: bool = False
    portal: bool = False
    captures_web: bool = False


class UplinkPathMonitor:
    """The test history of one uplink path on this gateway. Times are seconds on the boot clock.

    :param rules_follow_role: whether routes and firewall rules may differ between the active and the passive role. That
        is the case if the firmware has services, hooks, or rules that match only a virtual MAC's device.
    """

    def __init__(self, path: GuestInternetPath, rules_follow_role: bool) -> None:
        self.path = path
        self.trace = UplinkTestResult()
        #: The time of the last test; None if the path has not been tested since the role changed.
        self.traced_at: float | None = None
        #: The step that failed in the last trace, although it should work.
        self.failure: Step | None = None
        #: The step that has failed in :data:`FAILURE_THRESHOLD` consecutive traces.
        self.fault: Step | None = None
        #: True if the last test ran so soon after a role change that its result is not reliable.
        self.is_provisional = False
        #: True if some successful steps have not been reported to the peer yet.
        self.has_unsent_results = True
        self.rules_follow_role = rules_follow_role
        # The steps that have worked in the active role (key True) and in the passive role (key False).
        self._worked: dict[bool, set[Step]] = {True: set(), False: set()}
        self._faults_while_active: set[Step] = set()
        self._is_uplink = False
        self._failures = 0
        self._peer_wins = 0
        self._compared = False
        self._peer_has_portal = False
        self._peer_captures_web = False
        self._barred_until = float("-inf")

    @property
    def is_worse_than_peer(self) -> bool:
        return self._peer_wins >= COMPARISON_THRESHOLD

    @property
    def needs_retest_soon(self) -> bool:
        """Whether the path's result is still uncertain, so that the path should be tested again soon."""
        if self.fault is None:
            return self.traced_at is None or self.failure is not None
        return not self._compared or 0 < self._peer_wins < COMPARISON_THRESHOLD

    @property
    def unproven(self) -> Step | None:
        """The first step that failed in the last trace, and has worked on an active gateway."""
        steps = self.trace.failed & self._worked[True]
        return next((step for step in Step if step in steps), None)

    def change_role(self, active: bool, now: float) -> None:
        """Handle a role change.

        A gateway that had a fault while active keeps reporting the path as faulty for a while, because tests in the
        passive role may not detect the fault.
        """
        self.traced_at = None
        if self.fault is not None and not active:
            self._barred_until = now + RETRY_DELAY_S
            self._faults_while_active.add(self.fault)

    def record(self, trace: UplinkTestResult, active: bool, settled: bool, now: float) -> None:
        """Record the result of a trace.

        :param settled: services and hooks have had time to finish since the last role change.
        """
        seen_while_passive = not active and self.traced_at is not None and self.failure is not None
        self.trace = trace
        self.traced_at = now
        expected = self._get_expected_steps(active)
        self.failure = next((step for step in Step if step in expected and trace.results.get(step) is False), None)
        self._is_uplink |= trace.faces_uplink and self.failure is None
        self.is_provisional = self.rules_follow_role and not settled
        if not self.is_provisional and not self._is_uplink:
            self.has_unsent_results |= not trace.passed <= self._worked[active]
            self._worked[active] |= trace.passed
        if self.failure is None:
            if seen_while_passive or active:
                self._barred_until = float("-inf")
            self.fault = None
            self._failures = self._peer_wins = 0
            self._compared = False
            return
        self._failures += 1
        if self.fault is not None or (self._failures >= FAILURE_THRESHOLD and not self.is_provisional):
            self.fault = self.failure

    def has_failed_expected_step(self, trace: UplinkTestResult) -> bool:
        """Return whether a test result of the passive gateway has a failed step that is expected to work."""
        return not trace.failed.isdisjoint(self._get_expected_steps(active=False))

    def _get_expected_steps(self, active: bool) -> set[Step]:
        expected = self._worked[active] | {Step.CARRIER}
        if self.trace.router_is_dead or Step.ROUTER in self._worked[True]:
            expected.add(Step.ROUTER)
        if not self.rules_follow_role:
            expected |= (self._worked[True] & _ROLE_INDEPENDENT) | self._faults_while_active
        if self.trace.forwarding_is_off:  # both roles need IP forwarding, whatever the firmware does
            expected |= self._worked[True] & {Step.ROUTE}
        if Step.PING not in self.trace.results:  # a gateway without an address cannot act as a captive portal
            if self._peer_has_portal:
                expected.discard(Step.FORWARD)
            if self._peer_captures_web:
                expected.discard(Step.TCP)
        return expected

    def build_report(self, now: float) -> UplinkPathReport:
        fit = self.traced_at is not None and self.failure is None and now >= self._barred_until
        return UplinkPathReport(
            self.path.key,
            tuple(sorted(self._worked[True])),
            tuple(sorted(self._worked[False])),
            tuple(sorted(self.trace.failed)),
            fit,
            self.trace.portal,
            self.trace.captures_web,
        )

    def record_peer_fault(self, now: float) -> None:
        """Record that the peer fails on this path too.

        If this gateway is waiting for a retry after its own fault, the waiting time starts again.
        """
        if now < self._barred_until:
            self._barred_until = now + RETRY_DELAY_S

    def adopt_steps_that_worked_on_peer(self, peer: UplinkPathReport) -> None:
        """Expect the steps that have worked on the peer, except those that now fail on both gateways."""
        self._peer_has_portal = peer.portal
        self._peer_captures_web = peer.captures_web
        common = set(peer.failed) if self.traced_at is None else self.trace.failed.intersection(peer.failed)
        for active, steps in ((True, peer.active), (False, peer.passive)):
            self._worked[active] |= {step for step in Step if step in steps and step not in common}

    def compare_with_peer(self, peer: UplinkPathReport | None) -> None:
        """Compare this gateway's fault with the peer's newer test result.

        ``peer`` is None if the peer did not answer.
        """
        self._compared = True
        if peer is None or self.fault is None:
            self._peer_wins = 0
            return
        lacks_uplink = Step.ROUTE in peer.failed and self.trace.results.get(Step.ROUTE) is not False
        is_ambiguous = self.fault is Step.PEER  # either gateway may cause a failed peer check
        # The peer can test this step itself, so its own result counts.
        is_pinged = self.fault is Step.PING and Step.PING in peer.passive
        # Without the lease, the peer cannot ask the router. It would ask the same one, from the same address and MAC.
        is_untested = self.fault is Step.ROUTER and self.path.is_negotiated
        is_excused = lacks_uplink or is_ambiguous or is_pinged or is_untested
        wins = peer.fit and self.fault not in peer.failed and not is_excused
        self._peer_wins = self._peer_wins + 1 if wins else 0
