"""The database's part in a planned failover. Each step is a request to a gateway's replicator.

While writes go on, ``core/node/failover.py`` lets every manager prepare, or refuse:

1. ``ShareNewTables`` and ``RequireMigratedRows`` make sure that the peer has what a migration wrote.
2. ``PrepareReversal`` subscribes to the peer, in a transaction that stays open.
3. ``ConfirmWrites`` shows that the peer confirms a test write quickly.

Writes then pause, while ``core/decision/takeover.py`` moves the role:

4. ``StopWrites`` refuses new writes, and waits until the peer has the last one. If that takes too long, this gateway
   is promoted again, and the failover is refused.
5. ``Demote`` ends this gateway's term, and the peer is granted the role.
6. ``Promote`` makes the peer's database writable. Its first commits wait for this gateway.

Replication then runs the other way:

7. ``reversal.py`` sees the promotion, and commits the subscriptions of step 2.
8. ``Follow`` begins a rejoin, as on every gateway that has become passive. It has nothing to do if step 7 worked.

Steps 2 and 3 are sent from here. A failback skips steps 1 and 3. A pair whose writes never wait skips steps 2 and 7.
"""

import logging
from contextlib import suppress

from ...core.health.snapshot import Snapshot
from ...core.i18n.sentence import Sentence, join_sentences
from ...core.linux.clock import poll
from ...core.node.part import AgentCore, AgentPart
from ...errors import ClusterError, RequestRefused
from .. import worker_api
from .peer_database import PeerDatabaseLocator
from .process import ReplicatorProcess
from .supervisor import ReplicatorSupervisor

log = logging.getLogger(__name__)
#: A requested failover blocks writes only after the peer has confirmed a test write within this many seconds.
MAX_TEST_WRITE_S = 0.5
#: Timeouts of the whole handover preparation, and of each test write in it, in seconds.
WARM_UP_TIMEOUT_S = 5.0
TEST_WRITE_TIMEOUT_S = 1.0
WARM_UP_INTERVAL_S = 0.1
#: How many seconds a handover waits for the reverse subscriptions to be prepared.
REVERSAL_TIMEOUT_S = 4.0
#: They are prepared this many seconds before an automatic failback.
FAILBACK_NOTICE_S = 3.0


class HandoverPreparation(AgentPart):
    """Prepares the active gateway's database while it still accepts writes, so that they pause only briefly."""

    def __init__(
        self,
        core: AgentCore,
        worker: ReplicatorProcess,
        supervisor: ReplicatorSupervisor,
        peer_database: PeerDatabaseLocator,
    ) -> None:
        super().__init__(core)
        self._worker = worker
        self._supervisor = supervisor
        self._peer_database = peer_database

    def prepare(self) -> None:
        """Before a requested failover, wait on the active gateway until the peer confirms test writes quickly.

        Writes continue meanwhile. If the database itself has failed, the failover needs no confirmation.

        :raises RequestRefused: the peer does not keep up.
        """
        if self._supervisor.applied is None or self._cluster.role() != "active":
            return
        self._prepare_reversal(REVERSAL_TIMEOUT_S)
        self._await_quick_confirmation()

    def prepare_failback_if_near(self, snapshot: Snapshot) -> None:
        preference = snapshot.get("preference")
        if preference is not None and preference["left_s"] is not None and preference["left_s"] <= FAILBACK_NOTICE_S:
            self._prepare_reversal(patience_s=0.0)

    def _prepare_reversal(self, patience_s: float) -> None:
        """Prepare the reverse streams, if the peer's first commits will wait for them."""
        peer = self._supervisor.peer
        if peer is not None and self._heartbeat.read_standing().is_lossless:
            request = worker_api.PrepareReversal(
                addresses=self._peer_database.order_addresses(peer), patience_s=patience_s
            )
            with suppress(ClusterError):  # this gateway then rejoins as after a fault
                self._worker.send(request)

    def _await_quick_confirmation(self) -> None:
        for _attempt in poll(WARM_UP_TIMEOUT_S, WARM_UP_INTERVAL_S):
            try:
                answer = self._worker.send(worker_api.ConfirmWrites(patience_s=TEST_WRITE_TIMEOUT_S), WARM_UP_TIMEOUT_S)
            except ClusterError as error:
                log.warning("The failover proceeds without a test write: %s", error.message)
                return
            if not answer["writable"] or (answer["confirmed"] and answer["took_s"] < MAX_TEST_WRITE_S):
                return
        raise self._build_refusal(answer)

    def _build_refusal(self, answer: worker_api.WriteConfirmation) -> RequestRefused:
        peer = self._cluster.peer()
        name = peer.name if peer else Sentence("The other gateway")
        seconds = f"{answer['took_s']:.2f}"
        slow = Sentence(
            "%(name)s confirms writes too slowly for a failover: for %(limit)s s, no write took less than %(fast)s s.",
            name=name,
            limit=f"{WARM_UP_TIMEOUT_S:.0f}",
            fast=MAX_TEST_WRITE_S,
        )
        if answer["confirmed"]:
            last = Sentence("The last write took %(seconds)s s.", seconds=seconds)
        else:
            last = Sentence("The last write was still unconfirmed after %(seconds)s s.", seconds=seconds)
        return RequestRefused(
            join_sentences([slow, last]),
            Sentence(
                "No write was refused. Check that replication is running, and try again when the "
                "gateways are less busy."
            ),
        )
