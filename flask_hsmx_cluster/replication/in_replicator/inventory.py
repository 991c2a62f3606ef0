"""Tells the agent which tables the host has, what is published of them, and how much data is in their local parts.

This runs in the replicator process. It decides nothing: the agent derives the scope to replicate from it.
"""

from collections.abc import Iterator
from contextlib import nullcontext, suppress
from dataclasses import replace
from typing import Final, TypedDict

import psycopg
from psycopg import sql

from ...core.i18n.sentence import Sentence
from ...core.linux.clock import boot_time_s, wait_until
from ...core.rpc.dispatch import handles
from ...core.values import Json, write
from ...errors import ConfigError, RequestRefused
from .. import inventory_api as api
from ..databases import Databases
from ..inventory_api import Amount, HostTable, Inventory, TablePart
from ..postgres import owner_rights, search_path
from ..postgres.catalog import Name, SharedTable, TableSpec, describe_tables
from ..postgres.connections import Connection, connect, fetch_first_value, nonblocking_transaction
from ..postgres.failures import translate_errors
from ..postgres.names import PUBLICATIONS
from ..prepare import table_checks
from ..resync import preservation
from ..scope.scope import Scope, TableScope
from ..storage import schema
from ..task import BackgroundTask, Fields

#: A request waits this many seconds for its measurement. Other requests queue behind it.
MEASURE_PATIENCE_S: Final = 0.2
#: A measurement that nobody has fetched is repeated after this many seconds.
MAX_MEASUREMENT_AGE_S: Final = 45.0
_UNINSPECTED: Final = Sentence("The database's tables cannot be inspected")

_HOST_TABLES: Final = f"""pg_class c JOIN pg_namespace n ON n.oid = relnamespace
WHERE relkind IN ('r', 'p') AND NOT relispartition AND {search_path.HOST_ONLY}"""
_HAS_LARGE_OBJECTS: Final = "SELECT EXISTS (SELECT FROM pg_largeobject_metadata)"
_DIGEST: Final = f"""
SELECT concat(({_HAS_LARGE_OBJECTS}), sum(hashtextextended((c.oid, nspname, relname, relpersistence,
    c.oid IN (SELECT prrelid FROM pg_publication_rel), ARRAY(
    SELECT attname FROM pg_attribute WHERE attrelid = c.oid AND attnum > 0 ORDER BY attnum))::text, 0)))
FROM {_HOST_TABLES}"""
_PUBLISHED: Final = "pg_publication_rel r JOIN pg_publication p ON p.oid = prpubid AND pubname = ANY(%(publications)s)"
_TABLES: Final = f"""
SELECT nspname::text, relname::text, c.oid,
    ARRAY(SELECT attname::text FROM pg_attribute
          WHERE attrelid = c.oid AND attnum > 0 AND NOT attisdropped AND attgenerated = '' ORDER BY attnum),
    relpersistence = 'p' AND NOT EXISTS (SELECT FROM pg_inherits WHERE inhrelid = c.oid)
        AND NOT EXISTS (SELECT FROM pg_depend WHERE (classid, objid, deptype) = ('pg_class'::regclass, c.oid, 'e'))
FROM {_HOST_TABLES} ORDER BY 1, 2""".encode()
# A publication has its filter only with casts. The write fence's trigger has it as it was declared.
_SENT: Final = f"""
SELECT prrelid,
    ARRAY(SELECT attname::text FROM pg_attribute WHERE attrelid = prrelid AND attnum = ANY(prattrs::int2[])),
    CASE WHEN prqual IS NULL THEN '' ELSE (
        SELECT convert_from(rtrim(tgargs, decode('00', 'hex')), getdatabaseencoding()) FROM pg_trigger
        WHERE tgrelid = prrelid AND tgname = 'hsmx_cluster_guard') END,
    ARRAY(SELECT attname::text FROM pg_attribute WHERE attrelid = prrelid AND attnum = ANY((
        SELECT indkey::int2[] FROM pg_index WHERE indrelid = prrelid AND (indisreplident OR indisprimary)
        ORDER BY indisreplident DESC LIMIT 1)::int2[]))
FROM {_PUBLISHED}""".encode()
_FOLLOWED: Final = b"SELECT here FROM hsmx_cluster.followed EXCEPT SELECT relation::oid FROM hsmx_cluster.unreplicated"
#: Selects what changes within seconds of any write to a table. It is NULL if the server keeps no statistics.
_WRITES: Final = """
WITH RECURSIVE tree (oid) AS (
    SELECT to_regclass(format('%%I.%%I', %s::text, %s::text))::oid
    UNION SELECT inhrelid FROM pg_inherits JOIN tree ON inhparent = tree.oid)
SELECT string_agg((oid, relfilenode, pg_stat_get_tuples_inserted(oid), pg_stat_get_tuples_updated(oid),
    pg_stat_get_tuples_deleted(oid), pg_postmaster_start_time(), relnatts)::text, '' ORDER BY oid)
FROM tree JOIN pg_class USING (oid) WHERE current_setting('track_counts')::bool"""
_CREATED_IN: Final = "SELECT t.xmin::text FROM pg_class c JOIN pg_type t ON t.oid = reltype WHERE c.oid = %s::oid"
#: Selects the defaults that are constants. Other expressions may have effects, or give each gateway its own value.
_CONSTANT_DEFAULTS: Final = rb"""
SELECT attname::text, expression FROM pg_attrdef JOIN pg_attribute ON (attrelid, attnum) = (adrelid, adnum),
    pg_get_expr(adbin, adrelid) AS expression
WHERE adrelid = %s::oid AND expression ~ '^(''[^'']*''::[\w. ]+(\[\])?|[\d.]+|true|false)$'"""


class _Measurement(TypedDict):
    request: api.MeasureTables | None
    amounts: list[Json]
    ended_s: float
    error: str
    remedy: str


class TableInventory(BackgroundTask[_Measurement]):
    """Answers the requests of :mod:`..inventory_api`."""

    def __init__(self, databases: Databases) -> None:
        super().__init__("measure", _Measurement(request=None, amounts=[], ended_s=0.0, error="", remedy=""))
        self._databases = databases
        self._undecided: dict[str, tuple[str, Amount]] = {}  # each table's writes at its last measurement

    @handles(api.TakeInventory)
    def take_inventory(self, request: api.TakeInventory) -> api.InventoryReply:
        with connect(request.dsn) as connection, translate_errors(_UNINSPECTED):
            digest = fetch_first_value(connection, _DIGEST)
            if digest == request.digest:
                return {"inventory": None}
            # Only the first one must succeed. The others must not wait for a migration.
            with nonblocking_transaction(connection, lock_timeout_ms=50) if request.digest else nullcontext():
                tables = tuple(list_tables(connection, Scope.from_json(request.scope)))
            return {"inventory": write(Inventory(digest, schema.read_peer_id(connection), tables))}

    @handles(api.MeasureTables)
    def measure_tables(self, request: api.MeasureTables) -> api.Amounts:
        is_stale = boot_time_s() - self._state["ended_s"] > MAX_MEASUREMENT_AGE_S and not self._state["error"]
        if self._state["request"] != request or is_stale:
            self._start(lambda: self._measure(request), request=request)
        wait_until(lambda: not self.under_way(), MEASURE_PATIENCE_S, 0.005)
        if self.under_way() or self._state["request"] != request:
            return {"amounts": None}
        result, self._state = self._state, self._idle
        if result["error"]:
            raise RequestRefused(result["error"], result["remedy"])
        return {"amounts": result["amounts"]}

    def _measure(self, request: api.MeasureTables) -> Fields:
        with self._databases.open("hsmx_cluster inventory") as connection, translate_errors(_UNINSPECTED):
            amounts = [self._measure_part(connection, part, request) for part in request.parts]
        return {"amounts": write(amounts), "ended_s": boot_time_s()}

    def _measure_part(self, connection: Connection, part: TablePart, request: api.MeasureTables) -> Amount:
        """An undecided table is read again only after it was written."""
        table = part.wanted
        writes = part.is_undecided and fetch_first_value(connection, _WRITES, table.schema, table.table)
        known, amount = self._undecided.get(table.name, ("", Amount()))
        if not writes or writes != known or (not amount.digest and 0 < (amount.count or 0) < request.max_digested):
            amount = measure(connection, part, request.max_counted, request.max_digested)
        if writes and amount.count is not None:
            self._undecided[table.name] = writes, amount
        return amount

    @handles(api.KeepBeforeSharing)
    def keep_before_sharing(self, request: api.KeepBeforeSharing) -> None:
        preservation.keep_before_sharing(self._databases.connection(), request.tables)


def list_tables(connection: Connection, declared: Scope) -> Iterator[HostTable]:
    """Yield the host's tables, and the missing ones that a scope shares."""
    expanded = table_checks.expand_patterns(connection, declared)
    matched = {each.name for each in expanded.tables[len(declared.tables) :] if each.kind != "local"}
    wanted = {each.name: each for each in table_checks.restrict_scope_to_existing_tables(connection, expanded).tables}
    places = table_checks.resolve_schemas(connection, declared).tables
    declared_as = {place.name: each.name for each, place in zip(declared.tables, places, strict=True)}
    named = {place.name: set(place.columns) for place in places}
    publications = {"publications": list(PUBLICATIONS)}
    sent = {oid: parts for oid, *parts in connection.execute(_SENT, publications)}
    followed = _select_oids(connection, "unreplicated", _FOLLOWED)
    missing = {place.name: place for place in places if place.kind != "local" and place.name not in wanted}
    rows = connection.execute(_TABLES).fetchall()
    for schema_name, table_name, oid, columns, is_independent in rows:
        if not (name := f"{schema_name}.{table_name}").isprintable():
            continue  # nobody could declare it
        yield HostTable(
            schema_name,
            table_name,
            oid,
            tuple(columns),
            declared_as.get(name, ""),
            wanted.get(name),
            _read_sent(schema_name, table_name, *sent[oid]) if oid in sent else None,
            is_matched=name in matched,
            is_followed=oid in followed,
            is_independent=is_independent and columns != ["version_num"],
            lacks_columns=bool(named.get(name, set()).difference(columns)),
        )
    for name, place in missing.items():
        yield HostTable(place.schema, place.table, declared_as=declared_as[name], wanted=place)
    if fetch_first_value(connection, _HAS_LARGE_OBJECTS):
        oid = fetch_first_value(connection, "SELECT %s::regclass::oid", api.LARGE_OBJECTS)
        schema_name, table_name = api.LARGE_OBJECTS.split(".")
        yield HostTable(schema_name, table_name, oid, is_independent=True)


def _select_oids(connection: Connection, needed_table: str, query: bytes) -> set[int]:
    """Run a query, unless the cluster's schema is missing, or is that of a version without this table."""
    exists = fetch_first_value(connection, "SELECT to_regclass(%s)", f"hsmx_cluster.{needed_table}")
    return {oid for (oid,) in connection.execute(query)} if exists else set()


def _read_sent(schema_name: str, name: str, columns: list[str], rows: str | None, key: list[str]) -> TableScope | None:
    """Return None if somebody has altered the publication or the fence, so that they say nothing."""
    with suppress(ConfigError):
        if rows is not None:
            usable_key = tuple(key) if not columns or set(key) <= set(columns) else ()
            return TableScope(schema_name, name, "shared", rows, tuple(columns), key=usable_key)
    return None


def measure(connection: Connection, part: TablePart, max_counted: int, max_digested: int) -> Amount:
    """Count the rows that have data in a part of a table. A column's constant default is no data."""
    name: Name = part.wanted.schema, part.wanted.table
    if (table := describe_tables(connection, [TableSpec(*name)]).get(name)) is None:
        return Amount(exists=False)
    condition, values = _select_part(connection, table, part)
    rows = sql.SQL("FROM {} AS t WHERE {}").format(table.identifier, condition)
    created_in = fetch_first_value(connection, _CREATED_IN, table.oid)
    counting = sql.SQL("SELECT count(*), bool_and(xmin = {}::xid) FROM (SELECT t.xmin {} LIMIT {}) AS t")
    digesting = sql.SQL("SELECT sum(hashtextextended({}, 0))::text {}")
    try:
        with owner_rights.transaction(connection) as owners:
            owner = owners.of(table.oid)
            [(count, are_seeds)] = owner.fetch(counting.format(created_in, rows, max_counted), ["int8", "bool"])
            amount = Amount(count, are_seeds=part.is_new and bool(are_seeds) and count < max_counted)
            if 0 < count < max_digested:
                amount = replace(amount, digest=owner.fetch(digesting.format(values, rows), ["text"])[0][0] or "")
            return amount
    except psycopg.ProgrammingError:  # its owner may not read it, or a column of the filter is missing
        return Amount(count=None)


def _select_part(connection: Connection, table: SharedTable, part: TablePart) -> tuple[sql.Composable, sql.Composable]:
    """Return the condition for the rows of a part, and the text of a row's values in it."""

    def as_text(names: set[str]) -> sql.Composed:
        existing = (sql.Identifier("t", name) for name in sorted(names & table.every.keys()))
        return sql.SQL("ROW({})::text").format(sql.SQL(", ").join(existing))

    wanted = sql.SQL(f"({part.wanted.rows or 'true'})")  # TableScope has checked both filters
    whole_row = as_text(set(part.wanted.columns or table.every))
    if part.shared is None:
        return wanted, whole_row
    is_local_row = sql.SQL(f"({part.shared.rows or 'true'}) IS NOT TRUE")
    defaults: dict[str, str] = dict(connection.execute(_CONSTANT_DEFAULTS, (table.oid,)).fetchall())
    has_value = (
        sql.SQL("{}::text IS DISTINCT FROM ({})::{}::text").format(
            sql.Identifier("t", name), sql.SQL(defaults[name]), sql.SQL(table.every[name].declared)
        )
        if name in defaults
        else sql.SQL("{}::text IS NOT NULL").format(sql.Identifier("t", name))
        for name in part.columns
        if name in table.every
    )
    condition = sql.SQL("{} AND ({})").format(wanted, sql.SQL(" OR ").join([is_local_row, *has_value]))
    local_values = as_text({*part.shared.key, *part.columns})
    return condition, sql.SQL("CASE WHEN {} THEN {} ELSE {} END").format(is_local_row, whole_row, local_values)
