"""Refuses to form a pair with more tables than it can serve. A running pair is never checked for that."""

from collections.abc import Iterator
from typing import Final

from ...core.i18n.sentence import Sentence
from ...errors import Finding
from ..postgres.connections import Connection, fetch_first_value
from ..scope.scope import MAX_TABLES, Scope
from . import table_checks

#: Counts these tables with their TOAST tables and all indexes. The initial copy locks them in one transaction.
_RELATIONS: Final = """
WITH heap (oid) AS (
    SELECT unnest(ARRAY[oid, nullif(reltoastrelid, 0)]) FROM unnest(%s::oid[]) AS oid JOIN pg_class USING (oid))
SELECT count(oid) + (SELECT count(*) FROM pg_index WHERE indrelid IN (TABLE heap)) FROM heap
"""
#: PostgreSQL has room for ``max_locks_per_transaction`` locks for each of these, and any transaction may use it all.
_PROCESSES: Final = """
SELECT sum(setting::int) FROM pg_settings WHERE name IN (
    'max_connections', 'max_prepared_transactions', 'max_worker_processes', 'max_wal_senders', 'autovacuum_max_workers')
"""
#: PostgreSQL puts further locks into spare shared memory. Up to this factor the copy usually works, so it only warns.
_OVERDRAFT: Final = 1.5


def check_table_count(connection: Connection, declared: Scope) -> Iterator[Finding]:
    """Yield a finding if there are too many shared tables for the pair's messages."""
    present = table_checks.restrict_scope_to_existing_tables(connection, declared)
    count = max(len(present.shared()), len(table_checks.expand_patterns(connection, declared).digests()))
    if count > MAX_TABLES:
        yield Finding(
            "table_count",
            Sentence("%(count)s tables are shared, and the limit is %(most)s.", count=count, most=MAX_TABLES),
            Sentence("Drop the tables that you no longer need, or declare them local."),
        )


def check_room_for_locks(connection: Connection, present: Scope) -> Iterator[Finding]:
    """Yield a finding if the initial copy needs more locks than PostgreSQL promises."""
    tables = table_checks.describe_existing_shared_tables(connection, present)
    needed = fetch_first_value(connection, _RELATIONS, [part.oid for table in tables for part in table.relations])
    processes = fetch_first_value(connection, _PROCESSES)
    available = processes * int(fetch_first_value(connection, "SHOW max_locks_per_transaction"))
    if needed > available:
        yield Finding(
            "database_locks",
            Sentence(
                "The shared tables, their partitions and their indexes need %(needed)s locks, but PostgreSQL has "
                "room for %(available)s.",
                needed=needed,
                available=available,
            ),
            Sentence(
                "Set max_locks_per_transaction to %(value)s or more, and restart PostgreSQL.",
                value=2 * needed // processes,  # with room to grow
            ),
            blocking=needed > _OVERDRAFT * available,
        )
