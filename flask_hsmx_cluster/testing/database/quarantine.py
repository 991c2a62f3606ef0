"""One gateway's quarantine, in memory, with the replicator's requests about it."""

from collections import Counter
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from datetime import datetime

from ...core.i18n.sentence import Sentence
from ...core.rpc.dispatch import handles
from ...errors import RequestRefused
from ...quarantine import label, worker_api
from ...quarantine.api import ArchiveList, Change, ChangeCounts, ChangeList, ColumnValueChunk
from ...replication.storage.archive_info import Archive
from ...replication.storage.quarantine_filter import Filter, Operation, Values
from .tables import Row, RowChange

#: These columns name a row, unless the host declares others.
_LABELS = ("code", "name", "username", "title", "email")
_VERBS = {"insert": "created", "update": "changed", "delete": "deleted"}


@dataclass
class Entry:
    """A quarantined change.

    :param transaction: the id of the first change of its transaction.
    """

    id: int
    change: RowChange
    transaction: int
    batch: str
    node_id: str
    term: int
    committed_at: datetime
    kept_at: datetime
    note: str
    state: str = "kept"

    @property
    def row(self) -> object:
        return self.change.table, self.change.key

    @property
    def key(self) -> Values | None:
        return format_row(dict(zip(self.change.table.key, self.change.key, strict=True)))

    @property
    def label(self) -> str:
        table = self.change.table
        columns = table.scope.label or [name for name in _LABELS if name in table.columns][:1]
        return label.choose_label(columns, None, self.key, map(format_row, (self.change.old, self.change.new)))

    @property
    def name(self) -> str:
        return label.format_row_name(self.change.table.scope.table, self.label, self.key)


class _Page(ChangeList, ChangeCounts):
    pass


@dataclass(eq=False)
class Quarantine:
    entries: dict[int, Entry] = field(default_factory=dict)
    newest_id: int = 0

    def get_entry(self, row_id: int) -> Entry:
        if row_id not in self.entries:
            raise RequestRefused(
                Sentence("There is no change %(row_id)s in quarantine.", row_id=row_id), Sentence("Reload the list.")
            )
        return self.entries[row_id]

    def select(self, only: Filter) -> list[Entry]:
        row = self.entries.get(only.row)
        transaction = self.entries.get(only.transaction)
        return [
            entry
            for entry in self.entries.values()
            if only.state in ("", entry.state)
            and only.table in ("", entry.change.table.scope.name, entry.change.table.scope.table)
            and only.batch.replace("-", "") in ("", entry.batch.replace("-", ""))
            and (not only.ids or entry.id in only.ids)
            and (not only.upto or entry.id <= only.upto)
            and (not only.row or (row and row.row == entry.row))
            and (not only.transaction or (transaction and transaction.transaction == entry.transaction))
            and not (only.decided and entry.state == "kept")
        ]

    def select_transactions(self, only: Filter) -> list[Entry]:
        """Return the matching changes, and those that were committed with them."""
        chosen = {entry.transaction for entry in self.select(only)}
        others = self.select(Filter(state=only.state, decided=only.decided))
        return [entry for entry in others if entry.transaction in chosen]

    @handles(worker_api.WorkerListChanges)
    def list_changes(self, request: worker_api.WorkerListChanges) -> ChangeList:
        only = request.to_filter()
        matching = self.select(only)
        per_row = Counter(entry.row for entry in matching)
        if only.grouped:
            firsts = sorted({entry.row: entry.id for entry in reversed(matching)}.values())
            listed = [self.entries[number] for number in firsts[only.after :]]
        else:
            listed = [entry for entry in matching if entry.id > only.after]
        changes = []
        for entry in listed[: only.limit]:
            changes.append(self._describe(entry, request.names))
            if only.grouped:
                changes[-1]["row_changes"] = per_row[entry.row]
                changes[-1]["table_rows"] = len(
                    {each.row for each in matching if each.change.table is entry.change.table}
                )
        after = None
        if len(listed) > only.limit:
            after = only.after + only.limit if only.grouped else changes[-1]["id"]
        if only.whole:
            return ChangeList(rows=changes, after=after)
        in_state = self.select(Filter(state=only.state))
        tables = Counter(entry.change.table.scope.name for entry in in_state)
        batches = Counter((entry.batch, entry.kept_at) for entry in reversed(in_state))
        return _Page(
            rows=changes,
            after=after,
            total=len(matching),
            affected=len(self.select_transactions(only)),
            waiting=len(self.select(Filter())),
            newest=max(self.entries, default=0),
            tables=[{"table": name, "rows": count} for name, count in sorted(tables.items())],
            batches=[{"batch": key[0], "kept_at": key[1].isoformat(), "rows": count} for key, count in batches.items()],
        )

    @handles(worker_api.WorkerGetChange)
    def get_change(self, request: worker_api.WorkerGetChange) -> Change:
        return self._describe(self.get_entry(request.row_id), request.names)

    @handles(worker_api.WorkerGetColumnValueChunk)
    def get_value(self, request: worker_api.WorkerGetColumnValueChunk) -> ColumnValueChunk:
        value = (self._describe(self.get_entry(request.row_id), {})[request.which] or {}).get(request.column)
        if value is None:
            raise RequestRefused(Sentence("There is no such value in quarantine."), Sentence("Reload the list."))
        return {"text": value[request.offset :], "length": len(value)}

    @handles(worker_api.CountChanges)
    def count_changes(self, request: worker_api.CountChanges) -> worker_api.Count:
        return {"rows": len(self.select_transactions(request.to_filter()))}

    @handles(worker_api.ListTransactions)
    def list_transactions(self, request: worker_api.ListTransactions) -> worker_api.TransactionPage:
        after = int(request.position[0]) if request.position else 0
        entries = [entry for entry in self.select_transactions(request.to_filter()) if entry.transaction > after]
        sizes = list(Counter(entry.transaction for entry in entries).items())[: request.limit]
        return {"transactions": sizes, "position": [str(sizes[-1][0] if sizes else after)]}

    @handles(worker_api.SetTransactionStates)
    @handles(worker_api.SetChangeStates)
    def set_states(self, request: worker_api.StateChange) -> worker_api.StateChangeReply:
        is_whole = isinstance(request, worker_api.SetTransactionStates)
        entries = self._select_by_ids(request.ids, Filter(state=request.before, ids=() if is_whole else request.ids))
        for entry in entries:
            entry.state = request.after
        return {"marked": len(entries)}

    @handles(worker_api.DeleteTransactions)
    def delete_transactions(self, request: worker_api.DeleteTransactions) -> worker_api.Deleted:
        entries = self._select_by_ids(request.ids, Filter(state=request.state, decided=True))
        for entry in entries:
            del self.entries[entry.id]
        return {"deleted": len(entries)}

    @handles(worker_api.ExpireChanges)
    def expire_changes(self) -> worker_api.ExpiredCountReply:
        return {"deleted": 0, "more": False}

    @handles(worker_api.WorkerListArchives)
    def list_archives(self) -> ArchiveList:
        return {"sets": [], "database": "simulated"}

    @handles(worker_api.TakeOnlyArchived)
    def take_only_archived(self) -> worker_api.OnlyArchivedTables:
        return {"tables": []}

    @handles(worker_api.WorkerDeleteArchive)
    def delete_archive(self) -> Archive:
        raise RequestRefused(Sentence("A simulated pair archives no data."), Sentence("Reload the list."))

    def _select_by_ids(self, ids: Iterable[int], only: Filter) -> list[Entry]:
        chosen = {self.entries[number].transaction for number in ids if number in self.entries}
        return [entry for entry in self.select(only) if entry.transaction in chosen]

    def _describe(self, entry: Entry, names: Mapping[str, str]) -> Change:
        change = entry.change
        operation: Operation = "insert" if change.old is None else "delete" if change.new is None else "update"
        when = f"{entry.committed_at.astimezone():%H:%M:%S %Z} on {names.get(entry.node_id, entry.node_id[:12])}"
        return {
            "id": entry.id,
            "text": f"{entry.name} {_VERBS[operation]} {when}",
            "schema_name": change.table.scope.schema,
            "table_name": change.table.scope.table,
            "key": entry.key,
            "old_row": format_row(change.old),
            "new_row": format_row(change.new),
            "operation": operation,
            "committed_at": entry.committed_at.isoformat(),
            "kept_at": entry.kept_at.isoformat(),
            "state": entry.state,
            "note": entry.note,
            "shortened": False,
            "source_node": entry.node_id,
            "term": entry.term,
            "end_lsn": f"0/{entry.transaction:X}",
            "batch": entry.batch,
            "label": entry.label,
            "transaction_changes": sum(other.transaction == entry.transaction for other in self.entries.values()),
        }


def format_row(row: Row | None) -> Values | None:
    return None if row is None else {name: None if value is None else str(value) for name, value in row.items()}
