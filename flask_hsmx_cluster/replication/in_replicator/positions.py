"""Says what each database has of the other's writes. From that, the agents decide whose data is newest.

This runs in the replicator process, for :mod:`..in_agent.divergence`. It also gives a rejoining peer the *fork
point*: the LSNs of both databases at this one's promotion.
"""

from functools import partial

from ...core.i18n.sentence import Sentence
from ...core.rpc.dispatch import handles
from ...errors import RequestRefused
from .. import worker_api
from ..databases import Databases
from ..failover import own_writes, promotion
from ..failover.condition import DatabaseCondition
from ..migration.migrator import Migrator
from ..peer_api import ReceivedPositions
from ..postgres import identity
from ..postgres.names import SUBSCRIPTION
from ..resync.follow import CopyOrRejoinTask
from ..storage import migration_state, schema
from ..streams import subscriptions
from .reversal import Reversal
from .role import DatabaseRole


class Positions:
    """Reads this database's WAL positions, and searches its WAL for writes that the peer lacks."""

    def __init__(
        self,
        databases: Databases,
        role: DatabaseRole,
        following: CopyOrRejoinTask,
        migrator: Migrator,
        reversal: Reversal,
    ) -> None:
        self._databases = databases
        self._role = role
        self._following = following
        self._migrator = migrator
        self._reversal = reversal
        #: What the peer had of this WAL at the last comparison.
        self._peer_received = ReceivedPositions(lsn="0/0", bulk_lsn="0/0")

    @handles(worker_api.GetReceivedPositions)
    def get_received_positions(self) -> worker_api.OwnReceivedPositions:
        is_delivered = self._reversal.await_outcome()
        connection = self._databases.connection()
        is_whole = not self._following.under_way() and own_writes.is_whole(
            connection, self._databases.require_peer().system
        )
        has_served = own_writes.has_served(connection)
        copy = own_writes.read_copy_state(connection)
        return {
            **own_writes.read_received_positions(connection),
            "may_be_newest": has_served and is_whole and not self._migrator.running,
            "has_served": has_served
            and copy != "none"
            and self._databases.continuity.poll(connection) is DatabaseCondition.SOUND,
            "is_whole": is_whole and not migration_state.is_pending(connection),
            "copy": copy,
            "is_delivered": is_delivered and not has_served,
        }

    @handles(worker_api.FindOwnWrites)
    def find_own_writes(self, request: worker_api.FindOwnWrites) -> worker_api.OwnWrites:
        self._peer_received = request.received
        main, *bulk = subscriptions.list_subscription_names(self._databases.setup.scope)
        with self._databases.open() as connection:
            search = partial(
                own_writes.has_own_writes,
                connection,
                peer_id=self._databases.setup.peer_id,
                received=request.received,
                fenced_lsn=None if schema.is_writable(connection) else self._role.fenced_lsn,
            )
            has_gone_back = own_writes.has_gone_back(connection, request.received)
            in_main = migration_state.is_pending(connection) or search([main])
            only_bulk = not in_main and search(bulk)
        return {"has_gone_back": has_gone_back, "has_own_writes": in_main or only_bulk, "only_bulk": only_bulk}

    def require_no_own_writes(self) -> None:
        """Refuse if the main stream has a write beyond what the peer had received at the last comparison."""
        with self._databases.open() as connection:
            if own_writes.has_own_writes(
                connection, [SUBSCRIPTION], self._databases.setup.peer_id, self._peer_received
            ):
                raise RequestRefused(Sentence("its database is not replicating"))

    @handles(worker_api.GetForkPoint)
    def get_fork_point(self, request: worker_api.GetForkPoint) -> worker_api.OwnForkPositions:
        connection = self._databases.connection()
        setup = self._databases.setup
        if not (request.is_passive or promotion.complete_promotion(connection, setup.scope, setup.peer_id)):
            raise RequestRefused(
                Sentence("The active gateway's database is not writable yet."),
                Sentence("The gateway retries automatically."),
            )
        self._role.assign_server_run_number(connection)
        [(term, lsn, bulk_lsn, own_lsn, peer_id)] = connection.execute(
            "SELECT term, coalesce(fork_lsn, '0/0')::text, coalesce(fork_bulk_lsn, '0/0')::text, "
            "coalesce(own_lsn, '0/0')::text, peer_id FROM hsmx_cluster.node"
        )
        return {
            "term": term,
            "lsn": lsn,
            "bulk_lsn": bulk_lsn,
            "own_lsn": own_lsn,
            "peer_id": peer_id,
            "system": identity.read_system_id(connection),
        }
