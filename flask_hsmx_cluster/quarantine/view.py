"""The replicator's handlers that list, mark and delete quarantined changes and archived tables.

The requests come from the agent (:mod:`.manager`). Replies must fit into one message, so lists come in pages and long
values are truncated.
"""

import json
from collections.abc import Callable, Generator, Mapping, Sequence
from contextlib import closing
from dataclasses import replace
from datetime import tzinfo
from typing import Final

from ..core.i18n.sentence import Sentence, shorten
from ..core.rpc.dispatch import handles
from ..errors import RequestRefused
from ..replication.config import ReplicatorConfig
from ..replication.postgres.catalog import Name, TableSpec, describe_tables
from ..replication.postgres.connections import Connection, fetch_first_value
from ..replication.postgres.failures import translate_errors
from ..replication.postgres.names import SCHEMA
from ..replication.scope.scope import Scope
from ..replication.storage import archive_notices, archived_copies, quarantine_store
from ..replication.storage.archive_info import Archive
from ..replication.storage.quarantine_filter import FOUND_BY_COMPARISON, VALUE_FIELDS, Filter
from ..replication.storage.quarantine_store import QuarantinedRow
from . import label, transactions, worker_api
from .api import ArchiveList, Change, ChangeCounts, ChangeList, ColumnValueChunk

#: The maximum size of a list's and of an export's page, in bytes of JSON. It must fit into a message between agents.
PAGE_BYTES: Final = 120_000
EXPORT_PAGE_BYTES: Final = 500_000
#: The maximum bytes of JSON for one row's values, in a list and in the detail view.
LIST_VALUE_BYTES: Final = 2_000
DETAIL_VALUE_BYTES: Final = 100_000
#: Maximum number of tables that a list offers as filters.
MAX_TABLES: Final = 200
#: Bytes of a JSON escape for one character.
_MAX_ESCAPE_BYTES: Final = 6
#: Number of recent resyncs that a list offers as filters.
MAX_BATCHES: Final = 50
_BATCHES = f"""
SELECT batch::text, min(kept_at), count(*) FROM hsmx_cluster.quarantine
WHERE schema_name <> '{SCHEMA}' AND (%s = '' OR state = %s) GROUP BY 1 ORDER BY 2 DESC LIMIT {MAX_BATCHES}
"""
_TABLES = f"""
SELECT schema_name || '.' || table_name, count(*) FROM hsmx_cluster.quarantine
WHERE schema_name <> '{SCHEMA}' AND (%s = '' OR state = %s) GROUP BY 1 ORDER BY 1 LIMIT {MAX_TABLES}
"""
#: The maximum characters of a long value in one reply. Even fully escaped, they fit into one message.
VALUE_PART_LENGTH: Final = 80_000
#: For each table, the groups of columns that may label its rows.
LabelColumns = dict[Name, list[Sequence[str]]]


class _ChangeListWithCounts(ChangeList, ChangeCounts):
    """A page of changes with counts. Export pages have none."""


def read_page(
    own: Connection, only: Filter, names: Mapping[str, str], scope: Scope, known: LabelColumns | None = None
) -> ChangeList:
    """Return a page of changes. Unless it is for an export, it has counts by table and by resync.

    :param names: gateway names by node id.
    :param known: see :class:`RowLabeler`.
    """
    labels = RowLabeler(own, scope, known)
    changes: list[Change] = []
    bytes_left = EXPORT_PAGE_BYTES if only.whole else PAGE_BYTES
    next_after = None
    with closing(_read_changes(own, replace(only, limit=only.limit + 1), names, labels)) as entries:
        for change in entries:
            bytes_left -= len(json.dumps(change))
            if changes and (bytes_left < 0 or len(changes) == only.limit):
                next_after = only.after + len(changes) if only.grouped else changes[-1]["id"]
                break
            changes.append(change)
    if only.whole:
        return ChangeList(after=next_after, rows=changes)
    _add_transaction_sizes(own, changes)
    return _ChangeListWithCounts(
        after=next_after,
        rows=changes,
        total=quarantine_store.count_rows(own, only),
        affected=transactions.count_changes(own, only),
        waiting=quarantine_store.count_waiting_changes(own),
        tables=[{"table": name, "rows": count} for name, count in own.execute(_TABLES, (only.state, only.state))],
        batches=[
            {"batch": batch, "kept_at": kept_at.isoformat(), "rows": count}
            for batch, kept_at, count in own.execute(_BATCHES, (only.state, only.state))
        ],
        newest=quarantine_store.read_newest_id(own),
    )


def _read_changes(own: Connection, only: Filter, names: Mapping[str, str], labels: RowLabeler) -> Generator[Change]:
    max_bytes = DETAIL_VALUE_BYTES if only.whole else LIST_VALUE_BYTES
    # One more character is read. It reveals that the database has truncated a value.
    if only.grouped:
        for first, row_changes, table_rows in quarantine_store.list_changes_grouped_by_row(own, only):
            if row := quarantine_store.read_row(own, first, max_bytes + 1):
                change = serialize_change(labels.add(row), names, max_bytes)
                yield {**change, "row_changes": row_changes, "table_rows": table_rows}
    else:
        with closing(quarantine_store.stream_rows(own, only, max_bytes + 1)) as rows:
            yield from (serialize_change(labels.add(row), names, max_bytes) for row in rows)


def _add_transaction_sizes(own: Connection, changes: list[Change]) -> None:
    sizes = transactions.read_transaction_sizes(own, [change["id"] for change in changes])
    for change in changes:
        change["transaction_changes"] = sizes.get(change["id"], 1)


class RowLabeler:
    """Adds labels to quarantined rows. Each table is looked up once.

    :param known: the tables that were looked up before. Further ones are added to it.
    """

    def __init__(self, own: Connection, scope: Scope, known: LabelColumns | None = None) -> None:
        self._own = own
        self._scope = scope
        self._columns = {} if known is None else known

    def add(self, row: QuarantinedRow) -> QuarantinedRow:
        name = row.schema_name, row.table_name
        if name not in self._columns:
            declared = self._scope.find(*name)
            table = describe_tables(self._own, [TableSpec(*name)]).get(name)
            self._columns[name] = label.list_label_columns(declared.label if declared else (), table)
        row.label = label.build_label(self._columns[name], row.key, [row.last_values, row.old_row, row.new_row])
        return row


def describe_change_in_english(
    row: QuarantinedRow, names: Mapping[str, str] | None = None, zone: tzinfo | None = None
) -> str:
    """Return one change in English, for REST and exports: ``voucher K7QM-2B created 11:02:13 UTC on gw-a``.

    :param names: gateway names by node id.
    :param zone: time zone of the reader; the machine's if None.
    """
    node = (names or {}).get(row.source_node, row.source_node[:12])
    name = label.format_row_name(row.table_name, row.label, row.key)
    local = row.committed_at.astimezone(zone)
    when = f"{local.time().isoformat('seconds')} {local.tzname()} on {node}"
    if row.operation == "truncate":
        return f"{name}: all rows deleted {when}"
    if row.note == FOUND_BY_COMPARISON and row.operation == "delete":
        return f"{name} is missing on {node}"
    if row.note == FOUND_BY_COMPARISON:
        return f"{name} exists only on {node}" if row.operation == "insert" else f"{name} is different on {node}"
    verb = {"insert": "created", "update": "changed", "delete": "deleted"}[row.operation]
    return f"{name} {verb} {when}"


def serialize_change(row: QuarantinedRow, names: Mapping[str, str], max_bytes: int) -> Change:
    """Return a row's JSON form, with values that take about ``max_bytes`` of JSON at most."""
    change = Change(
        id=row.id,
        batch=row.batch,
        source_node=row.source_node,
        term=row.term,
        end_lsn=row.end_lsn,
        committed_at=row.committed_at.isoformat(),
        kept_at=row.kept_at.isoformat(),
        schema_name=row.schema_name,
        table_name=row.table_name,
        operation=row.operation,
        key=row.key,
        new_row=row.new_row,
        old_row=row.old_row,
        state=row.state,
        note=row.note,
        label=row.label,
        shortened=False,
        text=describe_change_in_english(row, names),
    )
    is_short = row.characters * 2 * _MAX_ESCAPE_BYTES <= max_bytes  # a character may need two escapes
    if not is_short and len(json.dumps({field: change[field] for field in VALUE_FIELDS})) > max_bytes:
        change["shortened"] = True
        value_count = sum(len(change[field] or ()) for field in VALUE_FIELDS)
        max_length = max(16, max_bytes // (_MAX_ESCAPE_BYTES * value_count))
        for field in VALUE_FIELDS:
            if columns := change[field]:
                change[field] = {column: value and shorten(value, max_length) for column, value in columns.items()}
    return change


class QuarantineView:
    """Answers the agent's requests about this gateway's quarantine and archives.

    :param connection: returns a connection to this gateway's database.
    """

    def __init__(self, connection: Callable[[], Connection], setup: Callable[[], ReplicatorConfig]) -> None:
        self._connection = connection
        self._setup = setup
        self._label_columns: LabelColumns = {}

    # -- quarantine -------------------------------------------------------------------------------------------

    @handles(worker_api.WorkerListChanges)
    def list_changes(self, request: worker_api.WorkerListChanges) -> ChangeList:
        only = request.to_filter()
        if not (only.whole and only.after):  # an export's further pages need not look the tables up again
            self._label_columns = {}
        return read_page(self._connection(), only, request.names, self._setup().scope, self._label_columns)

    @handles(worker_api.WorkerGetChange)
    def get_change(self, request: worker_api.WorkerGetChange) -> Change:
        own = self._connection()
        row = quarantine_store.read_row(own, request.row_id, DETAIL_VALUE_BYTES + 1)
        if row is None or row.schema_name == SCHEMA:
            raise RequestRefused(
                Sentence("There is no change %(row_id)s in quarantine.", row_id=request.row_id),
                Sentence("Reload the list."),
            )
        change = serialize_change(RowLabeler(own, self._setup().scope).add(row), request.names, DETAIL_VALUE_BYTES)
        _add_transaction_sizes(own, [change])
        return change

    @handles(worker_api.WorkerGetColumnValueChunk)
    def get_value(self, request: worker_api.WorkerGetColumnValueChunk) -> ColumnValueChunk:
        part = quarantine_store.read_value_part(
            self._connection(), request.row_id, request.which, request.column, request.offset, VALUE_PART_LENGTH
        )
        if part is None:
            raise RequestRefused(Sentence("There is no such value in quarantine."), Sentence("Reload the list."))
        return {"text": part[0], "length": part[1]}

    @handles(worker_api.CountChanges)
    def count_changes(self, request: worker_api.CountChanges) -> worker_api.Count:
        return {"rows": transactions.count_changes(self._connection(), request.to_filter())}

    @handles(worker_api.ListTransactions)
    def list_transactions(self, request: worker_api.ListTransactions) -> worker_api.TransactionPage:
        return transactions.read_transaction_page(
            self._connection(), request.to_filter(), request.position or transactions.START
        )

    @handles(worker_api.SetTransactionStates)
    def mark_transactions(self, request: worker_api.SetTransactionStates) -> worker_api.StateChangeReply:
        return {
            "marked": transactions.mark_transactions(self._connection(), request.ids, request.before, request.after)
        }

    @handles(worker_api.DeleteTransactions)
    def delete_transactions(self, request: worker_api.DeleteTransactions) -> worker_api.Deleted:
        return {"deleted": transactions.delete_transactions(self._connection(), request.ids, request.state)}

    @handles(worker_api.ExpireChanges)
    def expire_changes(self) -> worker_api.ExpiredCountReply:
        return transactions.expire_changes(self._connection())

    @handles(worker_api.SetChangeStates)
    def set_change_states(self, request: worker_api.SetChangeStates) -> worker_api.StateChangeReply:
        return {
            "marked": quarantine_store.set_quarantined_row_states(
                self._connection(), request.ids, request.before, request.after
            )
        }

    # -- archives ---------------------------------------------------------------------------------------------

    @handles(worker_api.WorkerListArchives)
    def list_archives(self) -> ArchiveList:
        with translate_errors(Sentence("The archived data cannot be listed")):
            connection = self._connection()
            database = str(fetch_first_value(connection, "SELECT current_database()::text"))
            return {"sets": archived_copies.list_archives(connection), "database": database}

    @handles(worker_api.TakeOnlyArchived)
    def take_only_archived(self) -> worker_api.OnlyArchivedTables:
        return {"tables": archive_notices.take_notices(self._connection())}

    @handles(worker_api.WorkerDeleteArchive)
    def delete_archive(self, request: worker_api.WorkerDeleteArchive) -> Archive:
        with translate_errors(Sentence("The archived data cannot be deleted")):
            return archived_copies.drop_archive(self._connection(), request.name)
