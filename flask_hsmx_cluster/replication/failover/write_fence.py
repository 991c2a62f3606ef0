"""The write fence: only the gateway with the write lease can change shared data, whatever the client.

The lease is an expiry time in the database. The agent renews it together with the lifetime of the virtual IPs, and it
always expires first. So a gateway whose agent hangs stops writing before it loses its addresses.

The fence is a trigger on every shared table, and on each partition, because an INSERT into a partition fires no
statement trigger of its parent. Apply workers write with ``session_replication_role = replica``, which skips it. This
module installs the triggers and sets the lease. The trigger functions are in :mod:`..storage.schema`.

The trigger also throttles writers while the peer lags (:mod:`.throttle`), and admits start-up INSERTs of default rows
that exist already (:mod:`..storage.seeding`).
"""

import threading
from collections.abc import Iterable, Iterator
from dataclasses import dataclass

from psycopg import sql

from ...core.i18n.sentence import Sentence
from ..postgres import owner_rights
from ..postgres.catalog import Relation, SharedTable
from ..postgres.connections import Connection, table
from ..postgres.failures import translate_errors
from ..postgres.names import SEQUENCE_TRIGGER
from ..postgres.row_sql import join_identifiers
from ..prepare import table_checks
from ..scope.scope import Scope
from ..storage.schema import COMMIT_CHECK, SERVER_RUN_SQL

#: Name of the write fence's trigger on every shared table.
TRIGGER = "hsmx_cluster_guard"

#: Keeps a renewal from undoing a revocation. A row lock would make PostgreSQL write to its disk at each renewal.
_lease_lock = threading.Lock()
# A new lease may end at a lower value than the old one, because the boot clock restarts from 0.
GRANT_LEASE_SQL = f"""
WITH granted AS (
    INSERT INTO hsmx_cluster.lease (term, until_cs, server_started) VALUES (%s, %s, pg_postmaster_start_time())
    ON CONFLICT (single) DO UPDATE
    SET term = excluded.term, until_cs = excluded.until_cs, server_started = excluded.server_started
    RETURNING until_cs)
SELECT setval('hsmx_cluster.lease_seen', 0), setval('hsmx_cluster.lease_server', {SERVER_RUN_SQL}),
    setval('hsmx_cluster.lease_until_cs', until_cs), setval('hsmx_cluster.brake_until_cs', 0),
    setval('hsmx_cluster.unhindered', 1)
FROM granted""".encode()
_RENEW = b"""
SELECT setval('hsmx_cluster.lease_seen', 0), setval('hsmx_cluster.lease_until_cs', %s) FROM hsmx_cluster.lease
WHERE term = %s AND server_started = pg_postmaster_start_time()
    AND (SELECT is_called AND last_value > 0 FROM hsmx_cluster.lease_until_cs)"""
_REVOKE = b"""
WITH revoked AS (DELETE FROM hsmx_cluster.lease RETURNING term)
SELECT setval('hsmx_cluster.unhindered', 0), setval('hsmx_cluster.lease_until_cs', 0),
    setval('hsmx_cluster.lease_seen', 0), setval('hsmx_cluster.brake_until_cs', 0)
FROM (SELECT count(*) FROM revoked) AS counted"""
_THROTTLE = b"""
SELECT setval('hsmx_cluster.brake_ms', %s), setval('hsmx_cluster.brake_until_cs', %s),
    setval('hsmx_cluster.unhindered', %s)
FROM (SELECT FROM hsmx_cluster.lease FOR UPDATE) AS granted"""
#: Selects tables that inherit from an unfenced table. A statement on the parent does not fire their statement triggers.
_HEIRS = b"SELECT inhrelid FROM pg_inherits WHERE inhparent <> ALL(%s::oid[])"
_CHECKS_COMMITS = b"""SELECT 1 FROM pg_trigger
WHERE tgrelid = 'hsmx_cluster.commit_check'::regclass AND tgname = 'at_commit' AND tgenabled IN ('O', 'A')"""
_FOUND = b"""SELECT n.nspname::text, c.relname::text, t.tgname::text,
    CASE p.pronamespace WHEN to_regnamespace('hsmx_cluster') THEN p.proname::text ELSE '' END,
    CASE WHEN t.tgenabled IN ('O', 'A') AND t.tgqual IS NULL THEN t.tgtype::int ELSE 0 END,
    ARRAY(SELECT a.attname::text FROM pg_attribute a
          WHERE a.attrelid = c.oid AND a.attnum = ANY(t.tgattr::int2[])),
    convert_from(rtrim(t.tgargs, decode('00', 'hex')), getdatabaseencoding())
FROM pg_trigger t JOIN pg_class c ON c.oid = t.tgrelid JOIN pg_namespace n ON n.oid = c.relnamespace
JOIN pg_proc p ON p.oid = t.tgfoid
WHERE NOT t.tgisinternal AND t.tgparentid = 0 AND starts_with(t.tgname, %s) AND t.tgname <> %s"""


def grant_lease(connection: Connection, term: int, until_s: float) -> None:
    """Grant the write lease, which lets this gateway write shared data until the given second on the boot clock."""
    connection.execute(GRANT_LEASE_SQL, (term, int(until_s * 100)), prepare=True)


def renew_lease(connection: Connection, term: int, until_s: float) -> bool:
    """Extend the write lease of the given term. Return False if no such lease exists, as after a server restart."""
    with _lease_lock:
        return connection.execute(_RENEW, (int(until_s * 100), term), prepare=True).rowcount == 1


def revoke_lease(connection: Connection) -> None:
    """Revoke the write lease immediately. Open transactions are refused at their commit."""
    with _lease_lock:
        connection.execute(_REVOKE, prepare=True)


def throttle_writes(connection: Connection, ms: int, until_s: float) -> None:
    """Delay each transaction that writes shared data, until the given second on the boot clock.

    A delay of 0 ends throttling. The call has no effect without a write lease.
    """
    connection.execute(_THROTTLE, (ms, int(until_s * 100) if ms else 0, int(not ms)), prepare=True)


# Bit flags as in pg_trigger.tgtype.
_ROW = 1
_BEFORE = 2
_INSERT = 4
_DELETE = 8
_UPDATE = 16
_TRUNCATE = 32


@dataclass(frozen=True)
class _Trigger:
    """One trigger of the write fence.

    :param function: the trigger function, in the cluster's schema.
    :param kind: the events that fire the trigger, as in ``pg_trigger.tgtype``. With 0, the trigger never fires.
    :param columns: the columns whose update fires the trigger. An empty tuple means any column.
    :param rows: the SQL condition of the shared rows, if the trigger checks each row.
    """

    schema: str
    table: str
    name: str
    function: str
    kind: int
    columns: tuple[str, ...] = ()
    rows: str = ""

    @property
    def place(self) -> tuple[str, str, str]:
        return self.schema, self.table, self.name

    def build_create_sql(self) -> sql.Composed:
        """Return the statement that creates or replaces the trigger."""
        update = sql.SQL("UPDATE OF {}").format(join_identifiers(self.columns)) if self.columns else sql.SQL("UPDATE")
        fires = (
            (_INSERT, sql.SQL("INSERT")),
            (_UPDATE, update),
            (_DELETE, sql.SQL("DELETE")),
            (_TRUNCATE, sql.SQL("TRUNCATE")),
        )
        creation = sql.SQL("CREATE OR REPLACE TRIGGER {} {} {} ON {} FOR EACH {} EXECUTE FUNCTION {}({})").format(
            sql.Identifier(self.name),
            sql.SQL("BEFORE" if self.kind & _BEFORE else "AFTER"),
            sql.SQL(" OR ").join(event for bit, event in fires if self.kind & bit),
            table(self.schema, self.table),
            sql.SQL("ROW" if self.kind & _ROW else "STATEMENT"),
            sql.Identifier("hsmx_cluster", self.function),
            sql.Literal(self.rows) if self.rows else sql.SQL(""),
        )
        return (
            owner_rights.build_row_trigger_sql(table(self.schema, self.table), creation)
            if self.kind & _ROW
            else creation
        )


def arm(connection: Connection, scope: Scope) -> None:
    """Install the write fence on every shared table, and remove it from all others.

    Correct triggers are not touched, so long readers of their tables block nothing.

    :raises DatabaseFailure: the fence cannot be installed on a table.
    """
    with (
        translate_errors(Sentence("Write protection cannot be installed on the shared tables")),
        connection.transaction(),
    ):
        wanted = list(_list_required_triggers(connection, scope))
        existing = {trigger.place: trigger for trigger in _read_existing_triggers(connection)}
        _drop_triggers(connection, set(existing) - {trigger.place for trigger in wanted})
        for trigger in wanted:
            if existing.get(trigger.place) != trigger:
                connection.execute(trigger.build_create_sql())
        if not checks_lease_at_commit(connection):
            connection.execute("DROP TRIGGER IF EXISTS at_commit ON hsmx_cluster.commit_check")
            connection.execute(COMMIT_CHECK.encode())


def list_unfenced_tables(connection: Connection, scope: Scope) -> list[str]:
    """Return the shared tables and partitions whose write fence is missing or wrong."""
    existing = set(_read_existing_triggers(connection))
    return sorted(
        {
            f"{guard.schema}.{guard.table}"
            for guard in _list_required_triggers(connection, scope)
            if guard not in existing
        }
    )


def checks_lease_at_commit(connection: Connection) -> bool:
    """Return whether the trigger that checks the write lease at commit exists and is enabled."""
    return connection.execute(_CHECKS_COMMITS).fetchone() is not None


def disarm(connection: Connection) -> None:
    """Remove the write fence from every table."""
    _drop_triggers(connection, {trigger.place for trigger in _read_existing_triggers(connection)})


def _read_existing_triggers(connection: Connection) -> Iterator[_Trigger]:
    triggers = connection.execute(_FOUND, (TRIGGER, SEQUENCE_TRIGGER)).fetchall()
    for schema, name, trigger, function, kind, columns, rows in triggers:
        yield _Trigger(schema, name, trigger, function, kind, tuple(sorted(columns)), rows)


def _drop_triggers(connection: Connection, places: Iterable[tuple[str, str, str]]) -> None:
    for schema, name, trigger in sorted(places):
        connection.execute(sql.SQL("DROP TRIGGER {} ON {}").format(sql.Identifier(trigger), table(schema, name)))


def _list_required_triggers(connection: Connection, scope: Scope) -> Iterator[_Trigger]:
    tables = table_checks.describe_existing_shared_tables(connection, scope)
    guarded = [relation.oid for shared in tables for relation in shared.relations]
    heirs = {oid for (oid,) in connection.execute(_HEIRS, (guarded,))}
    for shared in tables:
        for relation in shared.relations:
            yield from _list_table_triggers(shared, relation, shared.rows or ("true" if shared.oid in heirs else ""))
        if shared.partitioned and not shared.rows:
            yield from _list_partition_truncate_triggers(shared)


def _list_table_triggers(shared: SharedTable, relation: Relation, rows: str) -> Iterator[_Trigger]:
    """Yield the write fence triggers that a table or a partition needs.

    Partitions inherit row triggers, but not statement triggers.

    :param rows: the SQL condition of the shared rows, if each row is checked.
    """
    place = (relation.schema, relation.name)
    change = _INSERT | _UPDATE | _DELETE
    columns = tuple(sorted(shared.columns)) if shared.wanted.columns else ()
    if not rows:
        yield _Trigger(*place, TRIGGER, "guard", _BEFORE | change | _TRUNCATE, columns)
        return
    if relation is shared:
        yield _Trigger(*place, TRIGGER, "guard_row", _ROW | change, columns, rows)
    yield _Trigger(*place, f"{TRIGGER}_truncate", "guard", _BEFORE | _TRUNCATE)
    if shared.rows:
        yield _Trigger(*place, f"{TRIGGER}_truncate_rows", "delete_rows", _BEFORE | _TRUNCATE)


def _list_partition_truncate_triggers(shared: SharedTable) -> Iterator[_Trigger]:
    """Yield the triggers that refuse to truncate a single partition, because PostgreSQL would not replicate that.

    The parent's BEFORE trigger records that the whole table is truncated, and the partitions' AFTER triggers check
    this.
    """
    name = f"{TRIGGER}_whole"
    function = "guard_whole"
    yield _Trigger(shared.schema, shared.name, name, function, _BEFORE | _TRUNCATE)
    for partition in shared.partitions:
        yield _Trigger(partition.schema, partition.name, name, function, _TRUNCATE)
