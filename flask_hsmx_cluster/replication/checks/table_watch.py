"""Watches the shared tables, and the cluster's triggers and publications on them.

A digest of them is brought up to date every second, and they are inspected when it changes. Whatever the
inspection finds, the repair is the same: the agent configures the replicator again.
"""

import logging
from collections.abc import Iterator
from contextlib import suppress
from typing import Final

from psycopg.errors import LockNotAvailable

from ...core.i18n.sentence import Sentence
from ...core.linux.clock import boot_time_s
from ...errors import RequestRefused
from ..failover import write_fence
from ..postgres.catalog import read_published_tables
from ..postgres.catalog_version import read_catalog_version
from ..postgres.connections import Connection, fetch_first_value, nonblocking_transaction
from ..postgres.names import PUBLICATIONS
from ..prepare import table_checks
from ..scope.scope import MIRROR_TRIGGER, Scope
from ..storage import event_triggers
from ..streams import publications

log = logging.getLogger(__name__)
#: Seconds between inspections while the digest stays the same. They are needed because the digest misses functions.
INSPECTION_INTERVAL_S: Final = 60.0
# The digest leaves out transaction ids. Otherwise a repair that changes nothing would trigger the next one.
_DIGEST: Final = b"""
WITH watched AS (
    SELECT oid, relname, relreplident, relpersistence FROM pg_class
    WHERE relname = ANY(%s::name[]) AND relpersistence <> 't'
    UNION SELECT oid, relname, relreplident, relpersistence
    FROM hsmx_cluster.publication_row JOIN pg_class ON oid = member)
SELECT sum(hashtext(line)) FROM (
    SELECT watched::text FROM watched
    UNION ALL SELECT (attrelid, attname, atttypid, atttypmod)::text FROM watched JOIN pg_attribute ON attrelid = oid
        WHERE attnum > 0
    UNION ALL SELECT (tgrelid, tgname, tgenabled, tgtype, tgattr, tgargs, tgfoid, tgqual)::text FROM pg_trigger
        WHERE tgname ~ 'hsmx_cluster_|^(at_commit|altered)$'
    UNION ALL SELECT (evtname, evtenabled)::text FROM pg_event_trigger
    UNION ALL SELECT relation::oid::text FROM hsmx_cluster.new_table
    UNION ALL SELECT 'redefined ' || relation::oid FROM hsmx_cluster.redefined
    UNION ALL SELECT revision FROM hsmx_cluster.migration_step) AS lines (line)
"""
_NAMES_DIGEST: Final = """SELECT sum(hashtext((oid, relnamespace, relname, relnatts)::text)) FROM pg_class
WHERE relkind IN ('r', 'p') AND relpersistence = 'p' AND NOT relispartition"""
#: What the digests read.
_DIGESTED: Final = (
    *("pg_class", "pg_attribute", "pg_trigger", "pg_event_trigger"),
    *("hsmx_cluster.publication_row", "hsmx_cluster.new_table", "hsmx_cluster.migration_step"),
    "hsmx_cluster.redefined",
)
# A repair could deadlock with a restore, and would hand half of its rows to the other gateway.
_IS_RESTORING: Final = """SELECT EXISTS (
    SELECT FROM pg_stat_activity WHERE datname = current_database() AND application_name = 'pg_restore')"""
_MIRRORS: Final = "SELECT count(*) FROM pg_trigger WHERE tgname = %s AND tgenabled = 'R' AND tgparentid = 0"


class TableWatch:
    """Notices that a migration, a restore or an operator has changed what the cluster has set up.

    :ivar digest: changes when somebody alters a shared table, even back and forth as a restore does. A failover then
        waits until its rows are compared.
    :ivar names_digest: if a pattern shares tables, it changes when any table is created, renamed or dropped.
    :ivar needs_repair: whether the last inspection has found damage. The repair resets it.
    """

    def __init__(self) -> None:
        self.digest = self.names_digest = 0
        self.needs_repair = False
        self._digested: object = None  # what the digest was made from
        self._inspected: tuple[int, int] | None = None  # the digests at the last inspection
        self._due_at = 0.0

    def poll(self, connection: Connection, declared: Scope, scope: Scope) -> None:
        """Inspect the tables if that is due. Call about once a second."""
        source = declared, read_catalog_version(connection, *_DIGESTED)
        if source != self._digested:
            names = [table.table for table in declared.shared()]
            self.digest = connection.execute(_DIGEST, (names,), prepare=False).fetchall()[0][0]
            self.names_digest = fetch_first_value(connection, _NAMES_DIGEST) if declared.sharing_patterns() else 0
            self._digested = source
        digests = self.digest, self.names_digest  # only the second one changes when a pattern's table is created
        is_due = digests != self._inspected or boot_time_s() >= self._due_at
        if is_due and not fetch_first_value(connection, _IS_RESTORING):
            # After either error, the next poll tries again.
            with suppress(LockNotAvailable, RequestRefused), nonblocking_transaction(connection, lock_timeout_ms=50):
                self.inspect(connection, declared, scope)
                self._inspected = digests
                self._due_at = boot_time_s() + INSPECTION_INTERVAL_S

    def inspect(self, connection: Connection, declared: Scope, scope: Scope) -> bool:
        """Return whether a repair is needed.

        :raises RequestRefused: the repair must wait for a restore.
        """
        damage = list(find_damage(connection, declared, scope))
        if damage and fetch_first_value(connection, _IS_RESTORING):
            raise RequestRefused(
                Sentence("pg_restore is changing the shared tables."), Sentence("Wait for it to finish.")
            )
        if damage and not self.needs_repair:
            log.warning("Replication is set up again, because these have changed: %s", "; ".join(damage))
        self.needs_repair = bool(damage)
        return self.needs_repair


def find_damage(connection: Connection, declared: Scope, scope: Scope) -> Iterator[str]:
    """Yield a description of each database object that differs from what the cluster has set up.

    :param declared: all the tables that the host declares as shared.
    :param scope: the tables that were shared by the last configuration.
    """
    present = table_checks.restrict_scope_to_existing_tables(connection, declared)
    published = {(table.schema, table.table) for table in read_published_tables(connection, PUBLICATIONS)}
    if present != scope or not published.issuperset(present.shared_table_names()):
        yield "the shared tables"
    if tables := write_fence.list_unfenced_tables(connection, present):
        yield f"the write protection of {', '.join(tables)}"
    if not write_fence.checks_lease_at_commit(connection):
        yield "the check at commit"
    if any(event_triggers.list_repairs(connection)):
        yield "the event triggers"
    if publications.list_missing_setup_statements(connection, present):
        yield "the tables' keys, functions or sequences"
    if fetch_first_value(connection, _MIRRORS, MIRROR_TRIGGER) < sum(bool(each.mirrored) for each in present.shared()):
        yield "the triggers of mirrored columns"
