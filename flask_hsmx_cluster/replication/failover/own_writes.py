"""Finds out whether this database has writes that the other gateway's lacks, for :mod:`..in_agent.divergence`.

It decodes a temporary copy of the peer's slot from the last LSN that the peer has received, and looks for a change
without a replication origin. The WAL is durable, so such writes are found even after a power cut.
"""

from collections.abc import Iterable
from typing import Final

from psycopg import errors

from ..peer_api import ReceivedPositions
from ..postgres.catalog import read_shared_tables
from ..postgres.connections import Connection, fetch_first_value
from ..postgres.names import SCHEMA, SUBSCRIPTION, SUBSCRIPTION_BULK
from ..postgres.pgoutput import AnyMessage, Begin, Change, Decoder, MalformedMessage, Origin, Truncate, lsn_to_int
from ..storage import migration_state
from ..storage.migration_config import MIGRATED
from ..streams import slots, subscriptions
from ..worker_api import CopyState
from . import promotion, timelines

SEARCH_TIMEOUT: Final = "1500ms"
#: After these errors, the slot is assumed to hold writes. Any other error is raised, and the agent asks again.
_UNSEARCHABLE: Final = (
    errors.QueryCanceled,
    errors.ConfigurationLimitExceeded,
    errors.UndefinedObject,
    errors.InternalError,
    MalformedMessage,
)
#: Decoding stops at the end of the transaction in which this many messages are reached.
BATCH_SIZE: Final = 100
_COPY: Final = "hsmx_own_writes"
_FORK: Final = """
SELECT coalesce(fork_lsn, '0/0')::text, coalesce(fork_bulk_lsn, '0/0')::text FROM hsmx_cluster.node"""
_IS_WHOLE: Final = """
SELECT NOT copying AND joined_system = %s
    AND NOT EXISTS (SELECT FROM hsmx_cluster.dirty_key WHERE (schema_name, table_name) <> ('hsmx_cluster', %s))
FROM hsmx_cluster.node"""
_COPY_STATE: Final = """
SELECT CASE WHEN copying THEN 'none' WHEN joined_system IS NOT NULL THEN 'joined' WHEN term > 0 THEN 'served alone'
    ELSE 'none' END FROM hsmx_cluster.node"""
_HAS_REACHED: Final = """
SELECT greatest(%s::pg_lsn, max(confirmed_flush_lsn)) >= %s::pg_lsn FROM pg_replication_slots WHERE slot_name = %s"""
_SKIP: Final = """
SELECT pg_replication_slot_advance(slot_name, greatest(confirmed_flush_lsn, least(%s, greatest(own_lsn, %s::pg_lsn))))
FROM pg_replication_slots, hsmx_cluster.node WHERE slot_name = %s"""
_READ: Final = """
SELECT data FROM pg_logical_slot_get_binary_changes(%s, %s, %s, 'proto_version', '1', 'publication_names', %s)"""


def read_received_positions(connection: Connection) -> ReceivedPositions:
    """Return up to which LSN this database has applied and flushed the other gateway's WAL."""
    # The subscriptions are read first, because a promotion records their positions before it drops them.
    applied = {stream.name: stream.origin_lsn for stream in subscriptions.read_subscription_states(connection)}
    [(lsn, bulk_lsn)] = connection.execute(_FORK).fetchall()
    return {
        "lsn": max(lsn, applied.get(SUBSCRIPTION, promotion.ZERO_LSN), key=lsn_to_int),
        "bulk_lsn": max(bulk_lsn, applied.get(SUBSCRIPTION_BULK, promotion.ZERO_LSN), key=lsn_to_int),
    }


def is_whole(connection: Connection, peer_system: str) -> bool:
    """Return whether this database is a copy of the peer's, with no copy or rejoin unfinished."""
    return bool(fetch_first_value(connection, _IS_WHOLE, peer_system, MIGRATED))


def has_served(connection: Connection) -> bool:
    """Return whether this database has been the active one since it last replicated from the peer."""
    return not (subscriptions.was_only_passive(connection) or migration_state.differs_only_by_migration(connection))


def read_copy_state(connection: Connection) -> CopyState:
    """Return whether an initial copy has joined this database to the peer's, and if not, whether it was ever active."""
    state: CopyState = fetch_first_value(connection, _COPY_STATE)
    return state


def has_gone_back(connection: Connection, received: ReceivedPositions) -> bool:
    """Return whether this database has lost writes that the other gateway has received from it."""
    positions = received["lsn"], received["bulk_lsn"]
    return any(timelines.detect_reverted_former_active_gateway(connection, lsn) for lsn in positions)


def has_own_writes(
    connection: Connection,
    streams: Iterable[str],
    peer_id: str,
    received: ReceivedPositions,
    fenced_lsn: str | None = None,
) -> bool:
    """Return whether a shared row was written here after the positions that the other gateway has received.

    :param connection: a new connection, which the caller closes.
    :param fenced_lsn: the WAL position since which this database has been read-only, if it is.
    """
    if subscriptions.was_only_passive(connection):
        return False
    connection.execute("SET synchronous_commit = local")
    # Decoding ends at a freshly flushed record, or it may wait for the rest of a partly flushed one.
    end = fetch_first_value(connection, "SELECT pg_logical_emit_message(true, 'hsmx_cluster', '')::text")
    connection.execute("SELECT set_config('statement_timeout', %s, false)", (SEARCH_TIMEOUT,))
    try:
        for stream in streams:
            slot = subscriptions.get_slot_name(stream, peer_id)
            start = received["lsn" if stream == SUBSCRIPTION else "bulk_lsn"]
            is_delivered = fetch_first_value(connection, _HAS_REACHED, start, fenced_lsn, slot)
            if not is_delivered and _search_slot(connection, stream, slot, start, end):
                return True
    except _UNSEARCHABLE:
        return True
    except errors.DiskFull:  # decoding writes files
        if fenced_lsn is None:
            raise
        return True  # assume writes, until the peer has received everything up to fenced_lsn
    return False


def _search_slot(connection: Connection, stream: str, slot: str, start: str, end: str) -> bool:
    publications = subscriptions.PUBLICATIONS_OF[stream]
    if not any(schema != SCHEMA for schema, _name in read_shared_tables(connection, publications)):
        return False
    if slots.is_slot_lost(connection, slot):
        return True
    # Read a copy of the slot: consuming it loses nothing, and works while the original is in use.
    connection.execute("SELECT pg_copy_logical_replication_slot(%s, %s, true)", (slot, _COPY))
    connection.execute(_SKIP, (end, start, _COPY))
    arguments = _COPY, end, BATCH_SIZE, ",".join(publications)
    found = False
    while not found and (batch := connection.execute(_READ, arguments, binary=True).fetchall()):
        found = _has_local_change(Decoder().decode_all(data for (data,) in batch))
    connection.execute("SELECT pg_drop_replication_slot(%s)", (_COPY,))
    return found


def _has_local_change(messages: Iterable[AnyMessage]) -> bool:
    is_local = True
    for message in messages:
        if isinstance(message, Begin | Origin):
            is_local = isinstance(message, Begin)
        elif is_local and isinstance(message, Change):
            relations = message.relations if isinstance(message, Truncate) else [message.relation]
            if any(relation.schema != SCHEMA for relation in relations):
                return True
    return False
