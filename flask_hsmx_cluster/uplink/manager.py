"""Traces the guests' paths in turn, and reports ill health if the other gateway passes a test that this one fails."""

from __future__ import annotations

import math
import threading
from collections.abc import Callable, Iterator

from ..core.decision.health import RECOVERY_PERIOD_S
from ..core.decision.model import Cause, CauseKind
from ..core.health.alarms import Alarm, AlarmRegistry
from ..core.health.proofs import MAX_AGE_S, Proof
from ..core.heartbeat.interface import HeartbeatService
from ..core.heartbeat.topology import group_shared_addresses_by_port
from ..core.i18n.sentence import Sentence
from ..core.linux.clock import boot_time_s
from ..core.linux.injection import CannotInject
from ..core.linux.virtual_mac import device_name
from ..core.node.cluster import Cluster
from ..core.node.manager import Manager
from ..core.node.peer import PeerRPC
from ..core.node.scheduler import Periodic
from ..core.rpc.dispatch import handles
from ..core.settings.model import Settings
from ..core.store.store import NodeStore
from ..errors import ClusterError
from ..firewall.named_ports import find_broken_references, read_references
from .findings import build_alarm, describe_failure, describe_step_failing_while_passive, describe_success
from .model import GuestInternetPath, Step, UplinkTestResult, list_guest_paths
from .peer_api import MAX_FAILING, ExchangeUplinkReports, UplinkReport
from .tracer import Tracer
from .watch import UplinkPathMonitor, UplinkPathReport

UPLINK_JOB = "uplink"
#: Seconds between uplink tests: normally, and while a path's result is still uncertain.
TRACE_INTERVAL_S = 10.0
RETRACE_INTERVAL_S = 1.0
#: Seconds between uplink tests while a client polls a failed readiness check.
REPAIR_INTERVAL_S = 2.0
#: Seconds for which a recovery is reported. The failover state machine accepts it only after repeated reports.
RECOVERY_DELAY_S = TRACE_INTERVAL_S + 2 * RECOVERY_PERIOD_S
#: Each path is tested once in this many runs of the job, within the limit :data:`MAX_DUE`. A test takes about 3 ms.
RUNS_PER_CYCLE = 3
#: Maximum numbers of paths tested in one run: paths that are due, and paths not yet tested since the role changed.
MAX_DUE = 4
MAX_UNTRACED = 32
#: Time that services and hooks may need to finish after a role change, in seconds.
SETTLE_DELAY_S = 10.0
#: Seconds before test results are sent again if the peer did not accept them.
REPORT_RETRY_INTERVAL_S = 30.0


class UplinkManager(Manager):
    """Tests the guests' paths to the internet, and compares the results with the peer's.

    :param rules_follow_role: a function that returns whether the firmware has services or hooks, which may change
        firewall rules when the role changes.
    :param wake: a function that makes a periodic job run immediately.
    """

    IS_LISTED_FIRST = True

    def __init__(
        self,
        cluster: Cluster,
        store: NodeStore,
        heartbeat: HeartbeatService,
        rpc: PeerRPC,
        tracer: Tracer,
        rules_follow_role: Callable[[], bool],
        wake: Callable[[str], None],
    ) -> None:
        self._cluster = cluster
        self._heartbeat = heartbeat
        self._rules_follow_role = rules_follow_role
        self._rpc = rpc
        self._tracer = tracer
        self._wake = wake
        self.registry = AlarmRegistry(store.record)
        self._lock = threading.Lock()  # held while paths are traced or changed, but not during peer requests
        self._settings: Settings | None = None
        self._revision = 0
        self._role = "standalone"
        self._settled_at = 0.0
        self._watches: dict[str, UplinkPathMonitor] = {}
        self._ports: tuple[str, ...] = ()
        self._carriers: dict[str, tuple[bool, float]] = {}  # each port's carrier state, with the time when it was read
        self._problem: ClusterError | None = None
        self._next_report_at = 0.0
        self._checked_at = 0.0
        self._recovered_at = 0.0

    def periodic_jobs(self) -> Periodic:
        return {UPLINK_JOB: (self._get_interval_s, self.check)}

    def _get_interval_s(self) -> float:
        undecided = any(watch.needs_retest_soon for watch in self._watches.values())
        is_recovering = boot_time_s() < self._recovered_at and not any(watch.fault for watch in self._watches.values())
        if undecided or is_recovering:
            return RETRACE_INTERVAL_S
        if any(watch.is_provisional for watch in self._watches.values()):
            return max(RETRACE_INTERVAL_S, self._settled_at - boot_time_s())
        return TRACE_INTERVAL_S

    def check(self) -> str:
        """Test the uplink paths that are due, compare faults with the peer, and inform the failover logic."""
        self._checked_at = math.inf  # prevents an early retest while the check runs
        try:
            return self._check()
        finally:
            self._checked_at = boot_time_s()

    def _check(self) -> str:
        with self._lock:
            self._refresh_settings_and_role()
            traced = self._select_paths_to_test()
            self._check_carriers()
            for watch in traced:
                self._trace(watch)
        self._compare_with_peer([watch for watch in traced if watch.fault is not None][:MAX_FAILING])
        watches = self._watches.values()
        worse = any(watch.is_worse_than_peer for watch in watches)
        if worse:
            self._recovered_at = boot_time_s() + RECOVERY_DELAY_S
        self._heartbeat.report_health(Cause(CauseKind.NO_UPLINK), worse)
        self.update_alarms()
        return f"{sum(watch.fault is not None for watch in watches)} of {len(watches)} networks fail"

    def alarms(self) -> Iterator[Alarm]:
        if self._problem is not None:
            text = Sentence("The guests' way to the internet cannot be tested. %(why)s", why=self._problem.message)
            yield Alarm("uplink", "warning", text, self._problem.remedy)
        for watch in self._watches.values():
            if fault := watch.fault:
                yield build_alarm(fault, watch.path, watch.trace, self._role == "active", watch.is_worse_than_peer)

    def proofs(self) -> Iterator[Proof]:
        role = self._cluster.role()
        revision_state = self._cluster.revision_state()
        is_current = role == self._role and (revision_state is None or revision_state.applied.number == self._revision)
        if not is_current or self._should_retest_failed_readiness():
            self._wake(UPLINK_JOB)
        if role != "passive":
            return
        if is_current:
            yield from map(self._build_port_readiness_result, self._ports)
        yield self._build_uplink_readiness_result(is_current)

    def _should_retest_failed_readiness(self) -> bool:
        """Return whether to retest the uplink early, because a client is polling a failed readiness check."""
        lacks_carrier = not all(carrier for carrier, _at in self._carriers.values())
        fails = lacks_carrier or any(watch.failure for watch in self._watches.values())
        return fails and boot_time_s() - self._checked_at >= REPAIR_INTERVAL_S

    def _build_port_readiness_result(self, port: str) -> Proof:
        subject = Sentence("Interface %(device)s", device=port)
        carrier, observed_at = self._carriers.get(port, (False, None))
        if carrier:
            text = Sentence("Interface %(name)s has a carrier.", name=port)
        else:
            text = Sentence("Interface %(name)s has no carrier.", name=port)
        return Proof(f"port_{port}", subject, carrier, text, observed_at)

    def _build_uplink_readiness_result(self, is_current: bool) -> Proof:
        """Return one readiness result for all uplink paths: the first failure, or else the least complete test."""
        subject = Sentence("Way to the internet")
        watches = list(self._watches.values())
        times = [watch.traced_at for watch in watches if watch.traced_at is not None]
        if not is_current or len(times) < len(watches):
            return Proof("uplink", subject, text=Sentence("The way to the internet has not been tested yet."))
        times += [observed_at for _carrier, observed_at in self._carriers.values()]
        observed_at = min(times, default=None)
        max_age_s = MAX_AGE_S + 2 * TRACE_INTERVAL_S * max(RUNS_PER_CYCLE, len(watches) / MAX_DUE)
        for watch in watches:
            if step := watch.failure:
                text = describe_failure(step, watch.path, watch.trace)
                return Proof("uplink", subject, False, text, observed_at, max_age_s)
        if self._problem is not None:  # the test could not run; an alarm gives the reason
            return Proof("uplink", subject)
        for watch in watches:
            if step := watch.unproven:
                text = describe_step_failing_while_passive(step, watch.path, watch.trace)
                return Proof("uplink", subject, True, text, observed_at, max_age_s)
        if watches:
            routed = [watch for watch in watches if watch.trace.results.get(Step.ROUTE)]
            weakest = min(routed or watches, key=lambda watch: watch.trace.results.get(Step.REPLY, False))
            text = describe_success(weakest.path, weakest.trace)
        else:
            text = Sentence("No shared network lies behind an uplink, so none was tested.")
        return Proof("uplink", subject, True, text, observed_at, max_age_s)

    # -- tracing ----------------------------------------------------------------------------------------------

    def _refresh_settings_and_role(self) -> None:
        """Adopt the present settings and role. A path that is unchanged keeps its history."""
        role = self._cluster.role()
        revision_state = self._cluster.revision_state()
        if role == "standalone" or revision_state is None:
            self._settings = None
            self._watches = {}
            self._ports = ()
            self._carriers = {}
            self._problem = None
        elif revision_state.applied.settings is not self._settings:
            self._rebuild_path_monitors(revision_state.applied.settings)
        if role != self._role:
            self._settled_at = boot_time_s() + SETTLE_DELAY_S
            for watch in self._watches.values():
                watch.change_role(role == "active", boot_time_s())
        self._role = role
        self._revision = revision_state.applied.number if revision_state else 0

    def _rebuild_path_monitors(self, settings: Settings) -> None:
        rules_follow_role = self._rules_follow_role()
        watches = {}
        leased = self._cluster.leased_port
        for path in list_guest_paths(settings, self._cluster.node_id, leased.name if leased else ""):
            watch = self._watches.get(path.key)
            if watch is None or watch.path != path:
                watch = UplinkPathMonitor(path, rules_follow_role)
            watch.path = path
            watches[path.key] = watch
        self._watches = watches
        self._ports = tuple(group_shared_addresses_by_port(settings))
        self._settings = settings
        self._next_report_at = 0.0

    def _select_paths_to_test(self) -> list[UplinkPathMonitor]:
        watches = sorted(self._watches.values(), key=lambda watch: watch.traced_at or 0.0)
        settled = boot_time_s() >= self._settled_at
        untraced = [watch for watch in watches if watch.traced_at is None or (settled and watch.is_provisional)]
        failing = [watch for watch in watches if watch not in untraced and watch.failure is not None]
        due = [watch for watch in watches if watch not in untraced and watch.failure is None]
        return [*untraced[:MAX_UNTRACED], *failing[:MAX_FAILING], *due[: self._count_paths_to_retest_per_run()]]

    def _count_paths_to_retest_per_run(self) -> int:
        return min(math.ceil(len(self._watches) / RUNS_PER_CYCLE), MAX_DUE)

    def _check_carriers(self) -> None:
        ports = self._ports if self._role == "passive" else ()
        self._carriers = {port: (self._tracer.has_carrier(port), boot_time_s()) for port in ports}

    def _trace(self, watch: UplinkPathMonitor) -> None:
        active = self._role == "active"
        try:
            trace = self._tracer.trace(watch.path, active, known_portal=watch.trace.portal)
            self._problem = None
        except CannotInject as error:
            trace = UplinkTestResult()
            self._problem = error
        # A shared port's lost carrier is reported separately.
        if Step.CARRIER in trace.failed and trace.uplink in self._ports:
            trace = UplinkTestResult()
        if self._cluster.role() != self._role:
            self._wake(UPLINK_JOB)
            return
        now = boot_time_s()
        if not active and watch.has_failed_expected_step(trace) and not watch.rules_follow_role:
            watch.rules_follow_role = _has_macvlan_only_rules(watch.path)
        watch.record(trace, active, now >= self._settled_at, now)

    # -- the peer ---------------------------------------------------------------------------------------------

    def _compare_with_peer(self, faulty: list[UplinkPathMonitor]) -> None:
        """Exchange uplink test results with the peer, and ask the peer to test the paths that fail here."""
        has_news = (
            any(watch.has_unsent_results for watch in self._watches.values()) and boot_time_s() >= self._next_report_at
        )
        if not faulty and not has_news:
            return
        reply = self._request_peer_report(tuple(watch.path.key for watch in faulty))
        with self._lock:
            reports = self._merge_peer_report(reply) if reply else {}
            for watch in faulty:
                watch.compare_with_peer(reports.get(watch.path.key))

    def _request_peer_report(self, retrace: tuple[str, ...]) -> UplinkReport | None:
        if self._heartbeat.peer_revision() != self._revision:  # the peer is silent, or has another revision
            return None
        try:
            return self._rpc.send(ExchangeUplinkReports(report=self._build_report(retrace)))
        except ClusterError:  # includes an older peer that does not know the request
            self._next_report_at = boot_time_s() + REPORT_RETRY_INTERVAL_S
            return None

    @handles(ExchangeUplinkReports)
    def exchange_uplink_reports(self, request: ExchangeUplinkReports) -> UplinkReport:
        with self._lock:
            self._refresh_settings_and_role()
            self._merge_peer_report(request.report)
            for key in self._watches.keys() & request.report.retrace:
                self._watches[key].record_peer_fault(boot_time_s())
                self._trace(self._watches[key])
            return self._build_report()

    def _build_report(self, retrace: tuple[str, ...] = ()) -> UplinkReport:
        now = boot_time_s()
        return UplinkReport(self._revision, tuple(watch.build_report(now) for watch in self._watches.values()), retrace)

    def _merge_peer_report(self, report: UplinkReport) -> dict[str, UplinkPathReport]:
        """Merge the peer's uplink test results.

        Return its results for the paths that this gateway knows, by path key.
        """
        if report.revision != self._revision:
            return {}
        reports = {path.key: path for path in report.paths if path.key in self._watches}
        for key, path in reports.items():
            self._watches[key].adopt_steps_that_worked_on_peer(path)
            self._watches[key].has_unsent_results = False
        return reports


def _has_macvlan_only_rules(path: GuestInternetPath) -> bool:
    """Return whether the firmware has rules that match only a virtual MAC's macvlan device.

    The passive gateway's test packets arrive on the physical port, so these rules do not match them.
    """
    return path.virtual_mac and any(find_broken_references(read_references(), device_name(path.port), path.port))
