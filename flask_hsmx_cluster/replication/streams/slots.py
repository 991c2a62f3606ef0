"""The replication slots, which retain this database's changes until the peer has them.

The passive gateway has slots too, and keeps advancing them. Creating one waits for open transactions, so it cannot be
left to the promotion.
"""

import time

from psycopg.errors import ObjectInUse

from ...core.i18n.sentence import Sentence
from ..postgres.connections import Connection, fetch_first_value
from ..postgres.failures import translate_errors
from ..scope.scope import Scope
from .subscriptions import get_slot_name, list_subscription_names

#: How long dropping one slot may take, in seconds.
DROP_SLOT_TIMEOUT_S = 5.0
_SLOT_USABLE = """
SELECT coalesce(wal_status <> 'lost', true) AND confirmed_flush_lsn IS NOT NULL
FROM pg_replication_slots WHERE slot_name = %s AND database = current_database()
"""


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
