"""Reports each change of the active gateway's files to the passive gateway, which then copies those files at once.

Both ends run in the agent. The changes come from the files worker, which watches the directories (:mod:`.tracker`).
"""

from collections import deque

from ...core.linux.clock import boot_time_s
from ...core.node.part import AgentCore, AgentPart
from ...errors import PeerUnavailable
from ..peer_api import (
    PullChanges,
)
from ..worker_api import (
    PullResult,
)
from .jobs import CHANGES_JOB
from .keys import KeyExchange
from .offers import Offers
from .sync_state import SyncState

#: At most this many changes wait to be reported. A full synchronisation makes up for any that are dropped.
MAX_PENDING_CHANGES = 50


class ChangeFeed(AgentPart):
    """Sends and receives the reports. They are numbered, so that the passive gateway notices a lost one."""

    def __init__(self, core: AgentCore, state: SyncState, keys: KeyExchange, offers: Offers) -> None:
        super().__init__(core)
        self._state = state
        self._keys = keys
        self._offers = offers
        self._changes: deque[PullChanges] = deque(maxlen=MAX_PENDING_CHANGES)
        self._last_change: tuple[str, int] | None = None  # the last change that the peer has reported

    def add(self, change: PullChanges) -> None:
        self._state.record_change(change.trees, boot_time_s())
        self._changes.append(change)
        self._wake(CHANGES_JOB)

    def forget_last_report(self) -> None:
        self._last_change = None

    def report(self) -> str:
        """On the active gateway: report changes to the peer."""
        if self._cluster.role() != "active":
            self._changes.clear()
            return "this gateway is not active"
        count = 0
        while self._changes:
            change = self._changes[0]
            try:
                if not any(map(self._state.awaits_fetch, change.trees)):  # the peer must not pull that tree yet
                    self._rpc.send(change)
            except PeerUnavailable as error:
                # The report may be lost: the peer notices the missing report number and then synchronises everything.
                self._changes.clear()
                return f"not reported: {error.message}"
            if self._changes and self._changes[0] is change:
                self._changes.popleft()
            count += 1
        return f"{count} reported"

    def receive(self, request: PullChanges) -> None:
        """On the passive gateway: pull the reported files, and the whole trees if an earlier report was lost."""
        trees = request.trees
        last_change = self._last_change
        self._last_change = (request.incarnation, request.revision)
        self._state.record_change(trees, boot_time_s())
        if self._cluster.role() == "passive" and self._keys.peer:
            missed = (
                last_change is None or last_change[0] != request.incarnation or request.revision > last_change[1] + 1
            )
            for name in trees.keys() & self._state.evidence.keys():
                self._state.evidence[name].record_change(boot_time_s())
            due = {name: trees[name] for name in trees if not self._awaits_retry(name)}
            # A lost report may have named the copy of a file that this one reports as deleted.
            self._offers.pull(due, scopes=None if missed else request.scopes, withheld=request.withheld)
            if missed:
                self._offers.pull(
                    {name: None for name in self._state.names if name in trees or self._state.peer_digests.get(name)}
                )

    def _awaits_retry(self, name: str) -> bool:
        """Return whether a directory's last pass has failed, and the full pass that retries it has not begun."""
        report = self._state.report
        failed = report.results.get(name, PullResult()).error
        return bool(failed) and name not in report.in_full_pass
