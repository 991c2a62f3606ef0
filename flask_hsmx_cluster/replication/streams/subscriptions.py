"""The subscriptions, through which the passive gateway receives the active one's changes.

Synchronous commits wait for the main subscription. A second one exists if the host app declares *bulk* tables, which
may lag. A subscription with its slot on the peer is called a *stream*.
"""

from dataclasses import dataclass
from typing import Final, LiteralString

from psycopg import sql
from psycopg.conninfo import conninfo_to_dict

from ...core.i18n.sentence import Sentence
from ..postgres.connections import Connection, fetch_first_value
from ..postgres.failures import translate_errors
from ..postgres.names import PUBLICATION, PUBLICATION_BULK, PUBLICATION_ROWS, SUBSCRIPTION, SUBSCRIPTION_BULK
from ..postgres.row_sql import join_identifiers
from ..prepare.access import transfer_subscription_to_apply_role
from ..scope.scope import Scope

#: The publications of each subscription.
PUBLICATIONS_OF = {SUBSCRIPTION: (PUBLICATION, PUBLICATION_ROWS), SUBSCRIPTION_BULK: (PUBLICATION_BULK,)}
#: Serialises ``ALTER SUBSCRIPTION``, which reads its row before it locks it, and so fails after a concurrent change.
TAKE_TURN: Final = "LOCK pg_catalog.pg_subscription IN SHARE ROW EXCLUSIVE MODE"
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


def has_bulk_tables(scope: Scope) -> bool:
    """Return whether any table is declared as bulk data, which needs its own subscription."""
    return any(table.kind == "bulk" for table in (*scope.tables, *scope.patterns))


def list_subscription_names(scope: Scope) -> tuple[str, ...]:
    """Return the names of the subscriptions that this scope needs."""
    return (SUBSCRIPTION, SUBSCRIPTION_BULK) if has_bulk_tables(scope) else (SUBSCRIPTION,)


def get_slot_name(subscription: str, consumer: str) -> str:
    """Return the name of the slot on the peer from which a gateway's subscription reads.

    The passive gateway also keeps such a slot, from which its peer rejoins after a failover.

    :param consumer: the reader's node id, 32 hex digits.
    """
    return f"hsmx_{consumer[:12]}" + ("_bulk" if subscription == SUBSCRIPTION_BULK else "")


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
