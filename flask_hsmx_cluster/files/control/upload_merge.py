"""Begins to share the uploads with restricted paths, such as ``room12/license.jpg``, once both gateways can.

Only for 0.11: it never copies them, so each gateway may have some from its own terms. A plain pull would archive those
of the passive gateway. So they are merged first, and until then both gateways leave them out of digests and pulls.

1. The passive gateway says with each comparison (:mod:`.comparer`) that it does not share them yet.
2. The active gateway adds those that it lacks (:mod:`.fetcher`). It then shares them, and says so in its reply.
3. The passive gateway shares them too. Its next pull archives each file of which the active one has another version.

Going back to that version on either gateway ends the sharing, so that the next upgrade merges again.
"""

from __future__ import annotations

from ...core.linux.clock import boot_time_s
from ...core.node.part import AgentCore, AgentPart
from ..peer_api import DigestsReply, ExchangeDigests
from ..state_files import StateFiles
from ..worker_api import Pull, PullResult
from .sync_state import SyncState
from .worker_client import WorkerClient


class UploadMerge(AgentPart):
    """Both gateways' part in the merge. The workers read its outcome from the state directory."""

    def __init__(self, core: AgentCore, client: WorkerClient, state: SyncState) -> None:
        super().__init__(core)
        self._client = client
        self._state = state
        self._files = StateFiles(core.config.state_dir)
        self._began_at: float | None = None
        #: On the passive gateway: the active one is merging.
        self.is_awaited = False

    def is_shared(self) -> bool:
        return self._files.shares_uploads()

    def get_state(self, has_own_changes: bool) -> bool | None:
        """On the passive gateway: return the value of ``shares_uploads`` for a comparison.

        Own changes are fetched first. After the merge, a fetch would take the uploads that it lacks for deleted.
        """
        return self._files.shares_uploads() or (None if has_own_changes else False)

    def reset(self) -> None:
        self._began_at = None
        self.is_awaited = False

    def forget_peer(self) -> None:
        """Without a peer, there is nothing to merge. A gateway that joins archives its files, as it does its rows."""
        self._files.set_shares_uploads(True)

    def stop_sharing(self) -> None:
        self._files.set_shares_uploads(False)
        self.reset()

    def follow(self, reply: DigestsReply) -> None:
        """On the passive gateway: share the uploads if the active one does."""
        self._files.set_shares_uploads(bool(reply.shares_uploads))
        self.is_awaited = reply.shares_uploads is False

    def answer(self, request: ExchangeDigests) -> bool:
        """On the active gateway: merge if that is due. Return whether the passive one may copy the uploads."""
        if request.shares_uploads is None:
            self.stop_sharing()
            return False
        if request.shares_uploads:
            self.reset()
            return self._files.shares_uploads()
        if is_merged := self._merge(request):
            self._files.set_shares_uploads(True)
        return is_merged

    def _merge(self, request: ExchangeDigests) -> bool:
        state, report, now = self._state, self._state.report, boot_time_s()
        configuration = self._client.configuration
        is_set_up = configuration and configuration.role == "active" and configuration.peer.secret
        if not is_set_up or not request.trees or not report.trees or report.busy:
            return False
        if any(bool(digest) != bool(request.trees.get(name, digest)) for name, digest in report.digests.items()):
            return False  # a directory is missing on one gateway, perhaps only until its disk is mounted
        began_at = self._began_at = self._began_at or now
        common = (name for name, digest in report.digests.items() if digest and request.trees.get(name))
        results = {name: report.results.get(name, PullResult()) for name in common}
        waiting = [name for name, result in results.items() if not result.has_merged or result.at < began_at]
        if due := [name for name in waiting if state.evidence[name].retries.begin_attempt_if_due(now)]:
            trees: dict[str, list[str] | None] = {name: [] for name in due}
            self._client.worker.send(Pull(routes=self._client.list_addresses(), trees=trees, fetches=True))
        if not waiting:
            for name in results:
                state.evidence[name].retries.reset()
        return not waiting
