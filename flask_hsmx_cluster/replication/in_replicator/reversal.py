"""Reverses the direction of replication at a planned failover, without the rejoin that a fault needs.

Creating subscriptions is slow, and the peer's first commits will wait for them. So the active gateway subscribes to its
peer beforehand, while writes go on, but leaves that transaction open. It commits once the peer has every write and is
promoted. If anything goes wrong, the session ends without a commit, and the gateway rejoins as after a fault.

This runs in the replicator of the gateway that hands over. :mod:`..in_agent.handover` lists all steps.
"""

import logging
import threading
from collections.abc import Callable
from contextlib import closing, suppress
from typing import Final

import psycopg

from ...core.i18n.sentence import Sentence
from ...core.linux.clock import boot_time_s, wait_until
from ...errors import ClusterError
from ..checks.schema_comparison import require_compatible_schema
from ..config import ReplicatorConfig
from ..postgres.catalog import SharedTable, read_shared_tables
from ..postgres.connections import Connection, fetch_first_value
from ..postgres.failures import translate_errors
from ..postgres.names import FOLLOWS
from ..storage import local_data, migration_state, publication_checks
from ..streams import origins, subscriptions, synced_tables

log = logging.getLogger(__name__)
#: The open transaction waits this many seconds for the handover, and then this many for the peer's promotion.
HANDOVER_TIMEOUT_S: Final = 10.0
PROMOTION_TIMEOUT_S: Final = 1.0
LOCK_POLL_INTERVAL_S: Final = 0.05
PROMOTION_POLL_INTERVAL_S: Final = 0.003
#: This gateway's other database work pauses at most this many seconds while the reversed streams start, because the
#: peer's commits wait for them.
START_TIMEOUT_S: Final = 1.0
START_POLL_INTERVAL_S: Final = 0.2
_IS_IN_SYNC: Final = f"""SELECT EXISTS (SELECT FROM pg_stat_activity WHERE application_name = '{FOLLOWS}')
AND NOT EXISTS (SELECT FROM hsmx_cluster.dirty_key)"""
_BLOCKS: Final = (
    "SELECT EXISTS (SELECT FROM pg_locks WHERE NOT granted AND pg_backend_pid() = ANY(pg_blocking_pids(pid)))"
)
_IS_PROMOTED: Final = "SELECT fork_lsn - '0/0' > %s FROM hsmx_cluster.node"
#: Selects where the peer's own writes begin, if its slots have them all.
#: The message flushes the promotion. Otherwise a crash could undo it, and each gateway would follow the other.
_START: Final = """SELECT own_lsn::text, pg_logical_emit_message(true, 'hsmx_cluster', 'settled') FROM hsmx_cluster.node
WHERE NOT EXISTS (SELECT FROM hsmx_cluster.dirty_key) AND %s::text[] <@ ARRAY(
    SELECT slot_name::text FROM pg_replication_slots WHERE wal_status <> 'lost' AND confirmed_flush_lsn <= own_lsn)"""
_HAS_STARTED: Final = """SELECT bool_and(active) AND max(confirmed_flush_lsn) > %s FROM pg_replication_slots
WHERE slot_name = ANY(%s)"""


class Reversal:
    """Reverses the direction of replication on a thread, one attempt at a time.

    :param open_own: opens a session that a promotion terminates.
    :param on_reversed: is told how many seconds it took after the handover.
    """

    def __init__(
        self,
        open_own: Callable[[], Connection],
        open_peer: Callable[[], Connection],
        on_reversed: Callable[[float], None],
    ) -> None:
        self._open_own = open_own
        self._open_peer = open_peer
        self._on_reversed = on_reversed
        self._thread = threading.Thread()
        self._decided = threading.Event()
        self._expires_at = 0.0
        self._is_prepared = self._has_reversed = False
        self._last_write: int | None = None

    def prepare(self, setup: ReplicatorConfig, conninfo: str, timeout_s: float) -> None:
        """Begin or prolong an attempt, and wait until it is prepared or given up."""
        self._expires_at = boot_time_s() + HANDOVER_TIMEOUT_S
        if not self._thread.is_alive():
            self._is_prepared = False
            self._last_write = None
            self._decided.clear()
            self._thread = threading.Thread(target=self._run, args=(setup, conninfo), name="reversal", daemon=True)
            self._thread.start()
        wait_until(lambda: self._is_prepared or not self._thread.is_alive(), timeout_s, LOCK_POLL_INTERVAL_S)

    def on_delivered(self, last_write: int | None) -> bool:
        """Note the WAL position up to which the peer has applied all streams, after writes have stopped.

        :return: whether the streams are about to be reversed.
        """
        # A crash of the peer could lose bulk rows that it has applied but not flushed. A session that was opened before
        # the delivery would end with such a crash, so only an attempt that is already prepared may go on.
        if self._is_prepared and not self._decided.is_set():
            self._last_write = last_write
        return self._last_write is not None and self._thread.is_alive()

    def on_demoted(self) -> None:
        self._decided.set()

    def cancel(self) -> None:
        self._last_write = None
        self._has_reversed = False
        self._decided.set()

    def await_outcome(self) -> bool:
        """Return whether the streams were reversed at the end of this gateway's last term."""
        if self._decided.is_set() and self._thread.is_alive():
            self._thread.join(PROMOTION_TIMEOUT_S + START_TIMEOUT_S)
            self._last_write = None  # a rejoin may begin now
        return self._has_reversed

    def _run(self, setup: ReplicatorConfig, conninfo: str) -> None:
        try:
            with (
                translate_errors(Sentence("Replication cannot be started")),
                closing(self._open_own()) as own,  # unlike the connection's own context, this never commits
                self._open_peer() as peer,
            ):
                self._is_prepared = _subscribe_uncommitted(own, peer, setup, conninfo)
                if self._is_prepared and self._await_handover(own):
                    self._reverse(own, peer, setup)
        except ClusterError as error:
            log.info("Replication is not reversed at once: %s", error.message)

    def _await_handover(self, own: Connection) -> bool:
        """Return whether the handover delivered every write. Give up if it is late, or our locks block a session."""
        while not self._decided.wait(LOCK_POLL_INTERVAL_S):
            if boot_time_s() > self._expires_at or fetch_first_value(own, _BLOCKS):
                return False
        return self._last_write is not None

    def _reverse(self, own: Connection, peer: Connection, setup: ReplicatorConfig) -> None:
        began = boot_time_s()
        names = subscriptions.list_subscription_names(setup.scope)
        slots = [subscriptions.get_slot_name(name, setup.node_id) for name in names]
        is_promoted = not publication_checks.find_altered_publications(own) and wait_until(
            lambda: fetch_first_value(peer, _IS_PROMOTED, self._last_write),
            PROMOTION_TIMEOUT_S,
            PROMOTION_POLL_INTERVAL_S,
        )
        start = fetch_first_value(peer, _START, slots) if is_promoted else None
        if start is None or self._last_write is None:
            return
        # Commit the subscriptions first, because a rollback would not undo advancing their origins.
        own.execute("COMMIT AND CHAIN")
        for name in names:
            origins.advance_origin(own, name, start)
            subscriptions.alter(own, name, "ENABLE")
        own.commit()
        self._has_reversed = True
        took_s = boot_time_s() - began
        with suppress(psycopg.Error):
            wait_until(
                lambda: fetch_first_value(peer, _HAS_STARTED, start, slots), START_TIMEOUT_S, START_POLL_INTERVAL_S
            )
        if self._has_reversed:  # a promotion of this gateway meanwhile would have cleared the flag
            self._on_reversed(took_s)


def _subscribe_uncommitted(own: Connection, peer: Connection, setup: ReplicatorConfig, conninfo: str) -> bool:
    """Create disabled subscriptions in an open transaction. Return False if a rejoin would have more to do."""
    if (
        not fetch_first_value(own, _IS_IN_SYNC)
        or migration_state.is_pending(own, peer)
        or publication_checks.find_altered_publications(own)
    ):
        return False
    require_compatible_schema(own, peer, setup.scope, setup.name, setup.peer_name)
    tables: list[SharedTable] = []
    for name in subscriptions.list_subscription_names(setup.scope):
        ours, theirs = (read_shared_tables(server, subscriptions.PUBLICATIONS_OF[name]) for server in (own, peer))
        if ours.keys() != theirs.keys() or synced_tables.list_uncopied_tables(peer, ours.values()):
            return False
        tables += theirs.values()
    if local_data.list_endangered_parts(own, tables):
        return False
    # The timeout frees the locks if this process freezes. The first applied commit flushes the subscriptions.
    own.execute("SET idle_in_transaction_session_timeout = '3s'; SET synchronous_commit = off; BEGIN")
    subscriptions.subscribe(own, conninfo, setup.scope, setup.node_id, enabled=False)
    synced_tables.record_synced_tables(own, tables)
    return True
