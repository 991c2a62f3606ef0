"""Publications, replication slots, subscriptions and their apply workers."""

from __future__ import annotations

import logging
import time
from collections.abc import Callable, Iterable, Sequence
from contextlib import AbstractContextManager
from dataclasses import dataclass
from typing import Final

from psycopg import sql
from psycopg.conninfo import conninfo_to_dict
from psycopg.errors import ObjectInUse

from . import event_triggers, replica_identity, search_path, table_checks
from .access import give_to_apply_role
from .catalog import Name, SharedTable
from .connections import Connection, DatabaseFailure, failures, fetch_one, table
from .names import (
    APPLY_ROLE,
    PUBLICATION,
    PUBLICATION_BULK,
    PUBLICATION_ROWS,
    PUBLICATIONS,
    PUBLISHED,
    SCHEMA,
    SUBSCRIPTION,
    SUBSCRIPTION_BULK,
    slot_name,
)
from .schema import let_owners_read
from .scope import Scope, TableScope
from .sequences import Sequences

#: By subscription: the publications that it takes.
TAKES = {SUBSCRIPTION: (PUBLICATION, PUBLICATION_ROWS), SUBSCRIPTION_BULK: (PUBLICATION_BULK,)}
#: How long dropping one slot may take, s.
DROP_MOST_S = 5.0
_ALL = "insert, update, delete, truncate"
_WITHOUT_TRUNCATE = "insert, update, delete"
_KEPT = b"""
SELECT coalesce(wal_status <> 'lost', true) AND confirmed_flush_lsn IS NOT NULL
FROM pg_replication_slots WHERE slot_name = %s AND database = current_database()
"""
_NOW = """
SELECT n.nspname::text AS schema_name, c.relname::text AS table_name, c.oid AS here, p.there
FROM unnest(%s::text[], %s::text[], %s::oid[]) AS p (schema_name, table_name, there)
JOIN pg_namespace n ON n.nspname = p.schema_name JOIN pg_class c ON c.relnamespace = n.oid AND c.relname = p.table_name
"""
#: The tables that the subscriptions follow, and of which all rows have come.
_COMPLETE = """
SELECT r.srrelid FROM pg_subscription_rel r JOIN pg_subscription s ON s.oid = r.srsubid
WHERE s.subdbid = (SELECT oid FROM pg_database WHERE datname = current_database())
    AND s.subname IN ('hsmx_cluster', 'hsmx_cluster_bulk') AND r.srsubstate = 'r'
"""
_NOTE = f"""
INSERT INTO hsmx_cluster.followed {_NOW}
ON CONFLICT (schema_name, table_name) DO UPDATE SET here = excluded.here, there = excluded.there
"""
#: See ``distrust`` in :mod:`.event_triggers`.
_DISTRUSTED = b"""
SELECT part::text FROM hsmx_cluster.followed, hsmx_cluster.tree(here) AS part
WHERE NOT has_table_privilege(%s, part, 'SELECT')
"""
_FORGET = f"DELETE FROM hsmx_cluster.followed WHERE here NOT IN ({_COMPLETE})"
_FETCH_ANEW = f"""
INSERT INTO hsmx_cluster.dirty_key (batch, schema_name, table_name)
SELECT gen_random_uuid(), schema_name, table_name FROM ({_NOW}) AS now
WHERE here IN ({_COMPLETE}) AND (here, there) NOT IN (SELECT here, there FROM hsmx_cluster.followed)
RETURNING table_name
"""
log = logging.getLogger(__name__)
#: An enabled subscription without a worker for this long, while the other gateway's server answers, is not tried, s.
PATIENCE_S: Final = 5.0
#: PostgreSQL starts a launcher that has ended after this time, s.
BACK_AFTER_S: Final = 5.0
#: From this version of PostgreSQL on a new launcher would wait just as long.
STARTS_OUTLIVE_IT: Final = 160000
_END: Final = b"""SELECT pg_terminate_backend(pid) FROM pg_stat_activity
WHERE backend_type = 'logical replication launcher'"""
#: Fewer errors at one position are lost connections.
ERRORS: Final = 3
#: A replacement that has not helped is repeated after this time, s; then after twice as long, up to the second.
AGAIN_S, AGAIN_MOST_S = 60.0, 900.0


@dataclass(frozen=True)
class Stream:
    """One subscription as the passive gateway sees it.

    :param origin_lsn: end of the last transaction of the publisher that is applied and durable here, as text.
    :param reported_lsn: the position up to which the worker has told the publisher that all is applied; while nothing
        is written there it is ahead of ``origin_lsn``. "0/0" without a worker.
    :param error_count: errors of its workers since the statistics were reset.
    :param apply_errors: those of them that did not come from copying a new table.
    """

    name: str
    enabled: bool
    worker_pid: int | None
    origin_lsn: str
    reported_lsn: str
    error_count: int
    apply_errors: int = 0


def publish(connection: Connection, scope: Scope) -> None:
    """Make the publications that the scope demands, in place of those that are there.

    :raises DatabaseFailure: a table is missing.
    """
    shared = list(scope.shared())
    whole = [one for one in shared if one.kind == "shared" and not one.rows]
    some = [one for one in shared if one.kind == "shared" and one.rows]
    bulk = [one for one in shared if one.kind == "bulk"]
    ours = [sql.Composed([table(SCHEMA, name)]) for name in PUBLISHED]
    with failures("The shared tables cannot be published"), connection.transaction():
        for statement in adjustments(connection, scope):
            connection.execute(statement)
        # No row may be written until they are there again: a slot would fail at it for ever.
        unpublish(connection)
        _create(connection, PUBLICATION, [*map(_published, whole), *ours], _ALL)
        _create(connection, PUBLICATION_ROWS, [*map(_published, some)], _WITHOUT_TRUNCATE)
        _create(connection, PUBLICATION_BULK, [*map(_published, bulk)], _ALL)
        event_triggers.declare(connection, scope)
        let_owners_read(connection)


def adjustments(connection: Connection, scope: Scope) -> list[sql.Composed]:
    """Return the statements that the shared tables still need to be replicated."""
    tables = [each for each in table_checks.tables_of(connection, scope) if each.logged]
    return [
        *replica_identity.changes(connection, tables), *search_path.changes(connection, tables),
        *Sequences(connection, scope).changes(connection, tables),
    ]  # fmt: skip


def _create(connection: Connection, name: str, parts: Sequence[sql.Composed], publish: str) -> None:
    statement = sql.SQL("CREATE PUBLICATION {} {} {} WITH (publish = {}, publish_via_partition_root = true)").format(
        sql.Identifier(name),
        sql.SQL("FOR TABLE" if parts else ""),
        sql.SQL(", ").join(parts),
        sql.Literal(publish),
    )
    connection.execute(statement)


def _published(scope: TableScope) -> sql.Composed:
    columns = sql.SQL(" ({})").format(sql.SQL(", ").join(map(sql.Identifier, scope.columns)))
    return sql.Composed(
        [
            sql.SQL("ONLY "),  # a table that inherits from it has a scope of its own
            table(scope.schema, scope.table),
            columns if scope.columns else sql.SQL(""),
            # The condition is the developer's, who could run any SQL in this database anyway.
            sql.SQL(f" WHERE ({scope.rows})" if scope.rows else ""),
        ]
    )


def unpublish(connection: Connection) -> None:
    """Drop our publications."""
    for name in PUBLICATIONS:
        connection.execute(sql.SQL("DROP PUBLICATION IF EXISTS {}").format(sql.Identifier(name)))


def has_bulk(scope: Scope) -> bool:
    """Return whether anything is declared bulk, and so a second subscription needed."""
    return any(one.kind == "bulk" for one in scope.shared())


def subscriptions(scope: Scope) -> tuple[str, ...]:
    """Return the names of the subscriptions that this scope needs."""
    return (SUBSCRIPTION, SUBSCRIPTION_BULK) if has_bulk(scope) else (SUBSCRIPTION,)


def slot_of(subscription: str, consumer: str) -> str:
    """Return the slot from which a gateway's subscription reads, on the other gateway."""
    return slot_name(consumer, bulk=subscription == SUBSCRIPTION_BULK)


# Slots -------------------------------------------------------------------------------------------------------------


def make_slots(connection: Connection, scope: Scope, peer_id: str) -> None:
    """Make the slots for the other gateway. It waits for every open write transaction, so never while promoting."""
    with failures("A replication slot cannot be made"):
        for subscription in subscriptions(scope):
            slot = slot_of(subscription, peer_id)
            if not fetch_one(connection, "SELECT count(*) FROM pg_replication_slots WHERE slot_name = %s", slot):
                connection.execute("SELECT pg_create_logical_replication_slot(%s, 'pgoutput')", (slot,))


def lost(connection: Connection, slot: str) -> bool:
    """Return whether a slot is not there, or has not kept what it was to keep."""
    found = connection.execute(_KEPT, (slot,)).fetchone()
    return found is None or not found[0]


def remake_slot(connection: Connection, slot: str) -> None:
    """Make a slot anew, which keeps nothing from before; what is read afterwards is behind its position."""
    connection.execute(
        "SELECT pg_drop_replication_slot(slot_name) FROM pg_replication_slots WHERE slot_name = %s", (slot,)
    )
    connection.execute("SELECT pg_create_logical_replication_slot(%s, 'pgoutput')", (slot,))


def replace_lost_slots(connection: Connection, scope: Scope, peer_id: str) -> None:
    """On a gateway that follows: make fork slots anew that were lost, for example while a large first copy was written.

    Nothing that they would have told is missed: what is here came from the other gateway.
    """
    with failures("A lost replication slot cannot be replaced"):
        lost = connection.execute(
            b"SELECT pg_drop_replication_slot(slot_name) FROM pg_replication_slots WHERE wal_status = 'lost' "
            b"AND slot_name = ANY(%s)",
            ([slot_of(name, peer_id) for name in subscriptions(scope)],),
            prepare=True,
        ).fetchall()
    if lost:
        make_slots(connection, scope, peer_id)


def advance_slots(connection: Connection, scope: Scope, peer_id: str, upto: str = "") -> None:
    """Move the fork slots on: nothing before their position is ever sent to the other gateway.

    :param upto: a position of our own WAL, as text; the present one if empty.
    """
    # At the end of a page of 8 kB the log may be on the disk up to the midst of a record, and the rest of that would be
    # waited for, perhaps for many seconds. The next time will do.
    connection.execute(
        b"""SELECT pg_replication_slot_advance(slot_name, least(target, pg_current_wal_flush_lsn()))
            FROM (SELECT slot_name, confirmed_flush_lsn, active, coalesce(nullif(%s, '')::pg_lsn,
                         pg_current_wal_flush_lsn()) AS target FROM pg_replication_slots) AS slot
            WHERE slot_name = ANY(%s) AND NOT active AND confirmed_flush_lsn < target
            AND (target < pg_current_wal_flush_lsn() OR mod(pg_current_wal_flush_lsn() - '0/0', 8192) <> 0)""",
        (upto, [slot_of(name, peer_id) for name in subscriptions(scope)]),
        prepare=True,
    )


def drop_all_slots(connection: Connection) -> None:
    """Drop every slot of ours, whoever reads from it; who comes back meanwhile is ended again.

    :raises DatabaseFailure: a reader does not end, or is always there again first.
    """
    with failures("A replication slot cannot be dropped"):
        for (name,) in connection.execute(
            "SELECT slot_name FROM pg_replication_slots WHERE database = current_database() AND slot_name ~ '^hsmx_'"
        ).fetchall():
            _drop_slot(connection, name)


def _drop_slot(connection: Connection, name: str) -> None:
    deadline = time.monotonic() + DROP_MOST_S
    while True:
        connection.execute(
            "SELECT pg_terminate_backend(active_pid) FROM pg_replication_slots WHERE slot_name = %s AND active", (name,)
        )
        try:
            connection.execute("SELECT pg_drop_replication_slot(%s)", (name,))
        except ObjectInUse:
            if time.monotonic() > deadline:
                raise
            time.sleep(0.002)  # a reader that is ended lets the slot go within that; a new one needs longer to log in
        else:
            return


# Subscriptions -----------------------------------------------------------------------------------------------------


def subscribe(
    connection: Connection, conninfo: str, scope: Scope, own_id: str, *, enabled: bool = True
) -> None:
    """Follow the other gateway from its slots for us.

    :param conninfo: libpq's connection string to the other gateway, sync link first, backup second.
    :param enabled: False: the subscriptions are there, but do not stream yet.
    :raises DatabaseFailure: it cannot be reached, refuses us, or has no such slot.
    """
    # From PostgreSQL 16 on rows are applied with the rights of each table's owner, unless told otherwise.
    as_owner = ", run_as_owner = true" if connection.info.server_version >= 160000 else ""
    with failures("The other gateway's changes cannot be subscribed to"), connection.transaction():
        for name in subscriptions(scope):
            connection.execute(
                sql.SQL(
                    "CREATE SUBSCRIPTION {} CONNECTION {} PUBLICATION {} WITH (create_slot = false, slot_name = {}, "
                    # 'off', the default, makes each synchronous commit of the other gateway wait 200 to 600 ms.
                    # One worker applies. PostgreSQL 18 would use several, and a promotion would wait for each of them.
                    f"copy_data = false, enabled = {{}}, synchronous_commit = {{}}, streaming = off{as_owner})"
                ).format(
                    sql.Identifier(name),
                    sql.Literal(conninfo),
                    sql.SQL(", ").join(map(sql.Identifier, TAKES[name])),
                    sql.Identifier(slot_of(name, own_id)),
                    sql.Literal(enabled),
                    sql.Literal("on" if name == SUBSCRIPTION else "off"),
                )
            )
            give_to_apply_role(connection, name)


def advance_origin(connection: Connection, subscription: str, position: str) -> None:
    """Let a disabled subscription begin at a position, and know that it has everything before; never move it back.

    Without that its progress would be unknown until the first change comes, and with it what the active gateway lacks
    of this one, should this one be promoted before.
    """
    connection.execute(
        "SELECT pg_replication_origin_advance('pg_' || oid, %s::pg_lsn) FROM pg_subscription WHERE subname = %s "
        "AND subdbid = (SELECT oid FROM pg_database WHERE datname = current_database()) "
        "AND coalesce(pg_replication_origin_progress('pg_' || oid, true), '0/0') < %s::pg_lsn AND NOT subenabled",
        (position, subscription, position),
    )


def reach_by(connection: Connection, conninfo: str) -> list[str]:
    """Let the subscriptions reach the other gateway this way; a running worker whose way was another connects anew.

    :param conninfo: as for :func:`subscribe`.
    :return: the subscriptions that went another way until now.
    """
    changed = []
    with failures("The subscription cannot be led over another link"):
        for name, present in connection.execute(
            b"""SELECT subname, subconninfo FROM pg_subscription WHERE subname = ANY(%s)
                AND subdbid = (SELECT oid FROM pg_database WHERE datname = current_database())""",
            (list(TAKES),),
            prepare=True,
        ).fetchall():
            if conninfo_to_dict(present) != conninfo_to_dict(conninfo):
                change = sql.SQL("ALTER SUBSCRIPTION {} CONNECTION {}")
                connection.execute(change.format(sql.Identifier(name), sql.Literal(conninfo)))
                changed.append(name)
    return changed


def streams(connection: Connection) -> list[Stream]:
    """Return the subscriptions that are there."""
    rows = connection.execute(
        b"""SELECT s.subname, s.subenabled, w.pid, pg_replication_origin_progress('pg_' || s.oid, true)::text,
                   w.latest_end_lsn::text,
                   coalesce(e.apply_error_count + e.sync_error_count, 0), coalesce(e.apply_error_count, 0)
            FROM pg_subscription s
            LEFT JOIN pg_stat_subscription w ON w.subid = s.oid AND w.relid IS NULL
            LEFT JOIN pg_stat_subscription_stats e ON e.subid = s.oid
            WHERE s.subdbid = (SELECT oid FROM pg_database WHERE datname = current_database())
              AND s.subname = ANY(%s)""",
        (list(TAKES),),
        prepare=True,
    ).fetchall()
    return [Stream(name, on, pid, lsn or "0/0", told or "0/0", *errors) for name, on, pid, lsn, told, *errors in rows]


def subscribed(connection: Connection, subscription: str) -> dict[tuple[str, str], bool]:
    """Return the tables that a subscription follows, and for each whether PostgreSQL has copied its rows."""
    rows = connection.execute(
        b"""SELECT n.nspname::text, c.relname::text, r.srsubstate IN ('s', 'r')
            FROM pg_subscription_rel r JOIN pg_subscription s ON s.oid = r.srsubid
            JOIN pg_class c ON c.oid = r.srrelid JOIN pg_namespace n ON n.oid = c.relnamespace
            WHERE s.subname = %s AND s.subdbid = (SELECT oid FROM pg_database WHERE datname = current_database())""",
        (subscription,),
    )
    return {(schema, name): copied for schema, name, copied in rows}


def disable(connection: Connection) -> None:
    """Let our subscriptions stand."""
    with failures("A subscription cannot be disabled"):
        for stream in streams(connection):
            connection.execute(sql.SQL("ALTER SUBSCRIPTION {} DISABLE").format(sql.Identifier(stream.name)))


def forget_half_forgotten(connection: Connection) -> None:
    """Drop our subscriptions if one has no slot: before version 0.2 a drop in steps may have been interrupted."""
    if fetch_one(
        connection,
        "SELECT EXISTS (SELECT FROM pg_subscription WHERE subslotname IS NULL AND subname = ANY(%s) "
        "AND subdbid = (SELECT oid FROM pg_database WHERE datname = current_database()))",
        list(TAKES),
    ):
        forget_subscriptions(connection)


def forget_subscriptions(connection: Connection) -> None:
    """Drop our subscriptions; the other gateway's slots stay, and it need not be there.

    All at once: one that has lost its slot, but is there, can neither be enabled nor made again.
    """
    with failures("A subscription cannot be dropped"), connection.transaction():
        for stream in streams(connection):
            name = sql.Identifier(stream.name)
            for statement in ("ALTER SUBSCRIPTION {} DISABLE", "ALTER SUBSCRIPTION {} SET (slot_name = NONE)",
                              "DROP SUBSCRIPTION {}"):
                connection.execute(sql.SQL(statement).format(name))


# Which table of the other gateway each shared table here follows, by their oids.
# A subscription knows tables by their names. A migration may make one anew and give it the former one's name: what is
# written into it before it is published again is in no slot, although commits have waited for both gateways.
# What the other gateway publishes (``published``) is read before the rows are fetched, or compared: a table that is
# made anew meanwhile is then found the next time.


def note(own: Connection, published: Iterable[SharedTable]) -> None:
    """Remember that these tables have the same rows on both gateways, but for what the subscriptions still bring."""
    own.execute(_NOTE.encode(), _arrays(published))
    for (name,) in own.execute(_DISTRUSTED, (APPLY_ROLE,)).fetchall():
        own.execute(sql.SQL("GRANT SELECT ON {} TO {}").format(sql.SQL(name), sql.Identifier(APPLY_ROLE)))


def forget_incomplete(own: Connection) -> None:
    """At a promotion: forget the tables that no subscription follows, or of which not all rows have come."""
    own.execute(_FORGET.encode())


def fetch_anew(own: Connection, published: Iterable[SharedTable]) -> list[str]:
    """On a gateway that follows: let a rejoin fetch the tables that the other one has made anew; return their names."""
    return [name for (name,) in own.execute(_FETCH_ANEW.encode(), _arrays(published))]


def never(own: Connection, peer: Connection, published: Iterable[SharedTable]) -> frozenset[Name]:
    """Return the tables that neither gateway has followed as they are now: either may lack rows of them."""
    query = "SELECT schema_name, table_name, {}, {} FROM hsmx_cluster.followed"
    known = {*own.execute(query.format("here", "there")), *peer.execute(query.format("there", "here"))}
    now = set(own.execute(_NOW.encode(), _arrays(published)))
    return frozenset((schema, name) for schema, name, _, _ in now - known)


def _arrays(published: Iterable[SharedTable]) -> tuple[list[str], list[str], list[int]]:
    tables = [each for each in published if each.schema != SCHEMA]
    return [each.schema for each in tables], [each.name for each in tables], [each.oid for each in tables]


# PostgreSQL's launcher of apply workers, begun anew where it has fallen asleep.
# It pauses ``wal_retrieve_retry_interval`` between two starts, and counts that by the wall clock
# (``ApplyLauncherMain``). A clock that is set back by an hour between them makes it an hour, in which no worker that
# ends is replaced. A new launcher remembers no start. (Since PostgreSQL 16 starts are remembered in shared memory, and
# outlive it.)


class Launcher:
    """Finds subscriptions that nobody tries to follow.

    :param open_peer: opens a connection to the other gateway's database; while that fails, so does every worker.
    """

    def __init__(self, open_peer: Callable[[], AbstractContextManager[object]]) -> None:
        self._open_peer = open_peer
        self._idle: set[tuple[str, int]] = set()
        self._since = 0.0

    def look(self, connection: Connection, streams: Sequence[Stream], at: float) -> None:
        """Begin the launcher anew where that may help; to be called about once a second.

        :param at: monotonic time, s.
        """
        if connection.info.server_version >= STARTS_OUTLIVE_IT:
            return
        # One whose worker fails again and again is tried, and has one more error each time.
        idle = {(one.name, one.error_count) for one in streams if one.enabled and one.worker_pid is None}
        if not idle & self._idle:
            self._since = max(self._since, at)
        self._idle = idle
        if at - self._since < PATIENCE_S:
            return
        self._since = at
        try:
            with self._open_peer():
                pass
        except DatabaseFailure:
            return
        connection.execute(_END)
        self._since = at + BACK_AFTER_S
        log.info("PostgreSQL does not try to follow the other gateway: its launcher begins anew")


# An apply worker that fails at the same change again and again. Pure.
# PostgreSQL cannot apply some changes that were valid where they were made: a TRUNCATE that cascades to a table of
# another stream, for example. Their outcome can be stored all the same, so a rejoin replaces the rows from a snapshot.


@dataclass
class _Position:
    """Where a stream stands, and how many errors it had when it got there."""

    lsn: str
    errors: int
    not_before: float = 0.0
    pause_s: float = AGAIN_S


class ApplyStalls:
    """Finds the streams whose rows are to be replaced."""

    def __init__(self) -> None:
        self._positions: dict[str, _Position] = {}
        self._due: dict[str, int] = {}

    def look(self, streams: Iterable[Stream], now: float) -> bool:
        """Take note of the streams, about once a second; return whether one is due.

        :param now: boot time, s.
        """
        self._due = {}
        for stream in streams:
            at = self._positions.get(stream.name)
            if at is None or at.lsn != stream.origin_lsn or at.errors > stream.apply_errors:
                self._positions[stream.name] = _Position(stream.origin_lsn, stream.apply_errors)
            elif stream.enabled and stream.apply_errors - at.errors >= ERRORS and now >= at.not_before:
                self._due[stream.name] = stream.apply_errors
        return bool(self._due)

    def take(self, now: float) -> frozenset[str]:
        """Return the streams that are due, and count that as an attempt."""
        due, self._due = self._due, {}
        for name, errors in due.items():
            at = self._positions[name]
            at.errors, at.not_before, at.pause_s = errors, now + at.pause_s, min(2 * at.pause_s, AGAIN_MOST_S)
        return frozenset(due)
