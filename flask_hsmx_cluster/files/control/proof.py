"""Decides in the passive gateway's agent whether its copy of a directory is ready for a failover.

The result is a *proof*, a readiness check that the status shows. It needs two things:

- The copy is current. Equal digests show that (:mod:`.comparer`). A directory that changes constantly may never have
  them. There it suffices that the last full pass of rsync was complete, and that the reported changes keep arriving.
- The next change can arrive. Any recent successful pass shows that.

The same evidence decides when the next pass is due.
"""

from dataclasses import dataclass
from enum import Enum, auto

from ...core.backoff import Backoff
from ...core.health.proofs import Proof
from ...core.i18n.sentence import Sentence

#: The maximum time for a change to reach the passive gateway, in seconds.
MAX_LAG_S = 3.0
#: After this many seconds without a transfer, an empty transfer is started to test the connection.
PROBE_AGE_S = 20.0
#: A directory counts as busy for this many seconds after a change.
RECENT_CHANGE_AGE_S = 2.0
#: A busy directory gets a full pass at this interval, in seconds.
FULL_PASS_AGE_S = 10.0
#: A pass compares contents once a directory has differed for this many seconds: if it is quiet, and if it is busy.
REPAIR_AGE_S = 5.0
BUSY_REPAIR_AGE_S = 300.0
#: A comparison stays valid for this many seconds: two comparison intervals, and a third as a margin.
MAX_AGE_S = 50.0
#: The first delay before a failed or incomplete synchronisation is retried, in seconds.
RETRY_INTERVAL_S = 0.5


class Pass(Enum):
    """How much a pass compares."""

    PROBE = auto()  #: nothing; it tests the connection
    FULL = auto()  #: the sizes, times and modes of all files
    REPAIR = auto()  #: their contents too


@dataclass(frozen=True)
class TreeComparison:
    """The result of comparing a directory with the active gateway's. Times are in seconds on the boot clock.

    :param at: when both directories were last checked for changes.
    :param declared: whether the active gateway replicates this directory too.
    :param equal: whether names, contents and modes match.
    :param fault: a problem that makes the copy unreliable even if the digests match; empty if there is none.
    :param unreadable: whether the active gateway has files that it cannot read.
    :param pulled_at: when the last successful synchronisation started; None if there was none.
    :param complete: whether the last full synchronisation copied everything, and none has failed since.
    """

    at: float
    declared: bool = True
    equal: bool = False
    fault: str = ""
    unreadable: bool = False
    pulled_at: float | None = None
    complete: bool = False


class SyncEvidence:
    """The comparisons and changes recorded for one directory since this gateway became passive, and its next pass.

    Times are in seconds on the boot clock.
    """

    def __init__(self, name: str) -> None:
        self._name = name
        self._last: TreeComparison | None = None
        self._behind_since: float | None = None
        # Since when the digests have differed. A pass that compares contents starts this time anew.
        self._differs_since = float("inf")
        self._reported_at = self._full_pass_at = float("-inf")
        self.retries = Backoff(RETRY_INTERVAL_S)

    def record_change(self, now: float) -> None:
        """Record that the active gateway has reported a change."""
        self._reported_at = now
        self.record_that_trees_may_differ(now)

    def record_that_trees_may_differ(self, now: float) -> None:
        """Record that the directories are not known to be equal."""
        if self._behind_since is None:
            self._behind_since = now

    def record_comparison(self, comparison: TreeComparison, began_at: float) -> None:
        """Record a comparison. It does not cover changes that were reported after ``began_at``."""
        self._last = comparison
        if not comparison.declared or (comparison.equal and not comparison.unreadable):
            self._behind_since = self._reported_at if comparison.declared and self._reported_at > began_at else None
            self._full_pass_at = began_at
            self._differs_since = float("inf")
            return
        self._differs_since = min(self._differs_since, began_at)
        self.record_that_trees_may_differ(began_at)
        keeps_up = comparison.complete and not comparison.unreadable and self._changed_recently(began_at)
        if keeps_up and comparison.pulled_at is not None:
            self._behind_since = max(self._behind_since or 0.0, comparison.pulled_at)

    def begin_pass_if_due(self, now: float) -> Pass | None:
        """Return the pass that the last comparison calls for now, and record it as begun."""
        last = self._last
        if last is None or not last.declared:
            return None
        is_busy = self._changed_recently(now)
        if last.complete and (last.equal or is_busy):
            self.retries.reset()
            is_under_way = now - self._differs_since < RECENT_CHANGE_AGE_S  # a rename, for one, takes two passes
            if last.equal or is_under_way or now - self._full_pass_at <= FULL_PASS_AGE_S:
                return Pass.PROBE if now - (last.pulled_at or now) > PROBE_AGE_S else None
        elif not self.retries.begin_attempt_if_due(now):
            return None
        self._full_pass_at = now
        if last.fault or now - self._differs_since < (BUSY_REPAIR_AGE_S if is_busy else REPAIR_AGE_S):
            return Pass.FULL
        self._differs_since = now
        return Pass.REPAIR

    @property
    def is_complete(self) -> bool:
        """Whether the last full pass copied everything."""
        return self._last is not None and self._last.complete

    @property
    def can_delay_next_comparison(self) -> bool:
        """Whether the directory is known to be up to date, so that the next comparison need not be made early."""
        last = self._last
        return last is not None and self._behind_since is None and (last.complete or not last.declared)

    def proof(self, now: float, problem: str = "") -> Proof:
        """Return the evidence of whether this directory's copy is current enough for a failover.

        :param problem: a fault that affects file replication as a whole; empty if there is none.
        """
        name = self._name
        last = self._last
        key = f"files_{name}"
        subject = Sentence("Directory %(name)s", name=name)
        if problem:
            return Proof(key, subject, False, Sentence("Files are not replicated: %(why)s", why=problem), now)
        if last is None:
            return Proof(key, subject, False, Sentence("Directory %(name)s has not been compared yet.", name=name))
        observed_at = last.at if last.pulled_at is None or not last.declared else min(last.at, last.pulled_at)
        fault = self._find_fault(last, now)
        if fault:
            text = fault
        elif last.declared:
            text = Sentence("The passive gateway has the files of directory %(name)s, and can copy changes.", name=name)
        else:
            text = Sentence("The active gateway does not declare the directory %(name)s.", name=name)
        return Proof(key, subject, not fault, text, observed_at, MAX_AGE_S)

    def _find_fault(self, last: TreeComparison, now: float) -> str:
        if not last.declared:
            return ""  # This is no fault: a firmware upgrade may add a directory, and its failover must not be blocked.
        if last.fault:
            return last.fault
        lags = self._behind_since is not None and now - self._behind_since > MAX_LAG_S
        if lags and last.unreadable:
            return Sentence("The active gateway cannot read all files of directory %(name)s.", name=self._name)
        if lags or last.pulled_at is None or not (last.equal or last.complete or self._changed_recently(now)):
            return Sentence("The passive gateway's copy of directory %(name)s is not up to date.", name=self._name)
        return ""

    def _changed_recently(self, now: float) -> bool:
        return now - self._reported_at < RECENT_CHANGE_AGE_S
