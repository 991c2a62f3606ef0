"""Schedules the daily comparison of both databases' rows, and turns its result into alarms and a readiness check.

This runs in the agent. The passive gateway compares (:mod:`.comparison`). Both gateways keep the findings in a
file, so that these outlast a restart and a failover. Each reads the other's copy, and the higher revision wins.
"""

import json
import logging
import threading
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Annotated

from ...core import values
from ...core.health.alarms import Alarm
from ...core.health.proofs import Proof
from ...core.heartbeat.data_freshness import convert_wall_time_to_boot_clock
from ...core.i18n.sentence import Sentence, replace_unprintable
from ...core.linux import file_io
from ...core.linux.clock import Moment, boot_time_s
from ...core.node.cluster import Cluster
from ...core.values import Count, Text, max_length, printable
from ...errors import cause_of
from ..api import Comparison, TableComparison
from ..scope.scope import MAX_TABLES
from .verdict import get_table_verdict

log = logging.getLogger(__name__)
FILE_NAME = "comparison.json"
COMPARE_INTERVAL_S = 24 * 3600.0
#: Seconds to wait before retrying a data comparison that failed.
RETRY_INTERVAL_S = 3600.0
#: Seconds that replication must run before a scheduled comparison starts. This avoids load after a failover.
START_DELAY_S = 300.0
#: Delay of the comparison that follows a resync of a known difference, or a changed declaration, in seconds.
RECHECK_DELAY_S = 10.0
#: Number of consecutive failed scheduled comparisons that raises an alarm.
MAX_FAILURES = 3
#: A known data difference never expires, so its readiness result has the largest possible maximum age.
DIFFERENCE_MAX_AGE_S = float(values.MAX_INTEGER)
#: Maximum number of tables named in an alarm.
MAX_TABLES_NAMED = 5


@dataclass(frozen=True)
class ComparisonFindings:
    """The combined results of all data comparisons of one pair of gateways.

    :param pair: the node ids of both gateways.
    :param tables: the tables that differed when they were last compared.
    :param seen_at: the time at which a difference was last seen, in ISO format.
    :param failures: the number of consecutive scheduled comparisons that could not read every table.
    """

    pair: Text = ""
    revision: Count = 0
    tables: Annotated[tuple[Annotated[str, printable(140)], ...], max_length(2 * MAX_TABLES)] = ()
    seen_at: Text = ""
    failures: Count = 0

    def updated(self, state: Comparison) -> ComparisonFindings:
        """Return the findings after a finished comparison. Tables without a verdict keep their former state."""
        repair = state["repaired"]
        known = set(self.tables) - set(map(replace_unprintable, repair["tables"] if repair else ()))
        seen_at = self.seen_at
        if state["result"] is not None:
            tables = {replace_unprintable(table["table"]): table for table in state["result"]["tables"]}
            differing = {name for name, table in tables.items() if get_table_verdict(table) == "different"}
            known = differing | {
                name for name in known & tables.keys() if _changing_rows_may_hide_difference(tables[name])
            }
            seen_at = state["ended_at"] if differing else seen_at
        failures = self.failures + (state["mode"] == "scheduled") if _has_comparison_failed(state) else 0
        return ComparisonFindings(self.pair, self.revision + 1, tuple(sorted(known)), seen_at, failures)


@dataclass(frozen=True)
class _SavedState:
    """The content of the state file.

    :param due: the time of this gateway's next comparison.
    :param scope: the digest of each shared table's declaration. Versions up to 0.8 save none, so any may have changed.
    :param is_redeclared: a table's declaration has changed, and no comparison has begun since.
    """

    findings: ComparisonFindings
    due: Moment
    scope: dict[str, str] | None = None
    is_redeclared: bool = False


class DifferenceMonitor:
    """Stores the results of data comparisons, and schedules the next one. Thread-safe; readers never wait."""

    def __init__(self, cluster: Cluster, state_dir: str) -> None:
        self._cluster = cluster
        self._path = Path(state_dir, FILE_NAME)
        self._lock = threading.Lock()
        self._findings = ComparisonFindings()
        self._due_s = boot_time_s()
        self._ended_s = 0.0  # the end time of the last comparison that the findings include
        self._started_s = 0.0
        self._following_since: float | None = None
        self._scope: dict[str, str] = {}
        self._is_redeclared = False
        self._agreed_since: float | None = None  # since when both gateways declare their common tables alike
        self._unsaved = False
        self._load()

    @property
    def findings(self) -> ComparisonFindings:
        """The comparison findings for the current pair of gateways."""
        pair = self._pair_id()
        return self._findings if self._findings.pair == pair else ComparisonFindings(pair)

    def observe(self, state: Comparison) -> None:
        """Add the result of this gateway's last comparison to the findings, if it is new."""
        with self._lock:
            ended_s = state.get("ended_s") or 0.0
            if ended_s > self._ended_s:
                self._ended_s = ended_s
                self._due_s = self._ended_s + (
                    RETRY_INTERVAL_S if _has_comparison_failed(state) else COMPARE_INTERVAL_S
                )
                self._save(self.findings.updated(state))

    def observe_scopes(self, own: Mapping[str, str], peer: Mapping[str, str], now: float) -> None:
        """Note both gateways' digests of their declarations.

        Nothing copies the existing values of a column, or the rows of a filter, that begin to be shared. So a changed
        declaration makes a comparison due, as soon as both gateways have it.
        """
        with self._lock:
            disagree = _is_any_table_redeclared(own, peer)
            if disagree or self._agreed_since is None:
                self._agreed_since = None if disagree else now
            is_redeclared = self._is_redeclared or disagree or _is_any_table_redeclared(own, self._scope)
            if not disagree and self._cluster.role() == "active":  # the passive gateway compares
                is_redeclared = False
            if (own, is_redeclared) != (self._scope, self._is_redeclared):
                self._scope, self._is_redeclared = dict(own), is_redeclared
                self._save(self._findings)

    def merge(self, theirs: ComparisonFindings) -> None:
        """Adopt the peer's findings if they are newer. If both are equally new, the worse findings win."""
        with self._lock:
            ours = self.findings
            if theirs.pair == ours.pair and _rank_findings(theirs) > _rank_findings(ours):
                self._save(theirs)

    def maintain(self) -> None:
        """Discard the findings of a former pair of gateways, and retry saving the state if the last save failed."""
        with self._lock:
            if self._findings.pair not in ("", self._pair_id()) and not self._cluster.foreign:
                self._save(ComparisonFindings())
            elif self._unsaved:
                self._save(self._findings)

    def is_due(self, following: bool, now: float) -> bool:
        """Return whether a scheduled comparison is to start. Call it about once a second.

        :param following: whether this gateway is passive and is replicating from its peer.
        """
        if not following:
            self._following_since = None
            return False
        if self._following_since is None:
            self._following_since = now
        unchecked = bool(self._findings.tables) and max(self._started_s, self._ended_s) < self._following_since
        overdue = now >= self._due_s and now - self._following_since >= START_DELAY_S
        unchecked |= self._awaits_comparison_of_new_scope(now)
        return overdue or (unchecked and now - self._following_since >= RECHECK_DELAY_S)

    def record_comparison_start(self, now: float) -> None:
        """Record that a scheduled comparison starts. If the replicator dies during it, it is retried later."""
        with self._lock:
            self._started_s = now
            self._due_s = now + RETRY_INTERVAL_S
            if self._awaits_comparison_of_new_scope(now):
                self._is_redeclared = False
                self._save(self._findings)

    def _awaits_comparison_of_new_scope(self, now: float) -> bool:
        since = self._agreed_since
        return self._is_redeclared and since is not None and now - since >= RECHECK_DELAY_S

    def alarms(self) -> Iterator[Alarm]:
        findings = self.findings
        if findings.tables:
            yield Alarm(
                "data_differs",
                "critical",
                _describe_findings(findings),
                Sentence(
                    "Press “Repair” on the page “Compare the data”, or run `flask cluster verify --repair`. The active "
                    "gateway's rows stay, and the other rows go to quarantine."
                ),
            )
        if findings.failures >= MAX_FAILURES:
            yield Alarm(
                "data_unverified",
                "warning",
                Sentence("The daily comparison of the data keeps failing. A difference would go unnoticed."),
                Sentence("The page “Compare the data” shows the cause. Remove it, then compare again."),
            )

    def proofs(self) -> Iterator[Proof]:
        """Yield a failed readiness result on the passive gateway while the gateways' data is known to differ."""
        findings = self.findings
        if findings.tables and self._cluster.role() == "passive":
            observed_at = convert_wall_time_to_boot_clock(findings.seen_at, boot_time_s())
            yield Proof(
                "data_equal",
                Sentence("Shared rows"),
                False,
                _describe_findings(findings),
                observed_at,
                DIFFERENCE_MAX_AGE_S,
            )

    def _pair_id(self) -> str:
        settings = self._cluster.settings()
        return " ".join(sorted(node.node_id for node in settings.nodes)) if settings else ""

    def _load(self) -> None:
        try:
            saved = values.read(_SavedState, json.loads(self._path.read_bytes()))
            self._findings = saved.findings
            self._scope = saved.scope or {}
            self._is_redeclared = saved.is_redeclared or saved.scope is None
            left_s = saved.due.left_s()
        except FileNotFoundError:
            return
        except (OSError, ValueError, TypeError, RecursionError) as error:
            log.warning("%s cannot be read, so the data is compared anew: %s", self._path, error)
            return
        if left_s <= COMPARE_INTERVAL_S:  # a longer remaining time means that the clock went back across a reboot
            self._due_s += left_s

    def _save(self, findings: ComparisonFindings) -> None:
        self._findings = findings
        saved = _SavedState(findings, Moment.after(self._due_s - boot_time_s()), self._scope, self._is_redeclared)
        try:
            file_io.write(self._path, json.dumps(values.write(saved)))
        except OSError as error:
            if not self._unsaved:
                log.warning("%s cannot be written yet: %s", self._path, cause_of(error))
            self._unsaved = True
        else:
            self._unsaved = False


def _is_any_table_redeclared(one: Mapping[str, str], other: Mapping[str, str]) -> bool:
    return any(one[name] != other[name] for name in one.keys() & other.keys())


def _has_comparison_failed(state: Comparison) -> bool:
    return state["result"] is None or any(table["problem"] for table in state["result"]["tables"])


def _changing_rows_may_hide_difference(table: TableComparison) -> bool:
    """Return whether rows that kept changing during the comparison may hide a difference.

    A single changing row cannot hide a difference, but a hash bucket of several rows can.
    """
    return bool(table["problem"] or (table["unsettled"] and not table["key_columns"]))


def _rank_findings(findings: ComparisonFindings) -> tuple[int, int, tuple[str, ...], int]:
    return findings.revision, len(findings.tables), findings.tables, findings.failures


def _describe_findings(findings: ComparisonFindings) -> str:
    more = ", …" if len(findings.tables) > MAX_TABLES_NAMED else ""
    return Sentence(
        "The two gateways have different rows in these tables: %(tables)s.",
        tables=", ".join(findings.tables[:MAX_TABLES_NAMED]) + more,
    )
