"""The rejoin: a returning gateway replicates from the active one again, without a full copy or lost writes.

It does for rows what ``pg_rewind`` does for pages, but keeps the diverged writes in *quarantine*, for an operator to
decide on. In order:

- The agents make sure that this gateway's data is not the newer (``core/node/newest_data.py``).
- This agent asks the peer for the fork point, and sends ``Follow`` to its replicator (:mod:`..in_agent.follower`).
- The replicator checks the schemas, and chooses a rejoin or an initial copy (:mod:`.follow`).
- :meth:`_Rejoin.run` takes its seven steps. The one that replaces rows is the resync (:mod:`.stream_resync`).
- Once this gateway has caught up, the peer's commits wait for it again (``core/decision/commit_mode.py``).

Every step can be repeated after a crash: quarantining is idempotent, the table ``dirty_key`` lists the rows still to
replace, and rows and replication position change in one commit. A gateway that is promoted during a rejoin keeps its
``dirty_key``. The peer finds those entries when it returns, and compares all rows.
"""

import time
from collections.abc import Callable, Collection, Iterable, Sequence
from contextlib import suppress
from typing import Final

import psycopg

from ...core.i18n.sentence import Sentence
from ..api import RejoinSummary
from ..failover import timelines
from ..failover.promotion import ForkPoint
from ..partitions import catching_up
from ..postgres.catalog import (
    Name,
    SchemaMismatch,
    SharedTable,
    describe_local_copies_of_peer_tables,
    read_shared_tables,
)
from ..postgres.connections import fetch_first_value
from ..postgres.failures import translate_errors
from ..postgres.gateways import Gateways
from ..postgres.names import PUBLICATIONS, REJOIN_LOCK
from ..scope.scope import Scope
from ..storage import local_data, migration_state
from ..storage.quarantine_store import Slot, Source
from ..storage.resync_report import report_resync
from ..storage.schema import is_writable
from ..streams import slots, subscriptions, synced_tables
from . import preservation
from .rejoin_facts import read_facts, read_streams
from .rejoin_plan import EVERYTHING, DivergedStream, StreamPlan, list_reasons, plan_stream
from .stream_resync import StreamResync

#: A backlog of up to this many WAL bytes is applied transaction by transaction. A larger one is replaced in bulk.
MAX_APPLIED_BYTES: Final = 4 << 20
#: How long the active gateway's open transactions may keep a rejoin waiting, in seconds.
OPEN_TRANSACTION_TIMEOUT_S: Final = 600.0

_MARK: Final = """INSERT INTO hsmx_cluster.dirty_key (batch, schema_name, table_name)
SELECT gen_random_uuid(), 'hsmx_cluster', unnest(%s::text[])"""


def rejoin(
    gateways: Gateways,
    scope: Scope,
    fork: ForkPoint,
    *,
    progress: Callable[[str], None] = lambda _: None,
    most_applied: int = MAX_APPLIED_BYTES,
    timeout_s: float = OPEN_TRANSACTION_TIMEOUT_S,
    stalled: Collection[str] = (),
) -> RejoinSummary:
    """Resynchronise this gateway's data with the active gateway's, and enable the subscriptions.

    This gateway must have no write lease, no synchronous standby name and no running apply worker. Afterwards the
    subscriptions may still have to catch up. The call may be repeated after any failure.

    :param fork: the WAL positions that the active gateway stored when it was promoted.
    :param most_applied: the largest backlog, in bytes of WAL, that the subscription applies by itself.
    :param timeout_s: how many seconds to wait for open transactions on the active gateway.
    :param stalled: subscriptions whose worker cannot apply a change. Their rows are replaced, if that works.
    :raises DatabaseFailure: a database fails, or a transaction of the active gateway stays open for too long.
    :raises SchemaMismatch: a shared table or column is missing here.
    :raises MalformedMessage: a slot's content cannot be read.
    """
    with translate_errors(Sentence("The resync failed")):
        gateways.own.execute("SELECT pg_advisory_lock(%s)", (REJOIN_LOCK,))
        try:
            return _Rejoin(gateways, scope, fork, progress, most_applied, timeout_s, stalled).run()
        finally:
            with suppress(psycopg.Error):  # a lost session has lost the lock too
                gateways.own.execute("SELECT pg_advisory_unlock(%s)", (REJOIN_LOCK,))


class _Rejoin:
    def __init__(
        self,
        gateways: Gateways,
        scope: Scope,
        fork: ForkPoint,
        progress: Callable[[str], None],
        most_applied: int,
        timeout_s: float,
        stalled: Collection[str],
    ) -> None:
        self._gateways = gateways
        self._own = gateways.own
        self._peer = gateways.peer
        self._scope = scope
        self._source = Source(gateways.own_id, fork.term)
        self._progress = progress
        self._most_applied = most_applied
        self._timeout_s = timeout_s
        self._stalled = stalled
        self._streams = read_streams(gateways, scope, fork)
        self._own_lsn = fetch_first_value(self._own, "SELECT coalesce(own_lsn, '0/0')::text FROM hsmx_cluster.node")
        self._summary = RejoinSummary(ways={}, reasons=[], kept=0, replaced=0, seconds=0.0)

    def run(self) -> RejoinSummary:
        begun = time.monotonic()

        # 1. Find out what has happened to both databases, and plan.
        self._drop_altered_subscriptions()
        facts = read_facts(self._gateways, self._streams)
        plans = [plan_stream(facts, stream) for stream in self._streams]
        self._summary["reasons"] += list_reasons(facts)

        # 2. Discard the WAL positions from which replication cannot continue.
        if facts.positions_are_invalid:
            self._mark_for_comparison([EVERYTHING])
        if facts.positions_are_invalid or facts.migrated:
            self._discard_wal_positions()

        # 3. Quarantine the writes that never reached the peer.
        was_passive = self._has_stayed_passive()
        if not was_passive and not facts.only_migrated:
            self._quarantine_own_writes([plan.stream for plan in plans if plan.knows_own_writes])
        if facts.migrated:
            migration_state.clear_local_change_tracking(self._own)
        if facts.only_migrated:
            sent = list(read_shared_tables(self._peer, PUBLICATIONS).values())
            local_data.record_migrated_parts(self._own, describe_local_copies_of_peer_tables(self._own, sent).values())

        # 4. Give each stream a slot on the peer, and a subscription here.
        self._recreate_peer_slots([plan.stream for plan in plans if plan.recreates_peer_slot])
        self._subscribe()

        # 5. Add the peer's new partitions, replace the rows that differ, and start each stream.
        catching_up.follow_before_streams(self._own, self._peer, preservation.keep_partition)
        for plan in plans:
            self._resync_stream(plan, was_passive, facts.only_migrated, facts.unfilled_on_peer)

        # 6. Record on both gateways that all tables that are still shared are equal now.
        if facts.peer_was_interrupted or facts.own_went_back:
            report_resync(self._own, self._peer, bool(facts.own_went_back))
        for connection in (self._peer, self._own):
            connection.execute("DELETE FROM hsmx_cluster.dirty_key")

        # 7. Provide the slots that the peer will read after the next failover.
        self._reset_own_slots([plan.stream for plan in plans if plan.recreates_own_slot])
        return {**self._summary, "seconds": round(time.monotonic() - begun, 3)}

    def _drop_altered_subscriptions(self) -> None:
        """Drop the subscriptions if one was altered, and mark its tables for comparison."""
        if altered := [state.name for state in subscriptions.read_subscription_states(self._own) if state.altered]:
            self._mark_for_comparison(altered)
            subscriptions.drop_local_subscriptions(self._own)

    def _mark_for_comparison(self, markers: list[str]) -> None:
        """Store which streams must be compared, so that the next rejoin does it if this one is interrupted."""
        self._own.execute(_MARK, (markers,))

    def _discard_wal_positions(self) -> None:
        """Discard all stored WAL positions. Every stream then needs a new slot on the peer.

        Origins and slots cannot move backwards, so they must be dropped. The caller's marker in ``dirty_key`` stays
        until every table has been compared.
        """
        self._own.execute("UPDATE hsmx_cluster.node SET fork_lsn = NULL, fork_bulk_lsn = NULL")
        timelines.record_wal_position_on_peer(self._own, self._peer)
        subscriptions.drop_local_subscriptions(self._own)

    def _has_stayed_passive(self) -> bool:
        """Return whether this gateway has stayed passive since its last rejoin.

        Such a gateway has no unreplicated writes. A promotion would have disabled the subscriptions.
        """
        states = subscriptions.read_subscription_states(self._own)
        return len(states) == len(self._streams) and all(state.enabled for state in states)

    def _quarantine_own_writes(self, streams: Sequence[DivergedStream]) -> None:
        self._progress(Sentence("Looking for changes that never reached the other gateway"))
        own_slots = [Slot(stream.own_slot, stream.publications, stream.fork_lsn, self._own_lsn) for stream in streams]
        self._summary["kept"] += preservation.keep_unsent_writes(self._own, self._source, own_slots)

    def _recreate_peer_slots(self, streams: Sequence[DivergedStream]) -> None:
        self._mark_for_comparison([stream.subscription for stream in streams])
        for stream in streams:
            try:
                slots.recreate_slot(self._peer, stream.peer_slot)
            except psycopg.errors.DiskFull:
                if is_writable(self._peer):  # the rows of a read-only peer can be compared without a slot
                    raise

    def _subscribe(self) -> None:
        """Create the subscriptions in the disabled state, or update their connection string if they already exist."""
        if subscriptions.read_subscription_states(self._own):  # the peer's address or certificate may have changed
            subscriptions.set_conninfo(self._own, self._gateways.conninfo)
        else:
            subscriptions.subscribe(
                self._own, self._gateways.conninfo, self._scope, self._gateways.own_id, enabled=False
            )

    def _resync_stream(
        self, plan: StreamPlan, was_passive: bool, only_migrated: bool, unfilled: frozenset[Name]
    ) -> None:
        """Resynchronise one stream and enable its subscription.

        :param unfilled: the tables of which the peer may lack rows that the stream had delivered.
        """
        name = plan.stream.subscription
        tables = read_shared_tables(self._peer, plan.stream.publications, self._scope)
        ours = set(tables) | set(read_shared_tables(self._own, plan.stream.publications))
        never_synced = frozenset[Name]()
        if was_passive:
            synced_tables.mark_recreated_tables(self._own, tables.values())
        elif not only_migrated:
            never_synced = self._list_never_synced_tables(tables.values())
        never_synced |= unfilled & set(tables)
        dirty = set(self._own.execute("SELECT DISTINCT schema_name, table_name FROM hsmx_cluster.dirty_key")) & ours
        if lacking := dirty - set(tables):
            raise SchemaMismatch(
                Sentence("The active gateway does not share the table %(lacking)s.", lacking=".".join(min(lacking))),
                Sentence("Install the same firmware on both gateways."),
            )
        self._keep_local_data(name, tables, dirty, only_migrated)
        resync = StreamResync(
            self._gateways, self._scope, self._source, self._progress, plan, never_synced, name in self._stalled
        )
        self._summary["ways"][name] = resync.run(bool(dirty), self._most_applied, self._timeout_s)
        self._summary["kept"] += resync.quarantined
        self._summary["replaced"] += resync.replaced
        synced_tables.record_synced_tables(self._own, tables.values())
        subscriptions.alter(self._own, name, "ENABLE")

    def _keep_local_data(
        self, stream: str, tables: dict[Name, SharedTable], dirty: set[Name], only_migrated: bool
    ) -> None:
        """Keep what was written here while it was local or unlogged. No slot has it."""
        was_active = not subscriptions.was_only_passive(self._own)
        subscribed = subscriptions.read_subscribed_tables(self._own, stream)
        # The resync leaves the others to .new_tables.
        replaced = {name: table for name, table in tables.items() if subscribed.get(name, was_active)}
        # For a former active gateway, the resync counts the rows of a whole such table as its own writes.
        whole = replaced if only_migrated else () if was_active else dirty & set(replaced)
        with self._own.transaction():
            unreplicated = synced_tables.take_unreplicated_tables(self._own, (tables[name] for name in whole))
            preservation.keep_local_data(self._own, self._peer, replaced.values(), unreplicated)

    def _list_never_synced_tables(self, tables: Iterable[SharedTable]) -> frozenset[Name]:
        """Return the tables that were too new to be replicated when the gateways' data diverged.

        No slot contains the rows written to those tables before they were published.
        """
        never_synced = synced_tables.list_never_synced_tables(self._own, self._peer, tables)
        if never_synced:
            self._summary["reasons"].append(
                Sentence(
                    "Not yet replicated at the failover: %(tables)s",
                    tables=", ".join(sorted(name for _, name in never_synced)),
                )
            )
        return never_synced

    def _reset_own_slots(self, lost: Sequence[DivergedStream]) -> None:
        """Recreate this gateway's lost slots.

        The changes in all its slots are already quarantined, so the slots may be advanced from now on.
        """
        for stream in lost:
            self._own.execute(
                "SELECT pg_drop_replication_slot(slot_name) FROM pg_replication_slots WHERE slot_name = %s",
                (stream.own_slot,),
            )
        slots.create_slots(self._own, self._scope, self._gateways.peer_id)
