"""Makes the passive gateway's database replicate from (*follow*) the active one's.

This runs in the replicator process, at the requests of :mod:`..in_agent.follower`. A *stream* is a subscription with
its slot on the peer. It is *stalled* if its apply worker keeps failing, or does not run.
"""

import time
from collections.abc import Callable, Sequence

from ...core.i18n.sentence import Sentence
from ...core.linux.clock import boot_time_s
from ...core.rpc.dispatch import handles
from .. import worker_api
from ..api import CopyOrRejoinStatus
from ..checks import schema_comparison
from ..checks.audit import ServerAudit
from ..checks.checks import CheckTask
from ..checks.stream_stalls import ApplyStallDetector
from ..databases import Databases
from ..failover import promotion, timelines
from ..failover.apply_flush import ApplyFlushController
from ..migration import set_aside
from ..migration.migrator import Migrator
from ..partitions.follower import PartitionFollower
from ..postgres.connections import FAST_KEEPALIVES, Connection, connect, fetch_first_value
from ..postgres.failures import translate_errors
from ..postgres.names import FOLLOWING
from ..resync.follow import CopyOrRejoinTask, ReplicationSource
from ..resync.preservation import keep_partition
from ..streams import slots, subscriptions
from ..streams.launcher import ReplicationLauncherWatchdog
from .reversal import Reversal
from .role import DatabaseRole

#: Seconds to wait for a background copy or rejoin to end after its sessions were terminated.
STOP_FOLLOWING_TIMEOUT_S = 1.0


class Follower:
    """Starts the incoming streams, keeps them running, and stops them.

    :param checking: the periodic checks. They may change rows and subscriptions, so they are stopped too.
    :param follows: returns whether a fresh report finds all streams enabled, and none stalled.
    :ivar task: runs the initial copy or the rejoin.
    """

    def __init__(
        self,
        databases: Databases,
        role: DatabaseRole,
        migrator: Migrator,
        reversal: Reversal,
        audit: ServerAudit,
        checking: CheckTask,
        follows: Callable[[], bool],
    ) -> None:
        self._databases = databases
        self._role = role
        self._migrator = migrator
        self._reversal = reversal
        self._audit = audit
        self._checking = checking
        self._follows = follows
        self.stalls = ApplyStallDetector()
        self._stalled = False
        self._flush_control = ApplyFlushController(
            databases.open,
            lambda: connect(databases.peer_dsn, "hsmx_cluster flush control", **FAST_KEEPALIVES),
            lambda: [
                subscriptions.get_slot_name(name, databases.setup.node_id)
                for name in subscriptions.list_subscription_names(databases.setup.scope)
            ],
            lambda: databases.setup.peer_id,
        )
        self._launcher = ReplicationLauncherWatchdog(lambda: databases.open_peer("hsmx_cluster launcher"))
        self.partitions = PartitionFollower(
            lambda: databases.open(FOLLOWING),
            lambda: databases.open_peer("hsmx_cluster partitions", **FAST_KEEPALIVES),
            keep_partition,
        )
        self.task = CopyOrRejoinTask(
            lambda: databases.open(FOLLOWING),
            lambda: databases.setup.scope,
            self._require_fit_to_follow,
            self._on_replication_started,
            lambda took_s: self.stalls.record_failed_resync(took_s, boot_time_s()),
        )

    # -- starting ----------------------------------------------------------------------------------------------

    @handles(worker_api.Follow)
    def follow(self, request: worker_api.Follow) -> CopyOrRejoinStatus:
        setup = self._databases.setup
        self._databases.require_peer()
        self._role.require_read_only(self._databases.connection())
        self._migrator.resume(cut_off=False)  # the other gateway has taken over
        # A planned failover has reversed replication since the agent's last report, so no rejoin is needed.
        if self._reversal.await_outcome() and self._follows():
            return self.task.state()
        self._reversal.cancel()
        self._databases.continuity.request_rejoin_if_ahead_of_peer(
            self._databases.connection(), request.fork.get("system", "")
        )
        # A stalled stream is not resynced while the last copy or rejoin still reports an error.
        due = self._stalled and not self.task.state()["error"]
        self._stalled = False
        stalled = self.stalls.take_streams_due_for_resync(boot_time_s()) if due else frozenset[str]()
        other = ReplicationSource(
            setup.node_id,
            setup.peer_id,
            self._databases.subscription_dsn,
            self._databases.peer_dsn,
            request.fork,
            stalled,
        )
        return self.task.begin(other)

    def _require_fit_to_follow(self, connection: Connection, peer: Connection) -> None:
        self._role.require_read_only(connection)  # a promotion ends only the sessions that are open when it begins
        setup = self._databases.setup
        schema_comparison.require_compatible_schema(connection, peer, setup.scope, setup.name, setup.peer_name)

    def _on_replication_started(self) -> None:
        self.retry_now()
        self._flush_control.ensure_running(restart=True)
        self._audit.wake()  # the audit records which tables have rows now
        with translate_errors(Sentence("Replication cannot be started")), self._databases.open(FOLLOWING) as connection:
            set_aside.restore_local_columns(connection, self._databases.setup.scope)

    # -- running -----------------------------------------------------------------------------------------------

    def maintain(self, connection: Connection) -> None:
        """Watch the apply workers, and keep the slots ready that the peer would read after a failover."""
        setup = self._databases.setup
        # Read before the subscriptions, so that the slots skip no write of a promotion that comes in between.
        passive_until = fetch_first_value(connection, "SELECT pg_current_wal_flush_lsn()::text")
        streams = subscriptions.read_subscription_states(connection)
        # Keep a known stall while a resync has disabled the subscription.
        if not (self.stalls.stall and self.task.under_way()):
            self._stalled = self.stalls.observe(streams, boot_time_s())
        # Until this gateway replicates from its peer, its slots may hold writes that must be quarantined.
        if self._are_all_subscriptions_enabled(connection, streams) and not self.task.under_way():
            slots.replace_lost_slots(connection, setup.scope, setup.peer_id)
            slots.advance_slots(connection, setup.scope, setup.peer_id, passive_until)
            if self._databases.peer_dsn:
                self._flush_control.logins.reset_if_changed(self.stalls.stall)
                self._flush_control.ensure_running()
                self.partitions.maintain(connection)
                self._launcher.observe(connection, streams, time.monotonic(), self.stalls.retries.delay_s)

    def is_following(self, connection: Connection, streams: Sequence[subscriptions.SubscriptionState]) -> bool:
        return self._are_all_subscriptions_enabled(connection, streams) and not self._stalled

    def _are_all_subscriptions_enabled(
        self, connection: Connection, streams: Sequence[subscriptions.SubscriptionState]
    ) -> bool:
        """Return whether all required subscriptions are enabled. An interrupted rejoin leaves some of them disabled."""
        enabled = {stream.name for stream in streams if stream.enabled and not stream.altered}
        needed = set(subscriptions.list_subscription_names(self._databases.setup.scope))
        # A running migration gets a looser check, because it marks rows for a resync and may drop the last bulk table.
        if self._migrator.running:
            return enabled >= needed
        return enabled == needed and not fetch_first_value(
            connection, "SELECT EXISTS (SELECT FROM hsmx_cluster.dirty_key)"
        )

    @handles(worker_api.OrderPeerAddresses)
    def order_peer_addresses(self, request: worker_api.OrderPeerAddresses) -> None:
        peer = self._databases.setup.peer
        if (
            peer is None
            or not self._databases.subscription_dsn
            or set(request.addresses) != set(peer.addresses)
            or self.task.under_way()
        ):
            return
        self._databases.set_peer_addresses(peer, request.addresses)
        if subscriptions.set_conninfo(self._databases.connection(), self._databases.subscription_dsn):
            self._flush_control.ensure_running(restart=True)

    @handles(worker_api.RetryNow)
    def retry_now(self) -> None:
        self.stalls.retry_now()
        self._flush_control.logins.reset()
        self.partitions.logins.reset()

    # -- stopping ----------------------------------------------------------------------------------------------

    @handles(worker_api.PauseSubscriptions)
    def pause_subscriptions(self) -> None:
        if self.task.under_way():  # a rejoin checks the peer's history itself
            return
        with self._role.promotion_lock:
            if any(stream.enabled for stream in subscriptions.read_subscription_states(self._databases.connection())):
                subscriptions.pause(self._databases.connection())
                # A blocked worker would hold up the peer's shutdown.
                promotion.terminate_apply_workers(self._databases.connection())
        # This must precede the next checkpoint, which may come during the pause.
        timelines.record_start_lsn(self._databases.connection())

    def stop_tasks(self, connection: Connection) -> None:
        """Stop the background tasks that follow the peer. A task that has just started may have no session yet."""
        deadline = time.monotonic() + STOP_FOLLOWING_TIMEOUT_S
        self._reversal.cancel()
        promotion.terminate_following_sessions(connection)
        while (self.task.under_way() or self._checking.under_way()) and time.monotonic() < deadline:
            time.sleep(STOP_FOLLOWING_TIMEOUT_S / 50)
            promotion.terminate_following_sessions(connection)

    def forget_stalls(self) -> None:
        self.stalls.observe((), boot_time_s())
