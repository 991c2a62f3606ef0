"""On the passive gateway: starts to copy the tables that the active gateway has newly shared or recreated.

Logical replication carries no DDL, so the periodic checks (:mod:`..checks.checks`) call this once both schemas fit.
"""

from psycopg import sql

from ...core.i18n.sentence import Sentence
from ..postgres.catalog import SharedTable, read_shared_tables
from ..postgres.connections import Connection
from ..postgres.failures import translate_errors
from ..postgres.names import PUBLICATIONS, SCHEMA
from ..prepare import access
from ..scope.scope import Scope
from ..streams import subscriptions, synced_tables
from . import preservation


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

    Their local rows are archived first, as in the initial copy. So are newly shared columns and rows of other tables.

    :return: descriptions of the actions taken.
    """
    done: list[str] = []
    for stream in subscriptions.read_subscription_states(connection):
        subscribed = subscriptions.read_subscribed_tables(connection, stream.name)  # for each: is it copied yet?
        sent = read_shared_tables(peer, subscriptions.PUBLICATIONS_OF[stream.name], scope)
        if stream.enabled:  # otherwise the rejoin does it
            # The peer may now share more columns or rows of the tables that are copied already.
            copied = [table for name, table in sent.items() if subscribed.get(name)]
            with translate_errors(Sentence("Replication of newly shared tables cannot be started")):
                preservation.keep_local_data(connection, peer, copied)
        new = [table for name, table in sent.items() if name not in subscribed]
        if not stream.enabled or not new or not all(_is_table_shared(scope, table) for table in new):
            continue
        if not any(
            still.name == stream.name and still.enabled for still in subscriptions.read_subscription_states(connection)
        ):
            continue  # this gateway is leaving: every table looks new to a subscription that was dropped
        with translate_errors(Sentence("Replication of newly shared tables cannot be started")):
            preservation.keep_and_clear_new_tables(connection, peer, new)
            synced_tables.take_unreplicated_tables(connection, new)  # only to forget them: all rows are copied now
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
