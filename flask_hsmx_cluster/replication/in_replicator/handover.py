"""The active database's steps in a planned failover, in the order in which the agent requests them.

This runs in the replicator process. The demotion here and the promotion of the peer come next, as in any failover
(:mod:`.role`). :mod:`..in_agent.handover` lists all steps.
"""

import time

from ...core.rpc import worker_api as failover_api
from ...core.rpc.dispatch import handles
from .. import worker_api
from ..databases import Databases
from ..failover import promotion
from ..migration.migrator import Migrator
from ..postgres.names import SUBSCRIPTION, SUBSCRIPTION_BULK
from ..storage import schema
from ..streams import subscriptions
from .follower import Follower
from .positions import Positions
from .reversal import Reversal
from .role import DatabaseRole


class Handover:
    """Makes sure that the peer has every write before it takes over."""

    def __init__(
        self,
        databases: Databases,
        role: DatabaseRole,
        follower: Follower,
        positions: Positions,
        migrator: Migrator,
        reversal: Reversal,
    ) -> None:
        self._databases = databases
        self._role = role
        self._follower = follower
        self._positions = positions
        self._migrator = migrator
        self._reversal = reversal

    @handles(worker_api.PrepareReversal)
    def prepare_reversal(self, request: worker_api.PrepareReversal) -> None:
        setup = self._databases.setup
        if not self._migrator.running and promotion.complete_promotion(
            self._databases.connection(), setup.scope, setup.peer_id
        ):
            self._follower.order_peer_addresses(worker_api.OrderPeerAddresses(addresses=request.addresses))
            self._reversal.prepare(setup, self._databases.subscription_dsn, request.patience_s)

    @handles(worker_api.ConfirmWrites)
    def confirm_writes(self, request: worker_api.ConfirmWrites) -> worker_api.WriteConfirmation:
        # A test write before the promotion never reaches the peer.
        writable = schema.is_writable(self._databases.connection())
        began = time.monotonic()
        confirmed = writable and self._wait_for_confirmation(request.patience_s, bulk=True) is not None
        return {"confirmed": confirmed, "took_s": time.monotonic() - began, "writable": writable}

    @handles(failover_api.StopWrites)
    def stop_writes(self, request: failover_api.StopWrites) -> failover_api.WritesStopped:
        until = time.monotonic() + request.within_s
        orderly = self._role.stop_writes(request.patience_s)
        if request.search:
            self._positions.require_no_own_writes()
            return {"orderly": orderly, "confirmed": True}
        self._role.publish_final_sequence_positions()
        with self._role.promotion_lock:
            last_write = self._wait_for_confirmation(until - time.monotonic(), request.bulk)
        reverses = self._reversal.on_delivered(last_write if request.bulk else None)
        return {"orderly": orderly, "confirmed": last_write is not None, "reverses_streams": reverses}

    def _wait_for_confirmation(self, patience_s: float, bulk: bool) -> int | None:
        slot = subscriptions.get_slot_name(SUBSCRIPTION, self._databases.setup.peer_id)
        bulk_slot = None
        if bulk and subscriptions.has_bulk_tables(self._databases.setup.scope):
            bulk_slot = subscriptions.get_slot_name(SUBSCRIPTION_BULK, self._databases.setup.peer_id)
        return promotion.wait_until_peer_confirms_writes(self._databases.connection(), slot, patience_s, bulk_slot)
