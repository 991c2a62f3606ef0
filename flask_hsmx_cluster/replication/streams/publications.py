"""The publications, which say what tables, columns and rows this database sends.

Both gateways have all three: one for whole tables, one for tables with a row filter, which omits TRUNCATE, and one for
the *bulk* tables, which may lag. They are built from the *scope*, the host app's declaration of what is shared.
"""

import logging
from collections.abc import Iterator, Sequence
from contextlib import contextmanager

from psycopg import sql

from ...core.i18n.sentence import Sentence
from ..postgres import replica_identity, search_path
from ..postgres.connections import Connection, table
from ..postgres.failures import translate_errors
from ..postgres.names import PUBLICATION, PUBLICATION_BULK, PUBLICATION_ROWS, PUBLICATIONS, PUBLISHED, SCHEMA
from ..postgres.row_sql import join_identifiers
from ..prepare import table_checks
from ..scope.scope import Scope, TableScope
from ..sequences import sequence_trigger
from ..storage import event_triggers, local_data, long_values, partition_register, publication_checks
from ..storage.schema import grant_read_to_owners
from ..storage.schema import read_peer_id as recorded_peer_id
from .slots import drop_slot
from .subscriptions import PUBLICATIONS_OF, get_slot_name
from .synced_tables import record_change_of_scope

log = logging.getLogger(__name__)
_ALL = "insert, update, delete, truncate"
_WITHOUT_TRUNCATE = "insert, update, delete"
_PARTS = b"""
SELECT prrelid, ARRAY(SELECT attnum FROM pg_attribute WHERE attrelid = prrelid AND attnum > 0 AND NOT attisdropped
                      AND attgenerated = '' AND (prattrs IS NULL OR attnum = ANY(prattrs::int2[]))),
    pg_get_expr(prqual, prrelid)
FROM pg_publication_rel JOIN pg_publication p ON p.oid = prpubid WHERE pubname = ANY(%s)"""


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
        record_change_of_scope(connection, scope)
        # Drop and create in one transaction: a row written while a publication is missing would block the slot for
        # good.
        with _compare_widened_tables(connection):
            unpublish(connection)
            _create_publication(connection, PUBLICATION, [*map(_published_tables_sql, whole), *ours], _ALL)
            _create_publication(connection, PUBLICATION_ROWS, [*map(_published_tables_sql, some)], _WITHOUT_TRUNCATE)
            _create_publication(connection, PUBLICATION_BULK, [*map(_published_tables_sql, bulk)], _ALL)
        local_data.record_local_parts(connection)
        publication_checks.record_publications(connection)
        partition_register.note_partitions(connection)
        event_triggers.record_local_columns(connection, scope)
        grant_read_to_owners(connection)
    _drop_slots_of_altered_publications(connection)


@contextmanager
def _compare_widened_tables(connection: Connection) -> Iterator[None]:
    """Have the tables compared of which the block publishes more columns or rows. No stream has their former values."""
    before = {oid: (set(columns), rows) for oid, columns, rows in connection.execute(_PARTS, (list(PUBLICATIONS),))}
    yield
    for oid, columns, rows in connection.execute(_PARTS, (list(PUBLICATIONS),)).fetchall():
        if oid in before and (not before[oid][0].issuperset(columns) or before[oid][1] not in (None, rows)):
            connection.execute("INSERT INTO hsmx_cluster.redefined VALUES (%s::oid)", (oid,))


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
    tables = table_checks.describe_existing_shared_tables(connection, scope)
    return [
        *replica_identity.build_replica_identity_fixes(connection, tables),
        *search_path.build_set_search_path_statements(connection, tables),
        *long_values.build_trigger_statements(connection, tables),
        *sequence_trigger.build_trigger_statements(connection, scope, tables),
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
