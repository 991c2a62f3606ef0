"""On the passive gateway: starts to copy the tables that the active gateway has newly shared or recreated.

Logical replication carries no DDL, so the periodic checks (:mod:`..checks.checks`) call this once both schemas fit.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final
from uuid import uuid4

from psycopg import sql

from ...core.i18n.sentence import Sentence
from ..postgres import owner_rights
from ..postgres.catalog import SharedTable, describe_local_copies_of_peer_tables, read_shared_tables
from ..postgres.connections import Connection, fetch_first_value, translate_errors
from ..postgres.names import PUBLICATIONS, SCHEMA
from ..postgres.row_sql import SharedRowsSql
from ..prepare import access
from ..scope.scope import Scope
from ..storage import archived_copies
from ..storage.quarantine_store import Source
from ..storage.schema import read_node_id
from ..streams import subscriptions, synced_tables
from .row_resync import RowReplacement
from .verify import count_rows

#: A table with more rows is only archived. In quarantine, it would take many times its size, and could fill the disk.
MAX_QUARANTINED_ROWS: Final = 100_000


def resync_recreated_tables(connection: Connection, peer: Connection) -> list[str]:
    """Mark the tables that the active gateway has recreated under the same name, so that a resync copies them.

    :func:`subscribe_new_tables` must not run meanwhile, or both would copy the rows of a new table.

    :return: descriptions of the actions taken.
    """
    if not all(stream.enabled for stream in subscriptions.read_subscription_states(connection)):
        return []  # a rejoin is running or pending
    names = synced_tables.mark_recreated_tables(connection, read_shared_tables(peer, PUBLICATIONS).values())
    return (
        [Sentence("Recreated on the active gateway and copied again: %(tables)s", tables=", ".join(names))]
        if names
        else []
    )


def subscribe_new_tables(connection: Connection, peer: Connection, scope: Scope) -> list[str]:
    """Subscribe to newly shared tables, which PostgreSQL ignores until the subscription is refreshed.

    Their local rows are archived first, as in the initial copy. If the copy has fewer, they are also quarantined.

    :return: descriptions of the actions taken.
    """
    done: list[str] = []
    for stream in subscriptions.read_subscription_states(connection):
        subscribed = subscriptions.read_subscribed_tables(connection, stream.name)
        sent = read_shared_tables(peer, subscriptions.PUBLICATIONS_OF[stream.name])
        new = [table for name, table in sent.items() if name not in subscribed]
        if not stream.enabled or not new or not all(_is_table_shared(scope, table) for table in new):
            continue
        if not any(
            still.name == stream.name and still.enabled for still in subscriptions.read_subscription_states(connection)
        ):
            continue  # this gateway is leaving: every table looks new to a subscription that was dropped
        with translate_errors(Sentence("Replication of newly shared tables cannot be started")):
            with connection.transaction():
                quarantine_fuller_tables(connection, peer, new)
                for table in describe_local_copies_of_peer_tables(connection, new).values():
                    archive_and_clear_table(connection, table)
            synced_tables.take_unreplicated_tables(connection, new)
            access.grant_apply_privileges(connection)
            connection.execute(
                sql.SQL("ALTER SUBSCRIPTION {} REFRESH PUBLICATION WITH (copy_data = true)").format(
                    sql.Identifier(stream.name)
                )
            )
            synced_tables.record_synced_tables(connection, new)
        done.append(
            Sentence("Newly shared and being copied: %(tables)s", tables=", ".join(table.name for table in new))
        )
    return done


def _is_table_shared(scope: Scope, wanted: SharedTable) -> bool:
    if wanted.schema == SCHEMA:
        return True  # a newer version of this extension publishes an additional table
    table_scope = scope.find(wanted.schema, wanted.name)
    return table_scope is not None and table_scope.kind != "local"


def quarantine_fuller_tables(own: Connection, peer: Connection, tables: Iterable[SharedTable]) -> None:
    """Quarantine what a table that was local will lose, if the peer's copy has fewer rows.

    The hotel's rows are on the gateway that served when they were written, and that may be this one. An archive raises
    no alarm, so nobody would look for them. A large table gets a warning instead. The caller must archive the tables
    in the same transaction.
    """
    fuller = []
    for table in tables:
        here = _count_own_rows(own, table) if table.schema != SCHEMA else 0
        if not here or here <= (there := count_rows(peer, SharedRowsSql(table))):
            continue
        if here > MAX_QUARANTINED_ROWS:
            archived_copies.record_only_archived(own, table, here, there)
        else:
            fuller.append(table)
    if not fuller:
        return
    with owner_rights.transaction(own) as owners:
        replacement = RowReplacement(owners, peer, fuller)
        for table in fuller:
            replacement.add((table.schema, table.name), None, ours=True)
        replacement.fetch()
        batch = uuid4()
        term = fetch_first_value(own, "SELECT term FROM hsmx_cluster.node")
        replacement.quarantine_differences(batch, Source(read_node_id(own), term))
        # Each gateway has given out its own keys. As an update, a row would overwrite an unrelated one unasked.
        own.execute(
            "UPDATE hsmx_cluster.quarantine SET operation = 'insert', old_row = NULL "
            "WHERE batch = %s AND operation = 'update'",
            (batch,),
        )


def _count_own_rows(own: Connection, table: SharedTable) -> int:
    [local] = describe_local_copies_of_peer_tables(own, [table]).values()
    return count_rows(own, SharedRowsSql(table, local))


def archive_and_clear_table(connection: Connection, table: SharedTable) -> None:
    """Delete a table's shared rows, if it has any. The name of its archived copy begins with the transaction's time."""
    rows = SharedRowsSql(table)
    with owner_rights.transaction(connection, as_replica=True) as owners:
        owner = owners.of(table.oid)
        if not owner.execute(sql.SQL("{} LIMIT 1").format(rows.select(()))):
            return
        archived_copies.archive_tables(
            connection, [(table.schema, table.name)], archived_copies.make_timestamp(connection)
        )
        owner.execute(sql.SQL("DELETE FROM {} WHERE {}").format(table.only, rows.condition))
