"""Derives the alarms about the database and its replication. This runs in the agent.

The sources are the reports of the replicator (the child process that operates PostgreSQL), the checks that it runs on
request, and the alarms that the peer sends.
"""

import re
from collections.abc import Iterable, Iterator

from ...core.backoff import Backoff
from ...core.health.alarms import Alarm, AlarmRegistry
from ...core.health.proofs import Proof
from ...core.i18n.sentence import Sentence, join_sentences
from ...core.linux.clock import boot_time_s, poll
from ...core.node.part import AgentCore, AgentPart
from ...errors import ClusterError, FindingJson, RequestRefused
from ..api import CheckResult, DatabaseReport
from ..failover.condition import ROWS_LOST
from ..peer_api import MAX_SENT_ALARMS, PeerAlarm, PeerDatabaseInfo
from ..postgres import disk_space
from ..prepare import preflight
from ..scope.pair_scope import PairScope
from ..worker_api import GetReport, StartChecks
from .process import ReplicatorProcess
from .stream_health import StreamHealth

#: Timeout of the replicator's checks, which also query the peer's database, in seconds.
CHECK_TIMEOUT_S = 20.0
POLL_INTERVAL_S = 0.1
#: A stalled apply worker raises an alarm only after replication should have been running for this many seconds.
STALL_ALARM_DELAY_S = 3.0
#: The first delay between two checks for the cause of a stall, in seconds.
DIAGNOSIS_INTERVAL_S = 3.0
#: When the replicator stops reporting, its last findings stay for this many seconds, to bridge a restart of PostgreSQL.
MAX_REPORT_AGE_S = 5.0
#: The checks run at each news from the peer for this many seconds after its shared tables have changed. Once is not
#: enough, because its publications follow a moment later.
SCOPE_SETTLING_S = 25.0
_SAME_RELEASE = Sentence(
    "Finish installing the release, or going back, so that both have the same firmware and migrations. "
    "`flask cluster coverage` shows the declarations."
)


class ReplicationAlarms(AgentPart):
    """Finds this gateway's alarms about the database and its replication.

    :param scope: which tables this pair shares. The peer raises the alarms about that itself.
    :param registry: the agent's raised alarms.
    """

    def __init__(self, core: AgentCore, worker: ReplicatorProcess, scope: PairScope, registry: AlarmRegistry) -> None:
        super().__init__(core)
        self._worker = worker
        self._scope = scope
        self._stall = ""
        self._expected_since = float("-inf")  # since when replication should be running
        self._streams = StreamHealth()
        self._report: DatabaseReport = {}
        self._reported_at = float("-inf")
        self._follow_failure: ClusterError | None = None
        self._scope_alarm: Alarm | None = None
        self.peer_scope: dict[str, str] | None = None  #: the digest of each table that the peer shares
        self._peer_scope_changed_at = float("-inf")
        self._is_check_due = False
        self.peer_alarms: list[Alarm] = []
        self._registry = registry
        self._diagnoses = Backoff(DIAGNOSIS_INTERVAL_S)
        self.last_sent: list[PeerAlarm] = []  #: the alarms last sent to the peer

    # -- input --------------------------------------------------------------------------------------------------

    def run(self, role: str) -> CheckResult:
        """Run the checks and return their result.

        :raises ClusterError: the replicator does not answer.
        """
        number = self._worker.send(StartChecks(passive=role == "passive"))["number"]
        for _attempt in poll(CHECK_TIMEOUT_S, POLL_INTERVAL_S):
            result = self._worker.send(GetReport())["checks"]
            if result["number"] >= number:
                return result
        raise RequestRefused(Sentence("The database checks timed out."), Sentence("The gateway retries automatically."))

    def observe_report(self, current: DatabaseReport, role: str, peer_role: str) -> None:
        """Process the replicator's report.

        The cause of a stalled apply worker is checked repeatedly, since it may change. So is a table's copy.
        """
        now = boot_time_s()
        outdated = self._is_check_due or _needs_immediate_check(self._report, current)
        self._is_check_due = False
        self._report = current
        self._reported_at = now
        self._streams.update(current, role, peer_role)
        following = current["following"]
        under_way = bool(following["under_way"])
        if role != "passive":
            self._follow_failure = None  # only a passive gateway replicates from its peer
        elif not under_way:
            error = following.get("error")
            self._follow_failure = ClusterError(error, following.get("remedy", "")) if error else None
        # A resync attempt does not clear the alarm of a stalled apply worker.
        if not (under_way and self._stall):
            if role != "passive" or peer_role != "active" or under_way:
                self._expected_since = now
            self._stall = current.get("stall", "") if now - self._expected_since >= STALL_ALARM_DELAY_S else ""
        is_copying = any(finding["key"] == "table_copying" for finding in self._list_findings())
        self._diagnoses.reset_if_changed((self._stall, is_copying))
        if outdated or ((self._stall or is_copying) and self._diagnoses.begin_attempt_if_due(now)):
            self._worker.send(StartChecks(passive=role == "passive"))

    def _list_findings(self) -> list[FindingJson]:
        return self._report["checks"]["findings"] if "checks" in self._report else []

    def observe_peer_info(self, info: PeerDatabaseInfo) -> None:
        """Process the peer's list of shared tables and the peer's alarms."""
        own, peer = self._gateway_names()
        if info["scope"] != self.peer_scope:
            self.peer_scope = info["scope"]
            self._peer_scope_changed_at = boot_time_s()
        # The passive gateway's checks begin the copy of a newly shared table.
        is_settling = boot_time_s() - self._peer_scope_changed_at < SCOPE_SETTLING_S
        self._is_check_due = is_settling and self._cluster.role() == "passive"
        digests = self._scope.digests()
        mismatch = next(preflight.check_same_tables_are_shared(own, digests, peer, info["scope"]), None)
        self._scope_alarm = (
            None
            if mismatch is None
            else Alarm(
                "scopes_differ",
                "critical",
                mismatch.text,
                join_sentences([self._describe_firmware_versions(), _SAME_RELEASE]),
            )
        )
        self.set_peer_alarms(info["alarms"])

    def set_peer_alarms(self, alarms: Iterable[PeerAlarm]) -> None:
        """Record the peer's alarms."""
        _own, peer = self._gateway_names()
        self.peer_alarms = [
            Alarm(
                "peer_*",
                alarm["severity"],
                Sentence("%(peer)s reports: %(text)s", peer=peer, text=alarm["text"]),
                alarm["remedy"],
                subject=alarm["key"],
            )
            for alarm in alarms
        ]

    def clear_peer_alarms(self, gone: bool = False) -> None:
        """Drop the alarms of an unreachable peer, which may be outdated. The peer's list of shared tables is kept.

        :param gone: whether the peer has left the cluster.
        """
        self.peer_alarms = []
        if gone:
            self._scope_alarm = self.peer_scope = None

    # -- alarms -------------------------------------------------------------------------------------------------

    def proofs(self) -> Iterator[Proof]:
        """Yield the failover readiness results of the replication streams, based on the replicator's last report."""
        return self._streams.proofs(self._cluster.role(), self._gateway_names()[1])

    def list_alarms_for_peer(self, problem: ClusterError | None) -> list[PeerAlarm]:
        """Return the alarm about lost rows, on which the health of the peer's database depends."""
        now = boot_time_s()
        alarms = [
            alarm
            for alarm in self._list_own_alarms(problem)
            if alarm.key == ROWS_LOST.key and self._registry.age_s(alarm.key, now) >= alarm.delay_s
        ]
        return [
            PeerAlarm(key=alarm.key, severity=alarm.severity, text=alarm.text, remedy=alarm.remedy)
            for alarm in alarms[:MAX_SENT_ALARMS]
        ]

    def forget(self) -> None:
        """Reset the alarm state, because this gateway has left its cluster."""
        self._report = {}
        self._follow_failure = None
        self._stall = ""
        self._streams = StreamHealth()
        self.clear_peer_alarms(gone=True)

    def alarms(self, problem: ClusterError | None) -> Iterator[Alarm]:
        """Yield the conditions that hold now.

        :param problem: why the database cannot be used at all.
        """
        yield from self._list_own_alarms(problem)
        if self._scope_alarm is not None:
            yield self._scope_alarm
        yield from self.peer_alarms

    def _list_own_alarms(self, problem: ClusterError | None) -> Iterator[Alarm]:
        own, peer = self._gateway_names()
        yield from _group_findings_into_alarms(
            [finding.as_dict() for finding in disk_space.check_free_space(self._report.get("directory", ""))], own
        )
        if problem:
            yield Alarm(
                "data_problem",
                "critical",
                Sentence("The data of %(own)s is not replicated: %(problem)s", own=own, problem=problem.message),
                problem.remedy,
            )
            if boot_time_s() - self._reported_at >= MAX_REPORT_AGE_S:
                return
        role = self._cluster.role()
        checked = self._list_findings()
        # The disk space finding is left out, because free disk space was just checked separately.
        findings = [finding for finding in checked if finding["key"] != "database_disk"]
        findings = [finding for finding in findings if role == "passive" or not finding["key"].startswith("schema_")]
        if failure := self._follow_failure:
            yield Alarm(
                "not_following",
                "critical",
                Sentence(
                    "%(own)s does not replicate from %(peer)s: %(error)s",
                    own=own,
                    peer=peer,
                    error=failure.message,
                ),
                failure.remedy
                or Sentence("The gateway retries automatically. Check that PostgreSQL is running on both gateways."),
            )
        if self._stall:
            yield self._build_apply_stopped_alarm(own, peer, findings)
        yield from self._streams.alarms(own, peer)
        if report := self._streams.report:
            findings += report["findings"]
        yield from _group_findings_into_alarms(findings, own)

    def _build_apply_stopped_alarm(self, own: str, peer: str, findings: list[FindingJson]) -> Alarm:
        """Return the alarm for a stalled apply worker, with PostgreSQL's message and the schema difference."""
        if self._stall == "missing":
            return Alarm(
                "apply_stopped",
                "critical",
                Sentence(
                    "%(own)s receives no changes from %(peer)s: PostgreSQL's replication worker is not running.",
                    own=own,
                    peer=peer,
                ),
                Sentence(
                    "Check that PostgreSQL is running on %(peer)s, then check the cables of the sync and "
                    "backup links. %(peer)s keeps the changes in the meantime.",
                    peer=peer,
                ),
            )
        checks = self._report.get("checks")
        failure = str(checks.get("failure", "")) if checks else ""
        remedy = str(checks.get("failure_remedy", "")) if checks else ""
        because = [finding for finding in findings if finding["key"].startswith("schema_")]
        because.sort(key=lambda finding: not finding["blocking"])
        text = join_sentences(
            [
                Sentence(
                    "%(own)s cannot store the changes from %(peer)s and is falling behind. %(peer)s keeps them in the "
                    "meantime.",
                    own=own,
                    peer=peer,
                ),
                Sentence("PostgreSQL reports: %(detail)s.", detail=failure) if failure else "",
                because[0]["text"] if because else "",
            ]
        )
        remedy = because[0]["remedy"] if because else remedy
        return Alarm(
            "apply_stopped",
            "critical",
            text,
            remedy or Sentence("Check the latest ERROR in the PostgreSQL log on %(own)s.", own=own),
        )

    def _gateway_names(self) -> tuple[str, str]:
        peer = self._cluster.peer()
        return self._config.node_name, peer.name if peer else Sentence("the other gateway")

    def _describe_firmware_versions(self) -> str:
        """Return both versions. They don't tell which gateway is next, because a release may be being taken back."""
        own_name, peer_name = self._gateway_names()
        peer_info = self._store.peer()
        own = self._config.firmware_version
        peer = peer_info.firmware if peer_info else ""
        if not peer or peer == own:
            return Sentence(
                "Both gateways run firmware %(own)s. One is configured differently, or its agent still "
                "runs the previous firmware.",
                own=own,
            )
        return Sentence(
            "%(name)s runs firmware %(firmware)s, %(peer)s runs %(peer_firmware)s.",
            name=own_name,
            firmware=own,
            peer=peer_name,
            peer_firmware=peer,
        )


def _needs_immediate_check(before: DatabaseReport, now: DatabaseReport) -> bool:
    """Return whether a change between two replicator reports calls for checking the database immediately."""
    if _last_resync_compared_tables(now) and not _last_resync_compared_tables(before):
        return True  # a subscription may have lost a table while the publication lacked it
    digests = {report["outgoing"]["tables_digest"] for report in (before, now) if "outgoing" in report}
    return len(digests) > 1


def _last_resync_compared_tables(report: DatabaseReport) -> bool:
    """Return whether the last resync has finished and included a comparison of tables."""
    rejoined = report.get("following", {}).get("rejoined")
    return rejoined is not None and "compare" in rejoined["ways"].values()


def _group_findings_into_alarms(findings: list[FindingJson], own: str) -> Iterator[Alarm]:
    """Yield one alarm for each kind of finding. Its text names this gateway."""
    kinds: dict[str, list[FindingJson]] = {}
    for finding in findings:
        kinds.setdefault(finding["key"], []).append(finding)
    for key, same in kinds.items():
        more = Sentence("Similar findings: %(n)s.", n=len(same) - 1) if len(same) > 1 else ""
        text = join_sentences([same[0]["text"], more])
        is_named = re.search(rf"(?<!\w){re.escape(own)}(?!\w)", text)
        severity = "critical" if any(finding["blocking"] for finding in same) else "warning"
        yield Alarm(key, severity, text if is_named else join_sentences([own, text], ": "), same[0]["remedy"])
