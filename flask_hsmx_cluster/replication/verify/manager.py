"""The agent's part of comparing both gateways' data. The passive gateway compares, on request and once a day.

The replicator process does the work (:mod:`.verify_task`). The job that watches for its result also records
replication's other events, such as the end of a copy.
"""

from collections.abc import Callable, Iterable
from typing import Final, NoReturn

from ...core import values
from ...core.health.alarms import Alarm
from ...core.health.proofs import Proof
from ...core.i18n.sentence import Sentence
from ...core.linux.clock import boot_time_s
from ...core.node.manager import Manager
from ...core.node.part import AgentCore, AgentPart
from ...core.node.scheduler import Periodic
from ...core.rpc import user
from ...core.rpc.dispatch import handles, make_method_tag_decorator
from ...core.rpc.request import PeerRequest
from ...errors import ClusterError, PeerUnavailable
from .. import worker_api
from ..api import Comparison, ComparisonMode, DatabaseReport
from ..events import derive_events
from ..in_agent.manager import ReplicationManager
from ..in_agent.process import ReplicatorProcess, build_not_shared_error, require_shared_database
from . import api, peer_api
from .differences import DifferenceMonitor

EVENTS_INTERVAL_S: Final = 1.0


class ComparisonManager(AgentPart, Manager):
    """Starts comparisons, and turns the replicator's reports into findings and events."""

    def __init__(self, core: AgentCore, replication: ReplicationManager, worker: ReplicatorProcess) -> None:
        super().__init__(core)
        self._replication = replication
        self._worker = worker
        self.differences = DifferenceMonitor(core.cluster, core.config.state_dir)
        self._recorded_report: DatabaseReport | None = None
        self._started_by = ""

    @property
    def shared(self) -> bool:
        return self._worker.shared

    def schedule_jobs(self, schedule: Callable[[Periodic], None]) -> None:
        jobs: Periodic = {Sentence("data: events"): (EVENTS_INTERVAL_S, self.record_events)}
        self._replication.supervisor.when_shared(lambda: schedule(jobs))

    def alarms(self) -> Iterable[Alarm]:
        return list(self.differences.alarms())

    def proofs(self) -> Iterable[Proof]:
        return self.differences.proofs()

    def record_events(self) -> str:
        """Record an event for each change in the replicator's report, and start a comparison if one is due."""
        report = self._replication.last_report()
        if not report.get("following"):
            return Sentence("no report yet")
        previous = self._recorded_report
        self._recorded_report = report
        events = derive_events(previous, report, self._get_peer_name()) if previous is not None else []
        for event in events:
            with user.act_as(self._started_by if event.kind.startswith(("verif", "data_repaired")) else ""):
                self._store.record(event.kind, event.severity, event.text, event.evidence)
        self.differences.observe(report["verify"])
        self._compare_if_due(report)
        return Sentence("events: %(n)s", n=len(events))

    def _compare_if_due(self, report: DatabaseReport) -> None:
        now = boot_time_s()
        following = self._cluster.role() == "passive" and report.get("follows") and not report["following"]["under_way"]
        if (peer_scope := self._replication.get_peer_scope()) is not None:
            self.differences.observe_scopes(self._replication.pair_scope.digests(), peer_scope, now)
        if self.differences.is_due(bool(following), now) and not report["verify"]["under_way"]:
            self.differences.record_comparison_start(now)
            self._start("scheduled")

    # -- the operator's requests ------------------------------------------------------------------------------

    @handles(api.StartComparison)
    def start_comparison(self) -> Comparison:
        return self._send_to_passive(peer_api.PeerStartComparison())

    @handles(api.StartRepair)
    def start_repair(self) -> Comparison:
        return self._send_to_passive(peer_api.PeerStartRepair())

    @handles(api.GetComparison)
    def get_comparison(self) -> Comparison:
        """Return the state of the passive gateway's comparison, and the tables that are known to differ."""
        report = self._send_to_passive(peer_api.PeerGetReport())
        self.differences.merge(report["findings"])
        return {**report["verify"], "differing_tables": list(self.differences.findings.tables)}

    def _send_to_passive[Reply](self, request: PeerRequest[Reply]) -> Reply:
        require_shared_database(self._worker)
        if self._cluster.role() != "active":
            return self._rpc.handlers.dispatch(request)
        try:
            return self._rpc.send(request)
        except ClusterError as error:
            if not isinstance(error, PeerUnavailable):  # The peer's name shows the operator where the error occurred.
                error.message = Sentence("%(peer)s reports: %(text)s", peer=self._get_peer_name(), text=error.message)
            raise

    def _get_peer_name(self) -> str:
        peer = self._cluster.peer()
        return peer.name if peer else Sentence("the other gateway")

    # -- on the gateway that serves them ----------------------------------------------------------------------

    @handles(peer_api.PeerStartComparison)
    def start_local_comparison(self) -> Comparison:
        return self._start("requested")

    @handles(peer_api.PeerStartRepair)
    def start_local_repair(self) -> Comparison:
        return self._start("repair")

    @handles(peer_api.PeerGetReport)
    def get_local_report(self) -> peer_api.PeerReport:
        summary = values.read(peer_api.DatabaseSummary, self._worker.send(worker_api.GetReport()))
        self.differences.observe(summary["verify"])
        return {**summary, "findings": self.differences.findings}

    def _start(self, mode: ComparisonMode) -> Comparison:
        self._started_by = user.current()
        return self._worker.send(worker_api.StartComparison(mode=mode))


class NoComparison:
    """Refuses the operator's requests on a gateway that runs without a replicator."""

    @make_method_tag_decorator(api.StartComparison)
    @make_method_tag_decorator(api.StartRepair)
    @make_method_tag_decorator(api.GetComparison)
    def refuse(self) -> NoReturn:
        raise build_not_shared_error()
