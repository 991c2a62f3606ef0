"""Publications, replication slots, subscriptions and their apply workers."""

from __future__ import annotations

import logging
import time
from collections.abc import Callable, Iterable, Sequence
from contextlib import AbstractContextManager
from dataclasses import dataclass
from typing import Final, LiteralString

from psycopg import sql
from psycopg.conninfo import conninfo_to_dict
from psycopg.errors import ObjectInUse

from ...core.i18n.sentence import Sentence
from ..postgres import replica_identity, search_path
from ..postgres.catalog import Name, SharedTable, read_shared_tables
from ..postgres.connections import Connection, DatabaseFailure, fetch_first_value, table, translate_errors
from ..postgres.names import (
    APPLY_ROLE,
    PUBLICATION,
    PUBLICATION_BULK,
    PUBLICATION_ROWS,
    PUBLICATIONS,
    PUBLISHED,
    SCHEMA,
    SUBSCRIPTION,
    SUBSCRIPTION_BULK,
)
from ..postgres.row_sql import join_identifiers
from ..prepare import table_checks
from ..prepare.access import transfer_subscription_to_apply_role
from ..scope.scope import Scope, TableScope
from ..storage import event_triggers, long_values, publication_checks
from ..storage.schema import grant_read_to_owners
from ..storage.schema import read_peer_id as recorded_peer_id
from .sequences import SharedSequences

log = logging.getLogger(__name__)

#: The publications of each subscription.
PUBLICATIONS_OF = {SUBSCRIPTION: (PUBLICATION, PUBLICATION_ROWS), SUBSCRIPTION_BULK: (PUBLICATION_BULK,)}
#: How long dropping one slot may take, in seconds.
DROP_SLOT_TIMEOUT_S = 5.0
#: ``ALTER SUBSCRIPTION`` reads its row before it locks it. So it fails if another session changes the row meanwhile.
TAKE_TURN: Final = "LOCK pg_catalog.pg_subscription IN SHARE ROW EXCLUSIVE MODE"
_ALL = "insert, update, delete, truncate"
_WITHOUT_TRUNCATE = "insert, update, delete"
_SLOT_USABLE = """
SELECT coalesce(wal_status <> 'lost', true) AND confirmed_flush_lsn IS NOT NULL
FROM pg_replication_slots WHERE slot_name = %s AND database = current_database()
"""
_CURRENT_OIDS = """
SELECT n.nspname::text AS schema_name, c.relname::text AS table_name, c.oid AS here, p.there
FROM unnest(%s::text[], %s::text[], %s::oid[]) AS p (schema_name, table_name, there)
JOIN pg_namespace n ON n.nspname = p.schema_name JOIN pg_class c ON c.relnamespace = n.oid AND c.relname = p.table_name
"""
#: Subscribed tables whose initial copy is complete.
_COMPLETE = """
SELECT r.srrelid FROM pg_subscription_rel r JOIN pg_subscription s ON s.oid = r.srsubid
WHERE s.subdbid = (SELECT oid FROM pg_database WHERE datname = current_database())
    AND s.subname IN ('hsmx_cluster', 'hsmx_cluster_bulk') AND r.srsubstate = 'r'
"""
_RECORD_FOLLOWED = f"""
INSERT INTO hsmx_cluster.followed {_CURRENT_OIDS}
ON CONFLICT (schema_name, table_name) DO UPDATE SET here = excluded.here, there = excluded.there
"""
_RECORD_REPLICATED = b"""
INSERT INTO hsmx_cluster.followed SELECT nspname, relname, c.oid, 0 FROM hsmx_cluster.publication_row
JOIN pg_class c ON c.oid = member JOIN pg_namespace n ON n.oid = relnamespace WHERE nspname <> %s
ON CONFLICT (schema_name, table_name) DO UPDATE SET here = excluded.here, there = 0 WHERE followed.here <> excluded.here
"""
#: Selects the tables and partitions that a role may not read. The SQL function ``distrust`` revokes that right.
_DISTRUSTED = b"""
SELECT part::text FROM unnest(%s::oid[]) AS root, hsmx_cluster.tree(root) AS part
WHERE NOT has_table_privilege(%s, part, 'SELECT')
"""
_FORGET_INCOMPLETE = f"DELETE FROM hsmx_cluster.followed WHERE here NOT IN ({_COMPLETE})"
_MARK_RECREATED = f"""
INSERT INTO hsmx_cluster.dirty_key (batch, schema_name, table_name)
SELECT gen_random_uuid(), schema_name, table_name FROM ({_CURRENT_OIDS}) AS now
WHERE here IN ({_COMPLETE}) AND (here, there) NOT IN (SELECT here, there FROM hsmx_cluster.followed)
RETURNING table_name
"""
_UNCOPIED = f"""
SELECT schema_name, table_name FROM ({_CURRENT_OIDS}) AS now
WHERE here NOT IN ({_COMPLETE}) OR (here, there) NOT IN (SELECT here, there FROM hsmx_cluster.followed)
"""
_ALL_SUBSCRIPTIONS = """pg_subscription s JOIN pg_database d ON d.oid = subdbid AND datname = current_database()
    AND subname IN ('hsmx_cluster', 'hsmx_cluster_bulk')"""
# Records that the subscriptions were paused. A promotion also disables them, but then changes the term.
_RECORD_PAUSED = f"""
INSERT INTO hsmx_cluster.paused SELECT subname, s.oid, term FROM {_ALL_SUBSCRIPTIONS}, hsmx_cluster.node
WHERE subenabled ON CONFLICT (name) DO UPDATE SET subscription = excluded.subscription, term = excluded.term
"""
_ONLY_FOLLOWED = f"""
SELECT bool_and(subenabled OR s.oid IN (
    SELECT subscription FROM hsmx_cluster.paused JOIN hsmx_cluster.node USING (term)))
FROM {_ALL_SUBSCRIPTIONS}
"""
#: PostgreSQL's replication launcher counts as stuck if a subscription has no worker for this many seconds.
LAUNCHER_TIMEOUT_S: Final = 5.0
#: PostgreSQL restarts a terminated launcher after this time.
LAUNCHER_RESTART_DELAY_S: Final = 5.0
#: From this PostgreSQL version on, restarting the launcher does not help, because start times are in shared memory.
SHARED_START_TIMES_VERSION: Final = 160000
_TERMINATE_LAUNCHER: Final = b"""SELECT pg_terminate_backend(pid) FROM pg_stat_activity
WHERE backend_type = 'logical replication launcher'"""


@dataclass(frozen=True)
class SubscriptionState:
    """The state of one subscription on the passive gateway.

    :param origin_lsn: the end of the publisher's last transaction that is applied and durable here.
    :param reported_lsn: the position confirmed to the publisher, or "0/0" without a worker. It is ahead of
        ``origin_lsn`` while the publisher is idle.
    :param error_count: worker errors since the statistics were reset.
    :param apply_errors: the number of those errors that did not come from table synchronisation.
    :param altered: whether somebody has changed the subscription's publications or slot, so that it may have missed
        rows.
    :param blocked_by: the process that holds the lock for which the apply worker waits.
    """

    name: str
    enabled: bool
    worker_pid: int | None
    origin_lsn: str
    reported_lsn: str
    error_count: int
    apply_errors: int = 0
    altered: bool = False
    blocked_by: int | None = None


def publish(connection: Connection, scope: Scope) -> None:
    """Recreate the publications of the shared tables.

    If somebody has altered a publication, its slot is dropped too, because the slot has missed rows.

    :raises DatabaseFailure: a table is missing.
    """
    shared = list(scope.shared())
    whole = [entry for entry in shared if entry.kind == "shared" and not entry.rows]
    some = [entry for entry in shared if entry.kind == "shared" and entry.rows]
    bulk = [entry for entry in shared if entry.kind == "bulk"]
    ours = [sql.Composed([table(SCHEMA, name)]) for name in PUBLISHED]
    with translate_errors(Sentence("The shared tables cannot be published")), connection.transaction():
        for statement in list_missing_setup_statements(connection, scope):
            connection.execute(statement)
        publication_checks.record_publications_with_missed_rows(connection)
        # A row written while the publications are missing would block the slot permanently.
        unpublish(connection)
        _create_publication(connection, PUBLICATION, [*map(_published_tables_sql, whole), *ours], _ALL)
        _create_publication(connection, PUBLICATION_ROWS, [*map(_published_tables_sql, some)], _WITHOUT_TRUNCATE)
        _create_publication(connection, PUBLICATION_BULK, [*map(_published_tables_sql, bulk)], _ALL)
        publication_checks.record_publications(connection)
        event_triggers.record_local_columns(connection, scope)
        grant_read_to_owners(connection)
    _drop_slots_of_altered_publications(connection)


def _drop_slots_of_altered_publications(connection: Connection) -> None:
    """Drop the slots of publications that were altered. The missing slots make the peer resync."""
    with translate_errors(Sentence("A replication slot cannot be dropped")):
        if not (gaps := publication_checks.find_publications_with_missed_rows(connection)):
            return
        log.warning("These publications had been changed, and were restored: %s", ", ".join(sorted(gaps)))
        for subscription, publications in PUBLICATIONS_OF.items():
            if set(publications) & set(gaps):
                drop_slot(connection, get_slot_name(subscription, recorded_peer_id(connection)))
        publication_checks.clear_missed_row_records(connection)


def list_missing_setup_statements(connection: Connection, scope: Scope) -> list[sql.Composed]:
    """Return the SQL statements that must still run before the shared tables can be replicated."""
    tables = [table for table in table_checks.describe_existing_shared_tables(connection, scope) if table.logged]
    return [
        *replica_identity.build_replica_identity_fixes(connection, tables),
        *search_path.build_set_search_path_statements(connection, tables),
        *long_values.build_trigger_statements(connection, tables),
        *SharedSequences(connection, scope).changes(connection, tables),
    ]


def _create_publication(connection: Connection, name: str, parts: Sequence[sql.Composed], publish: str) -> None:
    statement = sql.SQL("CREATE PUBLICATION {} {} {} WITH (publish = {}, publish_via_partition_root = true)").format(
        sql.Identifier(name),
        sql.SQL("FOR TABLE" if parts else ""),
        sql.SQL(", ").join(parts),
        sql.Literal(publish),
    )
    connection.execute(statement)


def _published_tables_sql(scope: TableScope) -> sql.Composed:
    columns = sql.SQL(" ({})").format(join_identifiers(scope.columns))
    return sql.Composed(
        [
            sql.SQL("ONLY "),  # ONLY excludes inheriting tables, which are declared separately
            table(scope.schema, scope.table),
            columns if scope.columns else sql.SQL(""),
            # The row filter comes from the host's developer, who can run any SQL in this database anyway.
            sql.SQL(f" WHERE ({scope.rows})" if scope.rows else ""),
        ]
    )


def unpublish(connection: Connection) -> None:
    """Drop our publications."""
    for name in PUBLICATIONS:
        connection.execute(sql.SQL("DROP PUBLICATION IF EXISTS {}").format(sql.Identifier(name)))


def has_bulk_tables(scope: Scope) -> bool:
    """Return whether any table is declared as bulk data, which needs its own subscription."""
    return any(table.kind == "bulk" for table in (*scope.tables, *scope.patterns))


def list_subscription_names(scope: Scope) -> tuple[str, ...]:
    """Return the names of the subscriptions that this scope needs."""
    return (SUBSCRIPTION, SUBSCRIPTION_BULK) if has_bulk_tables(scope) else (SUBSCRIPTION,)


def get_slot_name(subscription: str, consumer: str) -> str:
    """Return the name of the slot on the peer from which a gateway's subscription reads.

    The passive gateway also keeps such a slot, from which its peer resyncs after a failover.

    :param consumer: the reader's node id, 32 hex digits.
    """
    return f"hsmx_{consumer[:12]}" + ("_bulk" if subscription == SUBSCRIPTION_BULK else "")


# Slots -------------------------------------------------------------------------------------------------------------


def create_slots(connection: Connection, scope: Scope, peer_id: str) -> None:
    """Create the peer's slots. This waits for all open write transactions: never call it during promotion."""
    with translate_errors(Sentence("A replication slot cannot be created")):
        for subscription in list_subscription_names(scope):
            slot = get_slot_name(subscription, peer_id)
            if not fetch_first_value(
                connection, "SELECT count(*) FROM pg_replication_slots WHERE slot_name = %s", slot
            ):
                connection.execute("SELECT pg_create_logical_replication_slot(%s, 'pgoutput')", (slot,))


def create_initial_slots(connection: Connection, scope: Scope, peer_id: str) -> None:
    """Create the replication slots for a peer that has no shared data yet.

    Slots are not created this way later, because a missing slot must then reveal that changes were lost.
    """
    if not fetch_first_value(connection, "SELECT joined_system FROM hsmx_cluster.node"):
        create_slots(connection, scope, peer_id)


def is_slot_lost(connection: Connection, slot: str) -> bool:
    """Return whether a slot is missing or unusable."""
    return not fetch_first_value(connection, _SLOT_USABLE, slot)


def recreate_slot(connection: Connection, slot: str) -> None:
    """Recreate a slot at the current WAL position, discarding its backlog."""
    connection.execute(
        "SELECT pg_drop_replication_slot(slot_name) FROM pg_replication_slots WHERE slot_name = %s", (slot,)
    )
    connection.execute("SELECT pg_create_logical_replication_slot(%s, 'pgoutput')", (slot,))


def replace_lost_slots(connection: Connection, scope: Scope, peer_id: str) -> None:
    """On the passive gateway, recreate the slots that the peer would read after a failover, if they are lost.

    A large initial copy can invalidate such a slot. No change is lost, since all data came from the peer.
    """
    with translate_errors(Sentence("A lost replication slot cannot be replaced")):
        for slot in (get_slot_name(name, peer_id) for name in list_subscription_names(scope)):
            if is_slot_lost(connection, slot):
                recreate_slot(connection, slot)


def advance_slots(connection: Connection, scope: Scope, peer_id: str, upto: str = "") -> None:
    """Advance the slots that the peer would read after a failover, so that earlier changes are never sent to it.

    :param upto: the local WAL position to advance to. An empty string means the current position.
    """
    # A flush position at an 8 kB page boundary may lie inside a WAL record.
    # Advancing to such a position could block for many seconds, so the next call does it instead.
    connection.execute(
        b"""SELECT pg_replication_slot_advance(slot_name, least(target, pg_current_wal_flush_lsn()))
            FROM (SELECT slot_name, confirmed_flush_lsn, active, coalesce(nullif(%s, '')::pg_lsn,
                         pg_current_wal_flush_lsn()) AS target FROM pg_replication_slots) AS slot
            WHERE slot_name = ANY(%s) AND NOT active AND confirmed_flush_lsn < target
            AND (target < pg_current_wal_flush_lsn() OR mod(pg_current_wal_flush_lsn() - '0/0', 8192) <> 0)""",
        (upto, [get_slot_name(name, peer_id) for name in list_subscription_names(scope)]),
        prepare=True,
    )


def drop_all_slots(connection: Connection) -> None:
    """Drop all the cluster's slots, terminating their readers.

    :raises DatabaseFailure: a reader does not exit or keeps reconnecting.
    """
    with translate_errors(Sentence("A replication slot cannot be dropped")):
        for (name,) in connection.execute(
            "SELECT slot_name FROM pg_replication_slots WHERE database = current_database() AND slot_name ~ '^hsmx_'"
        ).fetchall():
            drop_slot(connection, name)


def drop_slot(connection: Connection, name: str) -> None:
    """Drop a slot, terminating its reader."""
    deadline = time.monotonic() + DROP_SLOT_TIMEOUT_S
    while True:
        connection.execute(
            "SELECT pg_terminate_backend(active_pid) FROM pg_replication_slots WHERE slot_name = %s AND active", (name,)
        )
        try:
            connection.execute(
                "SELECT pg_drop_replication_slot(slot_name) FROM pg_replication_slots WHERE slot_name = %s", (name,)
            )
        except ObjectInUse:
            if time.monotonic() > deadline:
                raise
            time.sleep(0.002)  # long enough for a reader to exit, too short for a new one to log in
        else:
            return


# Subscriptions -----------------------------------------------------------------------------------------------------


def subscribe(connection: Connection, conninfo: str, scope: Scope, own_id: str, *, enabled: bool = True) -> None:
    """Subscribe to the peer, using its existing slots.

    :param conninfo: libpq's connection string to the other gateway, sync link first, backup second.
    :param enabled: with False, the subscriptions are created but do not stream yet.
    :raises DatabaseFailure: the peer is unreachable, refuses the login, or lacks a slot.
    """
    # From PostgreSQL 16 on rows are applied with the rights of each table's owner, unless told otherwise.
    as_owner = ", run_as_owner = true" if connection.info.server_version >= 160000 else ""
    with (
        translate_errors(Sentence("The subscription to the other gateway cannot be created")),
        connection.transaction(),
    ):
        for name in list_subscription_names(scope):
            connection.execute(
                sql.SQL(
                    "CREATE SUBSCRIPTION {} CONNECTION {} PUBLICATION {} WITH (create_slot = false, slot_name = {}, "
                    # With the default synchronous_commit = 'off', each commit on the peer would wait 200 to 600 ms.
                    # Parallel apply is turned off, because a promotion would have to wait for each worker.
                    f"copy_data = false, enabled = {{}}, synchronous_commit = {{}}, streaming = off{as_owner})"
                ).format(
                    sql.Identifier(name),
                    sql.Literal(conninfo),
                    join_identifiers(PUBLICATIONS_OF[name]),
                    sql.Identifier(get_slot_name(name, own_id)),
                    sql.Literal(enabled),
                    sql.Literal("on" if name == SUBSCRIPTION else "off"),
                )
            )
            transfer_subscription_to_apply_role(connection, name)


def advance_origin(connection: Connection, subscription: str, position: str) -> None:
    """Advance a disabled subscription's replication origin to a WAL position. The origin never moves back.

    Without this, a promotion before the first replicated change would not know how far this gateway had come.
    """
    connection.execute(
        "SELECT pg_replication_origin_advance('pg_' || oid, %s::pg_lsn) FROM pg_subscription WHERE subname = %s "
        "AND subdbid = (SELECT oid FROM pg_database WHERE datname = current_database()) "
        "AND coalesce(pg_replication_origin_progress('pg_' || oid, true), '0/0') < %s::pg_lsn AND NOT subenabled",
        (position, subscription, position),
    )


def set_conninfo(connection: Connection, conninfo: str) -> list[str]:
    """Set the subscriptions' connection string, and return the changed subscriptions. Their workers reconnect."""
    changed = []
    with translate_errors(Sentence("The subscription cannot be switched to another link")):
        for name, present in connection.execute(
            b"""SELECT subname, subconninfo FROM pg_subscription WHERE subname = ANY(%s)
                AND subdbid = (SELECT oid FROM pg_database WHERE datname = current_database())""",
            (list(PUBLICATIONS_OF),),
            prepare=True,
        ).fetchall():
            if conninfo_to_dict(present) != conninfo_to_dict(conninfo):
                alter(connection, name, "CONNECTION {}", conninfo)
                changed.append(name)
    return changed


def read_subscription_states(connection: Connection) -> list[SubscriptionState]:
    """Return the state of the existing subscriptions."""
    copy_errors = "sync_table_error_count" if connection.info.server_version >= 190000 else "sync_error_count"
    rows = connection.execute(
        f"""SELECT s.subname, s.subenabled, w.pid, pg_replication_origin_progress('pg_' || s.oid, true)::text,
                   w.latest_end_lsn::text,
                   coalesce(e.apply_error_count + e.{copy_errors}, 0), coalesce(e.apply_error_count, 0),
                   s.subpublications, coalesce(s.subslotname::text, ''), (pg_blocking_pids(w.pid))[1]
            FROM pg_subscription s
            LEFT JOIN pg_stat_subscription w ON w.subid = s.oid AND w.relid IS NULL
            LEFT JOIN pg_stat_subscription_stats e ON e.subid = s.oid
            WHERE s.subdbid = (SELECT oid FROM pg_database WHERE datname = current_database())
              AND s.subname = ANY(%s)""",
        (list(PUBLICATIONS_OF),),
        prepare=True,
    ).fetchall()
    return [
        SubscriptionState(
            name,
            enabled,
            pid,
            origin or "0/0",
            reported or "0/0",
            errors,
            apply_errors,
            altered=set(publications) != set(PUBLICATIONS_OF[name]) or not _is_slot_of_subscription(name, slot),
            blocked_by=blocker,
        )
        for name, enabled, pid, origin, reported, errors, apply_errors, publications, slot, blocker in rows
    ]


def _is_slot_of_subscription(subscription: str, slot: str) -> bool:
    consumer = slot.removeprefix("hsmx_")
    return slot == get_slot_name(subscription, consumer)


def read_subscribed_tables(connection: Connection, subscription: str) -> dict[tuple[str, str], bool]:
    """Return the tables that a subscription follows, and for each whether PostgreSQL has copied its rows."""
    rows = connection.execute(
        b"""SELECT n.nspname::text, c.relname::text, r.srsubstate IN ('s', 'r')
            FROM pg_subscription_rel r JOIN pg_subscription s ON s.oid = r.srsubid
            JOIN pg_class c ON c.oid = r.srrelid JOIN pg_namespace n ON n.oid = c.relnamespace
            WHERE s.subname = %s AND s.subdbid = (SELECT oid FROM pg_database WHERE datname = current_database())""",
        (subscription,),
    )
    return {(schema, name): copied for schema, name, copied in rows}


def alter(connection: Connection, name: str, change: LiteralString, *values: str) -> None:
    """Run ``ALTER SUBSCRIPTION``, after any other session's change has ended."""
    statement = sql.SQL(TAKE_TURN + "; ALTER SUBSCRIPTION {} " + change)
    connection.execute(statement.format(sql.Identifier(name), *values))


def disable(connection: Connection) -> None:
    """Disable the cluster's subscriptions."""
    with translate_errors(Sentence("A subscription cannot be disabled")):
        for stream in read_subscription_states(connection):
            alter(connection, stream.name, "DISABLE")


def pause(connection: Connection) -> None:
    """Disable the subscriptions until a rejoin, and record that this was not a promotion."""
    connection.execute(_RECORD_PAUSED.encode())
    disable(connection)


def was_only_passive(connection: Connection) -> bool:
    """Return whether this gateway has stayed passive since all its subscriptions were last streaming."""
    return bool(fetch_first_value(connection, _ONLY_FOLLOWED))


def drop_local_subscriptions(connection: Connection) -> None:
    """Drop the subscriptions without contacting the peer, whose slots remain.

    One transaction is used, because a subscription left without a slot can be neither enabled nor recreated.
    """
    with translate_errors(Sentence("A subscription cannot be dropped")), connection.transaction():
        for stream in read_subscription_states(connection):
            alter(connection, stream.name, "DISABLE")
            alter(connection, stream.name, "SET (slot_name = NONE)")
            connection.execute(sql.SQL("DROP SUBSCRIPTION {}").format(sql.Identifier(stream.name)))


# Followed tables ---------------------------------------------------------------------------------------------------


def record_synced_tables(own: Connection, published: Iterable[SharedTable]) -> None:
    """Record the oids of the tables that are in sync on both gateways, apart from replication lag.

    A changed oid later reveals that a migration has recreated a table. Rows written to such a table before it is
    published again are not replicated.

    :param published: the peer's published tables. Read them before copying or comparing, so that a table recreated
        meanwhile is found next time.
    """
    own.execute(_RECORD_FOLLOWED.encode(), _split_into_schema_and_table_arrays(published))
    grant_select_to_apply_role(own, [oid for (oid,) in own.execute("SELECT here FROM hsmx_cluster.followed")])


def grant_select_to_apply_role(own: Connection, tables: Iterable[int]) -> None:
    """Grant the apply role read access to the tables that are in sync again, or whose rows are being replaced."""
    for (name,) in own.execute(_DISTRUSTED, (list(tables), APPLY_ROLE)).fetchall():
        own.execute(sql.SQL("GRANT SELECT ON {} TO {}").format(sql.SQL(name), sql.Identifier(APPLY_ROLE)))


def forget_unsynced_tables(own: Connection) -> None:
    """On promotion, drop the sync records of tables that are not subscribed or not completely copied."""
    own.execute(_FORGET_INCOMPLETE.encode())


def mark_recreated_tables(own: Connection, published: Iterable[SharedTable]) -> list[str]:
    """On the passive gateway, mark the tables that the peer has recreated for a resync; return their names."""
    return [name for (name,) in own.execute(_MARK_RECREATED.encode(), _split_into_schema_and_table_arrays(published))]


def list_never_synced_tables(own: Connection, peer: Connection, published: Iterable[SharedTable]) -> frozenset[Name]:
    """Return the tables that were never replicated since they were created. Either gateway may lack rows of them."""
    query = "SELECT schema_name, table_name, {}, {} FROM hsmx_cluster.followed"
    known = {*own.execute(query.format("here", "there")), *peer.execute(query.format("there", "here"))}
    now = set(own.execute(_CURRENT_OIDS.encode(), _split_into_schema_and_table_arrays(published)))
    return frozenset((schema, name) for schema, name, _, _ in now - known)


def list_uncopied_tables(own: Connection, published: Iterable[SharedTable]) -> set[Name]:
    """On the passive gateway, return the tables whose rows are still to be copied."""
    return set(own.execute(_UNCOPIED.encode(), _split_into_schema_and_table_arrays(published)))


def record_replicated_tables(active: Connection) -> None:
    """Record that the peer has the rows of every published table.

    Call this before a migration changes the table oids.
    """
    active.execute(_RECORD_REPLICATED, (SCHEMA,))


def list_never_shared_tables(own: Connection, peer: Connection) -> list[Name]:
    """Return the tables that the peer publishes, and whose rows here were never replicated in either direction."""
    followed = {oid for (oid,) in own.execute("SELECT here FROM hsmx_cluster.followed")}
    followed |= {oid for (oid,) in peer.execute("SELECT there FROM hsmx_cluster.followed")}
    present = own.execute(
        _CURRENT_OIDS.encode(), _split_into_schema_and_table_arrays(read_shared_tables(peer, PUBLICATIONS).values())
    )
    return [(schema, name) for schema, name, local_oid, _ in present if local_oid not in followed]


def _split_into_schema_and_table_arrays(published: Iterable[SharedTable]) -> tuple[list[str], list[str], list[int]]:
    tables = [table for table in published if table.schema != SCHEMA]
    return [table.schema for table in tables], [table.name for table in tables], [table.oid for table in tables]


# Apply workers -----------------------------------------------------------------------------------------------------


class ReplicationLauncherWatchdog:
    """Restarts PostgreSQL's logical replication launcher if it is stuck.

    The launcher measures its retry interval by the wall clock. If the clock is set back an hour, the launcher starts no
    worker for an hour. A restarted launcher starts workers immediately.

    :param open_peer: connects to the peer's database. The launcher is not restarted while that connection fails.
    """

    def __init__(self, open_peer: Callable[[], AbstractContextManager[object]]) -> None:
        self._open_peer = open_peer
        self._idle: set[tuple[str, int]] = set()
        self._since = 0.0

    def observe(
        self, connection: Connection, streams: Sequence[SubscriptionState], at: float, delay_s: float = 0.0
    ) -> None:
        """Restart the launcher if needed. Call about once a second; ``at`` is monotonic time.

        :param delay_s: how long the launcher is meant to wait between two starts.
        """
        if connection.info.server_version >= SHARED_START_TIMES_VERSION:
            return
        # A rising error count shows that the launcher is starting workers.
        idle = {(stream.name, stream.error_count) for stream in streams if stream.enabled and stream.worker_pid is None}
        if not idle & self._idle:
            self._since = max(self._since, at)
        self._idle = idle
        if at - self._since < LAUNCHER_TIMEOUT_S + delay_s:
            return
        self._since = at
        try:
            with self._open_peer():
                pass
        except DatabaseFailure:
            return
        connection.execute(_TERMINATE_LAUNCHER)
        self._since = at + LAUNCHER_RESTART_DELAY_S
        log.info("PostgreSQL starts no replication worker: restarting its launcher")
