"""Decides when the passive gateway repeats the active one's changes of partitions: as it follows, and before it does.

A partition is created at once, because its first row stops the stream. It is removed once the streams have delivered
its last row. While the gateways' migrations differ, nothing is changed.
"""

from __future__ import annotations

import logging
import select
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from functools import cache
from typing import Final
from uuid import UUID

import psycopg

from ...core.backoff import Backoff
from ...core.i18n.sentence import Sentence
from ...core.linux.clock import boot_time_s
from ...errors import ClusterError, Finding
from ..postgres.catalog_version import read_catalog_version
from ..postgres.connections import Connection, fetch_first_value
from ..postgres.failures import translate_errors
from ..postgres.names import REJOIN_LOCK
from ..storage import migration_state, partition_register
from ..storage.partition_register import Partition
from ..streams import subscriptions
from .changes import Keeper, PartitionChanges, walk
from .plan import Plan, make_plan

log = logging.getLogger(__name__)
#: The peer announces a new partition. Other changes are looked for after this many seconds.
POLL_INTERVAL_S: Final = 1.0
#: Unfinished work is tried again after these delays, in seconds.
FIRST_RETRY_DELAY_S: Final = 0.25
MAX_RETRY_DELAY_S: Final = 4.0
#: The thread ends if :meth:`PartitionFollower.maintain` is not called for this many seconds.
IDLE_TIMEOUT_S: Final = 3.0
#: For this many seconds, a new partition still gets the indexes, constraints and rights that the peer's gets.
COMPLETION_S: Final = 300.0
#: The apply worker queues behind a change that waits for its lock, and the peer's commits with it. On the peer, a
#: longer wait could end the app's own change as a deadlock.
_SHORT_WAITS: Final = b"SET lock_timeout = '100ms'"
#: PostgreSQL cancels an autovacuum that is in the way only when it checks for a deadlock.
_CANCEL_AUTOVACUUM: Final = b"SET deadlock_timeout = '20ms'"
_OWN_SOURCES: Final = (partition_register.TABLE, "hsmx_cluster.publication_row", "hsmx_cluster.followed")
_COMPLETING: Final = ("pg_class", "pg_index", "pg_constraint", "pg_attribute")
_SLOTS: Final = """SELECT array_agg(subslotname::text) FROM pg_subscription JOIN pg_database d ON d.oid = subdbid
WHERE datname = current_database() AND subname::text = ANY(%s)"""
_IS_DELIVERED: Final = """SELECT bool_and(confirmed_flush_lsn >= %s::pg_lsn) FROM pg_replication_slots
WHERE slot_name::text = ANY(%s)"""


@dataclass
class Outcome:
    """What one pass has done.

    :ivar is_settled: nothing is left to do until a register changes.
    """

    is_settled: bool = True
    created: list[UUID] = field(default_factory=list)
    findings: list[Finding] = field(default_factory=list)


def follow_partitions(
    own: Connection,
    peer: Connection,
    may_remove: Callable[[Partition], bool],
    keep: Keeper,
    refills: bool = True,
    archives: bool = False,
) -> Outcome:
    """Repeat the peer's changes of partitions. One that fails keeps no other from being made.

    :param may_remove: returns whether no row is on its way to a partition that the peer has removed.
    :param refills: whether a table is marked for a resync if it lacks rows that no stream will bring.
    :param archives: whether a partition is archived before it is removed.
    """
    outcome = Outcome()
    roots = partition_register.read_roots(own)
    if not roots or not partition_register.is_readable(peer):
        return outcome
    theirs = partition_register.read_partitions(peer)

    def plan() -> Plan:
        return make_plan(partition_register.read_partitions(own), theirs, roots)

    if (steps := plan()).is_empty():
        return outcome
    if _do_migrations_differ(own, peer):  # read last, because a migration may have made these changes
        return Outcome(is_settled=False)
    changes = PartitionChanges(own, peer, keep, refills)
    due = {entry.id for entry in steps.removals if may_remove(entry)}
    outcome.is_settled = all(entry.id in due for entry in steps.removals)
    if archives:  # also before a detach, because the later drop is repeated without that
        for name in sorted({mine.name for mine, entry in (*steps.detach, *steps.drop) if entry.id in due}):
            changes.keep(name)
    if due:
        _remove(own, changes, steps, due, outcome)
        steps = plan()
    for mine, entry in steps.rename:
        with _attempt(own, mine.name, outcome):
            changes.rename(mine, entry)
    _add(own, changes, plan() if steps.rename else steps, outcome)
    return outcome


def _do_migrations_differ(own: Connection, peer: Connection) -> bool:
    ours, theirs = migration_state.read_state(own), migration_state.read_state(peer)
    return ours.running or theirs.running or ours.revision != theirs.revision


def _remove(own: Connection, changes: PartitionChanges, steps: Plan, due: set[UUID], outcome: Outcome) -> None:
    attached = set()
    for mine, entry in steps.detach:
        attached.add(entry.id)
        if entry.id in due:
            with _attempt(own, mine.name, outcome):
                changes.detach(mine, entry)
                attached.remove(entry.id)
    for mine, entry in steps.drop:
        if entry.id in due - attached:
            with _attempt(own, mine.name, outcome):
                changes.drop(mine, entry)
    unknown = [entry for entry in steps.unknown if entry.id in due]
    with own.transaction():
        for entry in unknown:
            partition_register.store(own, entry, "", "lost")
        for root in {entry.root for entry in unknown}:  # their rows may have gone to another partition here
            changes.refill(root)


def _add(own: Connection, changes: PartitionChanges, steps: Plan, outcome: Outcome) -> None:
    with own.transaction():
        for twin, entry in steps.twins:
            partition_register.store(own, entry, twin.name, "attached")
        for root in steps.refilled:
            changes.refill(root)
    for missing in steps.create:
        for each in walk(missing):
            # This gateway removed it just before a failover. The peer has served it since, so that is no evidence now.
            if each.former and each.former.state != "lost":
                partition_register.store(own, each.peer, each.former.name, "lost")
        with _attempt(own, missing.peer.name, outcome):
            changes.create(missing)
            outcome.created += (each.peer.id for each in walk(missing))


@contextmanager
def _attempt(own: Connection, name: str, outcome: Outcome) -> Iterator[None]:
    try:
        yield
    except psycopg.DatabaseError as error:
        if own.broken or not error.sqlstate:
            raise
        outcome.is_settled = False
        text = Sentence(
            "The partition %(name)s cannot follow the active gateway's. PostgreSQL reports: %(detail)s.",
            name=name,
            detail=error.diag.message_primary,
        )
        remedy = Sentence("Remove that cause on the passive gateway. It then tries again.")
        outcome.findings.append(Finding("schema_partition", text, remedy, blocking=False))


def follow_before_copy(own: Connection, peer: Connection, keep: Keeper) -> None:
    """Take over the peer's partitions, once this gateway's rows are archived."""
    follow_partitions(own, peer, lambda _entry: True, keep, refills=False)


def follow_before_resync(own: Connection, peer: Connection, keep: Keeper, replaces_rows: bool, archives: bool) -> None:
    """Take over the peer's partitions in a rejoin, once this gateway's own writes are in quarantine.

    :param replaces_rows: a snapshot takes the place of the backlog, so no removal needs to wait for that.
    :param archives: this gateway may have rows that the peer lacks, and that are not in quarantine yet.
    """
    outcome = follow_partitions(own, peer, lambda _entry: replaces_rows, keep, archives=archives)
    if outcome.findings and not replaces_rows:  # a removed partition may be in the way of a new one
        outcome = follow_partitions(own, peer, lambda _entry: True, keep, archives=archives)
    for finding in outcome.findings:
        log.warning("%s", finding.text)


class PartitionFollower:
    """A thread that watches the peer's register while this gateway follows, if a shared table is partitioned.

    :param open_own: opens a session that a promotion terminates. That takes time, so it is open only for a change.
    :ivar findings: the changes that fail.
    """

    def __init__(self, open_own: Callable[[], Connection], open_peer: Callable[[], Connection], keep: Keeper) -> None:
        self._open_own = open_own
        self._open_peer = open_peer
        self._keep = keep
        self._thread = threading.Thread()
        self.logins = Backoff(1.0)
        self.findings: list[Finding] = []
        self._own_version: object = None
        self._has_roots = False
        self._wanted_until = 0.0
        self._removed_at: dict[UUID, str] = {}  # the peer's WAL position when each removal was first seen
        self._created_at: dict[UUID, float] = {}

    def maintain(self, connection: Connection) -> None:
        """Keep the thread running. Call this about once a second while this gateway follows."""
        if (version := read_catalog_version(connection, *_OWN_SOURCES)) != self._own_version:
            self._has_roots = bool(partition_register.read_roots(connection))
            self._own_version = version
        if self._has_roots:
            now = boot_time_s()
            self._wanted_until = now + IDLE_TIMEOUT_S
            if not self._thread.is_alive() and self.logins.begin_attempt_if_due(now):
                self._thread = threading.Thread(target=self._run, name="partitions", daemon=True)
                self._thread.start()

    def _run(self) -> None:
        try:
            with translate_errors(Sentence("The shared tables cannot be inspected")), self._open_peer() as peer:
                if partition_register.is_readable(peer):
                    self._watch(peer)
        except ClusterError as error:
            log.debug("The partitions are not followed: %s", error.message)
        finally:
            self.findings = []

    def _watch(self, peer: Connection) -> None:
        settled: object = None
        retries = Backoff(FIRST_RETRY_DELAY_S, MAX_RETRY_DELAY_S)
        announced = threading.Event()
        peer.add_notify_handler(lambda _notification: announced.set())
        peer.execute(f"LISTEN {partition_register.CHANNEL}".encode())
        while (now := boot_time_s()) < self._wanted_until:
            announced.clear()
            self._created_at = {each: at for each, at in self._created_at.items() if now < at + COMPLETION_S}
            sources = partition_register.TABLE, *(_COMPLETING if self._created_at else ())
            version = self._own_version, read_catalog_version(peer, *sources)
            retries.reset_if_changed(version)
            if version != settled and retries.begin_attempt_if_due(now):
                with self._open_own() as own:
                    settled = version if self.follow(own, peer) else None
                self.logins.reset()
            if not announced.is_set():
                select.select([peer], [], [], POLL_INTERVAL_S if version == settled else FIRST_RETRY_DELAY_S)

    def follow(self, own: Connection, peer: Connection) -> bool:
        """Make one pass, and return whether nothing is left to do. The session must be closed afterwards."""
        streams = subscriptions.read_subscription_states(own)
        is_following = bool(streams) and all(stream.enabled for stream in streams)
        if not is_following or not fetch_first_value(own, "SELECT pg_try_advisory_lock_shared(%s)", REJOIN_LOCK):
            return False
        for server in (own, peer):
            server.execute(_SHORT_WAITS)
        own.execute(_CANCEL_AUTOVACUUM)
        slots = fetch_first_value(own, _SLOTS, list(subscriptions.PUBLICATIONS_OF))
        removed_at = {}

        # Each is asked once a pass, so that a partition is not due before the parent that it has left with.
        read_position = cache(lambda: fetch_first_value(peer, "SELECT pg_current_wal_insert_lsn()"))
        has_reached = cache(lambda position: fetch_first_value(peer, _IS_DELIVERED, position, slots))

        def is_delivered(entry: Partition) -> bool:
            removed_at[entry.id] = self._removed_at.get(entry.id) or read_position()
            return bool(has_reached(removed_at[entry.id]))

        outcome = follow_partitions(own, peer, is_delivered, self._keep)
        self._removed_at = removed_at
        if self._created_at:
            self._complete(own, peer, outcome)
        self._created_at |= dict.fromkeys(outcome.created, boot_time_s())
        self.findings = outcome.findings
        return outcome.is_settled and not outcome.created  # the peer may have gone on meanwhile

    def _complete(self, own: Connection, peer: Connection, outcome: Outcome) -> None:
        """A job may add an index or a right in a later transaction than the partition."""
        ours, theirs = (
            {(each.id, each.name) for each in partition_register.read_partitions(server) if each.state == "attached"}
            for server in (own, peer)
        )
        if _do_migrations_differ(own, peer):
            self._created_at = {}  # each gateway's migration makes its own changes
        changes = PartitionChanges(own, peer, self._keep, refills=True)
        for name in sorted(name for each, name in ours & theirs if each in self._created_at):
            with _attempt(own, name, outcome):
                changes.complete(name)
