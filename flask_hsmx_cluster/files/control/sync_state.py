"""What the agent knows about both gateways' replicated directories ("trees"), and the status that it derives from that.

The parts of :mod:`.manager` share one :class:`SyncState`.
"""

from collections.abc import Collection, Iterable, Mapping
from dataclasses import dataclass, field
from enum import Enum, auto

from ...core.i18n.sentence import Sentence
from ..access import ACCESS_REMEDY, build_access_remedy
from ..api import LastSyncPass, TreeStatus
from ..peer_api import TreeDetails
from ..worker_api import PullResult, Summary, WorkerReport
from .proof import SyncEvidence

#: The web app gets this many seconds to open its files and directories to the agent.
SHARING_TIMEOUT_S = 3.0
#: It gets longer for a directory that is only unwritable, because systemd makes it so just before the app starts.
UNWRITABLE_TIMEOUT_S = 15.0
#: The worker usually notices a change within this many seconds.
NOTICE_S = 0.1
#: A tree counts as busy if a change is reported this many seconds after the writes that are waited for.
BUSY_AFTER_S = 0.5


class Delivery(Enum):
    """What has become of the changes that a gateway had not delivered at the end of its term."""

    FETCHED = auto()
    REFUSED = auto()  #: the active gateway has the files open, or its version or file system cannot fetch
    INTERRUPTED = auto()  #: this gateway was stopped before the fetch


@dataclass
class SyncState:
    """The last known state of both gateways' files.

    :param report: the worker's last report.
    :param peer_digests: the peer's digest of each tree, keyed by the tree's name.
    :param details: the further details that the peer reports about each tree, such as its links.
    :param questions: the number of deletions that await approval on the peer, by tree.
    :param gone: the number of all files that the active gateway has deleted, including those that need no approval.
    :param synchronised: the trees that were equal at the last comparison, and have not changed since.
    :param synchronised_at: the wall time at which each tree was last equal.
    :param offered_at: on the active gateway, since when each tree is to be fetched, on the boot clock.
    :param delivered: on the passive gateway, what has become of the last changes to each tree.
    :param names: the trees that this gateway declares.
    :param evidence: the comparisons of each tree since the last change of the role.
    """

    report: WorkerReport = field(default_factory=WorkerReport)
    peer_digests: dict[str, str] = field(default_factory=dict)
    details: Mapping[str, TreeDetails] = field(default_factory=dict)
    peer_declares_no_files: bool = False
    questions: Mapping[str, int] = field(default_factory=dict)
    gone: Mapping[str, int] = field(default_factory=dict)
    synchronised: set[str] = field(default_factory=set)
    synchronised_at: dict[str, str] = field(default_factory=dict)
    offered_at: dict[str, float] = field(default_factory=dict)
    delivered: dict[str, Delivery] = field(default_factory=dict)
    names: tuple[str, ...] = ()
    evidence: dict[str, SyncEvidence] = field(default_factory=dict)
    _changed_at: dict[str, float] = field(default_factory=dict)
    _closed_since: dict[tuple[str, str], float] = field(default_factory=dict)

    def reset_evidence(self) -> None:
        self.evidence = {name: SyncEvidence(name) for name in self.names}

    def forget_peer(self) -> None:
        vars(self).update(vars(SyncState(names=self.names, evidence=self.evidence)))

    def record_comparison(self, equal: dict[str, bool], now: float, wall: str) -> None:
        """Record the result of comparing both gateways' files.

        :param now: the current time, in seconds on the boot clock.
        :param wall: the current wall-clock time.
        """
        self.synchronised = {name for name, same in equal.items() if same}
        self.synchronised_at.update(dict.fromkeys(self.synchronised, wall))
        # Each path has its own time, so one that stays closed does not use up the time of the next.
        closed = [
            (name, path)
            for name, summary in self.report.trees.items()
            for path in (*summary.unreadable, *summary.unwritable)
        ]
        self._closed_since = {entry: self._closed_since.get(entry, now) for entry in closed}

    def find_still_closed(self, name: str, paths: Iterable[str], timeout_s: float, now: float) -> str:
        """Return the first of a tree's paths that has been closed for longer than this, or "".

        A path's time starts here if no exchange with the peer has started it.
        """
        return next((path for path in paths if now - self._closed_since.setdefault((name, path), now) > timeout_s), "")

    def matches(self, name: str) -> bool:
        """Return whether the last reports of both gateways show the same names, contents and modes."""
        summary = self.report.trees.get(name)
        if not summary or not summary.digest or summary.digest != self.peer_digests.get(name):
            return False
        return name not in self.details or self.details[name].modes == summary.modes

    def is_shared(self, name: str) -> bool:
        """Return whether this gateway has a tree and the peer declares it too, as far as is known."""
        is_here = name in self.names and self.report.digests.get(name) != ""
        return is_here and not self.peer_declares_no_files and (name in self.peer_digests or not self.peer_digests)

    def awaits_fetch(self, name: str) -> bool:
        """Return whether the peer has offered a tree, and no pass since has brought all of it."""
        if (offered_at := self.offered_at.get(name)) is None:
            return False
        result = self.report.results.get(name, PullResult())
        is_incomplete = not result.whole or result.error or result.partly or result.asks
        return bool(is_incomplete) or result.at - result.seconds < offered_at

    def record_change(self, names: Collection[str], now: float) -> None:
        """Record a change on one gateway. The trees count as different until the next comparison."""
        self.synchronised.difference_update(names)
        self._changed_at |= dict.fromkeys(names, now)

    def is_under_way(self, name: str, since: float, now: float) -> bool:
        """Return whether it is worth waiting for the peer to copy the changes that were made up to ``since``.

        It is not if the tree has kept changing since then, because the gateways' digests would never match.
        """
        is_busy = self._changed_at.get(name, since) > since + BUSY_AFTER_S
        return now < since + NOTICE_S or not (is_busy or name in self.synchronised or self.peer_declares_no_files)


def build_tree_status(name: str, path: str, role: str, sync_state: SyncState, now: float) -> TreeStatus:
    """Return the synchronisation status of a directory tree. Its ``state`` is one of these:

    - ``synchronised``: both gateways have the same files.
    - ``copying``: files are being copied.
    - ``asks``: deletions await the operator's approval on this gateway.
    - ``asks_there``: deletions await the operator's approval on the other gateway.
    - ``failed``: the last synchronisation failed.
    - ``behind``: the gateways' files differ.
    - ``absent``: the directory is missing on this gateway.
    - ``undeclared``: the other gateway does not replicate the directory.
    - ``waiting``: nothing is known about the other gateway yet.
    """
    trees = sync_state.report.trees
    summary = trees.get(name, Summary())
    result = sync_state.report.results.get(name, PullResult())
    progress = sync_state.report.progress
    pulls = role == "passive" or sync_state.awaits_fetch(name)
    error = result.error
    remedy = result.remedy
    # After a failure, only a pass that really copies files counts as recovery. A mere retry must not end the alarm.
    recovers = bool(progress and progress.of_files)
    if not error and result.partly and name not in sync_state.synchronised:
        error = result.partly
        remedy = _choose_remedy_for_partial_pass(path, summary, sync_state.details.get(name, TreeDetails()))
        recovers = False
    if name not in trees:
        state = "waiting"
    elif not summary.digest:
        state = "absent"
    elif sync_state.peer_declares_no_files:
        state = "undeclared"
    elif not sync_state.peer_digests:
        state = "waiting"
    elif name not in sync_state.peer_digests:
        state = "undeclared"
    elif pulls and progress and progress.tree == name and (recovers or not error):
        state = "copying"
    elif pulls and result.asks:
        state = "asks"
    elif pulls and error:
        state = "failed"
    elif role == "active" and sync_state.questions.get(name):
        state = "asks_there"
    else:
        state = "synchronised" if name in sync_state.synchronised else "behind"
    asks = result.asks if pulls else sync_state.questions.get(name, 0) if role == "active" else 0
    return {
        "name": name,
        "path": path,
        "state": state,
        "files": summary.files,
        "size": summary.size,
        "left_out": summary.left_out,
        "unreadable": list(summary.unreadable),
        "unreadable_count": summary.unreadable_count,
        "local_by_name": list(summary.local_by_name),
        "local_by_name_count": summary.local_by_name_count,
        "alike_at": sync_state.synchronised_at.get(name, ""),
        "asks": asks,
        "gone": max(asks, result.gone if pulls else sync_state.gone.get(name, 0)) if asks else 0,
        "of": result.of,
        "examples": list(result.examples) if pulls else [],
        "error": error if pulls else "",
        "remedy": remedy if pulls else "",
        "aside": result.aside if pulls else "",
        "last": _summarise_last_pass(result, now) if pulls and result.at else None,
    }


def _choose_remedy_for_partial_pass(path: str, summary: Summary, peer: TreeDetails) -> str:
    if summary.unwritable:
        return build_access_remedy(path, summary.unwritable[0])
    if peer.unreadable:
        return Sentence("The other gateway cannot read some of its files. Its alarm says how to open them.")
    return ACCESS_REMEDY


def _summarise_last_pass(result: PullResult, now: float) -> LastSyncPass:
    return {
        "ago_s": round(now - result.at, 1),
        "seconds": round(result.seconds, 3),
        "files": result.files,
        "size": result.size,
        "deleted": result.deleted,
        "whole": result.whole,
        "host": result.host,
    }
