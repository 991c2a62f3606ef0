"""Lists, marks and deletes quarantined changes by whole transactions, for the handlers in :mod:`.view`.

The table ``quarantine`` has one row for each change that never reached the peer. The id of any change stands for its
transaction. A change that was found by comparing tables, and not in the WAL, counts as a transaction of its own.
"""

from collections.abc import Sequence
from typing import Final

from ..core.i18n.sentence import Sentence
from ..replication.postgres.connections import Connection, fetch_first_value
from ..replication.postgres.failures import translate_errors
from ..replication.postgres.names import SCHEMA
from ..replication.storage.quarantine_filter import RETENTION_DAYS, Filter, State
from ..replication.storage.quarantine_store import NEW_KEY, TRANSACTION, build_condition, count_rows
from .worker_api import ExpiredCountReply, TransactionPage

#: The maximum number of rows that one statement of :func:`expire_changes` updates or deletes.
EXPIRE_ROWS: Final = 20_000

#: A transaction's position in commit order: its sort key, with each value as text.
Position = Sequence[str]
START: Final[Position] = ("-infinity", "0/0", "0")

# This excludes the changes of an unfinished resync, which still needs them and would quarantine them again.
_RESYNCED: Final = "batch NOT IN (SELECT batch FROM hsmx_cluster.dirty_key)"
_IS_TOMBSTONE: Final = f"state = 'discarded' AND schema_name = '{SCHEMA}'"
#: Starts the retention time of changes that need no more decision, and clears it for those that need one again.
_SET_DECIDED_AT: Final = f"""
UPDATE hsmx_cluster.quarantine SET decided_at = CASE WHEN decided_at IS NULL THEN now() END WHERE id IN (
    SELECT id FROM hsmx_cluster.quarantine
    WHERE (decided_at IS NULL) = (state <> 'kept' OR schema_name = '{SCHEMA}') LIMIT {EXPIRE_ROWS})"""
_EXPIRED: Final = f"""
SELECT id FROM hsmx_cluster.quarantine WHERE decided_at < now() - interval '{RETENTION_DAYS} days'
    AND (state <> 'kept' OR schema_name = '{SCHEMA}') AND NOT ({_IS_TOMBSTONE}) AND {_RESYNCED} LIMIT {EXPIRE_ROWS}"""
# Before a change is deleted, its resulting row is stored as the old row of the next change to the same row.
_PASS_ON_OLD_ROWS: Final = f"""
UPDATE hsmx_cluster.quarantine AS heir SET old_row = (
    SELECT coalesce(old_row, '{{}}') || new_row FROM hsmx_cluster.quarantine WHERE id = change.previous)
FROM (
    SELECT batch, schema_name, table_name, {NEW_KEY}, array_agg(id) FROM hsmx_cluster.quarantine
    WHERE id = ANY(%(ids)s) AND new_row IS NOT NULL AND xid <> 0 GROUP BY 1, 2, 3, 4
) AS deleted (batch, schema_name, table_name, key, ids), LATERAL (
    SELECT id, lag(id) OVER (ORDER BY id), stays AND NOT lag(stays) OVER (ORDER BY id) FROM (
        SELECT unnest(ids), false UNION ALL SELECT id, true FROM hsmx_cluster.quarantine
        WHERE jsonb_hash(key) = jsonb_hash(deleted.key) AND id <> ALL(%(ids)s::bigint[])
            AND (batch, schema_name, table_name) = (deleted.batch, deleted.schema_name, deleted.table_name)
            AND key = deleted.key
    ) AS version (id, stays)
) AS change (id, previous, inherits)
WHERE inherits AND heir.id = change.id AND old_row IS NULL AND operation <> 'insert' AND state <> 'reapplied'"""
# A waiting change may refer to the row of a discarded one, and must not mistake another row with that key for it. So
# deleting a discarded change leaves a tombstone with only its keys, hidden like changes to the cluster's own tables.
_ONLY_KEYS: Final = "(SELECT jsonb_object_agg(name, {0} -> name) FROM unnest(names) AS name WHERE {0} ? name)"
#: Reduces discarded changes to their keys (*tombstones*), in the tables that a foreign key refers to.
_LEAVE_TOMBSTONES: Final = f"""
WITH parent (address, names) AS MATERIALIZED (
    SELECT (pg_identify_object_as_address('pg_class'::regclass, coalesce(pg_partition_root(confrelid), confrelid), 0))
        .object_names, array_agg(DISTINCT attname::text)
    FROM pg_constraint JOIN pg_index ON indrelid = confrelid
    JOIN pg_attribute ON attrelid = indrelid AND attnum = ANY(indkey)
    WHERE contype = 'f' AND (indexrelid = conindid OR indisprimary OR indisreplident) GROUP BY 1)
UPDATE hsmx_cluster.quarantine SET schema_name = '{SCHEMA}', table_name = schema_name || '.' || table_name,
    key = {_ONLY_KEYS.format("key")}, new_row = {_ONLY_KEYS.format("new_row")}, old_row = {_ONLY_KEYS.format("old_row")}
FROM parent WHERE id = ANY(%s) AND state || '' = 'discarded' AND new_row IS NOT NULL
    AND address = ARRAY[schema_name, table_name]"""
_DELETE: Final = f"DELETE FROM hsmx_cluster.quarantine WHERE id = ANY(%s) AND NOT ({_IS_TOMBSTONE})"
_DELETE_UNUSED_TOMBSTONES: Final = f"""
DELETE FROM hsmx_cluster.quarantine WHERE id = ANY(ARRAY(
    SELECT id FROM hsmx_cluster.quarantine WHERE {_IS_TOMBSTONE} AND term <> ALL(ARRAY(
        SELECT DISTINCT term FROM hsmx_cluster.quarantine WHERE state <> 'reapplied' AND schema_name <> '{SCHEMA}'))
    LIMIT {EXPIRE_ROWS}))"""


def build_from_clause(condition: str) -> str:
    """Return a FROM clause that lists all changes of each transaction in which some change meets a condition.

    The alias ``chosen`` is the transaction, ``chosen.ids`` are its matching changes, and ``member`` is each of its
    changes. ``OFFSET 0`` makes PostgreSQL use one index lookup per transaction.
    """
    return f"""(
        SELECT {TRANSACTION}, array_agg(id ORDER BY id) FROM hsmx_cluster.quarantine WHERE {condition} GROUP BY 1, 2, 3
    ) AS chosen (at, lsn, number, ids), LATERAL (
        SELECT * FROM hsmx_cluster.quarantine
        WHERE ({TRANSACTION}) = (chosen.at, chosen.lsn, chosen.number) AND schema_name <> '{SCHEMA}' OFFSET 0
    ) AS member"""


def read_transaction_page(own: Connection, only: Filter, after: Position) -> TransactionPage:
    """Return a page with the transactions of the next matching changes. It counts the changes in the filter's state."""
    condition, parameters = build_condition(only)
    query = f"""
        SELECT min(id), at::text, lsn::text, number::text FROM (
            SELECT id, {TRANSACTION} FROM hsmx_cluster.quarantine
            WHERE {condition} AND ({TRANSACTION}) > (%s::timestamptz, %s::pg_lsn, %s::bigint)
            ORDER BY {TRANSACTION} LIMIT %s
        ) AS change (id, at, lsn, number) GROUP BY at, lsn, number ORDER BY change.at, change.lsn, change.number"""
    with own.transaction():
        own.execute("SET LOCAL enable_sort = off")  # Otherwise PostgreSQL may sort all rows for each page.
        rows = own.execute(query.encode(), (*parameters, *after, only.limit)).fetchall()
    counts = read_transaction_sizes(own, [row[0] for row in rows], only.state)
    return {
        "transactions": [(row[0], counts.get(row[0], 0)) for row in rows],
        "position": list(rows[-1][1:] if rows else after),
    }


def read_transaction_sizes(own: Connection, ids: Sequence[int], state: str = "") -> dict[int, int]:
    """Return the number of changes in each given change's transaction.

    If ``state`` is given, only changes in that state are counted.
    """
    query = f"""
        SELECT unnest(ids), size FROM (
            SELECT ids, (SELECT count(*) FROM hsmx_cluster.quarantine WHERE ({TRANSACTION}) = (at, lsn, number)
                         AND schema_name <> '{SCHEMA}' AND %s IN ('', state || ''))
            FROM (SELECT {TRANSACTION}, array_agg(id) FROM hsmx_cluster.quarantine WHERE id = ANY(%s) GROUP BY 1, 2, 3)
                AS chosen (at, lsn, number, ids) OFFSET 0
        ) AS counted (ids, size)"""
    return dict(own.execute(query.encode(), (state, list(ids))).fetchall())


def count_changes(own: Connection, only: Filter) -> int:
    """Return how many changes a bulk action affects: the matching changes, and the rest of their transactions."""
    if not (only.table or only.row or only.ids):
        return count_rows(own, only)
    condition, parameters = build_condition(only)
    state, values = build_condition(Filter(state=only.state, decided=only.decided))
    return int(
        fetch_first_value(
            own,
            f"SELECT count(*) FROM {build_from_clause(condition)} WHERE {state}",
            *parameters,
            *values,
        )
    )


def mark_transactions(own: Connection, ids: Sequence[int], before: State, after: State) -> int:
    """Move the transactions of these changes from state ``before`` to ``after``. Return the number of changes."""
    query = f"""
        UPDATE hsmx_cluster.quarantine SET state = %(after)s, decided_at = CASE WHEN %(after)s <> 'kept' THEN now() END
        WHERE id = ANY(ARRAY(SELECT member.id FROM {build_from_clause("id = ANY(%(ids)s) AND state || '' = %(before)s")}
                             WHERE member.state = %(before)s))"""
    with translate_errors(Sentence("The quarantine cannot be written")):
        return own.execute(query.encode(), {"ids": list(ids), "before": before, "after": after}).rowcount


def delete_transactions(own: Connection, ids: Sequence[int], state: str) -> int:
    """Delete the applied or discarded changes of these transactions, and return their number.

    :param state: if not empty, only changes in this state are deleted.
    """
    condition, values = build_condition(Filter(state=state, decided=True))
    query = f"SELECT member.id FROM {build_from_clause('id = ANY(%s)')} WHERE {condition} AND {_RESYNCED}"
    with translate_errors(Sentence("The quarantine cannot be written")):
        return _delete(own, query, list(ids), *values)


def expire_changes(own: Connection) -> ExpiredCountReply:
    """Delete a batch of changes that were applied or discarded long ago. Return their number, and whether more remain.

    Versions before 0.3 did not store when a change was applied or discarded. The retention of such changes starts now.
    """
    with translate_errors(Sentence("The quarantine cannot be written")):
        if own.execute(_SET_DECIDED_AT.encode()).rowcount == EXPIRE_ROWS:
            return {"deleted": 0, "more": True}
        deleted = _delete(own, _EXPIRED)
        tombstones = own.execute(_DELETE_UNUSED_TOMBSTONES.encode()).rowcount
    return {"deleted": deleted, "more": EXPIRE_ROWS in (deleted, tombstones)}


def _delete(own: Connection, query: str, *parameters: object) -> int:
    """Delete the changes whose ids a query selects, and return how many."""
    with own.transaction():
        ids = fetch_first_value(own, f"SELECT ARRAY({query})", *parameters)
        own.execute("SET LOCAL enable_seqscan = off")  # Otherwise PostgreSQL may scan the whole table for each row.
        own.execute(_PASS_ON_OLD_ROWS.encode(), {"ids": ids}, prepare=False)
        tombstones = own.execute(_LEAVE_TOMBSTONES.encode(), (ids,), prepare=False).rowcount
        return tombstones + own.execute(_DELETE.encode(), (ids,)).rowcount
